"""The evaluation of disturbed runs: counts in a window of time, and the table of the benchmark ``faults``."""

import json
from pathlib import Path

import numpy as np
import pytest
import watched
from experiment_tables import plain
from watched import Window

from benchmarks import faults
from benchmarks.faults import FAULTS, Measurement
from goco_mpi import train

pytestmark = pytest.mark.cluster


def test_gradients_and_vectors_in_a_window_are_counted_once(tmp_path: Path) -> None:
    config = {"rounds": 20, "record": {"timeline": True}, "inject": {"kind": "bernoulli", "probability": 0.5}}
    result = train(plain(config), out=tmp_path / "run")
    run = watched.read(tmp_path / "run")
    always = Window(0.0, np.inf)
    assert 0 < result.ranks[0]["gradients"] < 20
    assert run.gradients(0, always) == result.ranks[0]["gradients"]
    middle = float(run.mixed_s[0][10])
    assert run.gradients(0, Window(0.0, middle)) + run.gradients(0, Window(middle, np.inf)) == run.gradients(0, always)
    assert run.end_s([0]) == run.times_s[0][-1]


def test_the_table_has_medians_of_relative_rates() -> None:
    def found(rate: float, later: float, gap: float) -> Measurement:
        return Measurement(rate, rate, later, rate, gap, replayed=0.0)

    same = {name: [found(10.0, 10.0, 0.0), found(20.0, 20.0, 0.0), found(40.0, 40.0, 0.0)] for name in FAULTS}
    cut = [found(5.0, 8.0, 1e-9), found(18.0, 16.0, 1e-7), found(36.0, 38.0, 1e-5)]
    rows = [list(row.values()) for row in faults.table({"goco": {**same, "cut off for 6 s": cut}})]
    assert len(rows) == len(FAULTS)
    assert rows[0] == ["none", "1.00", "< 1e-15"]
    assert ["cut off for 6 s", "0.90 (0.80)", "1.0e-07"] in rows


def test_existing_runs_are_not_repeated(tmp_path: Path) -> None:
    made = Measurement(1.0, 1.0, 1.0, 1.0, 0.0, 0.0)
    (tmp_path / "run.json").write_text(json.dumps(vars(made)))
    assert faults.find("goco", "none", tmp_path / "run", ["no launcher"]) == made
