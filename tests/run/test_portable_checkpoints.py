"""Another version of goco continues from the portable part of a checkpoint, and restores none of its objects."""

import contextlib
import shutil
from unittest import mock

import numpy as np
import pytest
from experiment_tables import changed
from resumed_runs import resumed_in

import goco_mpi
from goco_mpi import train
from goco_mpi.protocol.observer import Observer
from goco_mpi.record.checkpoint_files import directory_of
from goco_mpi.record.run_directory import read_run

pytestmark = pytest.mark.mpi(min_size=2)

RNG = np.random.default_rng(0)
FEATURES = RNG.normal(size=(600, 3))
TARGETS = FEATURES @ [1.0, -2.0, 3.0] + 0.1 * RNG.normal(size=600)
BEST = np.linalg.lstsq(np.column_stack([FEATURES, np.ones(600)]), TARGETS, rcond=None)[0]
WAITING = {"late_gradients": "wait", "message_deadline_s": np.inf, "learning_rate": 0.2}
METHODS = {
    "goco": {"kind": "goco", **WAITING},
    "averaged": {"kind": "goco", **WAITING, "preconditioned": True, "average": True},
    "push_pull": {"kind": "push_pull", **WAITING},
    "push_sum": {"kind": "push_sum", **WAITING},
    "choco": {"kind": "choco", **WAITING},
    "exact_diffusion": {"kind": "exact_diffusion", "preconditioned": False},
    "chebyshev": {"kind": "chebyshev", "preconditioned": False},
    "allreduce": {"kind": "allreduce"},
}
MODELS = {
    "penalty": {"model": {"kind": "logistic", "l2": 1e-2}},
    "l1": {"model": {"kind": "logistic", "l1": 1e-2}},
    "search": {"model": {"kind": "logistic", "search": True}},
    "path": {"model": {"kind": "logistic"}, "path": {"penalty": "l2", "values": [0.1, 0.01], "folds": 2}},
    "errors": {"model": {"kind": "logistic", "l2": 0.0, "standard_errors": "classical"}},
}


@contextlib.contextmanager
def another_version():
    with mock.patch.object(goco_mpi, "__version__", "99"), mock.patch("goco_mpi.record.flatten.restore") as restore:
        yield
    restore.assert_not_called()


@pytest.fixture
def folder(session, tmp_path):
    noisy = TARGETS + 3.0 * np.random.default_rng(1).normal(size=600)
    np.savez(tmp_path / "numbers.npz", features=FEATURES, targets=TARGETS)
    np.savez(tmp_path / "classes.npz", features=FEATURES, targets=noisy > 0.0)
    return session.comm.bcast(tmp_path)


@pytest.mark.variants(4)
@pytest.mark.parametrize("name", METHODS)
def test_each_method_goes_on_at_the_mean(folder, name):
    data = {"source": str(folder / "numbers.npz"), "test_fraction": 0.0, "standardize": False}
    tables = {"data": data, "model": {"kind": "least_squares", "l2": 0.0}, "method": METHODS[name]}
    first = train({**tables, "rounds": 10}, out=folder / "run")
    before = read_run(folder / "run").ranks
    with another_version():
        found = train({**tables, "rounds": 200}, out=folder / "run", resume=True)
    row = next(row for row in found.history if row["round"] == resumed_in(folder / "run"))
    assert resumed_in(folder / "run") > 0
    assert row["loss"] == pytest.approx(first.fun, rel=1e-6)
    np.testing.assert_allclose(found.x, BEST, atol=3e-3)
    after = read_run(folder / "run").ranks
    for column in ("rounds", "bytes_sent", "wall_s"):
        assert all(now[column] > then[column] for now, then in zip(after, before, strict=True))


@pytest.mark.parametrize("kind", ["goco_exact", "sgc"])
def test_methods_with_one_result_go_on(folder, kind):
    tables = {"data": {"source": str(folder / "classes.npz")}, **MODELS["penalty"]}
    optimum = train(changed(tables, model={"refit": kind == "goco_exact"})).fun
    train({**tables, "method": {"kind": kind}, "rounds": 3}, out=folder / "run")
    with another_version():
        found = train({**tables, "method": {"kind": kind}, "rounds": 300}, out=folder / "run", resume=True)
    assert resumed_in(folder / "run") > 0
    assert found.fun == pytest.approx(optimum, rel=1e-3)


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize("name", MODELS)
def test_the_solver_reaches_its_model_and_its_test_score(folder, name):
    tables = {"data": {"source": str(folder / "classes.npz")}, **MODELS[name]}
    whole = train(tables)
    last = whole.history[-1]["round"]
    for round_ in sorted({2, last // 2, *range(max(last - 9, 3), last, 2)}):
        out = folder / f"run{round_}"
        train({**tables, "rounds": round_}, out=out)
        with another_version():
            found = train(tables, out=out, resume=True)
        assert found.success
        np.testing.assert_allclose(found.x, whole.x, rtol=1e-5, atol=1e-6)
        assert found.history[-1]["test_score"] == whole.history[-1]["test_score"]
        if whole.path is not None:
            assert found.path["chosen"] == whole.path["chosen"]
            np.testing.assert_allclose(found.path["losses"], whole.path["losses"], rtol=1e-3)


def test_a_chosen_penalty_and_its_test_are_not_computed_again(session, folder):
    tables = {"data": {"source": str(folder / "classes.npz")}, **MODELS["search"]}
    last = train(tables).history[-1]["round"]
    first = train({**tables, "rounds": last - 1}, out=folder / "run")
    with another_version():
        found = train(tables, out=folder / "run", resume=True)
    assert found.history[-1]["round"] < last + 15 < 2 * last
    assert found.path == first.path


def test_an_observer_gets_its_state(folder):
    class Counter(Observer):
        n = 0

        def after_round(self, rank):
            self.n += 1

        def state_dict(self):
            return {"n": self.n}

        def load_state_dict(self, state):
            self.n = state["n"]

    tables = {"data": {"source": str(folder / "numbers.npz")}, "model": {"kind": "least_squares", "l2": 0.0}}
    tables["method"] = METHODS["allreduce"]
    train({**tables, "rounds": 4}, out=folder / "run", observers=[Counter()])
    with another_version():
        train({**tables, "rounds": 6}, out=folder / "run", resume=True, observers=[counter := Counter()])
    assert counter.n == 6


def test_a_damaged_file_of_another_version_is_left_out(session, folder):
    data = {"source": str(folder / "numbers.npz"), "test_fraction": 0.0}
    tables = {"data": data, "model": {"kind": "least_squares", "l2": 0.0}, "method": METHODS["push_pull"]}
    train({**tables, "rounds": 10}, out=folder / "run")
    if session.root:
        shutil.rmtree(folder / "run")
        for file in directory_of(folder / "run").glob("*/rank00001.npz"):
            file.write_bytes(b"")
    session.barrier()
    with another_version():
        found = train({**tables, "rounds": 300}, out=folder / "run", resume=True)
    assert resumed_in(folder / "run") == 10
    np.testing.assert_allclose(found.x, BEST, atol=1e-8)
