"""A fit with ``out`` continues after any interruption, and the commands read its directory."""

import errno
import os
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import scipy.sparse as sp
from sklearn.base import clone
from sklearn.datasets import load_iris

from goco_mpi import InputError, Lasso, LinearRegression, LogisticRegression, TweedieRegressor, load_model
from goco_mpi.cli.main import main
from goco_mpi.estimators.fit_run import FitRun
from goco_mpi.mpi.membership import exit_hooks
from goco_mpi.record import fit_directory

X, Y = load_iris(return_X_y=True)
FITS = {
    "classes": (LogisticRegression(), np.array(["a", "b", "c"], object)[Y]),
    "targets": (LinearRegression(fit_intercept=False), np.c_[Y, Y**2]),
    "zeros": (Lasso(0.05), Y),
    "link": (TweedieRegressor(power=1.5), Y),
}


@pytest.mark.variants(2)
@pytest.mark.parametrize("name", FITS)
def test_a_fit_interrupted_at_each_checkpoint_gives_equal_bits(tmp_path, monkeypatch, name):
    def interrupted(run, *arguments):
        observe(run, *arguments)
        if run.history:
            raise KeyboardInterrupt

    (model, y), observe, n_starts = FITS[name], FitRun.observe, 0
    monkeypatch.setattr(FitRun, "observe", interrupted)
    monkeypatch.setattr(os, "fsync", lambda file: None)
    found, wanted = None, clone(model).fit(X, y)
    while found is None and n_starts < 100:
        try:
            found = clone(model).set_params(out=tmp_path / "fit").fit(X, y)
        except KeyboardInterrupt:
            n_starts += 1
    assert n_starts >= np.sum(wanted.n_iter_) == np.sum(found.n_iter_)
    assert found.coef_.tobytes() == wanted.coef_.tobytes()
    assert load_model(tmp_path / "fit").predict(X).tolist() == wanted.predict(X).tolist()
    assert [path.name for path in tmp_path.iterdir()] == ["fit"]


KILLED = """
import os, signal
from sklearn.datasets import load_iris
from goco_mpi import LogisticRegression
from goco_mpi.estimators import fit_run

def killed(run, target, solver, observe=fit_run.FitRun.observe):
    run._await_writer()
    observe(run, target, solver)
    if solver.n_passes == 6:
        os.kill(os.getpid(), signal.SIGKILL)

fit_run.FitRun.observe, fit_run.MIN_PERIOD_S, fit_run.PERIOD_PER_WRITE = killed, 0.0, 0.0
LogisticRegression(out="fit").fit(*load_iris(return_X_y=True))
"""


@pytest.mark.medium
def test_a_killed_fit_resumes_to_the_same_model(tmp_path, monkeypatch, capsys):
    def printed(*command):
        assert main(command) == 0
        return capsys.readouterr().out

    monkeypatch.chdir(tmp_path)
    assert subprocess.run([sys.executable, "-c", KILLED], check=False).returncode == -9
    assert "of 1000" in printed("watch", "fit", "--once")
    assert "has not ended" in printed("report", "fit")
    with pytest.raises(InputError, match="has not ended"):
        load_model("fit")
    found = LogisticRegression(out="fit", verbose=1).fit(X, Y)
    lines = capsys.readouterr().out
    assert ("iteration 4:" in lines, "iteration 7:" in lines) == (False, True)
    assert found.coef_.tobytes() == LogisticRegression().fit(X, Y).coef_.tobytes()
    report = printed("report", "fit")
    assert "150 rows of 4 features converged" in report
    assert clone(found).set_params(verbose=0).fit(X, Y).coef_.tobytes() == found.coef_.tobytes()
    assert printed("watch", "fit") == report


def test_a_directory_with_anything_else_stays_unchanged(tmp_path):
    out = tmp_path / "fit"
    LogisticRegression(out=out).fit(X, Y)
    (out / "checkpoint.npz").write_bytes((out / "checkpoint.npz").read_bytes()[:200])
    before = {path: path.read_bytes() for path in out.iterdir()}
    for model, y, message in [
        (LogisticRegression(out=out, C=2.0), Y, "C = 1.0 instead of C = 2.0"),
        (LogisticRegression(out=out), Y[::-1], "data of checksum"),
        (LogisticRegression(out=out), Y, "is damaged. Delete it"),
        (LogisticRegression(out=out / "fit.json"), Y, "cannot be written"),
    ]:
        with pytest.raises(ValueError, match=message):
            model.fit(X, y)
    assert {path: path.read_bytes() for path in out.iterdir()} == before


def test_sparse_values_in_other_columns_are_other_rows(tmp_path):
    def one_hot(columns):
        return sp.csr_array(np.eye(3)[columns])

    LogisticRegression(out=tmp_path).fit(one_hot(Y), Y)
    with pytest.raises(ValueError, match="data of checksum"):
        LogisticRegression(out=tmp_path).fit(one_hot(Y[::-1]), Y)


def test_refused_rows_do_not_block_the_directory(tmp_path):
    with pytest.raises(ValueError, match="NaN"):
        LogisticRegression(out=tmp_path).fit(X * np.nan, Y)
    assert LogisticRegression(out=tmp_path).fit(X, Y).score(X, Y) > 0.95


def test_a_full_disk_does_not_end_the_fit(tmp_path, monkeypatch, capsys):
    def full(*arguments):
        raise OSError(errno.ENOSPC, "No space left")

    monkeypatch.setattr(fit_directory, "write", full)
    assert LogisticRegression(out=tmp_path).fit(X, Y).score(X, Y) > 0.95
    assert "The model cannot be written" in capsys.readouterr().err
    assert exit_hooks._unsaved
    monkeypatch.undo()
    LogisticRegression(out=tmp_path).fit(X, Y)
    assert not exit_hooks._unsaved


def test_directories_of_version_1_load_and_continue(tmp_path, capsys):
    shutil.unpack_archive(Path(__file__).with_suffix(".zip"), tmp_path)
    ended = load_model(tmp_path / "ended")
    assert ended.score(X, Y) == pytest.approx(146 / 150)
    found = LogisticRegression(out=tmp_path / "stopped", verbose=1).fit(X, Y)
    assert "resumed after 4 iterations" in capsys.readouterr().out
    np.testing.assert_allclose(found.coef_, ended.coef_, atol=1e-7)
