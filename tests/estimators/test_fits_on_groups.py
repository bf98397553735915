"""Estimators with a communicator: one model per rank or per group, beside those of the whole job."""

import copy
import pickle
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import joblib
import numpy as np
import pandas as pd
import pytest
import sklearn.linear_model
from mpi4py import MPI
from sklearn.base import clone
from sklearn.model_selection import GridSearchCV
from sklearn.pipeline import make_pipeline
from test_estimators import ESTIMATORS, ORIGINALS

import goco_mpi
from goco_mpi import Ridge
from goco_mpi.errors import RunError
from goco_mpi.exact_sums import driver as piece_sums
from goco_mpi.mpi.membership import waiting
from goco_mpi.record import fit_directory

WORLD = MPI.COMM_WORLD
COLOR = int(WORLD.rank > 0)
"""Rank 0 is a group of its own."""
LIMIT_S = 60.0


@pytest.fixture
def group():
    comm = WORLD.Split(COLOR)
    yield comm
    comm.free()


def rows(seed):
    rng = np.random.default_rng(seed)
    x = rng.normal(size=(60, 3)) * [1.0, 2.0, 3.0]
    return x, np.exp(0.2 * x @ rng.normal(size=3)).round() + 1.0


def check(model, seed, comm):
    """Fit a ridge regression, and compare it with that of scikit-learn."""
    x, y = rows(seed)
    own = slice(comm.rank, None, comm.size) if model.distributed else slice(None)
    wanted = sklearn.linear_model.Ridge().fit(x, y).coef_
    np.testing.assert_allclose(model.fit(x[own], y[own]).coef_, wanted, atol=1e-6)


def wait_until(condition):
    end = time.monotonic() + LIMIT_S
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.002)


def own_threads():
    return {thread for thread in threading.enumerate() if thread.name in ("goco_mpi.progress", "goco_mpi.closing")}


@pytest.mark.mpi(min_size=3)
def test_every_estimator_fits_the_rows_of_its_group(group):
    (x, y), own = rows(COLOR), slice(group.rank, None, group.size)
    for name, parameters in ESTIMATORS.items():
        targets = y > 2 if name == "LogisticRegression" else y
        attribute = {"PCA": "components_", "StandardScaler": "scale_"}.get(name, "coef_")
        model = clone(getattr(goco_mpi, name)(comm=group, distributed=True, **parameters)).fit(x[own], targets[own])
        wanted = ORIGINALS[name](**parameters).fit(x, targets)
        np.testing.assert_allclose(getattr(model, attribute), getattr(wanted, attribute), atol=1e-6, err_msg=name)
        assert copy.deepcopy(model).comm is group


@pytest.mark.medium
@pytest.mark.mpi(min_size=3)
def test_fits_of_ranks_groups_and_the_job_alternate(group):
    for parameters in ({}, {"distributed": True}, {"solver": "goco"}):
        for _ in range(1 + COLOR):
            check(Ridge(comm=group, **parameters), COLOR, group)
        check(Ridge(**parameters), 7, WORLD)
        if WORLD.rank != 1:
            check(Ridge(comm=MPI.COMM_SELF, **parameters), 10 + WORLD.rank, MPI.COMM_SELF)


@pytest.mark.medium
@pytest.mark.mpi(min_size=3)
def test_groups_have_searches_tables_and_directories(group, tmp_path):
    (x, y), directory = rows(COLOR), Path(group.bcast(str(tmp_path)))
    search = GridSearchCV(make_pipeline(Ridge(comm=group)), {"ridge__alpha": [1.0, 1e6]}, cv=2).fit(x, y)
    assert search.best_estimator_[0].comm is group
    assert search.best_params_ == {"ridge__alpha": 1.0}
    table = pd.DataFrame({"size": x[:, 0], "town": list("ab") * 30})
    if group.rank == 0:
        table.assign(target=y).to_csv(directory / "t.csv", index=False)
    other, plain = group.Dup(), pd.get_dummies(table)
    for comm in (group, other):  # the second fit loads the first one
        found = Ridge(comm=comm, out=directory / "fit").fit(directory / "t.csv").predict(table)
        np.testing.assert_allclose(found, sklearn.linear_model.Ridge().fit(plain, y).predict(plain), atol=1e-6)
    assert fit_directory.read(directory / "fit").n_ranks == group.size
    assert "comm" not in fit_directory.read(directory / "fit").parameters
    other.Free()


