"""The rounds of one rank, driven by a script without MPI. A block of a gradient takes one second."""

import math
from collections.abc import Iterator, Sequence

import numpy as np
import pytest

from goco_mpi.core.exchange.channels import ReceiveChannel, SendChannel
from goco_mpi.core.exchange.failure_detector import FailureDetector
from goco_mpi.core.exchange.gossip_exchange import GossipExchange, GossipOptions, Neighbor
from goco_mpi.core.exchange.messages import HEADER_SIZE, N_TIMING_FIELDS, RUNNING, SendBuffer, SenderStatus
from goco_mpi.core.gradient_work import GradientWork
from goco_mpi.core.local_objective import LocalObjective
from goco_mpi.core.methods import WorkerContext
from goco_mpi.core.methods.goco import Goco
from goco_mpi.core.mixing import Mixing
from goco_mpi.core.rounds import RankRounds, Worker
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.protocol.actions import Compute, Wait
from goco_mpi.protocol.deadline import Deadline
from goco_mpi.protocol.observer import CallAfterRound, Observer
from goco_mpi.record.recorders import TimelineRecorder

pytestmark = pytest.mark.variants(4)

STEP_SIZE = 0.5


class ScriptedObjective(LocalObjective):
    """Shards that all have the same constant gradient."""

    n_params = 1

    def __init__(self, run: ScriptedRun, n_shards: int, slope: float) -> None:
        self.n_shards = n_shards
        self.weights = np.ones(n_shards)
        self._run = run
        self._slope = slope

    def gradient_blocks(self, params: np.ndarray, out: np.ndarray, shard: int | None = None) -> Iterator[None]:
        n_shards = self.n_shards if shard is None else 1
        for _ in range(n_shards * self._run.shard_s):
            self._run.now += 1.0
            self._run.log.append("compute")
            yield
        out[:] = n_shards * self._slope

    def loss(self, params: np.ndarray) -> float:
        raise AssertionError("no observer asks for the loss")

    def reweighted(self, weights: np.ndarray) -> ScriptedObjective:
        raise AssertionError("the weights do not change")


class LoggedGoco(Goco):
    """Goco with a log of both halves of a round and of the mixed vectors."""

    def __init__(self, run: ScriptedRun) -> None:
        self._run = run

    def send(self, *given) -> None:
        self._run.log.append("step")
        super().send(*given)

    def receive(self, state, own, inbox, mixing, step_size) -> None:
        self._run.log.append("mix")
        self._run.mixed.append([None if one.value is None else one.value[0] for one in inbox])
        super().receive(state, own, inbox, mixing, step_size)


