"""Checkpoints of runs on MPI. Resumed runs are compared with whole runs if scripted, otherwise with their replay."""

import math
import shutil
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
from experiment_tables import changed
from resumption import (
    assert_resumes_bit_for_bit,
    assert_same_end,
    common_directory,
    leave_only,
    run_with_checkpoints,
)

from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import RunConfig, replace, to_dict
from goco_mpi.core.methods import State, method_class
from goco_mpi.data.problem import load_problem
from goco_mpi.errors import InputError
from goco_mpi.mpi.session import Session
from goco_mpi.protocol.observer import CallAfterRound, Observer
from goco_mpi.record import checkpoint_files
from goco_mpi.record.outcome import Outcome
from goco_mpi.record.run_directory import read_run, write_run
from goco_mpi.run.checkpoint import checkpoint_writer
from goco_mpi.run.setup import Control
from goco_mpi.run.stop_conditions import StopConditions
from goco_mpi.run.training import train_experiment
from goco_mpi.simulate.replay_run import replay

INF = math.inf
LEAST_SQUARES = {
    "data": {
        "source": "synthetic",
        "partition": "in_order",
        "shards": 12,
        "synthetic": {"n_samples": 240, "n_features": 8},
    },
    "model": {"kind": "least_squares"},
}


def scripted(size: int, **tables: Any) -> dict[str, Any]:
    raw: dict[str, Any] = {
        "seed": 3,
        "rounds": 26,
        "data": {"source": "breast_cancer", "partition": "by_label", "shards": 12, "standardize": True},
        "model": {"kind": "logistic", "l2": 1e-2},
        "topology": {"kind": "ring"},
        "placement": {"replication": min(2, size)},
        "inject": {"kind": "bernoulli", "probability": 0.3, "message_loss": 0.25},
        "record": {"every": 5},
        "method": {"gradient_deadline_s": INF, "message_deadline_s": INF, "learning_rate": 0.02},
    }
    return changed(raw, **tables)


METHODS: dict[str, dict[str, Any]] = {
    "use_older": {"method": {"max_age": 2}},
    "fold, partial": {"method": {"late_messages": "skip", "late_gradients": "partial"}},
    "memory, minibatches": {"method": {"late_gradients": "reuse", "batch_size": 5}},
    "running sums": {"method": {"kind": "push_sum", "late_gradients": "reuse"}},
    "push_pull": {"method": {"kind": "push_pull", "late_gradients": "reuse"}},
    "push_pull, stale": {"method": {"kind": "push_pull", "late_messages": "use_older", "max_age": 2}},
    "exact_diffusion": {"method": {"kind": "exact_diffusion", "late_gradients": "reuse"}},
    "chebyshev": {
        "method": {"kind": "chebyshev", "gossip_rounds": 3},
        "inject": {"message_loss": 0.0},
    },
    "momentum": {"method": {"kind": "qg_momentum", "momentum": 0.8, "learning_rate": 0.05, "decay_rounds": 20.0}},
    "goco with momentum": {"method": {"momentum": 0.7, "rates": "recent", "average": True, "max_age": 2}},
    "top_k": {"method": {"kind": "choco", "compression": "top_k", "compression_ratio": 0.3, "max_age": 2}},
    "quantize": {"method": {"kind": "choco", "compression": "quantize", "late_gradients": "reuse"}},
    "rates": {"method": {"rates": "recent", "late_gradients": "partial"}},
    "allreduce": {"method": {"kind": "allreduce"}},
    "lbfgs": {"method": {"kind": "allreduce", "solver": "lbfgs"}},
    "gradient_coding": {
        "method": {"kind": "gradient_coding"},
        "placement": {"kind": "cyclic", "replication": 1},  # which needs the gradients of all ranks
        "inject": {"kind": "none"},
    },
    "sgc": {"method": {"kind": "sgc", "late_gradients": "wait"}, "inject": {"kind": "none"}},
}


# Further numbers of ranks would test the same.
pytestmark = pytest.mark.ranks(1, 3)


@pytest.mark.ranks(3)
@pytest.mark.mpi(min_size=3)
@pytest.mark.parametrize("name", METHODS)
def test_a_resumed_scripted_run_is_bitwise_identical(session: Session, name: str) -> None:
    assert_resumes_bit_for_bit(scripted(3, **METHODS[name]))


