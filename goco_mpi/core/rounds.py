"""The rounds of one rank: compute a gradient, take a local step, exchange vectors, mix.

`RankRounds.run` is a generator without input or output. It yields a `Compute` or a `Wait` whenever time has to pass,
and continues when its driver has done that. There is a driver for MPI (`goco_mpi.run.gossip.driver`) and one for
simulated time (`goco_mpi.simulate.timed`); a test can drive the rounds with a script.

A slow rank sends and mixes in the middle of its gradient, as its old vector would hold the neighbours back. That never
moves it beyond their newest round, or all ranks would skip gradients to catch up.
"""

import functools
import math
from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, override

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core.comeback import Comeback
from goco_mpi.core.exchange.vector_exchange import VectorExchange
from goco_mpi.core.gradient_work import FinishedGradient, GradientWork
from goco_mpi.core.methods import Encoding, Method, State, WorkerContext
from goco_mpi.core.methods.base import skips_shards, unwrapped
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.received_weights import Given, Tally
from goco_mpi.protocol.actions import Action, Compute, Wait
from goco_mpi.protocol.attendance import Attendance
from goco_mpi.protocol.deadline import Deadline
from goco_mpi.protocol.observed_rounds import Rounds, has_diverged
from goco_mpi.protocol.observer import Observer

TIMED_GRADIENTS = 256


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


