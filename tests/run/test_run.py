"""Whole runs on MPI with slow ranks, delays, deadlines and divergence."""

import math
import time
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
from experiment_tables import changed
from whole_runs import MANY_ROUNDS, EndOnSlowRank

from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import StopConfig
from goco_mpi.core import topology
from goco_mpi.core.exchange.allreduce_exchange import N_STATUS_NUMBERS
from goco_mpi.core.exchange.messages import HEADER_SIZE
from goco_mpi.core.exchange.vector_exchange import VectorExchange
from goco_mpi.core.local_objective import ModelObjective
from goco_mpi.core.methods import WorkerContext
from goco_mpi.core.methods.goco import Goco
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.rounds import RankRounds, Worker
from goco_mpi.core.step_size import StepSchedule
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.data.problem import load_problem
from goco_mpi.errors import InputError, RunError
from goco_mpi.linear.objectives import LeastSquares, WeightedRows
from goco_mpi.mpi.session import Session
from goco_mpi.protocol.attendance import Attendance
from goco_mpi.protocol.counters import CumulativeCost, ExchangeCounts
from goco_mpi.protocol.deadline import Deadline
from goco_mpi.protocol.observer import CallAfterRound, Observer
from goco_mpi.record.events import NONE, Events
from goco_mpi.record.outcome import Outcome
from goco_mpi.record.recorders import EventRecorder, Snapshots
from goco_mpi.run import evaluate
from goco_mpi.run.gossip.driver import TimedGradientWork, drive
from goco_mpi.run.setup import Control
from goco_mpi.run.stop_conditions import StopConditions
from goco_mpi.run.training import train_experiment

INF = math.inf


def experiment(size: int, **tables: Any) -> dict[str, Any]:
    raw: dict[str, Any] = {
        "seed": 5,
        "rounds": 60,
        "data": {"source": "breast_cancer", "partition": "by_label", "shards": 8, "standardize": True},
        "model": {"kind": "logistic", "l2": 1e-2},
        "topology": {"kind": "ring"},
        "placement": {"replication": min(2, size)},
        "method": {"preconditioned": False},
        "record": {"every": 7},
    }
    return changed(raw, **tables)


def run(session: Session, raw: dict[str, Any], *observers: Observer) -> Outcome | None:
    outcome = train_experiment(session, parse_config(raw), Control(observers))
    assert (outcome is not None) == (session.rank == 0)
    if outcome is not None:
        check(outcome, raw, session.size)
    return outcome


def check(outcome: Outcome, raw: dict[str, Any], size: int) -> None:
    """Check properties of every run, with or without late ranks."""
    config = parse_config(raw)
    assert [row["rank"] for row in outcome.ranks] == list(range(size))
    assert np.isfinite(outcome.stacked_params).all()
    assert outcome.wall_s is not None
    assert outcome.wall_s == max(row["wall_s"] for row in outcome.ranks) > 0.0

    rounds = [row["round"] for row in outcome.history]
    times = [row["wall_s"] for row in outcome.history]
    assert (rounds[0], times[0]) == (0, 0.0)
    assert rounds[-1] == config.rounds or outcome.stopped_by == "callback"
    assert rounds == sorted(set(rounds))
    assert all(round_ % config.record.every == 0 for round_ in rounds[:-1])
    assert times == sorted(times)
    assert outcome.history[0]["consensus_distance"] == 0.0
    for row in outcome.history:
        assert math.isfinite(row["loss"])
        assert math.isfinite(row["consensus_distance"])
        assert 0.0 <= row["test_score"] <= 1.0

    for name in ("bytes_sent", "shard_gradients"):
        spent = [row[name] for row in outcome.history]
        assert spent == sorted(spent)
        assert spent[0] == 0.0
        assert spent[-1] == pytest.approx(np.mean([row[name] for row in outcome.ranks]), rel=1e-12)

    allreduce = config.method.kind == "allreduce"
    degrees = [0] * size
    if not allreduce:
        graph = lay_out(config, size).topology
        degrees = [len(graph.neighbors(rank)) for rank in range(size)]
        # At the end all sent messages have been received.
        assert sum(row["messages_sent"] for row in outcome.ranks) == sum(
            row["messages_received"] for row in outcome.ranks
        )
    message = lay_out(config, size).method.message_size(outcome.stacked_params.shape[1])
    for row, degree in zip(outcome.ranks, degrees, strict=True):
        assert row["bytes_sent"] == row["messages_sent"] * 8 * (
            message + (N_STATUS_NUMBERS if allreduce else HEADER_SIZE)
        )
        # Every round and the last message have one vector for each neighbour, which is sent or replaced by a newer one.
        if not allreduce:
            assert row["messages_sent"] + row["superseded"] == (row["rounds"] + 1) * degree
        assert row["missed"] <= row["rounds"] * degree
        assert row["suspected"] <= row["missed"]
        # A gradient ends in a round, except for one that the end of the run cuts.
        assert row["gradients"] + row["partial_gradients"] + row["late_gradients"] <= row["rounds"] + 1
        assert row["partial_gradients"] == 0 or config.method.late_gradients == "partial"
        assert row["repeated"] == 0 or config.method.late_gradients == "reuse"
        assert row["gradients"] + row["partial_gradients"] + row["repeated"] <= row["rounds"] + 1
        assert 0.0 <= row["compute_s"] + row["wait_s"] <= row["wall_s"]


