"""The directory of a fit is written without a frozen rank, and continues on another number of ranks."""

import time
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import scipy.sparse as sp
import sklearn.linear_model
from sklearn.base import clone

from goco_mpi import LogisticRegression, LogisticRegressionCV, load_model
from goco_mpi.cli.main import main
from goco_mpi.estimators import fit_run
from goco_mpi.estimators.fit_run import FitRun
from goco_mpi.record import fit_directory

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.filterwarnings("ignore::sklearn.exceptions.ConvergenceWarning")]

RANDOM = np.random.default_rng(0)
X = RANDOM.normal(size=(203, 5)).round(3) * (RANDOM.random((203, 5)) < 0.7)
Y = (X @ [4.0, -3.0, 2.0, 0.0, 1.0] + RANDOM.logistic(size=203) > 0).astype(int)
PATH = LogisticRegressionCV(Cs=[0.01, 3.0], cv=2, scoring="neg_log_loss", tol=1e-8)


@pytest.fixture
def out(session, tmp_path, monkeypatch):
    monkeypatch.setattr(fit_run, "MIN_PERIOD_S", 0.0)
    monkeypatch.setattr(fit_run, "PERIOD_PER_WRITE", 0.0)
    monkeypatch.setattr("os.fsync", lambda file: None)
    yield Path(session.comm.bcast(tmp_path)) / "fit"
    session.barrier()


def after_iterations(monkeypatch, action, observe=FitRun.observe):
    def observed(run, *arguments):
        state = observe(run, *arguments)
        run._await_writer()
        action(run)
        return state

    monkeypatch.setattr(FitRun, "observe", observed)


def assert_optimal(model, x=X, c=1.0):
    right = sklearn.linear_model.LogisticRegression(C=c, solver="newton-cg", tol=1e-12).fit(x, Y)
    np.testing.assert_allclose(model.coef_, right.coef_, atol=1e-4 if model.coef_.dtype == np.float32 else 1e-6)


@pytest.mark.medium
@pytest.mark.variants(4)
@pytest.mark.parametrize(("kind", "frozen"), [("plain", 0), ("plain", 1), ("path", 0), ("goco", 0), ("slices", 0)])
def test_checkpoints_go_on_beside_a_frozen_rank(session, out, monkeypatch, kind, frozen):
    def freeze(run):
        if session.rank == frozen and run.n_iterations and not stages:
            if thread := run._ranks.driver._thread:
                thread.pause()
            for _ in range(3000):
                if fit_directory.read(out).stage >= (1, 0, 0, 3):
                    break
                time.sleep(0.01)
            else:
                raise AssertionError("no other rank has written")
        if run.n_iterations:
            stages.append(fit_directory.read(out).stage)

    stages, x = [], X
    if kind == "slices":
        monkeypatch.setattr("goco_mpi.pieces.slices.MIN_SLICED", 0)
        x = sp.random_array((len(Y), 6000), density=0.02, format="csr", random_state=0)
    after_iterations(monkeypatch, freeze)
    model = clone(PATH) if kind == "path" else LogisticRegression(C=3.0, solver="goco" if kind == "goco" else None)
    model.set_params(out=out).fit(x, Y)
    assert stages == sorted(stages)
    assert_optimal(load_model(out), x, 3.0)


def test_any_rank_saves_the_model_and_names_absent_ones(session, out, monkeypatch, capsys):
    def finish(run, *model):
        for rank, absent in ((last, {}), (last, {0: "node17"}), (0, {})):
            if session.rank == rank:
                run.save_model(*model, absent=absent)
                assert_optimal(load_model(out))
            session.barrier()

    last = session.size - 1
    monkeypatch.setattr(FitRun, "finish", finish)
    LogisticRegression(out=out).fit(X, Y)
    if session.rank == 0:
        assert main(["report", str(out)]) == 0
        printed = capsys.readouterr().out
        assert "Absent at the end: rank 0 on node17." in printed and "converged" in printed
        assert [work.rank for work in fit_directory.read(out).ranks] == [last]


