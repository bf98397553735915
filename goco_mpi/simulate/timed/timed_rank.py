"""Drive the rounds of one rank in simulated time."""

import math
from collections.abc import Callable
from functools import partial
from typing import override

from goco_mpi.compute.vectors import Array
from goco_mpi.core.cost_model import CostModel
from goco_mpi.core.exact_goco.held_shares import Turn
from goco_mpi.core.exact_goco.rounds import TurnWork
from goco_mpi.core.gradient_work import FinishedGradient, GradientWork
from goco_mpi.core.methods import Encoding, WorkerContext
from goco_mpi.core.minibatches import Batch, n_rows
from goco_mpi.core.rounds import RankRounds
from goco_mpi.core.stragglers import StragglerModel
from goco_mpi.errors import divergence
from goco_mpi.exact_sums.rules.sum_rounds import SumRounds
from goco_mpi.pieces.sums import Sum
from goco_mpi.protocol.actions import Call, Compute, ComputePiece, Wait
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.simulate.timed.event_queue import Kind, Queue
from goco_mpi.simulate.timed.timed_exchange import TimedExchange

BLOCK_S = 5e-4
"""Shortest time after which a gradient can be late, as a real rank checks the clock after a block of work."""


class Task:
    """A gradient, whose computation stops while its worker waits or is busy with messages.

    Parameters
    ----------
    began_s : float
        Time at which it begins.
    compute_s : float
        Seconds of computation.
    min_duration_s : float
        Shortest time from its beginning to its end, interruptions included.
    n_blocks : int
        If not 0, the computation has so many equal blocks, which nothing interrupts.

    Examples
    --------
    >>> task = Task(10.0, compute_s=4.0, min_duration_s=5.0)
    >>> task.resume(10.0)
    15.0
    >>> task.pause(11.0); task.resume(14.0), task.part(15.0)
    (17.0, 0.5)
    """

    def __init__(self, began_s: float, compute_s: float, min_duration_s: float, n_blocks: int = 0) -> None:
        self.began_s = began_s
        self.blocks_left = n_blocks
        self.block_s = compute_s / max(n_blocks, 1)
        self._compute_s = compute_s
        self._computed_s = 0.0
        self._min_duration_s = min_duration_s
        self._resumed_s = began_s

    def resume(self, now: float) -> float:
        """Continue the computation; return the time at which it ends if it is not paused again."""
        self._resumed_s = now
        return self.ends_s(now)

    def ends_s(self, now: float) -> float:
        """Return the time at which the gradient ends if its computation continues now."""
        # The order of the operations matters: a rounding error must not make the result earlier than now.
        return max(now + (self._compute_s - self._computed_s), self.began_s + self._min_duration_s)

    def pause(self, now: float) -> None:
        """Interrupt the computation."""
        self._computed_s = min(self._computed_s + now - self._resumed_s, self._compute_s)
        self._resumed_s = now

    def end_block(self, now: float) -> None:
        """Note that a block has been computed."""
        self.blocks_left -= 1
        self._computed_s, self._resumed_s = self._compute_s - self.blocks_left * self.block_s, now

    def part(self, now: float) -> float:
        """Return the finished fraction of a gradient that is being computed, or was paused just now."""
        parts = [1.0]
        if self._compute_s > 0.0:
            parts.append((self._computed_s + now - self._resumed_s) / self._compute_s)
        if self._min_duration_s > 0.0:
            parts.append((now - self.began_s) / self._min_duration_s)
        return min(parts)


class WorkTimes:
    """The durations of one rank's work, from a cost model and the artificial slowness.

    Attributes
    ----------
    task : Task
        The progress of the current gradient.
    n_begun : int
        Number of the gradients so far.
    """

    def __init__(
        self,
        context: WorkerContext,
        stragglers: StragglerModel,
        batch: Batch | None,
        cost: CostModel,
        clock: Callable[[], float],
    ) -> None:
        self._rank, self._stragglers, self._cost, self.clock = context.worker, stragglers, cost, clock
        self._n_rows, self._n_shards = n_rows(context.local, batch), context.local.n_shards
        self.task = Task(0.0, 0.0, 0.0)
        self.n_begun = 0

    def next_gradient_s(self, round_: int) -> tuple[float, float]:
        """Count a gradient that begins; return the seconds of its computation, and its shortest duration."""
        self.n_begun += 1
        return self._gradient_s(self.n_begun - 1), self._stragglers.duration_s(self._rank, round_)

    def piece_s(self, round_: int, work: float) -> float:
        """Return the seconds of one piece of a standby sum, for this ``work`` of all pieces relative to a gradient."""
        return self._gradient_s(round_) * work / self._n_shards

    def _gradient_s(self, number: int) -> float:
        return self._cost.gradient_s(self._rank, number, self._n_rows) * self._stragglers.slowness(self._rank)