@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("culprit", ["first", "last"])
@pytest.mark.parametrize("gossip_s", [1e-3, None])
def test_a_slow_rank_does_not_delay_the_others(session: Session, gossip_s: float | None, culprit: str) -> None:
    slow = 0 if culprit == "first" else session.size - 1
    outcome = run(
        session,
        experiment(
            session.size,
            rounds=MANY_ROUNDS,
            inject={"kind": "slow", "ranks": [slow], "factor": 100.0, "work_s": 2e-3},
            method={"weights": "coverage", "message_deadline_s": gossip_s},
        ),
        EndOnSlowRank(slow, 80),
    )
    if outcome is None:
        return
    fast = [row for row in outcome.ranks if row["rank"] != slow]
    late = outcome.ranks[slow]
    assert late["gradients"] >= 1  # late gradients are also used
    # The rank gossips in the middle of its gradient, so that most of its rounds have none.
    assert late["rounds"] > 1.5 * (late["gradients"] + late["late_gradients"])
    # For most ranks: one that a busy machine delays for a tenth of a second is also slow.
    assert np.median([row["gradients"] + row["jumped"] for row in fast]) >= 80 // 2
    # A rank that waited for the slow one would have as few gradients as that.
    assert late["gradients"] <= np.median([row["gradients"] for row in fast]) / 2
    assert outcome.history[-1]["loss"] < 0.5 * outcome.history[0]["loss"]


@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("rounds", range(6, 10))  # at the end the rank may be in the last round, or before it
def test_an_endless_gradient_does_not_delay_the_end(session: Session, rounds: int) -> None:
    last = session.size - 1
    stragglers = {"kind": "slow", "ranks": [last], "factor": 1e6, "work_s": 2e-3}
    raw = experiment(session.size, rounds=rounds, inject=stragglers, topology={"kind": "complete"})
    outcome = run(session, {**raw, "stop": {"shutdown_s": 10.0}})
    if outcome is not None:
        assert outcome.ranks[last]["gradients"] == 0
        assert outcome.events is not None
        for own in outcome.events[:last]:
            assert own[-1, 0] >= rounds  # the rank has reached the last round, perhaps by skipping some


@pytest.mark.mpi(min_size=2)
def test_without_deadlines_all_ranks_wait_for_the_slow_one(session: Session) -> None:
    # This shows that the previous test depends on the deadlines.
    outcome = run(
        session,
        experiment(
            session.size,
            rounds=15,
            inject={"kind": "slow", "ranks": [0], "factor": 5.0, "work_s": 1e-3},
            method={"gradient_deadline_s": INF, "message_deadline_s": INF},
        ),
    )
    if outcome is not None:
        for row in outcome.ranks:
            assert (row["gradients"], row["rounds"], row["missed"], row["jumped"]) == (15, 15, 0, 0)