class ScriptedRun(Observer):
    """One rank whose neighbours' messages arrive at scripted times. Its own messages arrive at once.

    Parameters
    ----------
    n_rounds : int
    shard_s : sequence of int
        Seconds of each shard's gradient in a round; the last number counts for all later rounds.
    messages : sequence of (float, int, int)
        Arrival time, index of the neighbour, and round. The vector of a message contains its round.
    n_neighbors, n_shards : int
    slope : float
        The gradient of each shard.
    late : str
    compute_s, gossip_s : float
        Deadlines.
    stop_within : int, optional
    age_grows : bool
        With it, a rank that is behind listens before it sends.
    observers : sequence of Observer

    Attributes
    ----------
    log : list of str
        Calls of observers (except `Observer.poll`), blocks, local steps, messages, waits and mixing, in order.
    sent : list of (int, int, SenderStatus)
        Round, step and status of each message to the first neighbour.
    mixed : list of list
        The neighbours' vectors in each mixing.
    steps : list of (int, int or None)
        The round of each local step, and the step in which its gradient began.
    waits_s : list of float
    suspects : list of list of int
        After each step.
    """

    def __init__(
        self,
        n_rounds: int,
        shard_s: Sequence[int] = (1,),
        messages: Sequence[tuple[float, int, int]] = (),
        n_neighbors: int = 0,
        n_shards: int = 1,
        slope: float = 1.0,
        late: str = "drop",
        compute_s: float = math.inf,
        gossip_s: float = math.inf,
        stop_within: int | None = None,
        age_grows: bool = False,
        observers: Sequence[Observer] = (),
    ) -> None:
        self.now = 0.0
        self.log: list[str] = []
        self.sent: list[tuple[int, int, SenderStatus]] = []
        self.mixed: list[list[float | None]] = []
        self.steps: list[tuple[int, int | None]] = []
        self.waits_s: list[float] = []
        self.suspects: list[list[int]] = []
        self._shard_s = shard_s
        self._gradient_round = 0
        self._messages = sorted(messages)
        self._neighbors = [self._neighbor(1 + place) for place in range(n_neighbors)]
        options = GossipOptions(Deadline(gossip_s, 1.0), stop_within=stop_within)
        self._exchange = GossipExchange(0, self._neighbors, 1, options, self._clock)
        local, method = ScriptedObjective(self, n_shards, slope), LoggedGoco(self)
        neighbors = tuple(range(1, 1 + n_neighbors))
        held = np.ones((1 + n_neighbors, n_shards), dtype=bool)
        context = WorkerContext(0, 1 + n_neighbors, neighbors, local, held, n_shards)
        mixing = Mixing(np.full(n_neighbors, 0.5 / max(n_neighbors, 1)), 20, age_grows=age_grows)
        self._gradients = GradientWork(0, local, StragglerModel(Injection(), 1), late)
        worker = Worker(method, context, mixing, self._gradients, lambda round_: STEP_SIZE, Deadline(compute_s, 1.0))
        state = method.start(np.zeros(1), context)
        self.rank = RankRounds(worker, state, self._exchange, n_rounds, [self, *observers], self._clock)

    def _clock(self) -> float:
        return self.now

    def _neighbor(self, rank: int) -> Neighbor:
        buffers = np.zeros((2, HEADER_SIZE + 1))

        def send(message: SendBuffer) -> SendBuffer:
            if rank == 1:
                round_, step, _, *status = message.data[:HEADER_SIZE].tolist()
                assert len(status) == HEADER_SIZE - N_TIMING_FIELDS
                self.sent.append((int(round_), int(step), SenderStatus.from_numbers(status)))
                self.log.append("send")
            return message

        receive = ReceiveChannel(buffers, lambda index: buffers[index])
        return Neighbor(rank, SendChannel(send), receive, FailureDetector())

    def go(self) -> RankRounds:
        """Go through all rounds and send the last message."""
        for action in self.rank.run():
            if isinstance(action, Wait):
                self._wait(action.until)
            else:
                self._compute(action)
        self._complete_sends()
        self._exchange.send_last(self.rank.round, self.rank.counts.rounds, self.rank.diverged)
        return self.rank

    def _compute(self, action: Compute) -> None:
        in_progress = self._gradients.compute_block()
        action.done = not in_progress
        if in_progress:
            self._deliver()
            action.late = self.now >= action.until

    def _wait(self, until: float) -> None:
        self.log.append("wait")
        self._complete_sends()
        next_s = self._messages[0][0] if self._messages else math.inf
        self.now = max(self.now, min(next_s, until))
        assert self.now < math.inf, "the rank waits for ever"
        self._deliver()

    def _complete_sends(self) -> None:
        for place, neighbor in enumerate(self._neighbors):
            if neighbor.send.request is not None:
                self._exchange.message_sent(place)

    def _deliver(self) -> None:
        while self._messages and self._messages[0][0] <= self.now:
            _, place, round_ = self._messages.pop(0)
            assert not self._neighbors[place].postponed, "no receive is posted"
            self._neighbors[place].receive.request[:] = [round_, round_, 1.0, *RUNNING, round_]
            self._exchange.message_arrived(place)

    @property
    def shard_s(self) -> int:
        """Seconds that each shard takes in the gradient in progress."""
        return self._shard_s[min(self._gradient_round, len(self._shard_s) - 1)]

    def start(self, rank: RankRounds) -> None:
        self.log.append("start")

    def before_round(self, rank: RankRounds) -> None:
        self.log.append("before_round")
        self._gradient_round = rank.round

    def before_send(self, rank: RankRounds) -> None:
        self.log.append("before_send")

    def before_mix(self, rank: RankRounds) -> None:
        self.log.append("before_mix")

    def after_round(self, rank: RankRounds) -> None:
        self.log.append("after_round")
        gradient = rank.last.gradient
        self.steps.append((rank.last.round, None if gradient is None else gradient.step))
        self.waits_s.append(rank.last.waited_s - rank.last.sent_s)
        self.suspects.append(rank.exchange.suspects())

    def finish(self, rank: RankRounds) -> None:
        self.log.append("finish")


def test_a_round_computes_then_sends_then_waits_then_mixes() -> None:
    run = ScriptedRun(n_rounds=2, shard_s=[2, 1], messages=[(2.25, 0, 0), (3.5, 0, 1)], n_neighbors=1)
    rank = run.go()
    after_gradient = ["before_send", "step", "send", "wait", "before_mix", "mix", "after_round"]
    assert run.log == [
        "start",
        *["before_round", "compute", "compute", *after_gradient],
        *["before_round", "compute", *after_gradient],
        *["finish", "step", "send"],
    ]
    # Half of the own vector after the local step, and half of the neighbour's vector, which contains the round.
    assert rank.params == [0.5 * (0.5 * (0.0 - STEP_SIZE) + 0.5 * 0.0 - STEP_SIZE) + 0.5 * 1.0]
    assert run.sent == [(0, 0, RUNNING), (1, 1, RUNNING), (2, 2, SenderStatus(finished=True))]
    assert run.waits_s == [0.25, 0.25]
    assert (rank.counts.compute_s, rank.counts.wait_s, rank.counts.wall_s) == (3.0, 0.5, 3.5)


