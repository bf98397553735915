"""The result of gossip on MPI in which a rank stands still until the others are near their end."""

from types import SimpleNamespace

import numpy as np
import pytest
from mpi4py import MPI

from goco_mpi import load_model, train
from goco_mpi.core.attendance import Attendance
from goco_mpi.mpi.run.tolerance_check import ToleranceCheck
from goco_mpi.record import checkpoint_files
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.replay_run import replay

WORLD = MPI.COMM_WORLD
ROUNDS = 150
pytestmark = [pytest.mark.mpi(min_size=3), pytest.mark.ranks(3)]


def standing_still(frozen, until):
    """Return a callback with which a rank waits after its second round, until all others have reached a round."""
    comm, is_done = WORLD.Dup(), []

    def callback(round_, params):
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
    method = {"kind": kind, "learning_rate": 0.2, "gradient_deadline_s": np.inf, "message_deadline_s": 0.2}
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
    tables = {"data": {"source": "diabetes", "standardize": True}, "model": {"kind": "least_squares"}, "rounds": 41}
    result = train({**tables, "method": method, "checkpoint": {"every": 1000}}, out=folder / "run", callback=wait)
    params = checkpoint_files.mean_params(checkpoint_files.directory_of(folder / "run"))
    assert 1 in result.left_out
    np.testing.assert_allclose(params, result.x)


def test_the_check_of_the_tolerance_leaves_it_out(session):
    is_frozen, points = session.rank == 1, []
    params, check = np.full(2, 0.0 if is_frozen else 5.0), ToleranceCheck(session, None, 0.1, np.zeros(2))
    rank = SimpleNamespace(
        round=100,
        result=params,
        attendance=Attendance(2 if is_frozen else 100),
        exchange=SimpleNamespace(n_failed=0),
        local_loss=lambda point: points.append(point) or 1.0,
    )
    check.before_round(rank)
    while len(points) < 2:
        check.after_round(rank)
    check.close(session, 60.0)
    np.testing.assert_allclose(points[1], 5.0)