@pytest.mark.mpi(min_size=2)
def test_with_wait_no_gradient_is_late(session: Session) -> None:
    # This policy ignores the deadlines.
    outcome = run(
        session,
        experiment(
            session.size,
            rounds=15,
            method={"late_gradients": "wait", "gradient_deadline_s": 0.0, "message_deadline_s": 0.0},
            inject={"kind": "slow", "ranks": [0], "factor": 5.0, "work_s": 1e-3},
        ),
    )
    if outcome is not None:
        for row in outcome.ranks:
            assert (row["gradients"], row["rounds"], row["late_gradients"], row["missed"]) == (15, 15, 0, 0)


@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("compute_s", [None, 4e-3])
def test_a_slow_rank_reuses_its_last_gradient(session: Session, compute_s: float | None) -> None:
    outcome = run(
        session,
        experiment(
            session.size,
            rounds=MANY_ROUNDS,
            method={"late_gradients": "reuse", "gradient_deadline_s": compute_s, "message_deadline_s": 1e-3},
            inject={"kind": "slow", "ranks": [0], "factor": 50.0, "work_s": 2e-3},
        ),
        EndOnSlowRank(0, 100),
    )
    if outcome is None:
        return
    slow = outcome.ranks[0]
    assert slow["gradients"] >= 2
    assert slow["late_gradients"] <= 1  # no gradient is dropped at the deadline, but perhaps the last one at the end
    assert slow["repeated"] >= slow["gradients"]  # a gradient lasts for many rounds of the other ranks
    # Every step has a gradient, except for those before the first one is finished.
    steps = slow["gradients"] + slow["repeated"]
    assert outcome.events is not None
    first = np.flatnonzero(outcome.events[0][:, 1] >= 0)[0]
    assert slow["rounds"] - first <= steps <= slow["rounds"] - first + 1
    assert outcome.history[-1]["loss"] < 0.5 * outcome.history[0]["loss"]


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
def test_finished_shards_of_a_late_gradient_are_used(session: Session) -> None:
    # The gradient has at least 4 shards and lasts 400 ms. The deadline is after 240 ms, so that some shards are
    # finished, but never all, also if the machine is busy for a while.
    outcome = run(
        session,
        experiment(
            session.size,
            rounds=25,
            data={"shards": 8 * session.size},
            method={"late_gradients": "partial", "gradient_deadline_s": 240e-3, "message_deadline_s": INF},
            inject={"kind": "slow", "ranks": [0], "factor": 400.0, "work_s": 1e-3},
        ),
    )
    if outcome is None:
        return
    slow = outcome.ranks[0]
    assert slow["gradients"] == 0
    assert slow["partial_gradients"] >= 20
    assert slow["partial_gradients"] + slow["late_gradients"] == 25
    for row in outcome.ranks[1:]:
        assert row["gradients"] >= 20
    assert outcome.history[-1]["loss"] < outcome.history[0]["loss"]


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("distribution", ["exponential", "pareto", "constant"])
def test_random_delays(session: Session, distribution: str) -> None:
    outcome = run(
        session,
        experiment(
            session.size,
            inject={
                "kind": "delays",
                "probability": 0.1,
                "delay_s": 4e-3,
                "work_s": 5e-4,
                "distribution": distribution,
            },
        ),
    )
    if outcome is not None:
        assert outcome.history[-1]["loss"] < 0.5 * outcome.history[0]["loss"]


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("mixing", ["use_older", "skip"])
def test_no_rank_waits_with_a_message_deadline_of_zero(session: Session, mixing: str) -> None:
    outcome = run(
        session,
        experiment(
            session.size, method={"late_messages": mixing, "gradient_deadline_s": INF, "message_deadline_s": 0.0}
        ),
    )
    if outcome is not None:
        for row in outcome.ranks:
            assert row["late_gradients"] <= 1  # no gradient is cut, except perhaps the last one, when the others end
            assert row["wait_s"] < row["wall_s"]


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("late", ["drop", "partial"])
def test_every_gradient_is_late_with_a_deadline_of_zero(session: Session, late: str) -> None:
    outcome = run(session, experiment(session.size, method={"late_gradients": late, "gradient_deadline_s": 0.0}))
    if outcome is not None:
        assert [row["gradients"] for row in outcome.ranks] == [0] * session.size
        assert not outcome.stacked_params.any()
        assert outcome.history[-1]["loss"] == outcome.history[0]["loss"]


