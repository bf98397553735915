"""Bins, pairs and standard errors are the same on any number of ranks, also if one freezes or the run is resumed."""

from pathlib import Path

import numpy as np
import pytest
from frozen_jobs import Job
from pair_tables import KEYS, by_pandas, sales, with_one_hot
from real_models import CASES, assert_equal, expected, experiment, fitted, frame_of
from sklearn.linear_model import Ridge

import goco_mpi
from goco_mpi.data import readers
from goco_mpi.data.files import text_files

PROGRAM = """
import os, sys
sys.path.insert(0, {support!r})
import goco_mpi, pandas as pd
from freezing_rank import freeze_at
from real_models import CASES, experiment, fitted, frame_of
from goco_mpi.mpi.process.start import MPI

case = CASES[{name!r}]
frame = frame_of(case)
if MPI.COMM_WORLD.rank == 0:
    frame.to_csv("t.csv", index=False)
MPI.COMM_WORLD.Barrier()
if MPI.COMM_WORLD.rank == {rank}:
    freeze_at({moment!r}, 0, 0)
if {is_run}:
    goco_mpi.train(experiment(case, "t.csv", {errors!r}), out="out")
else:
    fitted(case, frame, standard_errors={errors!r}, weights_are_counts=False, out="out")
"""


@pytest.fixture
def write(session, tmp_path, monkeypatch):
    """A function that writes a table, of which each rank reads some blocks."""
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 8000)
    monkeypatch.chdir(session.comm.bcast(tmp_path))
    return lambda frame: session.from_root(lambda: frame.to_csv("t.csv", index=False))


@pytest.mark.mpi(min_size=1)
@pytest.mark.variants("all")
@pytest.mark.parametrize("way", ["run", "file", "own rows"])
def test_bins_and_pairs_give_the_predictions_of_scikit_learn(session, write, way):
    write(frame := sales())
    if way == "run":
        data = {"source": "t.csv", "target": "y", "test_fraction": 0.0, **KEYS}
        goco_mpi.train({"data": data, "model": {"kind": "least_squares", "l2": 0.002}}, out="run")
        model = goco_mpi.load_model("run")
    elif way == "file":
        model = goco_mpi.Ridge(3.0, **KEYS).fit("t.csv", "y")
    else:
        own = frame[session.local_slice(len(frame))]
        model = goco_mpi.Ridge(3.0, distributed=True, **KEYS).fit(own.drop(columns="y"), own.y)
    right = with_one_hot(Ridge(3.0)).fit(by_pandas(frame), frame.y).predict(by_pandas(frame))
    np.testing.assert_allclose(model.predict(frame), right, atol=1e-6)


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("errors", ["classical", "robust"])
@pytest.mark.parametrize("name", CASES)
def test_errors_of_a_fit_and_a_run_are_those_of_statsmodels(session, write, name, errors):
    write(frame := frame_of(case := CASES[name]))
    right, own = expected(case, frame, errors), frame[session.local_slice(len(frame))]
    assert_equal(
        fitted(case, own, standard_errors=errors, weights_are_counts=False, distributed=True).coef_table(), right
    )
    goco_mpi.train(experiment(case, "t.csv", errors), out="run")
    assert_equal(goco_mpi.load_model("run").coef_table(), right)


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
def test_a_run_that_stops_among_the_sums_of_errors_resumes_with_them(session, write):
    write(frame := frame_of(case := CASES["anes96"]))
    tables = experiment(case, "t.csv", "robust", checkpoint={"every": 1})
    n_rounds = goco_mpi.train(tables, out="whole").history[-1]["round"]
    goco_mpi.train({**tables, "rounds": int(n_rounds) - 2}, out="run")
    with pytest.warns(UserWarning, match="stopped before its standard errors"):
        assert not hasattr(goco_mpi.load_model("run"), "standard_errors_")
    session.barrier()
    goco_mpi.train(tables, out="run", resume=True)
    assert_equal(goco_mpi.load_model("run").coef_table(), expected(case, frame, "robust"))


@pytest.mark.medium
@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
@pytest.mark.parametrize(
    ("is_run", "rank", "moment", "errors"), [(True, 0, "errors", "robust"), (False, 3, "early", "classical")]
)
def test_five_ranks_get_the_errors_although_one_never_wakes(mpiexec, tmp_path, name, is_run, rank, moment, errors):
    support = str(Path(__file__).parents[1] / "support")
    program = PROGRAM.format(support=support, name=name, is_run=is_run, rank=rank, moment=moment, errors=errors)
    with Job(mpiexec, tmp_path, program, n_ranks=5) as job:
        assert (job.wait(), len(job.frozen)) == (75, 1), job.log
    case = CASES[name]
    assert_equal(goco_mpi.load_model(tmp_path / "out").coef_table(), expected(case, frame_of(case), errors))
