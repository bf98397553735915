"""Runs and fits on nodes of scripted speeds have the bits of those on equal nodes."""

import json

import numpy as np
import pytest
import scipy.sparse as sp
import unequal_nodes
from frozen_jobs import Job
from test_late_loading import ENTRIES, noted_blocks, stuck, table  # noqa: F401

import goco_mpi
from goco_mpi import train
from goco_mpi.cli.main import main
from goco_mpi.data import node_speeds, parsed_source
from goco_mpi.exact_sums.fit_ranks import job_ranks
from goco_mpi.linear.solvers import hessian_plan
from goco_mpi.pieces import slices
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.traces import read_costs

on_ranks = pytest.mark.mpi(min_size=3)


@pytest.fixture
def slow_half(session, monkeypatch):
    """Return a function that makes the first or the last half of the nodes 2.5 times as slow."""

    def make(rows_dominate, is_first=True):
        place = session.rank if is_first else session.size - 1 - session.rank
        unequal_nodes.pretend(2.5 if place < session.size // 2 else 1.0, rows_dominate, monkeypatch.setattr)
        monkeypatch.setattr(job_ranks(False), "timed_nodes", {})
        monkeypatch.setattr(job_ranks(False), "n_tries_of_timing", 0)

    return make


def pieces_in(out):
    return [row["pieces"] for row in json.loads((out / "run.json").read_text())["result"]["deal"]]


@on_ranks
@pytest.mark.medium
@pytest.mark.variants(4)
@pytest.mark.parametrize("task_bytes", [100, 1 << 22])
@pytest.mark.parametrize("rows_dominate", [True, False])
@pytest.mark.parametrize("entry", ENTRIES)
def test_slow_nodes_parse_less(session, table, tmp_path, monkeypatch, slow_half, entry, rows_dominate, task_bytes):  # noqa: F811
    experiment = table()
    expected = ENTRIES[entry](experiment, None)
    slow_half(rows_dominate)
    monkeypatch.setattr(parsed_source, "TASK_BYTES", task_bytes)
    monkeypatch.setattr(parsed_source, "N_HOLDERS", 1)
    parsed = noted_blocks(monkeypatch)
    np.testing.assert_array_equal(ENTRIES[entry](experiment, session.comm.bcast(tmp_path) / "out"), expected)
    slow, *_, fast = session.gather(len(parsed))
    assert 2 * slow <= fast
    assert bool(slow) == rows_dominate


@on_ranks
@pytest.mark.medium
@pytest.mark.variants(4)
@pytest.mark.filterwarnings("ignore:The best alpha")
@pytest.mark.parametrize("is_wide", [True, False])
@pytest.mark.parametrize("name", ["LogisticRegression", "RidgeCV", "Lasso", "PoissonRegressor"])
def test_each_fit_of_an_array_has_its_deal(session, monkeypatch, slow_half, name, is_wide):
    monkeypatch.setattr(slices, "MIN_SLICED", 100)
    monkeypatch.setattr(hessian_plan, "MIN_HEAD", 16)
    monkeypatch.setattr(hessian_plan, "HEAD_ROUNDS", 0.0)
    rng = np.random.default_rng(0)
    x = sp.csr_array(1.0 * (rng.random((400, 900)) < 0.01)) if is_wide else rng.standard_normal((400, 5))
    y, own = x @ rng.standard_normal(x.shape[1]) > 0, session.local_slice(400)
    options = {"RidgeCV": {"cv": 2, "alphas": [1e-2, 1.0, 1e3]}, "Lasso": {"alpha": 0.003}}.get(name, {})
    expected = getattr(goco_mpi, name)(**options).fit(x, y).coef_
    divided = goco_mpi.Ridge(distributed=True).fit(x[own], y[own]).coef_
    for rows_dominate, is_first in (False, True), (False, False), (True, True):
        slow_half(rows_dominate, is_first)
        np.testing.assert_array_equal(getattr(goco_mpi, name)(**options).fit(x, y).coef_, expected)
        assert job_ranks(False).holders.moved
    np.testing.assert_array_equal(goco_mpi.Ridge(distributed=True).fit(x[own], y[own]).coef_, divided)


@on_ranks
@pytest.mark.medium
def test_a_run_resumes_on_nodes_of_other_speeds(session, table, tmp_path, slow_half):  # noqa: F811
    experiment, out = table() | {"checkpoint": {"every": 1}}, session.comm.bcast(tmp_path) / "out"
    expected = train(table()).x
    slow_half(rows_dominate=False)
    assert train(experiment | {"rounds": 6}, out=out).status == 0
    before = session.from_root(lambda: pieces_in(out))
    assert session.from_root(lambda: np.isfinite(read_costs(read_run(out)).cost.traces[0]).all())  # for goco plan
    slow_half(rows_dominate=True, is_first=False)
    np.testing.assert_array_equal(train(experiment, out=out, resume=True).x, expected)
    after = session.from_root(lambda: pieces_in(out))
    assert before[0] == 0 < after[-1] < after[0]


@on_ranks
@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize(("entry", "rank"), [("run", 0), ("fit", 2)])
def test_a_rank_may_stop_in_the_timing(session, table, tmp_path, slow_half, entry, rank):  # noqa: F811
    expected = ENTRIES[entry](experiment := table(), None)
    slow_half(rows_dominate=True)
    with stuck(session, tmp_path, rank, node_speeds, "_timings"):
        np.testing.assert_array_equal(ENTRIES[entry](experiment, session.comm.bcast(tmp_path) / "out"), expected)


@on_ranks
@pytest.mark.medium
def test_a_rank_that_has_missed_the_timing_gets_another_one(session, tmp_path, monkeypatch, slow_half):
    x = np.random.default_rng(0).standard_normal((100, 3))
    slow_half(rows_dominate=True)
    with stuck(session, tmp_path, 0, node_speeds, "_timings"):
        goco_mpi.Ridge().fit(x, x[:, 0])
    assert 0 not in job_ranks(False).holders.slowness
    goco_mpi.Ridge().fit(x, x[:, 0])
    monkeypatch.delattr(node_speeds, "_timings")
    goco_mpi.Ridge().fit(x, x[:, 0])
    assert job_ranks(False).holders.slowness[0] == 2.5


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("moment", ["loaded", "timing", "parsing", "early"])
def test_a_fast_node_may_freeze_beside_spares(mpiexec, tmp_path, moment):
    launcher = ["env", unequal_nodes.variable([3, 1] * 3), *mpiexec]
    Job(launcher, tmp_path, "lbfgs", 1, moment, n_ranks=6).check_end_without(1)


@pytest.mark.medium
def test_reports_show_speeds_and_shares(mpiexec, tmp_path, capsys, monkeypatch):
    launcher = ["env", unequal_nodes.variable([1, 2.5, 1, 2.5], rows_dominate=True), *mpiexec]
    for entry, share in ("fit_file", "12.5 %"), ("lbfgs", "75 %"):
        job = Job(launcher, tmp_path / entry, entry, "none", "never", limit_s=None)  # no rank misses the timing
        assert job.wait() == 0
        out, page = str(job.directory / "out"), tmp_path / f"{entry}.html"
        assert main(["report", out]) == main(["report", out, "--html", str(page)]) == 0
        for text in capsys.readouterr().out, page.read_text():
            assert "0.40" in text and share in text
    assert {1, 3} <= {one["rank"] for one in job.result["slow_ranks"]}  # a busy machine may delay the others, too
    monkeypatch.chdir(job.directory)
    assert main(["report", out, "--round", "1"]) == main(["replay", out]) == 0