def test_a_slow_neighbour_is_skipped_and_trusted_again_later() -> None:
    # No message in rounds 0 to 3, then three in time, and one that is late but before the deadline.
    messages = [(5.25, 0, 4), (6.25, 0, 5), (7.25, 0, 6), (8.75, 0, 7)]
    run = ScriptedRun(n_rounds=8, messages=messages, n_neighbors=1, gossip_s=0.5)
    rank = run.go()
    assert run.waits_s == [0.5, 0, 0, 0, 0, 0, 0, 0.25]
    assert run.suspects == [[1]] * 6 + [[]] * 2
    assert run.mixed == [[None]] * 4 + [[4.0], [5.0], [6.0], [7.0]]
    assert rank.worker.gradients.counts.gradients == 8
    assert (rank.exchange.counts().missed, rank.exchange.counts().suspected) == (4, 1)


@pytest.mark.parametrize("slow", [0, 1])
def test_timeline_has_only_the_slow_neighbour_as_a_suspect(slow: int) -> None:
    # The slow neighbour misses the deadline of round 1.
    messages = [(0.5, slow, 0), *((0.75 + round_, 1 - slow, round_) for round_ in range(4))]
    recorder = TimelineRecorder()
    ScriptedRun(n_rounds=4, messages=messages, n_neighbors=2, gossip_s=0.5, observers=[recorder]).go()
    suspects = recorder.table(degree=2, clock_offset_s=0.0)[:, -2:]
    assert suspects[:, slow].tolist() == [False, False, True, True]
    assert not suspects[:, 1 - slow].any()


@pytest.mark.parametrize(
    ("late", "steps", "params", "wall_s", "numbers"),
    [
        ("drop", [(0, 0), (1, None), (2, 2), (3, 3)], -6 * STEP_SIZE, 10.0, (3, 0, 1, 0)),
        ("partial", [(0, 0), (1, 1), (2, 2), (3, 3)], -7 * STEP_SIZE, 10.0, (3, 1, 0, 0)),
        ("reuse", [(0, 0), (1, 0), (2, 1), (3, 3)], -8 * STEP_SIZE, 10.0, (3, 0, 0, 1)),
        ("wait", [(0, 0), (1, 1), (2, 2), (3, 3)], -8 * STEP_SIZE, 12.0, (4, 0, 0, 0)),
    ],
)
def test_each_policy_treats_a_late_gradient_in_its_way(
    late: str, steps: list[tuple[int, int | None]], params: float, wall_s: float, numbers: tuple[int, ...]
) -> None:
    # Two shards take one second each, but three seconds in round 1. The deadline is after four seconds.
    compute_s = math.inf if late == "wait" else 4.0
    run = ScriptedRun(n_rounds=4, shard_s=[1, 3, 1], n_shards=2, late=late, compute_s=compute_s)
    rank = run.go()
    assert run.steps == steps
    assert rank.params == [params]
    assert rank.counts.wall_s == rank.counts.compute_s == wall_s
    counts = rank.worker.gradients.counts
    found = (counts.gradients, counts.partial_gradients, counts.late_gradients, rank.counts.repeated)
    assert found == numbers


@pytest.mark.parametrize(
    ("newest_round", "steps"),
    [
        (1, [(0, 0), (1, 1), (2, 2), (3, 3)]),
        # At 4 s without a gradient, and without advancing to the next round; at 9 s with the gradient.
        (2, [(2, None), (2, 0), (3, 2)]),
    ],
)
def test_a_rank_far_behind_exchanges_during_its_gradient(
    newest_round: int, steps: list[tuple[int, int | None]]
) -> None:
    messages = [(1.5 + round_, 0, round_) for round_ in range(newest_round + 1)]
    run = ScriptedRun(n_rounds=4, shard_s=[9, 1], messages=messages, n_neighbors=1, gossip_s=0.0)
    rank = run.go()
    assert run.steps == steps
    assert [(round_, step) for round_, step, _ in run.sent] == [
        *((round_, step) for step, (round_, _) in enumerate(steps)),
        (4, len(steps)),
    ]
    assert run.waits_s == [0.0] * len(steps)
    n_blocks_before_first_step = run.log[: run.log.index("step")].count("compute")
    assert n_blocks_before_first_step == (9 if newest_round == 1 else 4)
    assert rank.counts.jumped == 4 - len(steps)


