"""Several ranks write into the directory of a fit, and any of them may freeze at any line."""

import itertools
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import numpy as np
import pytest

from goco_mpi import InputError
from goco_mpi.linear.preparation import Preparation
from goco_mpi.record import fit_directory
from goco_mpi.record.fit_directory import FitRecord, RankWork
from goco_mpi.record.flatten import flatten

RECORD = FitRecord("Ridge", {}, 3, 10, 1, 7, "least_squares", {}, False)
EARLY, LATE, ENDED, WITH_ABSENT = (1, 0, 0, 3), (1, 0, 0, 8), (1, 1, 0, 1), (1, 1, 1, 2)


@pytest.fixture(autouse=True)
def without_flushing(monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda file: None)


def writer(out):
    record = fit_directory.begin(out, RECORD, None)[0]

    def write(stage):
        state, model = ("end", (np.ones((1, 1)), Preparation())) if stage[1] else (stage, None)
        fit_directory.write(
            out, replace(record, stage=stage, ranks=[RankWork("a", 1)] * stage[1]), flatten(state), model
        )

    return write


def assert_has(out, stage):
    record = fit_directory.read(out)
    assert (record.stage, fit_directory.begin(out, RECORD, record)[1]) == (stage, "end" if stage[1] else stage)
    if stage[1]:
        assert fit_directory.read_table(out).tolist() == [[1.0]] and (out / "preparation.npz").exists()
    assert not list(out.glob(".*"))


def write_with_freeze(out, frozen, other, line):
    """Let another rank write while one stands before a line; return whether it has so many."""
    write, lines, before = writer(out), itertools.count(), sys.gettrace()

    def trace(frame, event, argument):
        if event == "line" and next(lines) == line:
            write(other)
            assert fit_directory.read(out).stage >= other
        return trace if frame.f_code.co_name in ("_replace", "atomic_file") else None

    sys.settrace(trace)
    try:
        write(frozen)
    finally:
        sys.settrace(before)
    return next(lines) > line


@pytest.mark.variants(3)
@pytest.mark.parametrize(
    ("frozen", "other"),
    [(EARLY, LATE), (LATE, EARLY), (LATE, ENDED), (ENDED, LATE), (ENDED, WITH_ABSENT), (WITH_ABSENT, ENDED)],
)
def test_the_newest_state_stays_wherever_a_writer_freezes(tmp_path, frozen, other):
    line = 0
    while write_with_freeze(tmp_path / str(line), frozen, other, line):
        assert_has(tmp_path / str(line), max(frozen, other))
        line += 1
    assert line > 20


def test_writers_at_the_same_time_leave_the_newest_state(tmp_path):
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(writer(tmp_path), [*((1, 0, 0, k) for k in range(30)), *[ENDED, LATE, WITH_ABSENT] * 4]))
    assert_has(tmp_path, WITH_ABSENT)


def test_a_late_rank_does_not_write_into_the_next_fit(tmp_path):
    late, write = writer(tmp_path), writer(tmp_path)
    write(EARLY)
    with pytest.raises(InputError, match="another fit"):
        late(ENDED)
    assert_has(tmp_path, EARLY)
