"""Runs whose solver is in slices: how often they join them, what a stop leaves, and what they write."""

from unittest import mock

import numpy as np
import pytest
from resumed_runs import resumed_in
from resumption import leave_only

from goco_mpi import train
from goco_mpi.exact_sums.rules.computations import Computations
from goco_mpi.pieces.slices import Slices
from goco_mpi.protocol.actions import Wait
from goco_mpi.protocol.observer import Observer
from goco_mpi.record import checkpoint_files, resumable
from goco_mpi.record.run_directory import read_result_params, read_run
from goco_mpi.simulate.replay_run import replay

pytestmark = [pytest.mark.medium, pytest.mark.mpi(min_size=4)]

N_FEATURES = 20_000
DATA = {
    "source": "synthetic_sparse",
    "synthetic": {"n_samples": 600, "n_features": N_FEATURES, "density": 0.001},
    "test_fraction": 0.2,
}
TABLES = {"data": DATA, "model": {"kind": "logistic", "l2": 1e-4, "refit": False}}
PATH = {"data": DATA, "model": {"kind": "logistic"}, "path": {"penalty": "l2", "values": [3e-2, 3e-3], "folds": 2}}


def loss_in(result, round_):
    return next(row["loss"] for row in result.history if row["round"] == round_)


@pytest.fixture(autouse=True)
def short_slices(monkeypatch):
    monkeypatch.setattr("goco_mpi.pieces.slices.MIN_SLICED", 1000)
    monkeypatch.setattr("goco_mpi.linear.solvers.hessian_plan.MAX_LAST_RESORT", 0)
    monkeypatch.setattr("goco_mpi.linear.solvers.hessian_plan.MIN_HEAD", 130)


@pytest.fixture
def out(session, tmp_path):
    return session.comm.bcast(tmp_path) / "run"


class Stop(Observer):
    """Stops the run from the last rank, like a signal."""

    needs_params = False

    def __init__(self, round_):
        self._round = round_

    def after_round(self, rank):
        if rank.round >= self._round and rank.context.worker == rank.context.n_workers - 1:
            rank.stop("signal")


def unchanged(state, problem, watch):
    yield from ()
    return state


def params_by_round(tables):
    """Return the result of a run, and the parameters that a callback sees in it."""
    seen = {}
    return train(tables, callback=lambda round_, x: seen.update({round_: x.copy()})), seen


def test_slices_are_joined_only_for_the_history(session):
    tables = {**TABLES, "rounds": 17, "record": {"every": 8}}
    with mock.patch.object(Slices, "joined", autospec=True, side_effect=Slices.joined) as joined:
        result = train(tables)
    expected, seen = params_by_round(tables)
    assert 2 <= joined.call_count <= 4  # in rounds 8 and 16, and two calls for the end
    assert result.x.tobytes() == expected.x.tobytes()
    assert not np.array_equal(seen[16], seen[17])
    assert [row["round"] for row in result.history] == [0, 8, 16, 17]
    assert [row["loss"] for row in result.history] == [row["loss"] for row in expected.history]
    assert [row["test_score"] for row in result.history[1:]] == [None, None, expected.test_score]


def test_a_stop_keeps_the_newest_step(session, out):
    expected, seen = params_by_round(TABLES)
    stopped = train(TABLES, observers=[Stop(9)], out=out)
    last_round = stopped.history[-1]["round"]
    assert last_round >= 8
    np.testing.assert_allclose(stopped.x, seen[last_round], rtol=1e-12)
    assert stopped.fun == pytest.approx(train({**TABLES, "rounds": last_round}).fun, rel=1e-12)
    assert session.rank or replay(read_run(out)).agrees
    resumed = train(TABLES, out=out, resume=True)
    assert (resumed_in(out), resumed.success) == (last_round, True)
    assert loss_in(resumed, last_round) == pytest.approx(stopped.fun, rel=1e-12)
    assert resumed.fun == pytest.approx(expected.fun, rel=1e-10)
    assert session.rank or replay(read_run(out)).agrees


def test_a_path_goes_on_through_many_short_jobs(session, out):
    expected, last_round = train(PATH), 0
    for _ in range(expected.nit):
        result = train(PATH, observers=[Stop(last_round + 15)], out=out, resume=True)
        if result.success:
            break
        last_round = result.history[-1]["round"]
    assert last_round > 30
    assert result.path["chosen"] == expected.path["chosen"]
    assert result.fun == pytest.approx(expected.fun, rel=1e-10)