@pytest.mark.mpi(min_size=2)
def test_a_rank_with_only_late_gradients_follows_the_others(session: Session) -> None:
    # Rank 0 never finishes in time, but gossips with the others.
    outcome = run(
        session,
        experiment(
            session.size,
            rounds=40,
            inject={"kind": "slow", "ranks": [0], "factor": 100.0, "work_s": 1e-3},
            method={"gradient_deadline_s": 6e-3, "message_deadline_s": INF},
        ),
    )
    if outcome is None:
        return
    assert outcome.ranks[0]["gradients"] == 0
    assert outcome.ranks[0]["late_gradients"] > 0
    assert np.abs(outcome.stacked_params[0]).max() > 1e-3


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("method", ["goco", "dgd", "allreduce"])
@pytest.mark.parametrize("kind", ["logistic", "softmax", "least_squares"])
def test_all_ranks_raise_the_same_error_if_one_diverges(session: Session, method: str, kind: str) -> None:
    raw = experiment(
        session.size, rounds=10_000, model={"kind": kind, "l2": 1.0}, method={"kind": method, "learning_rate": 1e6}
    )
    # Warnings are errors here, so that no overflow occurs.
    with pytest.raises(RunError, match=r"diverged in round \d+.*method\.learning_rate") as caught:
        train_experiment(session, parse_config(raw), Control())
    assert caught.value.agreed
    assert len(set(session.comm.allgather(str(caught.value)))) == 1
    assert session.on_all_ranks(lambda: "the session is still of use")


@pytest.mark.mpi(min_size=1)
def test_invalid_input_is_rejected_on_all_ranks(session: Session) -> None:
    for tables in (
        {"placement": {"replication": session.size + 1}},
        {"data": {"source": "nowhere.npz"}},
        {"inject": {"kind": "slow", "ranks": [session.size]}},
    ):
        with pytest.raises(InputError) as caught:
            train_experiment(session, parse_config(experiment(session.size, **tables)), Control())
        assert caught.value.agreed
        assert len(set(session.comm.allgather(str(caught.value)))) == 1


@pytest.mark.mpi(min_size=1)
def test_more_workers_than_shards_leave_some_without_rows(session: Session) -> None:
    outcome = run(
        session,
        experiment(
            session.size,
            rounds=20,
            data={"shards": 1},
            placement={"kind": "uncoded"},
            topology={"kind": "complete"},
            method={"late_gradients": "wait"},
        ),
    )
    if outcome is not None:
        assert sum(row["rows"] > 0 for row in outcome.ranks) == 1
        assert outcome.history[-1]["loss"] < outcome.history[0]["loss"]


@pytest.mark.mpi(min_size=1)
def test_the_recorded_loss_is_that_of_the_mean_parameters(session: Session) -> None:
    raw = experiment(session.size, rounds=10, record={"optimum": True})
    outcome = run(session, raw)
    if outcome is None:
        return
    problem = load_problem(parse_config(raw))
    mean = np.delete(outcome.stacked_params, list(outcome.left_out), axis=0).mean(axis=0)  # a rank may fall behind
    assert outcome.history[-1]["loss"] == pytest.approx(problem.objective.loss(mean, problem.pooled_rows()), rel=1e-12)
    start = problem.objective.loss(np.zeros_like(mean), problem.pooled_rows())
    assert outcome.history[0]["loss"] == pytest.approx(start, rel=1e-12)
    assert outcome.loss_optimum == pytest.approx(problem.optimum())
    right = problem.objective.scores(mean, problem.test.features, problem.test.targets)
    assert right is not None
    assert outcome.history[-1]["test_score"] == pytest.approx(right.mean())


