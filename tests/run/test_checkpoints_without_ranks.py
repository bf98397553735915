"""Checkpoints while a rank stands still. A copy of their directory stands for the files that a killed job leaves."""

import json
import shutil
import threading
from unittest import mock

import numpy as np
import pytest
from mpi4py import MPI
from resumed_runs import resumed_in

from goco_mpi import train
from goco_mpi.exact_sums.driver import SumDriver
from goco_mpi.protocol.observer import Observer
from goco_mpi.record.checkpoint_files import checkpoint_paths, complete_checkpoints, directory_of
from goco_mpi.record.run_directory import read_run
from goco_mpi.run.checkpoint.checkpoint_writer import CheckpointWriter
from goco_mpi.simulate.replay_run import replay

WORLD = MPI.COMM_WORLD
pytestmark = [pytest.mark.medium, pytest.mark.variants(2), pytest.mark.mpi(min_size=2), pytest.mark.ranks(2, 3)]

RNG = np.random.default_rng(0)
FEATURES = RNG.normal(size=(600, 3))
TARGETS = FEATURES @ [1.0, -2.0, 3.0] + 0.1 * RNG.normal(size=600)
BEST = np.linalg.lstsq(np.column_stack([FEATURES, np.ones(600)]), TARGETS, rcond=None)[0]
SUMS = {
    "data": {"source": "breast_cancer", "standardize": True},
    "model": {"kind": "logistic", "l2": 1e-4, "refit": False},
}


@pytest.fixture
def folder(tmp_path, monkeypatch):
    def drive(self, *arguments, original=SumDriver.drive, **named):
        with mock.patch.object(Freeze, "answer", self.transport.progress):
            return original(self, *arguments, **named)

    monkeypatch.setattr(SumDriver, "drive", drive)
    np.savez(tmp_path / "rows.npz", features=FEATURES, targets=TARGETS)
    return WORLD.bcast(tmp_path)


def gossip(folder, kind, **options):
    if kind not in ("chebyshev", "allreduce"):
        options = {"learning_rate": 0.2, "gradient_deadline_s": np.inf, **options}
    if kind == "chebyshev":
        options["preconditioned"] = False
    if kind not in ("exact_diffusion", "chebyshev", "allreduce"):
        options["message_deadline_s"] = 0.2
    data = {"source": str(folder / "rows.npz"), "test_fraction": 0.0, "standardize": False}
    return {"data": data, "model": {"kind": "least_squares", "l2": 0.0}, "method": {"kind": kind, **options}}


def wait_for_files():
    while threads := [one for one in threading.enumerate() if one.name == "goco_mpi.checkpoint" and one.is_alive()]:
        threads[0].join()


class Freeze(Observer):
    """One rank waits from round ``since``, until the others have copied the checkpoints in round ``until``.

    Without these rounds, that happens after the last one.
    """

    needs_params, answer = False, None

    def __init__(self, folder, frozen, since=np.inf, until=np.inf, saves=False):
        self.folder, self.saves, self.is_frozen = folder, saves, WORLD.rank == frozen
        self.all, self.healthy = WORLD.Dup(), WORLD.Split(self.is_frozen)
        self.round, self.is_done = since if self.is_frozen else until, False

    def before_round(self, rank):
        self.writer = next(one for one in rank._observers if isinstance(one, CheckpointWriter))
        if not self.is_done:
            self.writer._join()  # so that none is skipped
        if rank.round >= self.round:
            self.finish(rank)

    def finish(self, rank):
        if self.is_done:
            return
        self.is_done = True
        if not self.is_frozen:
            for _ in range(2 * self.saves):
                self.writer.save_now(rank)
            if not self.saves:
                wait_for_files()
            request = self.healthy.Ibarrier()
            while not request.Test():
                if self.answer:  # another rank may lack the last sum
                    self.answer()
            if self.healthy.rank == 0:
                shutil.copytree(directory_of(self.folder / "run"), directory_of(self.folder / "killed"))
        self.all.Barrier()


