"""The rows of a resumed job follow those in the record of its run."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from goco_mpi.record.bias import _has_settled
from goco_mpi.record.earlier_jobs import CheckpointWithHistory, with_earlier_rows
from goco_mpi.record.outcome import Outcome


def rows(rounds):
    return [{"round": round_, "loss": 1.0 if round_ else 2.0} for round_ in rounds]


def resumed(earlier, rounds, own, missing=()):
    document = {"rounds": rounds, "config": {"record": {"every": 10}}}
    checkpoint = CheckpointWithHistory(Path("checkpoint"), 1, document, rows(earlier), missing)
    return Outcome(rows(own), [], np.zeros((1, 1)), 1.0, 1.0, None, loss_start=2.0, resumed_from=checkpoint)


def joined(outcome):
    found = with_earlier_rows(outcome, outcome.resumed_from)
    return [row["round"] for row in found.history], found.rows_missing_before


def test_rows_of_a_crashed_job_replace_the_recorded_ones():
    assert joined(resumed([0, 10, 15], [40], [10, 20, 30, 40, 50])) == ([0, 10, 20, 30, 40, 50], None)


@pytest.mark.parametrize(("first", "missing"), [(40, [40]), (60, [60])])
def test_missing_rows_stay_marked_before_an_older_checkpoint(first, missing):
    assert joined(resumed([0, 10, 60, 70], [first], [first, 80], [60])) == ([0, 10, first, 80], missing)


def test_a_provisional_result_keeps_the_earlier_rows():
    assert joined(replace(resumed([0, 10, 20], [20], [55]), is_provisional=True)) == ([0, 10, 55], [55])


def test_earlier_rows_show_that_the_loss_has_settled():
    assert _has_settled(resumed([0, 50, 90], [90], [90, 100]))