@pytest.mark.mpi(min_size=1)
def test_rounds_increase_up_to_the_last_one(session: Session) -> None:
    seen: list[int] = []
    observer = CallAfterRound(lambda round_, params: seen.append(round_))
    train_experiment(session, parse_config(experiment(session.size, rounds=12)), Control([observer]))
    assert seen == sorted(set(seen))
    # A rank ends in the middle of a gradient when its neighbours have finished.
    assert max(session.comm.allgather(max(seen, default=0))) == 12


@pytest.mark.mpi(min_size=4)  # two ranks have the same vector after every round
def test_ranks_without_a_common_neighbour_reach_consensus(session: Session) -> None:
    try:
        topology.build("hypercube", session.size)
    except InputError:
        pytest.skip("only powers of two form a hypercube")
    outcome = run(
        session,
        experiment(
            session.size,
            rounds=150,
            topology={"kind": "hypercube"},
            method={"learning_rate": 0.3, "decay_rounds": 5.0, "gradient_deadline_s": INF, "message_deadline_s": INF},
        ),
    )
    if outcome is not None:
        # The distance is proportional to the learning rate, which decreases by a factor of thirty.
        distances = [row["consensus_distance"] for row in outcome.history]
        assert distances[-1] < 0.5 * max(distances)


class ScriptedExchange(VectorExchange):
    """An exchange without neighbours, and its transport. A script sets the newest round of other ranks.

    Parameters
    ----------
    newest_rounds : dict of int to int
        The newest round that is known after the wait of a round.
    rounds_in_gradient : dict of int to int
        The newest round that is known after the n-th block of a gradient.
    """

    def __init__(
        self, newest_rounds: dict[int, int] | None = None, rounds_in_gradient: dict[int, int] | None = None
    ) -> None:
        self.newest_rounds = newest_rounds or {}
        self.rounds_in_gradient = rounds_in_gradient or {}
        self.diverges_in: int | None = None
        self.stops_in: int | None = None
        self.sent: list[int] = []
        self.vector = np.zeros(2)
        self.n_blocks = 0
        self.loss = math.nan

    def progress(self, until: float) -> bool:
        return False

    def take_in_all(self) -> None:
        self.newest_round = self.rounds_in_gradient.get(self.n_blocks, self.newest_round)
        self.n_blocks += 1

    def send_buffer(self) -> np.ndarray:
        return self.vector

    def start_send(self, round_: int, step: int) -> None:
        assert step == len(self.sent)
        self.sent.append(round_)

    def begin_wait(self, round_: int) -> float:
        self.newest_round = self.newest_rounds.get(round_, self.newest_round)
        self.diverged = round_ == self.diverges_in
        self.stopped |= round_ == self.stops_in
        return 0.0

    def still_waiting(self) -> float | None:
        return None

    def received(self, round_: int) -> tuple[np.ndarray, list[Received]]:
        return self.vector, []

    def submit_loss(self, round_: int, value: float) -> None:
        self.loss = value

    def total_loss(self) -> float:
        return self.loss

    def stop(self) -> None:
        self.stopped = True

    def counts(self) -> ExchangeCounts:
        return ExchangeCounts()


