"""The result of gossip on MPI in which a rank stands still until the others are near their end."""

import time
from types import SimpleNamespace

import numpy as np
import pytest
from experiment_tables import plain, plain_config
from mpi4py import MPI
from sklearn.datasets import load_diabetes
from sklearn.linear_model import Ridge
from sklearn.preprocessing import scale

from goco_mpi import load_model, minimize, train
from goco_mpi.config.layout import lay_out
from goco_mpi.linear.remaining_error import LossChecks
from goco_mpi.protocol.attendance import Attendance
from goco_mpi.protocol.observer import Observer
from goco_mpi.record import checkpoint_files, resumable
from goco_mpi.record.run_directory import read_run
from goco_mpi.run.gossip import tolerance_check
from goco_mpi.run.gossip.tolerance_check import ToleranceCheck
from goco_mpi.simulate.replay_run import replay

WORLD = MPI.COMM_WORLD
ROUNDS = 150
pytestmark = [pytest.mark.mpi(min_size=3), pytest.mark.ranks(3)]


def standing_still(frozen, until):
    """Return a callback with which a rank waits after its second round, until all others have reached a round.

    Up to that round the others keep in step, so that none of them falls behind on a busy machine.
    """
    comm, is_done = WORLD.Dup(), []
    others = comm.Split(comm.rank == frozen)

    def callback(round_, params):
        if not is_done:
            others.Barrier()
        if not is_done and round_ >= (2 if comm.rank == frozen else until):
            is_done.append(True)
            if comm.rank == frozen:
                for _ in range(comm.size - 1):
                    comm.recv()
            else:
                comm.send(None, frozen)

    return callback


@pytest.mark.variants(2)
@pytest.mark.parametrize(
    ("kind", "frozen", "until"),
    [("goco", 1, ROUNDS - 1), ("push_pull", 0, ROUNDS - 1), ("goco", 0, ROUNDS - 8), ("push_pull", 2, ROUNDS - 8)],
)
def test_everything_of_a_run_leaves_a_frozen_rank_out(kind, frozen, until, tmp_path):
    rng, folder = np.random.default_rng(0), WORLD.bcast(tmp_path)
    features = rng.normal(size=(600, 3))
    targets = features @ [1.0, -2.0, 3.0] + 0.1 * rng.normal(size=600)
    best = np.linalg.lstsq(np.column_stack([features, np.ones(600)]), targets, rcond=None)[0]
    if WORLD.rank == 0:
        np.savez(folder / "rows.npz", features=features, targets=targets)
    WORLD.Barrier()
    method = {"kind": kind, "learning_rate": 0.2, "gradient_deadline_s": np.inf, "message_deadline_s": 1.0}
    tables = {
        "rounds": ROUNDS,
        "data": {"source": str(folder / "rows.npz"), "test_fraction": 0.0},
        "model": {"kind": "least_squares", "l2": 0.0},
        "method": method,
        "record": {"every": 10},
    }
    result = train(tables, out=folder / "run", callback=standing_still(frozen, until))
    warm = train({**tables, "rounds": 1}, warm_start=folder / "run")
    assert frozen in result.left_out
    np.testing.assert_allclose(result.x, best, atol=0.01)
    assert result.history[-3]["loss"] < 1.1 * result.fun
    assert warm.history[0]["loss"] == pytest.approx(result.fun)
    if WORLD.rank == 0:
        np.testing.assert_allclose(load_model(folder / "run").coef_, result.x[:-1])
        assert replay(read_run(folder / "run")).agrees


def test_a_warm_start_from_a_checkpoint_leaves_it_out(tmp_path):
    folder, wait = WORLD.bcast(tmp_path), standing_still(1, 40)
    method = {"kind": "goco", "gradient_deadline_s": np.inf, "message_deadline_s": 0.2, "tolerance": 1e-9}
    method["preconditioned"] = False
    tables = plain(
        {"data": {"source": "diabetes", "standardize": True}, "model": {"kind": "least_squares"}, "rounds": 41}
    )
    result = train({**tables, "method": method, "checkpoint": {"every": 1000}}, out=folder / "run", callback=wait)
    params = resumable.mean_params(checkpoint_files.directory_of(folder / "run"))
    assert 1 in result.left_out
    np.testing.assert_allclose(params, result.x)