class SimulatedTurnWork(TurnWork):
    """Computes a turn of exact GOCO at once, as its duration depends on the result."""

    def __init__(self, context: WorkerContext, stragglers: StragglerModel, times: WorkTimes) -> None:
        super().__init__(context, stragglers)
        self._times = times

    @override
    def start(self, turn: Turn, round_: int) -> None:
        super().start(turn, round_)
        own_s, least_s = self._times.next_gradient_s(round_)
        while self.compute_block():
            pass
        own_s *= turn.work * len(turn.shards) / self._n_shards if turn.shards else 1.0
        self._times.task = Task(self._times.clock(), own_s, least_s * turn.work)


class SimulatedGradientWork(GradientWork):
    """Computes a gradient only when its simulated time has passed."""

    def __init__(
        self, context: WorkerContext, stragglers: StragglerModel, late: str, batch: Batch | None, times: WorkTimes
    ) -> None:
        super().__init__(context.worker, context.local, stragglers, late, batch)
        self._times = times

    @override
    def start(self, params: Array, round_: int, step: int, encoding: Encoding | None = None) -> None:
        super().start(params, round_, step, encoding)
        own_s, least_s = self._times.next_gradient_s(round_)
        if self._local.has_small_blocks:
            self._times.task = Task(self._times.clock(), own_s, least_s)
        else:
            n_blocks = self._local.n_shards if self._late == "partial" else 1
            self._times.task = Task(self._times.clock(), max(own_s, least_s), 0.0, n_blocks)

    def finish(self) -> FinishedGradient | None:
        """Compute the whole gradient, and return the result of `GradientWork.finish`."""
        while self.compute_block():
            pass
        return super().finish()

    def cut(self) -> FinishedGradient | None:
        """Compute the shards that are finished by now, and return the result of `GradientWork.cut`."""
        if self._late == "partial":
            # A rounding error must not exclude a shard that is finished exactly now.
            part = self._times.task.part(self._times.clock())
            del self._order[math.floor(part * self._local.n_shards + 1e-9) :]
            while self.compute_block():
                pass
        return super().cut()