def run_rounds(
    exchange: ScriptedExchange,
    n_rounds: int = 10,
    step: float = 0.1,
    late: str = "drop",
    compute_s: float = INF,
    stragglers: StragglerModel | None = None,
    observers: Sequence[Observer] = (),
    start: float = 0.0,
) -> RankRounds:
    """Run the rounds of one rank that minimises |x|^2 / 2 + |x - 1|^2 / 2 in two dimensions."""
    rows = WeightedRows(np.eye(2), np.ones(2), np.ones(2), 1.0)
    local = ModelObjective(LeastSquares(2, l2=1.0), rows, rows, [1, 1], np.array([0.5, 0.5]), rows)
    context = WorkerContext(0, 1, (), local, np.ones((1, 2), dtype=bool), 2)
    worker = Worker(
        Goco(),
        context,
        Mixing(np.empty(0), 20),
        TimedGradientWork(0, local, stragglers or StragglerModel(Injection(), 1), late),
        StepSchedule(step, None),
        Deadline(compute_s, 1.0),
    )
    state = Goco().start(np.full(2, start), context)
    rank = RankRounds(worker, state, exchange, n_rounds, observers, time.perf_counter)
    drive(rank, exchange)
    return rank


def events_of(recorder: EventRecorder) -> Events:
    return Events(recorder.table(), degree=0)


def test_a_rank_skips_rounds_up_to_the_newest_one() -> None:
    exchange = ScriptedExchange({3: 7})
    rank = run_rounds(exchange)
    assert not rank.diverged
    assert exchange.sent == [0, 1, 2, 3, 7, 8, 9]
    assert (rank.round, rank.counts.rounds, rank.counts.jumped) == (10, 7, 3)
    assert rank.worker.gradients.counts.gradients == 7


def rank_in(round_: int, bytes_sent: int, value: float) -> Any:
    """Return an object with the attributes of a rank that `Snapshots` uses."""
    return SimpleNamespace(
        round=round_,
        lag=0,
        has_exact_sums=False,
        result=np.full(2, value),
        merit=lambda: (False, -np.inf),
        attendance=Attendance(round_),
        counts=SimpleNamespace(wall_s=float(round_)),
        last=SimpleNamespace(mixed_s=float(round_)),
        elapsed_at=lambda time_s: time_s,
        cost=lambda: CumulativeCost(bytes_sent, 0),
    )


def snapshots_of_rounds(n_rounds: int, every: int) -> Snapshots:
    snapshots = Snapshots(every)
    snapshots.start(rank_in(0, 0, 0.0))
    for round_ in range(1, n_rounds):
        snapshots.after_round(rank_in(round_, 10 * round_, round_))
    return snapshots


def test_costs_stay_with_their_snapshots_when_others_are_dropped() -> None:
    snapshots = snapshots_of_rounds(6, every=1)
    snapshots.thin(2)
    snapshots.replace_last(5, rank_in(9, 99, 7.0))
    assert snapshots.rounds == [0, 2, 4, 5]
    assert snapshots.times_s == [0.0, 2.0, 4.0, 9.0]
    assert [cost.bytes_sent for cost in snapshots.costs] == [0, 20, 40, 99]
    assert [params[0] for params in snapshots.params] == [0.0, 2.0, 4.0, 7.0]


def test_the_last_snapshot_can_be_moved_to_an_earlier_round() -> None:
    # If the rank in the last round has failed, the last round of the others is an earlier one.
    snapshots = snapshots_of_rounds(6, every=2)
    for last_round in (9, 7):
        snapshots.replace_last(last_round, rank_in(9, 99, 1.0))
    assert snapshots.rounds == [0, 2, 4, 7]


def test_the_next_round_does_not_count_as_skipped() -> None:
    exchange = ScriptedExchange({t: t + 1 for t in range(10)})
    rank = run_rounds(exchange)
    assert exchange.sent == list(range(10))
    assert rank.counts.jumped == 0


def test_a_rank_that_falls_behind_joins_the_newest_round() -> None:
    exchange = ScriptedExchange()
    exchange.newest_round = 5  # the neighbours reach this round before the first gradient ends
    run_rounds(exchange)
    # The rank sends its unchanged vector, then one with the gradient, and then advances.
    assert exchange.sent == [5, 5, 6, 7, 8, 9]


