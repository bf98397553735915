"""The rounds of one rank: compute a gradient, take a local step, exchange vectors, mix.

`RankRounds.run` is a generator without input or output. It yields a `Compute` or a `Wait` whenever time has to pass,
and continues when its driver has done that. There is a driver for MPI (`goco_mpi.mpi.run.driver`) and one for simulated
time (`goco_mpi.simulate.timed`); a test can drive the rounds with a script.
"""

from __future__ import annotations

import dataclasses
import functools
import math
import operator
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core.attendance import Attendance, Comeback
from goco_mpi.core.methods import Encoding, Method, State, WorkerContext
from goco_mpi.core.mixing import Mixing
from goco_mpi.core.standby.terms import Term
from goco_mpi.protocol.actions import Action, Compute, Wait
from goco_mpi.protocol.counters import CumulativeCost, RunCounts
from goco_mpi.protocol.deadline import Deadline
from goco_mpi.protocol.exchange import Exchange, VectorExchange
from goco_mpi.protocol.gradient_work import FinishedGradient, GradientWork
from goco_mpi.protocol.observer import Observer

Array = NDArray[np.float64]

MAX_ROUNDS_BEHIND = 1
"""Rounds that a rank may be behind its neighbours. If it is further behind, it exchanges vectors in the middle of its
gradient."""
DIVERGED_SQUARED_NORM = 1e200
"""Squared norm of the parameters above which the run has diverged; far below an overflow, of which numpy would warn."""


@dataclass(slots=True)
class LastRound:
    """The last round of a rank, for observers.

    Attributes
    ----------
    round : int
    gradient : FinishedGradient or None
        The gradient that the local step used.
    step_size : float
    sent_s, waited_s, mixed_s : float
        Times at which the vector was sent, the wait ended, and the vectors were mixed. The first two are equal if the
        rank did not wait, as in the middle of a gradient.
    """

    round: int = 0
    gradient: FinishedGradient | None = None
    step_size: float = 0.0
    sent_s: float = 0.0
    waited_s: float = 0.0
    mixed_s: float = 0.0


@dataclass(frozen=True, eq=False)
class Worker:
    """The objects with which one rank computes.

    Attributes
    ----------
    method : Method
    context : WorkerContext
    mixing : Mixing
    gradients : GradientWork
    step_size : callable (round) -> float
    deadline : Deadline
        Deadline of the rank's own gradients.
    """

    method: Method[Any]
    context: WorkerContext
    mixing: Mixing
    gradients: GradientWork
    step_size: Callable[[int], float]
    deadline: Deadline