class TimedRank:
    """Drives the rounds of one simulated rank.

    The rank computes, waits, or is busy with messages, and an event ends each of these. It interrupts a gradient of
    small blocks whenever a message arrives, while a real rank checks for messages between two of them.

    Parameters
    ----------
    queue : Queue
    rounds : Rounds
    exchange : TimedExchange
    times : WorkTimes
    round_changed : callable (TimedRank, int) -> None
        Called when the round of the rank has changed, with the previous round.

    Attributes
    ----------
    done : bool
        Whether the rank has sent its last message.
    is_frozen : callable (round, function that wakes the rank) -> bool, or None
        Called before each action. After the last one the round is infinite.
    """

    def __init__(
        self,
        queue: Queue,
        rounds: Rounds,
        exchange: TimedExchange,
        times: WorkTimes,
        round_changed: Callable[[TimedRank, int], None],
    ) -> None:
        self._queue = queue
        self.rounds = rounds
        self._exchange = exchange
        self._times = times
        self._round_changed = round_changed
        self._round = 0
        self._n_actions = 0  # an event that was added in an earlier action is ignored
        self._listening = False
        self._task: Task | None = None  # the gradient that the rank is computing now
        self._until = math.nan
        self._late_s = math.inf
        self._piece: ComputePiece | None = None  # the piece that the rank is computing now
        self.done = False
        self.is_frozen: Callable[[float, Callable[[], None]], bool] | None = None

    def begin(self) -> None:
        """Begin the first round."""
        self._round = self.rounds.round
        self._times.n_begun = self.rounds.counts.rounds  # a resumed rank goes on in its trace
        self._actions = self.rounds.run()
        self._continue()

    def message_pending(self) -> None:
        """Take in a message that has arrived, unless the rank is busy."""
        if self.done:
            if self._exchange.take_in_pending():
                self._exchange.send_pending()  # the answer for a rank that is behind
        elif self._listening and self._exchange.take_in_pending() and not (self._piece and self._piece.is_needed):
            self._continue()

    def _continue(self) -> None:
        """Run the rounds up to their next action, and perform it after the time that the rank needs for messages."""
        while isinstance(action := next(self._actions, None), Call):  # the steps of a solver take no time
            action.function()
        rounds, task, busy_s = self.rounds, self._task, self._exchange.busy_s
        if rounds.diverged:
            has_steps = isinstance(rounds, RankRounds) and rounds.worker.method.steps
            raise divergence(rounds.last.round, rounds.last.step_size if has_steps else None)
        if task is not None:
            if isinstance(action, Compute) and task is self._times.task and busy_s == 0.0:
                return  # the gradient in progress continues unchanged
            task.pause(self._queue.now)
            self._task = None
        self._n_actions += 1
        self._piece = None
        self._listening = False
        if busy_s > 0.0:
            self._at(self._queue.now + busy_s, Kind.FINISH, partial(self._perform, action))
        else:
            self._perform(action)

    def _perform(self, action: Compute | ComputePiece | Wait | None) -> None:
        self._exchange.busy_s = 0.0
        if self.rounds.round != self._round:
            before, self._round = self._round, self.rounds.round
            self._round_changed(self, before)
        if self.is_frozen and self.is_frozen(self._round if action else math.inf, partial(self._perform, action)):
            return
        if action is None:
            self.done = True
            self._exchange.send_last(self.rounds.round, self.rounds.counts.rounds, diverged=False)
        elif isinstance(action, Compute) and self._times.task.blocks_left:
            self._at(self._queue.now + self._times.task.block_s, Kind.FINISH, partial(self._end_block, action))
        elif isinstance(action, Compute):
            self._compute(action)
        elif isinstance(action, ComputePiece):
            self._compute_piece(action)
        else:
            self._wait(action)

    def _wait(self, action: Wait) -> None:
        sent = self._exchange.send_pending()
        if self._exchange.take_in_pending() or sent or action.until <= self._queue.now:
            self._continue()
            return
        self._listening = True
        self._at(action.until, Kind.DEADLINE, self._continue)

    def _compute_piece(self, action: ComputePiece) -> None:
        """Compute a piece, unless another rank finishes it before."""
        self._exchange.send_pending()
        self._exchange.take_in_pending()
        if not action.is_needed:
            self._continue()
            return
        assert isinstance(self.rounds, SumRounds)  # no other rounds have pieces
        request = self.rounds.computation.next_sum
        duration_s = max(self._times.piece_s(self.rounds.round, request.work), self.rounds.piece_s())
        self._piece, self._listening = action, True
        self._at(self._queue.now + duration_s, Kind.FINISH, partial(self._end_piece, action, request))

    def _end_piece(self, action: ComputePiece, request: Sum) -> None:
        action.value = request.of(action.piece)
        self._continue()

    def _compute(self, action: Compute) -> None:
        now, task = self._queue.now, self._times.task
        if task.began_s == now or action.until != self._until:
            self._until = action.until
            self._late_s = max(action.until, now + min(BLOCK_S, task.ends_s(now) - now))
        self._task = task
        action.done = action.late = False
        self._listening = True
        self._at(max(now, self._late_s), Kind.DEADLINE, partial(self._end_part, action, late=True))
        self._at(task.resume(now), Kind.FINISH, partial(self._end_part, action, done=True))
        self._exchange.take_in_pending()
        self._continue()  # the run may have ended, or the neighbours may be ahead

    def _end_block(self, action: Compute) -> None:
        self._times.task.end_block(self._queue.now)
        self._exchange.take_in_pending()
        self._end_part(action, late=self._queue.now >= action.until)

    def _end_part(self, action: Compute, done: bool = False, late: bool = False) -> None:
        action.done, action.late = done, late
        self._continue()

    def _at(self, time_s: float, kind: Kind, function: Callable[[], None]) -> None:
        """Call a function at a time, unless the rank has begun another action by then."""
        self._queue.add(time_s, kind, partial(self._call_in_action, self._n_actions, function))

    def _call_in_action(self, number: int, function: Callable[[], None]) -> None:
        if number == self._n_actions:
            function()
