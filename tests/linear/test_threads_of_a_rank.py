"""Passes and solvers use all threads, and their bits do not depend on the number of threads."""

import subprocess
import sys
import threading
import tracemalloc
from functools import partial

import numpy as np
import pytest
import scipy.sparse as sp
from scipy.special import expit
from solving import solution_of
from threadpoolctl import threadpool_limits

from goco_mpi.compute import kernels, threads
from goco_mpi.linear import objectives
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.objectives.gram import gram, symmetric
from goco_mpi.linear.problem import Problem


@pytest.fixture(autouse=True)
def small_tasks(monkeypatch):
    monkeypatch.setattr(threads, "MIN_TASK_BYTES", 1 << 15)
    monkeypatch.setattr(threads, "_n_threads", 1)
    with threadpool_limits(1):
        yield


def make(kind, shape, n_rows=6000):
    rng = np.random.default_rng(0)
    if shape == "dense":
        x = rng.normal(size=(n_rows, 12))
    else:
        columns = ((200_000 if shape == "wide" else 40) * rng.random(12 * n_rows) ** 3).astype(int)
        x = sp.csr_array((rng.choice([1.0, 0.3], len(columns)), columns, np.arange(n_rows + 1) * 12))
    n_classes = 3 if kind == "softmax" else 2
    targets = rng.choice([0.0, 1.0, 2.0] if kind == "softmax" else [-1.0, 1.0], n_rows)
    objective = objectives.build(kind, x.shape[1] + 1, np.append(np.ones(x.shape[1]), 0.0), n_classes, 1 << 12)
    return objective, WeightedRows(x, targets, rng.random(n_rows), intercept=True)


def solved(objective, rows, n_pieces=1, n_sums=100, resumes=False):
    ends = np.linspace(0, rows.n_rows, n_pieces + 1).astype(int).tolist()
    problem = Problem(objective, lambda piece: rows.part(slice(*ends[piece : piece + 2])), n_pieces, intercept=True)
    return solution_of(problem, np.zeros(objective.n_params), 1e-9, n_sums, resumes).params


def test_tasks_run_at_the_same_time():
    threads.use(4)
    all_there = threading.Barrier(4)
    assert sorted(threads.each(lambda _: all_there.wait(60), range(4))) == [0, 1, 2, 3]


def test_calls_within_tasks_get_the_idle_threads():
    threads.use(6)
    all_there = threading.Barrier(6)
    found = threads.each(lambda _: threads.each(lambda _: all_there.wait(60), range(3)), range(2))
    assert sorted(found[0] + found[1]) == list(range(6))


def test_only_kernels_get_more_threads_than_blas_allows(monkeypatch):
    monkeypatch.setattr(threads, "_most_callers", lambda libraries: 3)
    threads.use(8)

    def thread_after(barrier, _):
        barrier.wait(60)
        return threading.get_ident()

    assert len(set(threads.each(partial(thread_after, threading.Barrier(8)), range(8), calls_blas=False))) == 8
    assert len(set(threads.each(partial(thread_after, threading.Barrier(3)), range(3)))) == 3
    assert (
        len(set(threads.each(lambda _: (np.ones((99, 99)) @ np.ones(99), threading.get_ident())[1], range(999)))) <= 3
    )


def test_the_limit_of_callers_is_read_from_openblas():
    with threads.single_blas() as libraries:
        has_openblas = any(library.internal_api == "openblas" for library in libraries)
        assert (25 <= threads._most_callers(libraries) <= 1024) == has_openblas


def test_an_error_of_a_task_reaches_the_caller():
    threads.use(3)
    with pytest.raises(IndexError):
        threads.each([0, 1, 2].__getitem__, range(6))
    assert threads.each(lambda n: sum(threads.each(abs, range(n))), range(5)) == [0, 0, 1, 3, 6]


@pytest.mark.parametrize("shape", ["dense", "sparse", "wide"])
@pytest.mark.parametrize("kind", ["least_squares", "logistic", "softmax"])
def test_bits_do_not_depend_on_the_number_of_threads(kind, shape):
    found = set()
    for n_threads in (1, 5):
        threads.use(n_threads)
        objective, rows = make(kind, shape)
        params, whole, in_steps = solved(objective, rows, n_sums=7), *np.empty((2, objective.n_params))
        objective.loss_and_gradient(params, rows, whole)
        assert len(list(objective.gradient_blocks(params, rows, in_steps))) > 1
        assert params.any()
        found |= {params.tobytes() + whole.tobytes(), params.tobytes() + in_steps.tobytes()}
    assert len(found) == 1