def stop_in_round(session: Session, round_: int) -> CallAfterRound:
    """Return an observer that stops the run in a round, on one rank in the middle of the graph."""

    def callback(now: int, params: np.ndarray) -> None:
        if session.rank == session.size // 2 and now == round_:
            raise StopIteration

    return CallAfterRound(callback)


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("kind", ["exact_diffusion", "chebyshev", "lbfgs"])
def test_synchronized_methods_stop_in_one_round_and_resume(session: Session, kind: str) -> None:
    config = parse_config(scripted(session.size, **METHODS[kind], checkpoint={"every": 1000}))
    whole = train_experiment(session, config, Control())
    with common_directory(session) as directory:
        stopped = run_with_checkpoints(session, directory / "run", config, observers=[stop_in_round(session, 9)])
        resumed = run_with_checkpoints(session, directory / "run", config, resume=True)
        if whole is None or stopped is None or resumed is None:
            return
        assert stopped.stopped_by == "callback"
        assert resumed.resumed_from is not None
        # All ranks have stopped in the same round, after the request had reached all of them.
        (found,) = set(resumed.resumed_from.rounds)
        assert 9 <= found <= 9 + session.size
        if kind == "lbfgs":
            assert_same_end(whole, resumed, counts=False)  # a gradient was begun twice
        else:  # the rank that stopped the run has not finished its gradient
            assert_replays(directory, config, resumed)
            assert resumed.history[-1]["loss"] == pytest.approx(whole.history[-1]["loss"], rel=5e-2)


def real(size: int, **tables: Any) -> RunConfig:
    raw: dict[str, Any] = {
        "seed": 7,
        "rounds": 80,
        "data": {"source": "breast_cancer", "partition": "by_label", "shards": 8, "standardize": True},
        "model": {"kind": "logistic", "l2": 1e-2},
        "topology": {"kind": "ring"},
        "placement": {"replication": min(2, size)},
        "inject": {"kind": "slow", "ranks": [0], "factor": 10.0, "work_s": 1e-3},
        "record": {"every": 20},
        "checkpoint": {"every": 40},
        "method": {"learning_rate": 0.02},
    }
    return parse_config(changed(raw, **tables))


ASYNCHRONOUS: dict[str, dict[str, Any]] = {
    "use_older": {},
    "partial": {"method": {"late_gradients": "partial"}},
    "reuse": {"method": {"late_gradients": "reuse", "batch_size": 7}},
    "running sums": {"method": {"kind": "push_sum", "rates": "recent"}},
    "push_pull": {"method": {"kind": "push_pull", "late_gradients": "reuse"}},
    "quantize": {"method": {"kind": "choco", "compression": "quantize"}},
    "allreduce": {"method": {"kind": "allreduce"}, "inject": {"factor": 2.0}},
    "gradient_coding": {"method": {"kind": "gradient_coding"}, "placement": {"kind": "cyclic"}},
    "sgc": {"method": {"kind": "sgc", "gradient_deadline_s": 5e-3}},
}


def assert_replays(directory: Path, config: RunConfig, outcome: Outcome) -> None:
    out = directory / "record"
    shutil.rmtree(out, ignore_errors=True)
    write_run(out, config, {}, outcome, force=False)
    found = replay(read_run(out))
    assert found.agrees, found.differences


@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("name", ASYNCHRONOUS)
def test_a_resumed_asynchronous_run_can_be_replayed(session: Session, name: str) -> None:
    config = real(session.size, **ASYNCHRONOUS[name])
    with common_directory(session) as directory:
        out = directory / "run"
        first = run_with_checkpoints(session, out, config)
        sets = session.from_root(lambda: checkpoint_files.complete_checkpoints(checkpoint_files.directory_of(out)))
        number = sets[-1].number  # the oldest
        leave_only(session, out, number)
        config = real(session.size, **ASYNCHRONOUS[name], rounds=120)  # a late rank may have saved only in round 80
        resumed = run_with_checkpoints(session, out, config, resume=True)
        if first is None or resumed is None:
            return
        assert resumed.resumed_from is not None
        assert resumed.history[-1]["round"] > max(resumed.resumed_from.rounds)
        assert_replays(directory, config, resumed)
    assert resumed.loss_start == first.history[0]["loss"]
    assert resumed.history[0]["round"] == max(resumed.resumed_from.rounds)
    assert resumed.history[-1]["loss"] < resumed.loss_start
    for row in resumed.ranks:
        assert row["checkpoints_failed"] == 0
        assert row["wall_s"] > 0.0