@pytest.mark.mpi(min_size=3)
def test_freed_communicators_leave_no_threads(monkeypatch):
    before, kept, private = own_threads(), [], []
    begin = piece_sums.SumDriver.__init__

    def noting(sums, session, *arguments, **options):
        begin(sums, session, *arguments, **options)
        private.extend([session.comm.plain, sums.transport._comm])

    monkeypatch.setattr(piece_sums.SumDriver, "__init__", noting)
    for seed in range(6):
        kept.append(WORLD.Split(COLOR))
        check(Ridge(comm=kept[-1], distributed=seed % 2 == 1), seed + COLOR, kept[-1])
        while kept and seed >= 2 + WORLD.rank % 2:  # the ranks free them at different times
            kept.pop().Free()
        if seed == 1:
            assert len(own_threads() - before) <= COLOR
    wait_until(lambda: own_threads() <= before)
    assert len(private) >= 2 * COLOR
    wait_until(lambda: not any(private))


@pytest.mark.mpi(min_size=3)
def test_a_pickle_never_fits_on_other_ranks(group):
    models = [pickle.loads(pickle.dumps(Ridge(comm=comm))) for comm in (MPI.COMM_SELF, WORLD, group)]
    assert len({joblib.hash(Ridge(comm=comm)) for comm in (MPI.COMM_SELF, WORLD, group)}) == 3  # for a cache
    check(models[0], WORLD.rank, MPI.COMM_SELF)
    check(models[1].set_params(distributed=True), 7, WORLD)
    for model in (models[2], clone(models[2]), pickle.loads(pickle.dumps(models[2]))):
        with pytest.raises(ValueError, match="which a pickle does not keep"):
            model.fit(*rows(0))
    check(models[2].set_params(comm=group), COLOR, group)
    group.Free()
    assert pickle.loads(pickle.dumps(models[2])).coef_.tolist() == models[2].coef_.tolist()
    for comm, message in ((group, "freed"), (MPI.COMM_NULL, "freed"), ("world", "must be an intracommunicator")):
        with pytest.raises(ValueError, match=message):
            clone(Ridge(comm=comm)).fit(*rows(0))


@pytest.mark.mpi(min_size=2)
def test_a_thread_fits_alone_or_is_refused():
    with ThreadPoolExecutor(1) as pool:
        pool.submit(check, Ridge(), WORLD.rank, WORLD).result()
        pool.submit(check, Ridge(distributed=True, comm=MPI.COMM_SELF), WORLD.rank, MPI.COMM_SELF).result()
        with pytest.raises(ValueError, match="a fit in a thread cannot reach"):
            pool.submit(check, Ridge(distributed=True), 0, WORLD).result()


@pytest.mark.mpi(min_size=3)
@pytest.mark.parametrize("distributed", [False, True])
def test_a_fit_that_waits_says_so_and_goes_on(monkeypatch, distributed):
    def late_fit(model, seed, comm):
        """The other ranks only join when rank 0 has printed the notice."""
        printed = []

        def release():
            wait_until(lambda: printed)
            for rank in range(1, WORLD.size):
                signals.send(None, rank)

        if WORLD.rank == 0:
            monkeypatch.setattr(waiting, "_print", printed.append)
            (thread := threading.Thread(target=release)).start()
            check(model, seed, comm)
            thread.join()
            assert len(printed) == 1
            assert "comm=MPI.COMM_SELF" in printed[0]
        else:
            wait_until(lambda: signals.iprobe(source=0))
            signals.recv(source=0)
            check(model, seed, comm)

    signals, reordered = WORLD.Dup(), WORLD.Split(0, -WORLD.rank)
    for comm in (WORLD, reordered):
        check(Ridge(comm=comm), 0, comm)
        with monkeypatch.context() as patch:
            patch.setattr(waiting, "NOTICE_S", 0.05)
            patch.setattr(waiting.notices, "n_of_joining", 0)
            patch.setattr(piece_sums, "LONGEST_WAIT_S", 0.05)
            late_fit(Ridge(comm=comm, distributed=distributed), 1, comm)
    signals.Free()
    reordered.Free()


@pytest.mark.mpi(min_size=3)
def test_a_fit_fails_if_a_rank_has_freed_comm(group):
    check(Ridge(comm=group), COLOR, group)
    if WORLD.rank == 1:
        with pytest.raises(RunError, match="has ended or has freed comm"):
            check(Ridge(comm=group, distributed=True), COLOR, group)