@pytest.mark.parametrize(("late", "repeated"), [("drop", 0), ("reuse", 1)])
def test_exchanges_during_a_gradient_reuse_the_last_one(late: str, repeated: int) -> None:
    # One block per gradient. During the third one, in round 2, a message of round 6 arrives.
    exchange = ScriptedExchange(rounds_in_gradient={2: 6})
    recorder = EventRecorder(degree=0)
    rank = run_rounds(exchange, late=late, observers=[recorder])
    assert not rank.diverged
    assert exchange.sent == [0, 1, 6, 6, 7, 8, 9]
    assert gradient_counts(rank) == (6, 0, 0, repeated)
    # Step 2 is the exchange during the gradient; step 3 uses the gradient that began before it.
    interim = 1 if late == "reuse" else NONE
    assert events_of(recorder).points.tolist() == [0, 1, interim, 2, 4, 5, 6, NONE]


EVERY_THIRD = StragglerModel(Injection(kind="persistent", ranks=(0,), factor=3.0), 1)
"""Gradients are only finished in the rounds 2, 5 and 8."""


def gradient_counts(rank: RankRounds) -> tuple[int, int, int, int]:
    counts = rank.worker.gradients.counts
    return counts.gradients, counts.partial_gradients, counts.late_gradients, rank.counts.repeated


@pytest.mark.parametrize(
    ("late", "counts", "points"),
    [
        ("drop", (3, 0, 7, 0), [NONE, NONE, 2, NONE, NONE, 5, NONE, NONE, 8, NONE]),
        ("partial", (3, 0, 7, 0), [NONE, NONE, 2, NONE, NONE, 5, NONE, NONE, 8, NONE]),
        ("reuse", (3, 0, 7, 5), [NONE, NONE, 2, 2, 2, 5, 5, 5, 8, 8]),
        ("wait", (10, 0, 0, 0), list(range(10))),
    ],
)
def test_counts_of_a_scripted_straggler(late: str, counts: tuple[int, int, int, int], points: list[int]) -> None:
    recorder = EventRecorder(degree=0, n_shards=2 if late == "partial" else 0)
    rank = run_rounds(ScriptedExchange(), late=late, stragglers=EVERY_THIRD, observers=[recorder])
    assert not rank.diverged
    assert gradient_counts(rank) == counts
    assert events_of(recorder).points.tolist() == [*points, NONE]


def test_counts_of_random_stragglers_with_partial_gradients() -> None:
    stragglers = StragglerModel(Injection(kind="bernoulli", probability=0.7), 1, seed=2)
    recorder = EventRecorder(degree=0, n_shards=2)
    rank = run_rounds(ScriptedExchange(), 40, late="partial", stragglers=stragglers, observers=[recorder])
    assert not rank.diverged
    finished = [stragglers.shards_finished(0, round_, 2) for round_ in range(40)]
    expected = tuple(finished.count(n) for n in (2, 1, 0))
    assert min(expected) > 0  # the script has all kinds of rounds
    assert gradient_counts(rank)[:3] == expected
    recorded = events_of(recorder)
    assert [len(recorded.finished_shards(step) or []) for step in range(40)] == finished


@pytest.mark.parametrize(
    ("late", "counts"),
    [("drop", (0, 0, 10, 0)), ("partial", (0, 0, 10, 0)), ("reuse", (5, 0, 0, 4))],
)
def test_counts_with_a_deadline_of_zero(late: str, counts: tuple[int, int, int, int]) -> None:
    exchange = ScriptedExchange()
    rank = run_rounds(exchange, late=late, compute_s=0.0)
    assert not rank.diverged
    assert gradient_counts(rank) == counts
    # With reuse a round ends at each deadline and the gradient continues: two rounds per gradient.
    assert exchange.sent == list(range(10))


def test_descent_with_gradients_that_are_two_rounds_old() -> None:
    rank = run_rounds(ScriptedExchange(), n_rounds=400, late="reuse", compute_s=0.0)
    assert not rank.diverged
    np.testing.assert_allclose(rank.params, 0.5, rtol=1e-12)