@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("name", ["running sums", "push_pull"])
def test_checkpoints_conserve_sums_if_ranks_are_in_different_rounds(session: Session, name: str) -> None:
    """A rank writes its part before it mixes messages from after the checkpoint, so that the parts fit together."""
    config = real(session.size, **ASYNCHRONOUS[name], inject={"factor": 30.0}, checkpoint={"every": 20})
    with common_directory(session) as directory:
        out = directory / "run"
        run_with_checkpoints(session, out, config)
        stored = session.comm.gather(_parts(session, config, out))
    if stored is None:
        return
    assert len(stored[0]) > 0
    graph = lay_out(config, session.size).topology
    for parts in zip(*stored, strict=True):
        states = [getattr(part["state"], "inner", part["state"]) for part in parts]
        in_transit = [
            states[neighbor].sigma - rho
            for rank, state in enumerate(states)
            for neighbor, rho in zip(graph.neighbors(rank), state.rho, strict=True)
        ]
        if name == "running sums":
            assert (
                min(vector[-1] for vector in in_transit) > -1e-9
            )  # a message from after the checkpoint would be negative
            weight = sum(state.mass[-1] for state in states) + sum(vector[-1] for vector in in_transit)
            assert weight == pytest.approx(session.size, rel=1e-9)
        else:
            tracked = sum(state.tracker + state.inflow for state in states) + sum(in_transit)
            memories = [state.memory for state in states]
            np.testing.assert_allclose(tracked, sum(memories), rtol=0, atol=1e-9 * np.abs(memories).max())


def _parts(session: Session, config: RunConfig, out: Path) -> list[dict[str, Any]]:
    """Return this rank's part of every complete checkpoint."""
    layout, problem = lay_out(config, session.size), load_problem(config)
    place = layout.context(session.rank, problem.local_objective(layout, session.rank))
    like = layout.method.start(np.zeros(problem.objective.n_params), place)
    sets = session.from_root(lambda: checkpoint_files.complete_checkpoints(checkpoint_files.directory_of(out)))
    return [
        checkpoint_files.read_rank(found.path, session.rank, like)
        for found in sets
        if all(map(found.has, range(session.size)))
    ]


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("name", ["running sums", "allreduce", "gradient_coding"])
def test_a_run_with_timed_checkpoints_resumes_where_it_stopped(session: Session, name: str, monkeypatch) -> None:
    first_rounds, poll = {}, StopConditions.poll

    def poll_after_two_rounds(conditions, rank):  # on a busy machine, the time may be over before the first
        if rank.counts.rounds >= first_rounds.setdefault(conditions, rank.counts.rounds) + 2:
            poll(conditions, rank)

    monkeypatch.setattr(StopConditions, "poll", poll_after_two_rounds)
    config = real(session.size, **ASYNCHRONOUS[name], rounds=100_000, stop={"time_limit_s": 0.3})
    config = parse_config_with(config, checkpoint={"every_s": 0.1})
    with common_directory(session) as directory:
        out = directory / "run"
        first = run_with_checkpoints(session, out, config)
        resumed = run_with_checkpoints(session, out, config, resume=True)
        if first is None or resumed is None:
            return
        assert first.stopped_by == resumed.stopped_by == "time_limit_s"
        assert resumed.resumed_from is not None
        rounds = [row["rounds"] for row in first.ranks]
        again = [row["rounds"] for row in resumed.ranks]
        assert all(now > before for before, now in zip(rounds, again, strict=True))
        assert max(resumed.resumed_from.rounds) >= 0.5 * max(rounds)
        assert_replays(directory, config, resumed)
    for row in first.ranks:
        assert row["checkpoints"] >= 1


def parse_config_with(config: RunConfig, **tables: Any) -> RunConfig:
    return parse_config({**to_dict(config), **tables})


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("limit", [None, 0.05])
def test_by_default_a_short_run_has_one_checkpoint(session: Session, limit: float | None) -> None:
    stop = {} if limit is None else {"time_limit_s": limit}
    config = real(session.size, rounds=5 if limit is None else 100_000, stop=stop)
    config = parse_config_with(config, checkpoint={})
    with common_directory(session) as directory:
        run_with_checkpoints(session, directory / "run", config)
        session.barrier()
        kept = checkpoint_files.complete_checkpoints(checkpoint_files.directory_of(directory / "run"))
        assert len(kept) == 1
        if limit is not None:
            resumed = run_with_checkpoints(session, directory / "run", config, resume=True)
            if resumed is not None:
                assert resumed.resumed_from is not None