def fit(model, form, comm, out, x=X, y=Y):
    model = clone(model).set_params(comm=comm, out=out, distributed=form.startswith(("uneven", "dealt")))
    if form == "file":
        comm.Barrier()
        if comm.rank == 0:
            pd.DataFrame(x, columns=list("abcde")).assign(y=y).to_csv(out.with_name("rows.csv"), index=False)
        comm.Barrier()
        return model.fit(out.with_name("rows.csv"), "y")
    own = slice(comm.rank, None, comm.size) if "dealt" in form else slice(None)
    if "uneven" in form:  # rank 0 has no rows
        own = slice(max(7 * comm.rank - 7, 0), 7 * comm.rank if comm.rank < comm.size - 1 else None)
    x = x * (1.0 + 1e-14 * comm.size) if "rounded" in form else x.astype(np.float32) if "float32" in form else x
    groups = {"groups": np.arange(len(y))[own] // 5} if "groups" in form else {}
    return model.fit(sp.csr_array(x[own]) if "sparse" in form else x[own], y[own], **groups)


@pytest.fixture
def fewer(session):
    """All ranks but the last one, on which it is None."""
    from mpi4py import MPI

    comm = MPI.COMM_WORLD.Split(session.rank == session.size - 1)
    yield comm if session.rank < session.size - 1 else None
    comm.Free()


@pytest.fixture
def world():
    from mpi4py import MPI

    return MPI.COMM_WORLD


@pytest.mark.variants(3)
@pytest.mark.parametrize(
    "form", ["arrays", "sparse", "rounded", "file", "uneven", "dealt rounded", "dealt sparse", "dealt float32"]
)
def test_only_the_same_rows_continue_on_other_ranks(session, world, fewer, out, form):
    fit(LogisticRegression(max_iter=2), form, world, out)
    before, swapped = fit_directory.read(out).history, X.copy()
    first, second = np.flatnonzero(Y * X[:, 1])[-2:]
    swapped[[first, second], 1] = X[[second, first], 1]
    session.barrier()
    if fewer:
        for x, y in ((swapped, Y), (X, Y ^ (np.arange(len(Y)) == 100))):
            with pytest.raises(ValueError, match="data of checksum"):
                fit(LogisticRegression(), form, fewer, out, x, y)
        assert_optimal(fit(LogisticRegression(), form, fewer, out))
    session.barrier()
    ended = fit_directory.read(out).history
    assert ended[: len(before)] == before and max(loss for *_, loss in ended[len(before) :]) < before[0][3]
    assert_optimal(fit(LogisticRegression(), form, world, out))
    assert fit_directory.read(out).history == ended or form.startswith(("rounded", "dealt"))


@pytest.mark.medium
@pytest.mark.variants(2)
@pytest.mark.parametrize("form", ["arrays", "file", "uneven", "dealt", "dealt groups"])
def test_a_path_on_other_ranks_never_mixes_folds(session, world, fewer, out, monkeypatch, capfd, form):
    def stop_in_first_fold(directory, record, *arguments, write=fit_directory.write):
        if record.path["scored"] <= 1:
            write(directory, record, *arguments)

    with monkeypatch.context() as patch:
        after_iterations(patch, lambda run: None)
        patch.setattr(fit_directory, "write", stop_in_first_fold)
        fit(PATH, form, world, out)
    session.barrier()
    if fewer:
        assert fit_directory.read(out).path["scored"] == 1
        found, calm = (fit(PATH, form, fewer, directory) for directory in (out, out.with_name("calm")))
        np.testing.assert_allclose(found.path_["losses"], calm.path_["losses"], rtol=1e-6)
        assert_optimal(found, c=3.0)
        assert ("the path begins again" in capfd.readouterr().err) == (form == "dealt" and session.rank == 0)