def rounds_in(out):
    """Return the round of each checkpoint, newest first, after a check that all are complete."""
    found = complete_checkpoints(directory_of(out))
    assert len(found) == len(list(directory_of(out).glob("checkpoint-*")))
    return WORLD.allgather([one.newest_round for one in found])[0]


@pytest.mark.parametrize("period", [{"every": 1}, {"every_s": 1e-4}], ids=str)
@pytest.mark.parametrize("frozen", [0, 1])
def test_exact_sums_keep_two_new_checkpoints_during_a_freeze(folder, frozen, period):
    tables = {**SUMS, "checkpoint": period}
    whole = train(tables, out=folder / "run", observers=[Freeze(folder, frozen, 2, 10)])
    assert [one.newest_round for one in complete_checkpoints(directory_of(folder / "killed"))] == [10, 9]
    assert len(checkpoint_paths(directory_of(folder / "killed"))) <= 4  # by time, ranks may choose different numbers
    WORLD.Barrier()
    resumed = train(tables, out=folder / "killed", resume=True)
    assert resumed_in(folder / "killed") >= 8
    assert [row["round"] for row in resumed.history] == [row["round"] for row in whole.history]
    np.testing.assert_array_equal(resumed.x, whole.x)
    assert WORLD.rank or replay(read_run(folder / "killed")).agrees


@pytest.mark.ranks(4)
@pytest.mark.parametrize("case", ["slices", "path", "groups"])
def test_larger_layouts_save_without_rank_0(folder, case, monkeypatch):
    wide = {"source": "synthetic_sparse", "synthetic": {"n_samples": 600, "n_features": 20_000, "density": 0.001}}
    path = {"model": {"kind": "logistic"}, "path": {"penalty": "l2", "count": 2, "folds": 2}}
    tables = {**SUMS, "checkpoint": {"every": 3}, **{"slices": {"data": wide}, "path": path}.get(case, {})}
    if case == "groups":
        monkeypatch.setattr("goco_mpi.pieces.piece_holders.default_n_groups", lambda _: 2)
    whole = train(tables, out=folder / "run", observers=[Freeze(folder, 0, 2, 13)])
    assert rounds_in(folder / "killed") == [12, 9]
    assert train(tables, out=folder / "killed", resume=True).fun == pytest.approx(whole.fun, rel=1e-9)


@pytest.mark.parametrize(
    ("kind", "frozen", "options", "error"),
    [
        ("goco", 0, {"preconditioned": True, "average": True}, 3e-3),
        ("push_pull", 1, {}, 1e-9),
        ("push_sum", 0, {}, 3e-3),
        ("choco", 1, {}, 3e-3),
    ],
)
def test_gossip_resumes_without_the_file_of_a_frozen_rank(folder, kind, frozen, options, error):
    tables = {**gossip(folder, kind, **options), "checkpoint": {"every": 10}}
    train({**tables, "rounds": 50}, out=folder / "run", observers=[Freeze(folder, frozen, 2, 45)])
    np.testing.assert_allclose(rounds_in(folder / "killed"), [40, 30], atol=2)
    if WORLD.rank == 0:
        shutil.copytree(directory_of(folder / "killed"), directory_of(folder / "short"))
    assert frozen in train({**tables, "rounds": 45}, out=folder / "short", resume=True).left_out
    resumed = train({**tables, "rounds": 300, "checkpoint": {}}, out=folder / "killed", resume=True)
    assert resumed_in(folder / "killed") >= 38
    losses = {row["round"]: row["loss"] for row in resumed.history}
    assert list(losses)[:3] == [0, 20, 40]
    assert losses[40] < 0.2 * np.mean(TARGETS**2) / 2
    np.testing.assert_allclose(resumed.x, BEST, atol=error)
    assert WORLD.rank or replay(read_run(folder / "killed")).agrees