def test_the_check_of_the_tolerance_leaves_it_out(session, monkeypatch):
    is_frozen, points = session.rank == 1, []
    monkeypatch.setattr(tolerance_check, "_loss", lambda context, shard, point, *_: points.append(point) or 1.0)
    layout = lay_out(plain_config({"method": {"kind": "goco"}}), session.size)
    check = ToleranceCheck(session, session.comm.plain.Dup(), layout, 0.1, np.zeros(2))
    rank = SimpleNamespace(
        round=100,
        worker=SimpleNamespace(method=None),
        result=np.full(2, 0.0 if is_frozen else 5.0),
        attendance=Attendance(2 if is_frozen else 100),
        context=SimpleNamespace(
            worker=session.rank, n_workers=session.size, n_shards=session.size, shards=(session.rank,)
        ),
    )
    check.load_state_dict({"checks": [(6.0, 2.0)], "first_loss": 3.0})  # as 0.3.0 stored it
    check.start(rank)
    while len(points) < 2:
        check.after_round(rank)
    all_have_it = session.comm.plain.Ibarrier()
    while not all_have_it.Test():
        check.after_round(rank)
    for _ in range(2):
        check.close(session)
    np.testing.assert_allclose(points[1], 5.0)
    assert check.state_dict()["checks"][0] == (6.0, 2.0) and check._link not in tolerance_check._open_links


class FrozenToTheEnd(Observer):
    """One rank makes no call of MPI from a round on, until the rounds of all others have ended."""

    def __init__(self, frozen, since, folder):
        self.is_frozen, self.since, self.folder = WORLD.rank == frozen, since, folder

    def before_round(self, rank):
        time.sleep(0.001)  # so that ranks on one core take turns
        while self.is_frozen and rank.round >= self.since and len(list(self.folder.glob("ended*"))) < WORLD.size - 1:
            time.sleep(0.02)

    def finish(self, rank):
        (self.folder / f"ended{WORLD.rank}").touch()


@pytest.mark.medium
@pytest.mark.variants(2)
@pytest.mark.parametrize(
    ("kind", "frozen", "since"), [("goco", 0, 7), ("goco_exact", 0, 1), ("goco", 2, 1), ("push_pull", 1, 6)]
)
def test_the_tolerance_ends_a_run_beside_a_frozen_rank(kind, frozen, since, tmp_path):
    features, targets = load_diabetes(return_X_y=True)
    method = {"kind": kind, "tolerance": 0.05, "message_deadline_s": 0.2}
    tables = {
        "rounds": 2000,
        "data": {"source": "diabetes", "standardize": True, "test_fraction": 0.0},
        "model": {"kind": "least_squares", "l2": 1.0},
        "placement": {"replication": 2},
        "method": method
        if kind == "goco_exact"
        else {**method, "gradient_deadline_s": np.inf, "preconditioned": False},
    }
    result = train(tables, observers=[FrozenToTheEnd(frozen, since, WORLD.bcast(tmp_path))])
    model = Ridge(len(targets)).fit(scale(features), targets)
    lowest = (np.mean((model.predict(scale(features)) - targets) ** 2) + model.coef_ @ model.coef_) / 2
    assert result.nit < 500 and result.fun == pytest.approx(lowest, rel=0.05**2)


@pytest.mark.medium
def test_the_checks_have_each_shard_of_an_objective_once(monkeypatch):
    seen, has_settled = [], LossChecks.has_settled
    monkeypatch.setattr(LossChecks, "has_settled", lambda *given: seen.append(given[2:]) or has_settled(*given))
    objective = SimpleNamespace(
        loss=lambda x, shard: np.mean((x - shard) ** 2), gradient=lambda x, shard, out: x - shard
    )
    method, shards = {"kind": "push_pull", "learning_rate": 0.2, "late_gradients": "wait", "tolerance": 1e-3}, range(7)
    result = minimize(
        objective, np.zeros(20_000), shards=shards, placement={"replication": 2}, method=method, rounds=500
    )
    assert result.nit < 200
    assert WORLD.bcast(seen)[-1] == pytest.approx((np.var(shards), np.mean(np.square(shards))))
