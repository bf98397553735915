"""The rounds of one rank of GOCO: gradient, step, send, wait, mix. Every `Method` has these rounds.

`RankRounds.run` is a generator without input or output. It yields a `Compute` or a `Wait` whenever time has to pass,
and continues when its driver has done that. There is a driver for MPI (`goco_mpi.run.gossip.driver`) and one for
simulated time (`goco_mpi.simulate.timed`); a test can drive the rounds with a script.

A slow rank sends and mixes in the middle of its gradient, as its old vector would hold the neighbours back. That never
moves it beyond their newest round, or all ranks would skip gradients to catch up.
"""

import math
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
from goco_mpi.core.vector_rounds import VectorRounds
from goco_mpi.protocol.actions import Action
from goco_mpi.protocol.attendance import Attendance, growing_age
from goco_mpi.protocol.deadline import Deadline
from goco_mpi.protocol.observed_rounds import has_diverged
from goco_mpi.protocol.observer import Observer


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


class RankRounds(VectorRounds):
    """The rounds of one rank with a `Method`.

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
    tally : Tally or None
        The weights that the shards have received; None if every step has all shards.
    """

    def __init__(
        self,
        worker: Worker,
        state: State,
        exchange: VectorExchange,
        n_rounds: int,
        observers: Sequence[Observer],
        clock: Callable[[], float],
    ) -> None:
        super().__init__(worker.context, state, exchange, worker.gradients, n_rounds, observers, clock)
        self.worker = worker
        self.encoding: Encoding | None = None
        self.step_scale = 1.0
        self.tally = _tally(worker, exchange.degree) if skips_shards(worker.method) else None
        own_weight = 1.0 - float(worker.mixing.weights.sum())
        self._comeback = Comeback(own_weight, worker.mixing.age_grows) if exchange.mixes_neighbors else None
        self._remembers = unwrapped(worker.method).remembers
        self._weights: Array | None = None
        self._counted = [0] * exchange.degree

    # --- the round ---

    def run(self) -> Iterator[Action]:
        """Go through all rounds. At the end, the exchange has the vector for this rank's last message."""
        exchange, method = self.exchange, self.worker.method
        self._start()
        while not self._is_over():
            self._notify("before_round")
            exchange.begin_round(self.round, self.counts.rounds, self.params)
            if method.needs_gradient(self._state, self.round):
                gradient = yield from self._gradient()
            else:
                gradient = self.worker.gradients.last
            if self._is_over():
                break
            yield from self._step_and_mix(gradient)
            if has_diverged(self.params):
                self.diverged = True
                break
        self._finish()
        if self.round < self.n_rounds and not self.diverged and exchange.start_leaving():
            yield from exchange.wait(self.round, self._wait_action)
        self.counts.wall_s = self.elapsed_at(self.clock())
        # Neighbours with rounds left may mix this vector.
        method.send(self._state, None, 0.0, self.round, exchange.send_buffer())

    def _gradient(self) -> Generator[Action, None, FinishedGradient | None]:
        """Compute the gradient at the current parameters, up to its deadline; return the gradient for the local step.

        Messages are taken in between the blocks of the gradient. If the neighbours get ahead, the rank exchanges
        vectors with them in the middle of the gradient. The gradient is then applied to the parameters after that.
        """
        gradients, deadline, action = self.worker.gradients, self.worker.deadline, self._compute_action
        began_s, waited_s = self.clock(), self.counts.wait_s
        encoding = self.worker.method.encoding(self._state) or self.encoding
        gradients.start(self.params, self.round, self.counts.rounds, encoding)
        action.until = began_s + deadline.seconds
        while True:
            yield action
            if action.done or self.exchange.gradient_obsolete or self.stop_reason is not None:
                break
            if self.exchange.is_behind(self.round):
                yield from self._catch_up()
            if self._is_over():
                break
            if action.late:
                if not gradients.reuses_last:
                    break
                yield from self._step_and_mix(gradients.last)
                action.until = self.clock() + deadline.seconds
        seconds = self.clock() - began_s - (self.counts.wait_s - waited_s)
        self._count_work(seconds)
        deadline.observe(seconds)  # a gradient that was cut counts with the time until then
        return gradients.finish() if action.done and self._is_heard() else gradients.cut()

    def _is_heard(self) -> bool:
        """Return whether the neighbours will mix the next message. If not, replicas must take the shards over."""
        if not (age := self.exchange.age_on_arrival()) or self.worker.method.restarts:
            return True
        mixing = self.worker.mixing
        return age <= (growing_age(self.round) if mixing.age_grows else mixing.max_age)

    def _step_and_mix(
        self, gradient: FinishedGradient | None, wait: bool = True, sends: bool = True
    ) -> Iterator[Action]:
        """Take the local step, send, wait and mix.

        Parameters
        ----------
        gradient : FinishedGradient or None
            The gradient for the local step.
        wait : bool
            Whether to wait for the neighbours, and to advance to the next round afterwards. False in the middle of a
            gradient.
        sends : bool
            False if the rank only listens.
        """
        exchange, method, last = self.exchange, self.worker.method, self.last

        # Step.
        self._notify("before_send")
        last.round, last.gradient, last.only_listened = self.round, gradient, not sends
        last.step_size = step_size = self.worker.step_size(self.round) * self.step_scale
        is_coming_back = self._comeback is not None and self._comeback.step(self.round)
        exchange.is_muted = is_coming_back or not sends
        exchange.begin_step(self.round)
        vector = None if gradient is None else gradient.gradient
        method.send(self._state, vector, step_size, self.round, exchange.send_buffer())

        # Send, and wait up to the deadline for messages.
        last.sent_s = yield from self._send_and_wait(wait)
        last.waited_s = self.clock() if wait else last.sent_s
        if exchange.peer_left:
            return
        if wait:
            self._note_if_outrun()

        # Mix.
        self._notify("before_mix")
        own, inbox = exchange.received(self.round)
        mixing = self.worker.mixing.of_step(self.round, inbox, self._counted)
        method.receive(self._state, own, inbox, mixing, step_size)
        self._count_gradient(gradient, inbox, mixing)
        self._end_step(advances=wait)

    def _catch_up(self) -> Iterator[Action]:
        """Exchange vectors in the neighbours' round, without waiting. They would otherwise mix an old vector."""
        gradients = self.worker.gradients
        self._jump_to_newest_round()
        # The rank's own vector is some rounds old, so it listens first. With ``reuse``, each step must have a gradient.
        if self.worker.mixing.age_grows and not (gradients.reuses_last or self._is_over()):
            yield from self._step_and_mix(None, wait=False, sends=False)
        if not self._is_over():
            yield from self._step_and_mix(gradients.last, wait=False)

    # --- the accounts, by which the result is judged ---

    def _note_if_outrun(self) -> None:
        """Excuse a rank that is behind if its planned wait explains the time since its last step."""
        exchange, last = self.exchange, self.last
        if self._comeback is None or not exchange.is_behind(self.round):
            return
        if last.waited_s - max(last.mixed_s, self._started_s) < 2.0 * (self._wait_action.until - last.sent_s):
            self._comeback.attendance = self._comeback.attendance.outrun(exchange.newest_round)

    def _count_gradient(self, gradient: FinishedGradient | None, inbox: Sequence[Received], mixing: Mixing) -> None:
        """Count the use of a gradient, and the weights that the step has given the shards."""
        if gradient is not None:
            self.counts.repeated += gradient.uses > 0
            gradient.uses += 1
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

    def given(self, last_round: int) -> Given | None:
        """Return the weights that this rank has given its shards; None if every step has all shards."""
        return None if self.tally is None else self.tally.given(last_round)

    @property
    def attendance(self) -> Attendance:
        """The rounds that this rank has skipped; none if the method does not average the parameters of neighbours."""
        return Attendance() if self._comeback is None else self._comeback.attendance

    # --- the state ---

    @property
    def result(self) -> Array:
        """The parameters that this rank would end with: `params`, or their average over the late rounds."""
        return self.worker.method.result(self._state)

    @override
    def _method_counts(self) -> dict[str, int]:
        return self.worker.method.counts(self._state)

    def restart(self) -> None:
        """Begin the method again at the parameters, before the first round."""
        self._state = self.worker.method.start(self.params, self.worker.context)

    def remove_failed(self, alive: NDArray[np.bool_]) -> None:
        """Continue without failed ranks; ``alive`` has shape (n_ranks,)."""
        self.worker.method.lose(self._state, self.worker.context, alive)

    @override
    def state_dict(self, after_sending: bool = False) -> dict[str, Any]:
        state = super().state_dict(after_sending)
        if any(self._counted):
            state["exchange"]["counted"] = self._counted
        tally = None if self.tally is None else self.tally.state_dict()
        return state | {"tally": tally, "deadline": self.worker.deadline}

    @override
    def load_state_dict(self, state: dict[str, Any]) -> None:
        super().load_state_dict(state)
        self._state = self.worker.method.resumed(state["state"], self.worker.context)
        self._counted = state["exchange"].get("counted", self._counted)
        if self._comeback is not None:
            self._comeback.attendance = Attendance.stored(state["attendance"])
        if self.tally is not None:
            self.tally.load_state_dict(state["tally"], self.round)
        if state["deadline"] is not None:
            self.worker.deadline.restore(state["deadline"])


def _tally(worker: Worker, degree: int) -> Tally:
    mixing = worker.mixing
    # A method that conserves a sum applies a gradient to all that has arrived since its last step.
    max_age = math.inf if worker.method.restarts else mixing.max_age
    planned = None if mixing.timetable is None else mixing.weights
    return Tally(worker.context.local.n_shards, degree, max_age, planned, mixing.age_grows)