@pytest.mark.mpi(min_size=2)
def test_a_damaged_file_makes_all_ranks_use_an_older_checkpoint(
    session: Session, capsys: pytest.CaptureFixture[str]
) -> None:
    config = parse_config(scripted(session.size, checkpoint={"every": 9}))
    with common_directory(session) as directory:
        out = directory / "run"
        run_with_checkpoints(session, out, config)
        older = [9]
        if session.rank == 0:
            newest, before, *_ = checkpoint_files.complete_checkpoints(checkpoint_files.directory_of(out))
            older = before.rounds  # of round 9 or 18; the latter is skipped if the first was still being written
            file = newest.path / f"rank{session.size - 1:05d}.npz"
            file.write_bytes(file.read_bytes()[:-100])
        session.barrier()
        resumed = run_with_checkpoints(session, out, replace(config, rounds=30), resume=True)
        said = capsys.readouterr().err
        if resumed is not None:
            assert resumed.resumed_from is not None
            assert resumed.resumed_from.rounds == older
            assert f"rank{session.size - 1:05d}.npz' is damaged" in said
        shutil.rmtree(checkpoint_files.directory_of(out) / "checkpoint-00000001", ignore_errors=True)
        session.barrier()
        if session.rank == 0:
            for path in checkpoint_files.directory_of(out).glob("checkpoint-*/rank*.npz"):
                path.write_bytes(b"")
        session.barrier()
        with pytest.raises(InputError, match="All files with parameters"):
            run_with_checkpoints(session, out, config, resume=True)


@pytest.mark.ranks(3)
@pytest.mark.mpi(min_size=3)
@pytest.mark.medium
@pytest.mark.variants(6)
@pytest.mark.parametrize("name", METHODS)
def test_the_only_checkpoint_continues_without_a_damaged_file(session: Session, name: str) -> None:
    config = parse_config(scripted(3, **METHODS[name]) | {"rounds": 20, "checkpoint": {"every": 20}})
    random = np.random.default_rng(list(METHODS).index(name))
    with common_directory(session) as directory:
        first = run_with_checkpoints(session, directory / "intact", config)
        for rank in range(3):
            out, how = directory / str(rank), random.integers(3)
            if session.root:
                found = checkpoint_files.complete_checkpoints(directory / "intact.checkpoints")[0]
                copy = shutil.copytree(found.path, checkpoint_files.directory_of(out) / found.path.name)
                file = copy / f"rank{rank:05d}.npz"
                content = file.read_bytes()
                file.unlink()
                if how:
                    file.write_bytes(content[:1000] if how == 1 else content[::-1])
                if (rank + how) % 2:
                    (copy / "complete.json").unlink()
            session.barrier()
            resumed = run_with_checkpoints(session, out, replace(config, rounds=24), resume=True)
            if resumed is not None and first is not None:
                assert resumed.resumed_from is not None and min(resumed.resumed_from.rounds) >= 19
                gained = first.first_loss - first.history[-1]["loss"]
                for row in [row for row in resumed.history if row["round"] >= 19]:
                    assert row["loss"] < first.history[-1]["loss"] + 0.1 * gained
                assert file.name not in [one.name for one in resumed.resumed_from.files()]


