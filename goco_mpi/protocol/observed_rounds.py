"""The rounds of one rank as observers see them, whatever the method."""

import dataclasses
import math
import operator
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, cast

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.protocol.attendance import Attendance
from goco_mpi.protocol.counters import CumulativeCost, GradientCounts, RunCounts
from goco_mpi.protocol.observer import Observer

if TYPE_CHECKING:
    from goco_mpi.core.gradient_work import FinishedGradient
    from goco_mpi.core.methods import WorkerContext
    from goco_mpi.protocol.actions import Action
    from goco_mpi.protocol.exchange import Exchange


HOOKS = ("poll", "before_round", "before_send", "before_mix", "after_round")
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
    pieces : sequence of int
        The shards that the rank has computed in place of a gradient, as positions among those that it holds.
    pieces_step : int
        The rank's step at whose start it began them; -1 if they belong to a sum of all ranks.
    only_listened : bool
        Whether a rank that was behind has mixed without sending, before its step in the same round.
    """

    round: int = 0
    gradient: FinishedGradient | None = None
    step_size: float = 0.0
    sent_s: float = 0.0
    waited_s: float = 0.0
    mixed_s: float = 0.0
    pieces: Sequence[int] = ()
    pieces_step: int = -1
    only_listened: bool = False


class Rounds(ABC):
    """The rounds of one rank: `RankRounds` of a method, `ExactGocoRounds`, or `SumRounds` of exact sums.

    Parameters
    ----------
    context : WorkerContext
        The number of the rank, and its shards.
    state : object
        The state of the method, which has the ``params``.
    exchange : Exchange
    gradient_counts : GradientCounts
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
    has_one_result : bool
        Whether all ranks end with the parameters of one of them.
    set_up_bytes : int
        Bytes that this rank has sent for the set-up of its method, outside of the exchange.
    set_up_s : float
        Duration of that set-up in this job.
    losses : dict of int to float
        F after so many rounds of exact sums, so that the history needs no further pass; NaN if it is unknown.
    local_loss : callable (ndarray of shape (n_params,)) -> float
        This rank's part of F; the parts of all ranks add up to F.
    test_score : float or None
        The newest score of this rank's parameters on its part of the test rows, if an observer has computed one.
    run_callback : callable (function, *arguments)
        Calls a function of the user, which may use MPI. A driver may replace it, to transfer messages meanwhile.
    """

    has_one_result = False

    def __init__(
        self,
        context: WorkerContext,
        state: Any,
        exchange: Exchange,
        gradient_counts: GradientCounts,
        n_rounds: int,
        observers: Sequence[Observer],
        clock: Callable[[], float],
    ) -> None:
        self.context = context
        self.exchange = exchange
        self.n_rounds = n_rounds
        self.clock = clock
        self.round = 0
        self.last = LastRound()
        self.counts, self.gradient_counts = RunCounts(), gradient_counts
        self.stop_reason: str | None = None
        self.diverged = False
        self.set_up_bytes = 0
        self.set_up_s = 0.0
        self.losses: dict[int, float] = {}
        self.local_loss = context.local.loss
        self.test_score: float | None = None
        self.run_callback: Callable[..., Any] = operator.call
        self._state = state
        self._observers = observers
        self._hooks = {name: _overridden(observers, name) for name in HOOKS}
        self._started_s = 0.0

    def wrap_hooks(self, observers: Sequence[Observer], decorate: Callable[[Any], Any]) -> None:
        """Apply a decorator to the hooks of some observers."""
        for name, hooks in self._hooks.items():
            chosen = _overridden(observers, name)
            hooks[:] = [decorate(hook) if hook in chosen else hook for hook in hooks]

    @abstractmethod
    def run(self) -> Iterator[Action]:
        """Go through all rounds, and yield an action to the driver whenever time has to pass."""

    @property
    def params(self) -> Array:
        """The parameters of this rank, shape (n_params,)."""
        return cast("Array", self._state.params)

    @property
    def result(self) -> Array:
        """The parameters that this rank would end with."""
        return self.params

    @property
    def lag(self) -> int:
        """The rounds by which `params` are behind. It is 0 if an observer `Observer.needs_params`."""
        return 0

    @property
    def attendance(self) -> Attendance:
        """The rounds that this rank has skipped, as far as they affect its parameters."""
        return Attendance()

    def known_loss(self) -> float | None:
        """Return F at the parameters of this round if the method knows it."""
        return None

    def method_loss(self) -> float | None:
        """Return the method's own estimate of F, if it has one."""
        return self.known_loss()

    def merit(self) -> tuple[bool, float]:
        """Return a key that is largest for the best rank: whether it has ended, and minus its estimate of F - F*."""
        return False, -math.inf

    def warning(self) -> str | None:
        """Return the method's warning about its result, if it has one."""
        return None

    def path(self) -> dict[str, Any] | None:
        """Return the scores of the penalties so far, if the method chooses one."""
        return None

    def submit_loss(self) -> None:
        """Send this rank's part of F to the other ranks, unless they know F from their sums."""
        return

    def elapsed_at(self, time_s: float) -> float:
        """Return the seconds from the first round to a time, those before a resumed checkpoint included."""
        return time_s - self._started_s

    def cost(self) -> CumulativeCost:
        """Return the costs of this rank so far."""
        bytes_sent = self.set_up_bytes + self.exchange.counts().bytes_sent
        return CumulativeCost(bytes_sent, self.gradient_counts.shard_gradients)

    def loss_part(self) -> float:
        """Return this rank's part of F at its parameters, without computing it if the method knows F."""
        known = self.known_loss()
        return self.local_loss(self.params) if known is None else known / self.context.n_workers

    def total_loss(self) -> float:
        """Return F at the parameters, or its estimate from the newest parts of all ranks; NaN if it is unknown."""
        known = self.known_loss()
        return self.exchange.total_loss() if known is None else known

    def all_counts(self) -> dict[str, Any]:
        """Return the counters of rounds, gradients, method and messages, by column of ``ranks.csv``."""
        return {
            **dataclasses.asdict(self.counts),
            **dataclasses.asdict(self.gradient_counts),
            **self._method_counts(),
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

    def adopt(self, params: Array) -> None:
        """Continue with the parameters of another rank, which has completed more rounds."""
        self._state.params = params

    def state_dict(self, after_sending: bool = False) -> dict[str, Any]:
        """Return the state of the run for a checkpoint.

        Parameters
        ----------
        after_sending : bool
            Whether the message of this step has been sent. The resumed run repeats the first half of the round.
        """
        counts = dataclasses.replace(self.counts, wall_s=self.elapsed_at(self.clock()))
        return {
            "round": self.round,
            "params": self.params,
            "counts": counts,
            "costs": vars(counts) | vars(self.gradient_counts) | vars(self.exchange.counts()),
            "set_up_bytes": self.set_up_bytes,
            "observers": {type(observer).__name__: observer.state_dict() for observer in self._observers},
        }

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned, before `run`."""
        self.round, self.counts, self.set_up_bytes = state["round"], state["counts"], state["set_up_bytes"]
        for observer in self._observers:
            if (stored := state["observers"].get(type(observer).__name__)) is not None:
                observer.load_state_dict(stored)

    def _method_counts(self) -> dict[str, int]:
        return {}

    def _start(self) -> None:
        self._started_s = self.clock() - self.counts.wall_s
        for observer in self._observers:
            observer.start(self)

    def _finish(self) -> None:
        for observer in self._observers:
            observer.finish(self)

    def _notify(self, hook: str) -> None:
        for observe in self._hooks[hook]:
            observe(self)

    def _is_over(self) -> bool:
        if self.exchange.diverged or self.round >= self.n_rounds:
            return True
        self._notify("poll")
        return self.exchange.stopped

    def _count_round(self, following: int) -> None:
        """Count the round that `last` describes, and go on to another one."""
        self.last.mixed_s = self.clock()
        self.counts.wait_s += self.last.waited_s - self.last.sent_s
        self.counts.rounds += 1
        self.counts.jumped += following - self.round - 1  # a step in the middle of a gradient stays in its round
        self.round = following


def has_diverged(params: Array) -> bool:
    """Return whether parameters have grown without bound, or are NaN."""
    flat = params.reshape(-1)  # BLAS would wake its threads, which then spin on the cores of the next pass
    return not float(np.einsum("i,i", flat, flat)) < DIVERGED_SQUARED_NORM


def _overridden(observers: Sequence[Observer], name: str) -> list[Callable[[Rounds], None]]:
    """Return this method of all observers that define it, so that the others take no time in a round."""
    return [getattr(one, name) for one in observers if getattr(type(one), name) is not getattr(Observer, name)]