@pytest.mark.parametrize("kind", ["least_squares", "softmax"])
def test_bits_do_not_depend_on_the_layout_of_rows(kind):
    objective, rows = make(kind, "dense", 300)
    by_column = WeightedRows(np.asfortranarray(rows.features), rows.targets, rows.weights, intercept=True)
    assert solved(objective, by_column, n_pieces=2).tobytes() == solved(objective, rows, n_pieces=2).tobytes()


@pytest.mark.parametrize("compiled", [kernels.compiled, None])
def test_wide_products_are_those_of_scipy(compiled, monkeypatch):
    monkeypatch.setattr(kernels, "compiled", compiled)
    objective, rows = make("logistic", "wide")
    x = sp.csr_array(sp.hstack([rows.features, np.ones((rows.n_rows, 1))]))
    params, head = np.random.default_rng(1).normal(size=x.shape[1]), np.r_[:30, x.shape[1] - 1]
    expected = x.T @ (-rows.weights * rows.targets * expit(-rows.targets * (x @ params)))
    np.testing.assert_allclose(objective.gradient(params, rows), expected, atol=1e-10)
    block = x[:, head].toarray()
    found = symmetric(gram(rows.matrix, head, np.arange(rows.n_rows), rows.weights), len(head))
    np.testing.assert_allclose(found, block.T @ (rows.weights[:, None] * block), atol=1e-9)


def test_sparse_terms_of_pieces_give_the_same_model(monkeypatch):
    monkeypatch.setattr("goco_mpi.linear.objectives.matrix.MIN_TILED_ENTRIES", 1)
    objective, rows = make("logistic", "wide", 400)
    np.testing.assert_allclose(solved(objective, rows, n_pieces=7), solved(objective, rows), atol=1e-7)


def test_a_solver_continues_from_a_checkpoint_after_any_iteration():
    objective, rows = make("logistic", "dense", 300)
    rows.features[:, 0], rows.features[:, 1], rows.features[:, 2] = (
        7.0,
        1e9 * rows.features[:, 3],
        1e9 * rows.features[:, 3],
    )
    restored = solved(objective, rows, resumes=True)
    assert restored.tobytes() == solved(objective, rows).tobytes()


def test_centring_needs_no_copy_of_the_rows():
    rng = np.random.default_rng(0)
    rows = WeightedRows(1e6 + rng.random((40_000, 100)), rng.random(40_000), np.ones(40_000), intercept=True)
    tracemalloc.start()
    solved(objectives.build("least_squares", 101, 0.0, None), rows)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 0.15 * rows.features.nbytes


class PerThreadBlas(threading.local):
    """Stands in for MKL, whose limit holds for the thread that sets it."""

    n_threads = 8

    def get_num_threads(self):
        return self.n_threads

    def set_num_threads(self, n_threads):
        self.n_threads = n_threads


def test_every_worker_limits_a_blas_with_limits_per_thread(monkeypatch):
    def limits(_):
        all_there.wait(60)
        return [library.n_threads for library in loaded]

    threads.use(3)
    all_there, loaded = threading.Barrier(3), ()
    monkeypatch.setattr(threads, "_loaded_blas", lambda n_modules: loaded)
    for n_libraries in (1, 2):  # the second one is loaded when the workers exist
        loaded = (*loaded, PerThreadBlas())
        assert threads.each(limits, range(3)) == [[1] * n_libraries] * 3
        assert [library.n_threads for library in loaded] == [8] * n_libraries


LATE_IMPORT = """
import numpy, threadpoolctl
from goco_mpi.compute import threads

def limits(_=None):
    return [one["num_threads"] for one in threadpoolctl.threadpool_info() if one["user_api"] == "blas"]

threads.use(2)
threads.each(limits, range(2))
import scipy.linalg
threadpoolctl.threadpool_limits(2)
print({n for found in threads.each(limits, range(4)) for n in found}, set(limits()))
"""


def test_a_blas_that_is_loaded_later_is_limited():
    printed = subprocess.run([sys.executable, "-c", LATE_IMPORT], capture_output=True, text=True, check=True).stdout
    assert printed == "{1} {2}\n"
