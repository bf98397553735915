"""The part of the rounds that methods and exact GOCO share: send a vector and wait, time the work, save the state."""

import math
from collections import deque
from collections.abc import Callable, Generator, Sequence
from typing import Any, Protocol, override

from goco_mpi.core.exchange.vector_exchange import VectorExchange
from goco_mpi.core.methods import State, WorkerContext
from goco_mpi.protocol.actions import Action, Compute, Wait
from goco_mpi.protocol.counters import GradientCounts
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer

TIMED_GRADIENTS = 256


class Work(Protocol):
    """The computing of a rank, block by block: its gradients, or its turns in exact GOCO."""

    counts: GradientCounts

    def compute_block(self) -> bool:
        """Compute the next block; return False if the work was complete before."""

    def state_dict(self) -> dict[str, Any]:
        """Return the state for a checkpoint."""

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned."""


class VectorRounds(Rounds):
    """The rounds of a rank that computes, and then exchanges vectors. The parameters are those of `Rounds`.

    Attributes
    ----------
    gradient_times : deque of (work, seconds, is_done)
        The last gradients. Those with the same work are comparable.
    n_finished : int
        Gradients that were computed to their end. Neither of the two is in checkpoints.
    """

    exchange: VectorExchange

    def __init__(
        self,
        context: WorkerContext,
        state: State,
        exchange: VectorExchange,
        work: Work,
        n_rounds: int,
        observers: Sequence[Observer],
        clock: Callable[[], float],
    ) -> None:
        super().__init__(context, state, exchange, work.counts, n_rounds, observers, clock)
        self.gradient_times: deque[tuple[float, float, bool]] = deque(maxlen=TIMED_GRADIENTS)
        self.n_finished = 0
        self._work = work
        self._compute_action = Compute(work.compute_block)
        self._wait_action = Wait()

    def _send_and_wait(self, wait: bool) -> Generator[Action, None, float]:
        """Send the vector in the exchange's buffer, and take in the answers; return the time of sending."""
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

    def _jump_to_newest_round(self) -> None:
        self.counts.jumped += self.exchange.newest_round - self.round
        self.round = self.exchange.newest_round

    def _count_work(self, seconds: float, work: float = 1.0) -> None:
        """Note the time of a gradient that has ended or was cut."""
        self.counts.compute_s += seconds
        self.gradient_times.append((work, seconds, self._compute_action.done))
        self.n_finished += self._compute_action.done

    def _end_step(self, advances: bool) -> None:
        """Count a step. A rank only advances with finished work, and then skips the rounds that it has missed."""
        following = self.exchange.newest_round if self.exchange.is_behind(self.round) else self.round + 1
        self._count_round(following if advances else self.round)
        self._notify("after_round")

    @override
    def submit_loss(self) -> None:
        self.exchange.submit_loss(self.round, self.loss_part())

    @override
    def state_dict(self, after_sending: bool = False) -> dict[str, Any]:
        state = super().state_dict()
        # A repeated half round is another step, if neighbours may mix both messages.
        state["counts"].rounds += after_sending and self.exchange.mixes_neighbors
        return state | {
            "result": self.result,
            "attendance": tuple(self.attendance),
            "state": self._state,
            "gradients": self._work.state_dict(),
            "exchange": self.exchange.state_dict(),
        }

    @override
    def load_state_dict(self, state: dict[str, Any]) -> None:
        super().load_state_dict(state)
        self._work.load_state_dict(state["gradients"])
        self.exchange.load_state_dict(self.exchange.state_dict() | state["exchange"])  # it may only have the counts