class SlowDisk(Observer):
    """A clock that counts the rounds, and threads whose writes last for so many of them until round 600."""

    def __init__(self, n_rounds: int) -> None:
        self.n_rounds, self.now = n_rounds, 0
        self.written: set[int] = set()

    def after_round(self, rank: Any) -> None:
        self.now += 1

    def write(self, number: int, *part: Any) -> None:
        self.now += self.n_rounds if number <= 600 else 0
        self.written.add(number)

    def thread(self, target: Any, **options: Any) -> SimpleNamespace:
        began = self.now
        target()
        end, self.now = self.now, began

        def join(timeout: float | None = None) -> None:
            self.now = max(self.now, end)

        return SimpleNamespace(start=lambda: None, join=join, is_alive=lambda: self.now < end)


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
def test_ranks_that_write_slowly_write_the_same_checkpoints(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    disk = SlowDisk(3 + 4 * session.rank)
    monkeypatch.setattr(checkpoint_files.CheckpointFiles, "write", disk.write)
    monkeypatch.setattr(checkpoint_writer, "time", SimpleNamespace(perf_counter=lambda: disk.now))
    monkeypatch.setattr(checkpoint_writer, "threading", SimpleNamespace(Thread=disk.thread, TIMEOUT_MAX=INF))
    config = parse_config(scripted(session.size, rounds=800, checkpoint={"every": 1}))
    with common_directory(session) as directory:
        run_with_checkpoints(session, directory / "run", config, observers=[disk])
    while_slow = {number for number in disk.written if number <= 600}
    numbers = session.comm.allgather(while_slow)
    assert 300 < len(while_slow) * disk.n_rounds <= 600  # the disk is busy for over half of the rounds
    assert set.intersection(*numbers) == numbers[-1]
    assert disk.written >= set(range(750, 800))


@pytest.mark.mpi(min_size=1)
def test_checkpoints_of_an_earlier_run_are_protected(session: Session) -> None:
    config = parse_config(scripted(session.size, checkpoint={"every": 9}))
    with common_directory(session) as directory:
        out = directory / "run"
        run_with_checkpoints(session, out, config)
        with pytest.raises(InputError, match=r"has checkpoints of an earlier run.*--resume"):
            run_with_checkpoints(session, out, config)
        with pytest.raises(InputError, match=r"seed was 3\. Got 4"):
            run_with_checkpoints(session, out, replace(config, seed=4), resume=True)
        session.barrier()
        assert len(checkpoint_files.complete_checkpoints(checkpoint_files.directory_of(out))) == 2


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
def test_warm_start_from_a_run_with_another_layout(session: Session) -> None:
    other = real(session.size, checkpoint={"every": 40})
    config = real(session.size, topology={"kind": "complete"}, data={"shards": 5}, seed=1, rounds=20)
    with common_directory(session) as directory:
        first = run_with_checkpoints(session, directory / "run", other)
        if first is not None:
            write_run(directory / "run", other, {}, first, force=False)
        session.barrier()
        for source in ("run", "run.checkpoints"):
            warm = run_with_checkpoints(session, directory / f"warm{source}", config, warm_start=directory / source)
            if warm is None or first is None:
                continue
            assert warm.first_params is not None
            if source == "run":
                np.testing.assert_array_equal(warm.first_params, first.params)
            assert warm.history[0]["loss"] < 0.9 * first.history[0]["loss"]
            assert_replays(directory, config, warm)
        smaller = real(session.size, data={"intercept": False})
        with pytest.raises(InputError, match=r"as many parameters as the experiment has: 30\. Got 31"):
            run_with_checkpoints(session, directory / "smaller", smaller, warm_start=directory / "run")
        with pytest.raises(InputError, match="has neither"):
            run_with_checkpoints(session, directory / "none", smaller, warm_start=directory)
        if session.rank == 0:
            for file in directory.glob("run.checkpoints/*/rank*.npz"):
                file.write_text("{}")
        session.barrier()
        with pytest.raises(InputError, match="nor a checkpoint with intact parameters"):
            run_with_checkpoints(session, directory / "damaged", smaller, warm_start=directory / "run.checkpoints")


@pytest.mark.mpi(min_size=1)
def test_resuming_with_another_number_of_columns_is_rejected(session: Session) -> None:
    with common_directory(session) as directory:

        def write(n_features: int) -> None:
            rows = np.random.default_rng(1).normal(size=(48, n_features + 1))
            np.savez(directory / "data.npz", features=rows[:, 1:], targets=rows[:, 0])

        source = {"source": str(directory / "data.npz"), "standardize": False}
        raw = scripted(session.size, **LEAST_SQUARES, checkpoint={"every": 9})
        config = parse_config({**raw, "data": {**source, "shards": 12}})
        session.from_root(lambda: write(5))
        run_with_checkpoints(session, directory / "run", config)
        session.from_root(lambda: write(7))
        with pytest.raises(InputError, match=r"data\.source .* 6 parameters\. Got 8\..*--force") as raised:
            run_with_checkpoints(session, directory / "run", replace(config, rounds=60), resume=True)
        assert raised.value.agreed


@dataclass
class OwnState(State):
    """A state whose class is outside the package, so that it cannot be saved."""

    more: int = 0


@pytest.fixture
def own_state(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(method_class("goco"), "start", lambda self, params, context: OwnState(params.copy()))


@pytest.mark.mpi(min_size=1)
@pytest.mark.usefixtures("own_state")
def test_states_that_cannot_be_saved_are_rejected_at_the_start(session: Session) -> None:
    with common_directory(session) as directory:
        config = real(session.size)
        with pytest.raises(InputError, match=r"\[checkpoint\] needs .*OwnState.* or leave \[checkpoint\]") as raised:
            run_with_checkpoints(session, directory / "run", config)
        assert raised.value.agreed


@pytest.mark.mpi(min_size=1)
@pytest.mark.usefixtures("own_state")
def test_a_default_checkpoint_of_such_a_state_has_the_parameters(session):
    config = parse_config_with(real(session.size, rounds=30), checkpoint={})
    with common_directory(session) as directory:
        first = run_with_checkpoints(session, directory / "run", config)
        second = run_with_checkpoints(session, directory / "run", replace(config, rounds=31), resume=True)
    if second is not None:
        assert second.history[0]["round"] == 30
        last, loss = first.history[-1]["loss"], second.history[0]["loss"]
        assert abs(loss - last) < abs(loss - first.history[0]["loss"])  # a slow rank may have saved an earlier round