@pytest.mark.parametrize(("kind", "period"), [("goco", {"every_s": 1e-3}), ("gradient_coding", {"every": 10})])
def test_checkpoints_by_time_and_of_a_master_go_on(folder, kind, period):
    tables, freeze = {**gossip(folder, kind), "checkpoint": period}, Freeze(folder, 1, 2, 45)
    if kind == "gradient_coding":
        tables |= {"method": {"kind": kind}, "placement": {"kind": "cyclic", "replication": 2}}
        if WORLD.rank == 2:  # it only reaches a round after the master, and cannot wait with it
            freeze.finish = lambda _: None
        freeze.all, freeze.healthy = WORLD.Split(WORLD.rank < 2), MPI.COMM_SELF
    train({**tables, "rounds": 50}, out=folder / "run", observers=[freeze])
    resumed = train({**tables, "rounds": 200, "checkpoint": {}}, out=folder / "killed", resume=True)
    assert resumed_in(folder / "killed") >= 35
    np.testing.assert_allclose(resumed.x, BEST, atol=3e-3)


@pytest.mark.parametrize(
    ("kind", "error"), [("exact_diffusion", 1e-9), ("chebyshev", 3e-3), ("allreduce", 1e-9), ("push_pull", 1e-9)]
)
def test_ranks_that_wait_at_the_end_save_their_state(folder, kind, error):
    tables = gossip(folder, kind)
    train({**tables, "rounds": 7}, out=folder / "run", observers=[Freeze(folder, 0, saves=True)])
    assert rounds_in(folder / "run") == rounds_in(folder / "killed") == [7]
    resumed = train({**tables, "rounds": 300}, out=folder / "killed", resume=True)
    assert resumed_in(folder / "killed") == 7
    np.testing.assert_allclose(resumed.x, BEST, atol=error)
    assert replay(read_run(folder / "killed")).agrees


@pytest.mark.parametrize("until", [6, np.inf])
@pytest.mark.parametrize("kind", ["lbfgs", "goco_exact"])
def test_exact_methods_save_now_and_resume(folder, kind, until):
    tables = {**SUMS, "method": {"kind": kind}}
    whole = train(tables, out=folder / "run", observers=[Freeze(folder, 0, 2, until, saves=True)])
    assert directory_of(folder / "run").exists() == (kind == "goco_exact")  # only lbfgs needs none at its end
    assert rounds_in(folder / "killed")[0] >= min(until, whole.history[-1]["round"] - 2)
    resumed = train(tables, out=folder / "killed", resume=True)
    assert resumed.success
    assert resumed.fun == pytest.approx(whole.fun, rel=1e-10)
    assert WORLD.rank or replay(read_run(folder / "killed")).agrees


@pytest.mark.parametrize("stopping", [0, 1])
def test_a_stop_during_a_freeze_saves_the_last_round(folder, stopping):
    class Stop(Freeze):
        def before_round(self, rank):
            super().before_round(rank)
            if self.is_done and WORLD.rank in (stopping, 1):
                rank.stop("signal")

    tables = {**gossip(folder, "goco"), "checkpoint": {"every": 20}, "rounds": 100_000}
    train(tables, out=folder / "run", observers=[Stop(folder, 1, 2, 55)])
    assert complete_checkpoints(directory_of(folder / "run"))[0].newest_round >= 55


@pytest.mark.parametrize("kind", ["lbfgs", "goco"])
def test_only_a_converged_provisional_result_is_final(folder, kind):
    tables = {**SUMS, "method": {"kind": kind} | ({"preconditioned": False} if kind == "goco" else {}), "rounds": 100}
    train(tables, out=folder / "run")
    if WORLD.rank == 0:
        run = read_run(folder / "run").run
        (folder / "run" / "run.json").write_text(json.dumps(run | {"result": run["result"] | {"provisional": True}}))
    train(tables, out=folder / "run", resume=True)
    assert ("provisional" in read_run(folder / "run").run["result"]) == (kind == "lbfgs")