class RankRounds(Rounds):
    """The rounds of one rank whose method exchanges vectors.

    Parameters
    ----------
    worker : Worker
    state : State
        State of the method at the first parameters.
    exchange : VectorExchange
    n_rounds, observers, clock
        See `Rounds`.

    Attributes
    ----------
    encoding : Encoding or None
        Weights that replace those of the local objective; set when ranks fail.
    step_scale : float
        Factor of the step size; set when ranks fail.
    gradient_times : deque of (work, seconds, is_done)
        The last gradients. Those with the same work are comparable.
    n_finished : int
        Gradients that were computed to their end. Neither of the two is in checkpoints.
    """

    exchange: VectorExchange

    def __init__(
        self,
        worker: Worker,
        state: State,
        exchange: VectorExchange,
        n_rounds: int,
        observers: Sequence[Observer],
        clock: Callable[[], float],
    ) -> None:
        super().__init__(worker.context, state, exchange, worker.gradients.counts, n_rounds, observers, clock)
        self.worker = worker
        self.has_one_result = worker.method.has_standby_holders
        self.encoding: Encoding | None = None
        self.step_scale = 1.0
        self.gradient_times: deque[tuple[float, float, bool]] = deque(maxlen=TIMED_GRADIENTS)
        self.n_finished = 0
        self._compute_action = Compute()
        self._wait_action = Wait()
        averages = worker.method.exchange == "gossip" and not worker.method.has_standby_holders
        own_weight = 1.0 - float(worker.mixing.weights.sum())
        self._comeback = Comeback(own_weight, worker.mixing.age_grows) if averages else None
        self._remembers = unwrapped(worker.method).remembers
        self._weights: Array | None = None
        self._counted = [0] * exchange.degree
        self.tally: Tally | None = None
        if skips_shards(worker.method):
            # A method that conserves a sum applies a gradient to all that has arrived since its last step.
            max_age = math.inf if worker.method.restarts else worker.mixing.max_age
            planned = None if worker.mixing.timetable is None else worker.mixing.weights
            self.tally = Tally(
                worker.context.local.n_shards, exchange.degree, max_age, planned, worker.mixing.age_grows
            )

    @property
    def result(self) -> Array:
        """The parameters that this rank would end with: `params`, or their average over the late rounds."""
        return self.worker.method.result(self._state)

    @property
    def attendance(self) -> Attendance:
        """The rounds that this rank has skipped; none if the method does not average the parameters of neighbours."""
        return Attendance() if self._comeback is None else self._comeback.attendance

    def given(self, last_round: int) -> Given | None:
        """Return the weights that this rank has given its shards; None if every step has all shards."""
        return None if self.tally is None else self.tally.given(last_round)

    def method_loss(self) -> float | None:
        """Return the method's own estimate of F, if it has one."""
        return self.worker.method.estimated_loss(self._state)

    def merit(self) -> tuple[bool, float]:
        """Return `Method.merit` of this rank."""
        return self.worker.method.merit(self._state)

    @override
    def known_loss(self) -> float | None:
        return self.worker.method.loss(self._state)

    def submit_loss(self) -> None:
        """Send this rank's part of F with its next vector."""
        self.exchange.submit_loss(self.round, self.loss_part())

    def warning(self) -> str | None:
        """Return the method's warning about its result, if it has one."""
        return self.worker.method.warning(self._state)

    def path(self) -> dict[str, Any] | None:
        """Return `Method.path` of this rank."""
        return self.worker.method.path(self._state)

    def _method_counts(self) -> dict[str, int]:
        return self.worker.method.counts(self._state)

    def restart(self) -> None:
        """Begin the method again at the parameters, before the first round."""
        self._state = self.worker.method.start(self.params, self.worker.context)

    def remove_failed(self, alive: NDArray[np.bool_]) -> None:
        """Continue without failed ranks; ``alive`` has shape (n_ranks,)."""
        self.worker.method.lose(self._state, self.worker.context, alive)

    def state_dict(self, after_sending: bool = False) -> dict[str, Any]:
        """See `Rounds`. With gossip, a repeated half round is another step, as neighbours may mix both messages."""
        state = super().state_dict()
        state["counts"].rounds += after_sending and self.worker.method.exchange == "gossip"
        return state | {
            "result": self.result,
            "attendance": tuple(self.attendance),
            "tally": None if self.tally is None else self.tally.state_dict(),
            "state": self._state,
            "gradients": self.worker.gradients.state_dict(),
            "deadline": self.worker.deadline,
            "exchange": self.exchange.state_dict() | ({"counted": self._counted} if any(self._counted) else {}),
        }

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned, before `run`."""
        super().load_state_dict(state)
        self._state = self.worker.method.resumed(state["state"], self.worker.context)
        self.round -= self.worker.method.repeated_rounds(state["state"])
        if self._comeback is not None:
            self._comeback.attendance = Attendance.stored(state["attendance"])
        if self.tally is not None:
            self.tally.load_state_dict(state["tally"], self.round)
        self.worker.gradients.load_state_dict(state["gradients"])
        if state["deadline"] is not None:
            self.worker.deadline.restore(state["deadline"])
        self.exchange.load_state_dict(self.exchange.state_dict() | state["exchange"])  # it may only have the counts
        self._counted = state["exchange"].get("counted", self._counted)

    def run(self) -> Iterator[Action]:
        """Go through all rounds. At the end, the exchange has the vector for this rank's last message."""
        exchange, worker = self.exchange, self.worker
        self._start()
        while not self._is_over():
            self._notify("before_round")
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
            if has_diverged(self.params):
                self.diverged = True
                break
        self._finish()
        if self.round < self.n_rounds and not self.diverged and exchange.start_leaving():
            yield from exchange.wait(self.round, self._wait_action)
        self.counts.wall_s = self.elapsed_at(self.clock())
        # Neighbours with rounds left may mix this vector.
        worker.method.send(self._state, None, 0.0, self.round, exchange.send_buffer())

    def _pause(self) -> Iterator[Action]:
        """Wait as long as a round without a gradient would change nothing."""
        began_s, has_news = self.clock(), functools.partial(self.worker.method.has_news, self._state)
        for _ in self.exchange.pause(self.round, has_news, self._wait_action):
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
            if exchange.is_behind(self.round):
                # Other ranks would mix an old vector of this rank.
                self.counts.jumped += exchange.newest_round - self.round
                self.round = exchange.newest_round
                # Its own vector is some rounds old, too. With ``reuse``, each step must have a gradient.
                if self.worker.mixing.age_grows and not (gradients.reuses_last or self._is_over()):
                    yield from self._exchange_and_mix(None, wait=False, sends=False)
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
        self.gradient_times.append((1.0 if task is None else task.work, seconds, action.done))
        self.n_finished += action.done
        # A gradient that was cut counts with the time until then, see `Deadline.observe`.
        self.worker.deadline.observe(seconds)
        return gradients.finish() if action.done else gradients.cut()

    def _current_encoding(self) -> Encoding | None:
        return self.worker.method.encoding(self._state) or self.encoding

    def _exchange_and_mix(
        self, gradient: FinishedGradient | None, wait: bool = True, sends: bool = True
    ) -> Iterator[Action]:
        """Take the local step, send, receive and mix.

        Parameters
        ----------
        gradient : FinishedGradient or None
            The gradient for the local step.
        wait : bool
            Whether to wait for the neighbours, and to advance to the next round afterwards. False in the middle of a
            gradient, as a rank only advances with finished work.
        sends : bool
            False if the rank only listens.
        """
        exchange, method, last = self.exchange, self.worker.method, self.last
        self._notify("before_send")
        last.round, last.gradient, last.only_listened = self.round, gradient, not sends
        last.step_size = step_size = self.worker.step_size(self.round) * self.step_scale
        vector = None if gradient is None else gradient.gradient
        is_coming_back = self._comeback is not None and self._comeback.step(self.round)
        exchange.is_muted = is_coming_back or not sends
        exchange.begin_step(self.round)
        method.send(self._state, vector, step_size, self.round, exchange.send_buffer())
        last.sent_s = yield from self._hop(wait)
        for hop in range(1, exchange.n_hops):
            inbox = exchange.received(self.round)[1]
            exchange.begin_hop(hop)
            method.relay(self._state, inbox, hop, exchange.send_buffer())
            yield from self._hop(wait)
        last.waited_s = self.clock() if wait else last.sent_s
        if exchange.peer_left:
            return
        if wait and self._comeback is not None and exchange.is_behind(self.round) and self._has_only_waited():
            self._comeback.attendance = self._comeback.attendance.outrun(exchange.newest_round)
        self._notify("before_mix")
        own, inbox = exchange.received(self.round)
        mixing = self.worker.mixing.of_step(self.round, inbox, self._counted)
        method.receive(self._state, own, inbox, mixing, step_size)
        if exchange.n_hops > 1:
            exchange.begin_hop(0)
        if gradient is not None:
            self.counts.repeated += gradient.uses > 0
            gradient.uses += 1
        self._count_weights(gradient, inbox, mixing)
        following = exchange.newest_round if exchange.is_behind(self.round) else self.round + 1
        self._count_round(following if wait else self.round)
        self._notify("after_round")

    def _has_only_waited(self) -> bool:
        """Return whether the wait that this rank has planned explains the time since its last step."""
        last = self.last
        return last.waited_s - max(last.mixed_s, self._started_s) < 2.0 * (self._wait_action.until - last.sent_s)

    def _count_weights(self, gradient: FinishedGradient | None, inbox: Sequence[Received], mixing: Mixing) -> None:
        if self.tally is None:
            return
        if gradient is not None:
            self._weights = self.worker.gradients.weights_in(gradient)
        elif not self._remembers:
            self._weights = None
        ages = [one.age for one in inbox] if len(inbox) == self.exchange.degree else [0] * self.exchange.degree
        contact = ages if self.worker.mixing.timetable is None else mixing.weights.tolist()
        weights = None if self.exchange.is_muted else self._weights
        self.tally.add(self.round, weights, contact, self.exchange.newest_round)

    def _hop(self, wait: bool) -> Generator[Action, None, float]:
        """Send the vector that the method has written, and take in the answers; return the time of sending."""
        while self.exchange.must_flush:
            self._wait_action.until = math.inf
            yield self._wait_action
        sent_s = self.clock()  # before sending, so that no message arrives before this time
        self.exchange.start_send(self.round, self.counts.rounds)
        if wait:
            yield from self.exchange.wait(self.round, self._wait_action)
        else:
            self._wait_action.until = -math.inf
            yield self._wait_action
        return sent_s