@pytest.mark.parametrize("period", [{"every": 6}, {"every_s": 1e-3}], ids=str)
def test_a_checkpoint_has_the_model_once(session, out, period):
    tables = {**TABLES, "rounds": 12, "checkpoint": period}
    result = train(tables, out=out)
    newest = checkpoint_files.complete_checkpoints(checkpoint_files.directory_of(out))[0]
    sizes = sorted(file.stat().st_size for file in newest.path.glob("rank*"))
    assert (len(sizes), newest.rounds) == (session.size, [12] * session.size)
    assert sizes[-2] < 8 * N_FEATURES / 10 < sizes[-1] < 1.1 * 8 * N_FEATURES
    np.testing.assert_array_equal(resumable.mean_params(checkpoint_files.directory_of(out)), result.x)


def test_a_killed_run_resumes_from_a_checkpoint_by_time(session, out):
    class Clock(Observer):
        """A round lasts a second."""

        needs_params, seconds = False, 0.0

        def after_round(self, rank):
            self.seconds = float(rank.round)

    tables, clock = {**TABLES, "checkpoint": {"every_s": 13.0}}, Clock()
    with mock.patch("goco_mpi.run.sums.sum_checkpoints.time", perf_counter=lambda: clock.seconds):
        train({**tables, "rounds": 15}, observers=[clock], out=out)
    leave_only(session, out, 1)
    resumed = train(tables, out=out, resume=True)
    assert resumed_in(out) == 13
    assert [row["round"] for row in resumed.history[:2]] == [0, 10]  # the solver was last joined in round 10
    assert loss_in(resumed, 10) == pytest.approx(train({**TABLES, "rounds": 10}).fun, rel=1e-12)
    assert resumed.fun == pytest.approx(train(TABLES).fun, rel=1e-10)


def test_a_finished_model_is_stored_once(session, out):
    result = train({**TABLES, "checkpoint": {"every": 1000}}, out=out)
    stored, checkpoints = np.load(out / "params.npy"), list(out.parent.glob("run.checkpoints/*"))
    assert (len(stored), len(checkpoints)) == (1, 0)
    np.testing.assert_array_equal(read_result_params(out), stored[0])
    assert train({**TABLES, "rounds": 1}, warm_start=out).history[0]["loss"] == pytest.approx(result.fun, rel=1e-12)
    assert train(TABLES, out=out, resume=True).x == pytest.approx(result.x, rel=1e-12)


@pytest.mark.parametrize(("kind", "seed"), [("logistic", 1), ("softmax", 0)])
def test_a_run_with_rejected_last_steps_replays(session, out, kind, seed):
    data = {"source": "synthetic_sparse", "synthetic": {**DATA["synthetic"], "n_samples": 1500}}
    train({"seed": seed, "data": data, "model": {"kind": kind, "l2": 1e-3, "refit": False}}, out=out)
    if session.rank == 0:
        replayed = replay(read_run(out))
        assert replayed.agrees
        assert replayed.tolerance < 1e-6


@pytest.mark.parametrize(
    "tables", [PATH, {"data": DATA, "model": {"kind": "logistic", "search": True}}], ids=["path", "search"]
)
def test_a_path_in_slices_takes_the_steps_of_whole_vectors(session, out, tables):
    sliced = train(tables, out=out)
    with mock.patch("goco_mpi.linear.solvers.solver.in_slices", unchanged):
        whole = train(tables)
    np.testing.assert_allclose(sliced.path["losses"], whole.path["losses"], rtol=1e-9)
    assert session.rank or replay(read_run(out)).agrees


def test_a_stop_after_a_sum_keeps_the_step_before_it(session, out):
    def stop_before_the_shares(rules, computation, next_sum=Computations.next_sum):
        if computation.n_sums == 9:
            rounds[0].stop("signal")
            rules.sums.ended = True
            yield Wait(0.0)
        return (yield from next_sum(rules, computation))

    class Keep(Stop):
        def start(self, rank):
            rounds.append(rank)

    rounds = []
    with mock.patch.object(Computations, "next_sum", stop_before_the_shares):
        stopped = train(TABLES, observers=[Keep(1000)], out=out)
    expected = train({**TABLES, "rounds": stopped.history[-1]["round"]})
    assert stopped.history[-1]["round"] in (7, 8)  # a team may not have finished round 8
    assert (stopped.x.tobytes(), stopped.fun) == (expected.x.tobytes(), expected.fun)