class RankRounds:
    """The rounds of one rank.

    Parameters
    ----------
    worker : Worker
    state : State
        State of the method at the first parameters.
    exchange : Exchange
    n_rounds : int
    observers : sequence of Observer
        Called in this order.
    clock : callable () -> float
        Time in seconds; never decreases.

    Attributes
    ----------
    round : int
        The round in progress, or the next one.
    last : LastRound
    counts : RunCounts
    stop_reason : str or None
        The reason for which this rank has stopped the run.
    diverged : bool
        Whether this rank's parameters grew without bound.
    is_idle : bool
        Whether the rank has nothing to compute, and waits for news from its neighbours.
    encoding : Encoding or None
        Weights that replace those of the local objective; set when ranks fail.
    step_scale : float
        Factor of the step size; set when ranks fail.
    set_up_bytes : int
        Bytes that this rank has sent for the set-up of its method, outside of the exchange.
    local_loss : callable (ndarray of shape (n_params,)) -> float
        This rank's part of F; the parts of all ranks add up to F.
    run_step, run_callback : callable (function, *arguments)
        Call a function that may take long: one of the method, and one of the user, which may use MPI. A driver may
        replace them, to transfer messages meanwhile.
    """

    def __init__(
        self,
        worker: Worker,
        state: State,
        exchange: Exchange,
        n_rounds: int,
        observers: Sequence[Observer],
        clock: Callable[[], float],
    ) -> None:
        self.worker = worker
        self.exchange = exchange
        self._vectors = exchange if isinstance(exchange, VectorExchange) else None
        self.n_rounds = n_rounds
        self.clock = clock
        self.round = 0
        self.last = LastRound()
        self.counts = RunCounts()
        self.stop_reason: str | None = None
        self.diverged = self.is_idle = False
        self.encoding: Encoding | None = None
        self.step_scale = 1.0
        self.set_up_bytes = 0
        self.local_loss = worker.context.local.loss
        self.run_step: Callable[..., Any] = operator.call
        self.run_callback: Callable[..., Any] = operator.call
        self._state = state
        self._observers = observers
        self._poll = _overridden(observers, "poll")
        self._before_round = _overridden(observers, "before_round")
        self._before_send = _overridden(observers, "before_send")
        self._before_mix = _overridden(observers, "before_mix")
        self._after_round = _overridden(observers, "after_round")
        self._compute_action = Compute()
        self._wait_action = Wait()
        self._started_s = 0.0
        averages = worker.method.exchange == "gossip" and not worker.method.has_standby_holders
        self._comeback = Comeback(1.0 - float(worker.mixing.weights.sum())) if averages else None

    @property
    def params(self) -> Array:
        """The parameters of this rank, shape (n_params,)."""
        return self._state.params

    @property
    def result(self) -> Array:
        """The parameters that this rank would end with: `params`, or their average over the late rounds."""
        return self.worker.method.result(self._state)

    @property
    def attendance(self) -> Attendance:
        """The rounds that this rank has skipped; none if the method does not average the parameters of neighbours."""
        return Attendance() if self._comeback is None else self._comeback.attendance

    def method_loss(self) -> float | None:
        """Return the method's own estimate of F, if it has one."""
        return self.worker.method.estimated_loss(self._state)

    def merit(self) -> tuple[bool, float]:
        """Return `Method.merit` of this rank."""
        return self.worker.method.merit(self._state)

    def elapsed_at(self, time_s: float) -> float:
        """Return the seconds from the first round to a time, those before a resumed checkpoint included."""
        return time_s - self._started_s

    def cost(self) -> CumulativeCost:
        """Return the costs of this rank so far."""
        bytes_sent = self.set_up_bytes + self.exchange.counts().bytes_sent
        return CumulativeCost(bytes_sent, self.worker.gradients.counts.shard_gradients)

    def loss_part(self) -> float:
        """Return this rank's part of F at its parameters, without computing it if the method knows F."""
        known = self.worker.method.loss(self._state)
        return self.local_loss(self.params) if known is None else known / self.worker.context.n_workers

    def submit_loss(self) -> None:
        """Send this rank's part of F with its next vector. A method without vectors knows F from its sums."""
        if self._vectors is not None:
            self._vectors.submit_loss(self.round, self.loss_part())

    def total_loss(self) -> float:
        """Return F at the parameters, or its estimate from the newest parts of all ranks; NaN if it is unknown."""
        known = self.worker.method.loss(self._state)
        return self.exchange.total_loss() if known is None else known

    def warning(self) -> str | None:
        """Return the method's warning about its result, if it has one."""
        return self.worker.method.warning(self._state)

    def path(self) -> dict[str, Any] | None:
        """Return `Method.path` of this rank."""
        return self.worker.method.path(self._state)

    def all_counts(self) -> dict[str, Any]:
        """Return the counters of rounds, gradients, method and messages, by column of ``ranks.csv``."""
        return {
            **dataclasses.asdict(self.counts),
            **dataclasses.asdict(self.worker.gradients.counts),
            **self.worker.method.counts(self._state),
            **dataclasses.asdict(self.exchange.counts()),
            "bytes_sent": self.cost().bytes_sent,
        }

    def stop(self, reason: str) -> None:
        """Stop the run on all ranks. Only the first reason of a rank counts."""
        if self.stop_reason is None:
            self.stop_reason = reason
            self.exchange.stop()

    def cancel(self, reason: str | None) -> None:
        """End the run before its first round. All ranks call this; those that know the reason give it."""
        self.stop_reason = reason
        self.exchange.stopped = True
        self.n_rounds = 0  # the ranks need not tell each other that they leave

    def compute_piece(self, piece: int) -> Term:
        """Return what a shard adds to the sum of this round, for methods with ``exchange = 'standby'``."""
        return self.worker.method.term(self._state, self.worker.context, piece)

    def work(self) -> float:
        """Return the work of this round's sum, relative to a gradient on all rows."""
        return self.worker.method.work(self._state, self.worker.context)

    def piece_s(self) -> float:
        """Return how long the artificial slowness makes a piece of this round at least, in seconds."""
        context = self.worker.context
        gradient_s = self.worker.gradients.duration_s(self.round)
        return gradient_s * self.work() * context.n_workers / context.n_shards if gradient_s else 0.0

    def restart(self) -> None:
        """Begin the method again at the parameters, before the first round."""
        self._state = self.worker.method.start(self.params, self.worker.context)

    def adopt(self, params: Array) -> None:
        """Continue with the parameters of another rank, which has completed more rounds."""
        self._state.params = params

    def remove_failed(self, alive: NDArray[np.bool_]) -> None:
        """Continue without failed ranks; ``alive`` has shape (n_ranks,)."""
        self.worker.method.lose(self._state, self.worker.context, alive)

    def state_dict(self, after_sending: bool = False) -> dict[str, Any]:
        """Return the state of the run for a checkpoint.

        Parameters
        ----------
        after_sending : bool
            Whether the message of this step has been sent. The resumed run repeats the first half of the round. With
            gossip that is another step, as neighbours may mix both messages.
        """
        repeats = after_sending and self.worker.method.exchange == "gossip"
        counts = dataclasses.replace(
            self.counts, rounds=self.counts.rounds + repeats, wall_s=self.elapsed_at(self.clock())
        )
        return {
            "round": self.round,
            "params": self.params,
            "attendance": tuple(self.attendance),
            "state": self._state,
            "gradients": self.worker.gradients.state_dict(),
            "counts": counts,
            "set_up_bytes": self.set_up_bytes,
            "deadline": self.worker.deadline,
            "exchange": self.exchange.state_dict(),
            "observers": {type(observer).__name__: observer.state_dict() for observer in self._observers},
        }

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned, before `run`."""
        self._state = self.worker.method.resumed(state["state"], self.worker.context)
        self.round = state["round"] - self.worker.method.repeated_rounds(state["state"])
        if self._comeback is not None:
            self._comeback.attendance = Attendance(*state.get("attendance", [self.round]))
        self.counts, self.set_up_bytes = state["counts"], state.get("set_up_bytes", 0)
        self.worker.gradients.load_state_dict(state["gradients"])
        vars(self.worker.deadline).update(vars(state["deadline"]))
        self.exchange.load_state_dict(state["exchange"])
        for observer in self._observers:
            observer.load_state_dict(state["observers"].get(type(observer).__name__, {}))

    def run(self) -> Iterator[Action]:
        """Go through all rounds. At the end, the exchange has the vector for this rank's last message."""
        exchange, worker = self.exchange, self.worker
        self._started_s = self.clock() - self.counts.wall_s
        exchange.begin(worker.method.computation(self._state), self.round)
        for observer in self._observers:
            observer.start(self)
        while not self._is_over():
            for observe in self._before_round:
                observe(self)
            exchange.begin_round(self.round, self.counts.rounds, self.params)
            if worker.method.needs_gradient(self._state, self.round):
                gradient = yield from self._compute()
            else:
                gradient = worker.gradients.last
                yield from self._pause()
            if self._is_over():
                break
            yield from self._exchange_and_mix(gradient)
            if (reason := worker.method.end_reason(self._state)) is not None:
                self.stop(reason)
            # This comparison is also true for NaN. Unlike vdot, the operator @ would warn of an overflow.
            if not np.vdot(self.params, self.params) < DIVERGED_SQUARED_NORM:
                self.diverged = True
                break
        for observer in self._observers:
            observer.finish(self)
        if self.round < self.n_rounds and not self.diverged and exchange.start_leaving():
            yield from exchange.wait(self.round, self._wait_action)
        self.counts.wall_s = self.elapsed_at(self.clock())
        if self._vectors is not None:  # neighbours with rounds left may mix this vector
            worker.method.send(self._state, None, 0.0, self.round, self._vectors.send_buffer())

    def _is_over(self) -> bool:
        if self.exchange.diverged or self.round >= self.n_rounds:
            return True
        for poll in self._poll:
            poll(self)
        return self.exchange.stopped

    def _pause(self) -> Iterator[Action]:
        """Wait as long as a round without a gradient would change nothing."""
        if self._vectors is None:
            return
        began_s, has_news = self.clock(), functools.partial(self.worker.method.has_news, self._state)
        for _ in self._vectors.pause(self.round, has_news, self._wait_action):
            yield self._wait_action
            self.is_idle = True
            if self._is_over():
                break
        self.is_idle = False
        self.counts.wait_s += self.clock() - began_s

    def _compute(self) -> Generator[Action, None, FinishedGradient | None]:
        """Compute the gradient at the current parameters; return the gradient for the local step.

        Messages are taken in between the blocks of the gradient. If the neighbours get ahead, the rank exchanges
        vectors with them in the middle of the gradient. The gradient is then applied to the parameters after that.
        """
        gradients, exchange, action = self.worker.gradients, self.exchange, self._compute_action
        began_s, waited_s = self.clock(), self.counts.wait_s
        task = self.worker.method.task(self._state)
        gradients.start(self.params, self.round, self.counts.rounds, self._current_encoding(), task)
        action.until = began_s + self.worker.deadline.seconds
        while True:
            yield action
            if action.done or exchange.gradient_obsolete or self.stop_reason is not None:
                break
            if exchange.newest_round > self.round + MAX_ROUNDS_BEHIND:
                # Other ranks would mix an old vector of this rank.
                self.round = exchange.newest_round
                if not self._is_over():
                    yield from self._exchange_and_mix(gradients.last, wait=False)
            if self._is_over() or (task is not None and task.is_obsolete):
                break
            if action.late:
                if not gradients.reuses_last:
                    break
                yield from self._exchange_and_mix(gradients.last)
                action.until = self.clock() + self.worker.deadline.seconds
        seconds = self.clock() - began_s - (self.counts.wait_s - waited_s)
        self.counts.compute_s += seconds
        # A gradient that was cut counts with the time until then, see `Deadline.observe`.
        self.worker.deadline.observe(seconds)
        return gradients.finish() if action.done else gradients.cut()

    def _current_encoding(self) -> Encoding | None:
        return self.worker.method.encoding(self._state) or self.encoding

    def _exchange_and_mix(self, gradient: FinishedGradient | None, wait: bool = True) -> Iterator[Action]:
        """Take the local step, send, receive and mix.

        Parameters
        ----------
        gradient : FinishedGradient or None
            The gradient for the local step.
        wait : bool
            Whether to wait for the neighbours, and to advance to the next round afterwards. False in the middle of a
            gradient, as a rank only advances with finished work.
        """
        exchange, method, last = self.exchange, self.worker.method, self.last
        for observe in self._before_send:
            observe(self)
        last.round, last.gradient = self.round, gradient
        last.step_size = step_size = self.worker.step_size(self.round) * self.step_scale
        if (vectors := self._vectors) is None:
            last.sent_s = self.clock()
            yield from self._await_messages(wait)
        else:
            vector = None if gradient is None else gradient.gradient
            vectors.is_muted = self._comeback is not None and self._comeback.step(self.round)
            method.send(self._state, vector, step_size, self.round, vectors.send_buffer())
            last.sent_s = yield from self._hop(vectors, wait)
            for hop in range(1, vectors.n_hops):
                inbox = vectors.received(self.round)[1]
                vectors.begin_hop(hop)
                method.relay(self._state, inbox, hop, vectors.send_buffer())
                yield from self._hop(vectors, wait)
        last.waited_s = self.clock() if wait else last.sent_s
        last.sent_s += exchange.compute_s  # what was computed in the exchange comes first in the timeline
        if exchange.peer_left:
            return
        for observe in self._before_mix:
            observe(self)
        own, inbox = exchange.received(self.round)
        if exchange.n_own_pieces and (exchange.work or self.work()) == 1.0:
            self.worker.gradients.count_pieces(len(exchange.computed), exchange.n_own_pieces)
        self.run_step(method.receive, self._state, own, inbox, self.worker.mixing, step_size)
        if vectors is not None and vectors.n_hops > 1:
            vectors.begin_hop(0)
        last.mixed_s = self.clock()
        counts = self.counts
        counts.compute_s += exchange.compute_s
        counts.wait_s += last.waited_s - last.sent_s
        counts.rounds += 1
        if gradient is not None:
            counts.repeated += gradient.uses > 0
            gradient.uses += 1
        if wait:
            following = max(self.round + 1, exchange.newest_round)
            counts.jumped += following - self.round - 1
            self.round = following
        for observe in self._after_round:
            observe(self)

    def _hop(self, vectors: VectorExchange, wait: bool) -> Generator[Action, None, float]:
        """Send the vector that the method has written, and take in the answers; return the time of sending."""
        while vectors.must_flush:
            self._wait_action.until = math.inf
            yield self._wait_action
        sent_s = self.clock()  # before sending, so that no message arrives before this time
        vectors.start_send(self.round, self.counts.rounds)
        yield from self._await_messages(wait)
        return sent_s

    def _await_messages(self, wait: bool) -> Iterator[Action]:
        if wait:
            yield from self.exchange.wait(self.round, self._wait_action)
        else:
            self._wait_action.until = -math.inf
            yield self._wait_action


def _overridden(observers: Sequence[Observer], name: str) -> list[Callable[[RankRounds], None]]:
    """Return this method of all observers that define it, so that the others take no time in a round."""
    return [getattr(one, name) for one in observers if getattr(type(one), name) is not getattr(Observer, name)]