@pytest.mark.parametrize(("age_grows", "mixed_in"), [(False, [2, 2, 3]), (True, [2, 2, 2, 3])])
def test_a_callback_gets_each_round_once_with_its_newest_parameters(age_grows: bool, mixed_in: list[int]) -> None:
    seen: list[tuple[int, float]] = []
    newest: dict[int, float] = {}

    class Newest(Observer):
        def after_round(self, rank: RankRounds) -> None:
            newest[rank.round] = rank.params[0]

    run = ScriptedRun(
        n_rounds=4,
        shard_s=[9, 1],
        messages=[(1.5 + round_, 0, round_) for round_ in range(3)],
        n_neighbors=1,
        gossip_s=0.0,
        age_grows=age_grows,
        observers=[Newest(), CallAfterRound(lambda round_, params: seen.append((round_, params[0])))],
    )
    rank = run.go()
    assert [round_ for round_, _ in run.steps] == mixed_in
    assert rank.counts.rounds + rank.counts.jumped == 4
    assert seen == [(round_, newest[round_]) for round_ in (2, 3, 4)]


def test_after_a_wait_the_rank_continues_in_the_newest_round() -> None:
    # The second neighbour is silent, while the first one advances to round 3.
    messages = [(1.0 + 0.25 * (1 + round_), 0, round_) for round_ in range(4)]
    run = ScriptedRun(n_rounds=5, messages=messages, n_neighbors=2, gossip_s=2.0)
    rank = run.go()
    assert run.steps == [(0, 0), (3, 1), (4, 2)]
    assert run.mixed[0] == [3.0, None]
    assert rank.counts.jumped == 2


@pytest.mark.parametrize(("gossip_s", "first_mixed"), [(math.inf, [0.0, 0.0]), (10.0, [1.0, 0.0])])
def test_only_a_synchronous_rank_postpones_the_next_rounds_vector(gossip_s: float, first_mixed: list[float]) -> None:
    # The first neighbour's vector of round 1 arrives while the rank still waits for the second one's of round 0.
    messages = [(1.25, 0, 0), (1.5, 0, 1), (2.0, 1, 0), (4.0, 1, 1)]
    run = ScriptedRun(n_rounds=2, messages=messages, n_neighbors=2, gossip_s=gossip_s)
    run.go()
    assert run.mixed == [first_mixed, [1.0, 1.0]]


def test_an_observer_stops_the_run_after_a_round() -> None:
    seen: list[int] = []

    def stop_in_round_2(round_: int, params: np.ndarray) -> None:
        seen.append(round_)
        if round_ == 2:
            raise StopIteration

    run = ScriptedRun(n_rounds=9, n_neighbors=1, gossip_s=0.0, observers=[CallAfterRound(stop_in_round_2)])
    rank = run.go()
    assert seen == [1, 2]
    assert (rank.round, rank.stop_reason) == (2, "callback")
    assert run.sent[-1] == (2, 2, SenderStatus(finished=True, stopped=True))
    assert run.log[-4:] == ["after_round", "finish", "step", "send"]


class StopAt(Observer):
    """Stops the run when a time is reached, with another reason in each call."""

    def __init__(self, time_s: float) -> None:
        self._time_s = time_s
        self.n_calls = 0

    def poll(self, rank: RankRounds) -> None:
        if rank.clock() >= self._time_s:
            self.n_calls += 1
            rank.stop(f"reason {self.n_calls}")


def test_an_observer_can_stop_the_run_during_a_gradient() -> None:
    stop = StopAt(4.0)
    run = ScriptedRun(n_rounds=9, shard_s=[1, 100], observers=[stop])
    rank = run.go()
    assert (rank.round, run.now, rank.stop_reason) == (1, 4.0, "reason 1")
    counts = rank.worker.gradients.counts
    assert (counts.gradients, counts.late_gradients) == (1, 1)
    assert run.steps == [(0, 0)]  # the unfinished gradient leads to no step


def test_synchronized_ranks_stop_in_a_later_round() -> None:
    run = ScriptedRun(n_rounds=9, n_neighbors=1, gossip_s=0.0, stop_within=2, observers=[StopAt(1.0)])
    rank = run.go()
    # The rank requests it in round 0, before the message of that round is sent.
    assert [status.stop_round for _, _, status in run.sent] == [2, 2, 2]
    assert rank.round == 2


@pytest.mark.parametrize(
    ("params", "diverged"),
    [(0.0, False), (3e99, False), (3e100, True), (1e200, True), (math.inf, True), (math.nan, True)],
)
def test_a_run_with_diverging_parameters_ends(params: float, diverged: bool) -> None:
    run = ScriptedRun(n_rounds=2, slope=-params / STEP_SIZE, n_neighbors=1, gossip_s=0.0)
    rank = run.go()
    assert rank.diverged == diverged
    assert len(run.steps) == (1 if diverged else 2)
    assert run.sent[-1][2] == SenderStatus(finished=True, diverged=diverged)