def test_a_rank_ends_when_its_neighbours_have_finished() -> None:
    exchange = ScriptedExchange()
    exchange.newest_round = 10
    rank = run_rounds(exchange)
    assert not rank.diverged
    assert exchange.sent == []
    assert rank.counts.rounds == 0
    assert gradient_counts(rank) == (0, 0, 1, 0)


def test_a_rank_ends_when_another_one_diverges() -> None:
    exchange = ScriptedExchange()
    exchange.diverges_in = 4
    assert not run_rounds(exchange).diverged  # another rank diverged
    assert exchange.sent == [0, 1, 2, 3, 4]


def test_a_rank_ends_when_another_one_stops_the_run() -> None:
    exchange = ScriptedExchange()
    exchange.stops_in = 4
    rank = run_rounds(exchange, observers=[StopConditions(StopConfig(time_limit_s=1e9))])
    assert exchange.sent == [0, 1, 2, 3, 4]
    assert rank.stop_reason is None  # another rank stopped the run


def test_only_the_first_reason_to_stop_counts() -> None:
    class Stop(Observer):
        def after_round(self, rank: RankRounds) -> None:
            for reason in ("first", "second"):
                rank.stop(reason)

    exchange = ScriptedExchange()
    assert run_rounds(exchange, observers=[Stop()]).stop_reason == "first"
    assert exchange.sent == [0]


def squared_norm(n_ranks):
    """Return one rank's part of an objective without test rows."""

    def loss(x):
        return float(x @ x) / n_ranks

    return SimpleNamespace(loss=loss, sampled_loss=loss, test_sums=lambda x: (0.0, 0.0, np.nan))


@pytest.mark.mpi(min_size=2)
def test_a_late_rank_does_not_change_recorded_losses(session: Session) -> None:
    """With a method that keeps the parameters of all ranks equal."""
    is_late = session.rank == session.size - 1
    snapshots = snapshots_of_rounds(2 if is_late else 5, every=1)
    snapshots.replace_last(5, rank_in(5, 50, 5.0))
    local = squared_norm(session.size)
    found, last = evaluate.history(session, local, snapshots, equal=True)  # type: ignore[arg-type]
    assert last.tolist() == [5.0, 5.0]
    assert [row["loss"] for row in found] == pytest.approx([2.0 * x * x for x in range(6)])
    assert {row["consensus_distance"] for row in found} == {0.0}


@pytest.mark.mpi(min_size=2)
def test_a_rank_that_resumes_behind_gives_no_early_row(session):
    snapshots, first = Snapshots(10), 3 if session.root else 20
    snapshots.resume([], first_round=20)
    snapshots.start(rank_in(first, 0, 1.0))
    snapshots.replace_last(30, rank_in(30, 50, 5.0))
    local = squared_norm(session.size)
    found, _ = evaluate.history(session, local, snapshots)
    assert [row["round"] for row in found] == [20, 30]


def test_observers_are_called_in_the_order_of_a_round() -> None:
    calls: list[tuple[str, int]] = []

    def recorded(name: str) -> Any:
        return lambda self, rank: calls.append((name, rank.round))

    names = ("start", "before_round", "before_send", "before_mix", "after_round", "finish")
    run_rounds(
        ScriptedExchange(), 2, observers=[type("Calls", (Observer,), {name: recorded(name) for name in names})()]
    )
    one_round = names[1:5]
    assert calls == [
        ("start", 0),
        *zip(one_round, (0, 0, 0, 1), strict=True),
        *zip(one_round, (1, 1, 1, 2), strict=True),
        ("finish", 2),
    ]


def test_a_single_rank_performs_gradient_descent() -> None:
    rank = run_rounds(ScriptedExchange(), n_rounds=200)
    assert not rank.diverged
    np.testing.assert_allclose(rank.params, 0.5, rtol=1e-12)
    assert run_rounds(ScriptedExchange(), n_rounds=10_000, step=1e3).diverged


def test_nan_parameters_count_as_divergence() -> None:
    rank = run_rounds(ScriptedExchange(), start=math.nan)
    assert rank.diverged
    assert rank.counts.rounds == 1
