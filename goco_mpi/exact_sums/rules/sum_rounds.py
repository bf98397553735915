"""The rounds of one rank with the default method: each is one exact sum of a solver, whose pieces are the shards.

A rank that stops the run reports that to all others. They end at once, also in the middle of a round, and the
parameters of the newest round are the result. `goco_mpi.run.sums.sum_engine` joins their slices afterwards.

A rank whose solver has ended may still freeze. So the others go on until two holders of a piece have the result.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import astuple
from functools import partial
from typing import Any, override

from goco_mpi.compute.vectors import Array
from goco_mpi.core.exact_solver import RoundState, resume
from goco_mpi.core.methods import WorkerContext
from goco_mpi.core.stragglers import StragglerModel
from goco_mpi.exact_sums.rules.computations import Actions, Computations
from goco_mpi.linear.solvers.solver_run import SolverRun
from goco_mpi.pieces.terms import read_only
from goco_mpi.protocol.actions import Call, Wait
from goco_mpi.protocol.counters import ExchangeCounts, GradientCounts
from goco_mpi.protocol.exchange import Exchange
from goco_mpi.protocol.observed_rounds import Rounds, has_diverged
from goco_mpi.protocol.observer import Observer

POLL_S = 0.25
"""Time between two calls of `Observer.poll` while a rank waits in a sum."""


class SumRounds(Rounds):
    """Takes the sums of a computation by the same rules as `Computations.run`, and calls observers between them.

    Parameters
    ----------
    computation : SolverRun
    rules : Computations
    stragglers : StragglerModel
        The artificial slowness.
    context, n_rounds, observers, clock
        See `Rounds`.
    intervals : sequence of int
        The slices of the parameters are joined in the rounds that are multiples of these. The same on all ranks.
    """

    has_one_result = True

    def __init__(
        self,
        computation: SolverRun,
        rules: Computations,
        stragglers: StragglerModel,
        context: WorkerContext,
        n_rounds: int,
        observers: Sequence[Observer],
        clock: Callable[[], float],
        intervals: Sequence[int] = (1,),
    ) -> None:
        others = _OtherRanks(rules, computation)
        super().__init__(context, computation, others, GradientCounts(), n_rounds, observers, clock)
        self.computation, self.rules, self._stragglers = computation, rules, stragglers
        self._intervals, self.losses = intervals, computation.losses

    def run(self) -> Actions[None]:
        """Go through all rounds."""
        first_round, intervals, checked = self.round, self._intervals, None
        self.computation.period = lambda n_sums: [(first_round + n_sums) // every for every in intervals]
        self.losses[self.round] = self.total_loss()
        self.rules.sums.stand_in.expect_new_rows()
        self._start()
        while not self.diverged and not self._is_over():
            self._notify("before_round")
            if self._is_over():
                break
            yield from self._round(first_round)
            if (reason := self.computation.end_reason()) is not None:
                self.stop(reason)
            if self.params is not checked:
                self.diverged, checked = has_diverged(self.params), self.params
        self.rules.catching_up.finish()
        self._finish()
        self.counts.wall_s = self.elapsed_at(self.clock())

    def _round(self, first_round: int) -> Actions[None]:
        """Take the next sum, and let the solver go on with it."""
        computation, sums, last = self.computation, self.rules.sums, self.last
        self._notify("before_send")
        began_s, computed_s = self.clock(), sums.compute_s
        total, work = None, 0.0
        if computation.request is not None:  # otherwise it had ended in its checkpoint
            if (found := (yield from self._unless_stopped(self._total_or_state()))) is None:
                return
            total, work = found
            yield Wait(0.0)  # so that this rank's last pieces leave at once
        compute_s = sums.compute_s - computed_s  # it comes before the wait in the timeline
        last.round, last.sent_s, last.waited_s = self.round, began_s + compute_s, self.clock()
        last.pieces = [self.context.shards.index(piece) for piece in sums.computed]
        self._notify("before_mix")
        yield Call(partial(computation.end_round, total))
        self.counts.compute_s += compute_s
        if sums.n_own and work == 1.0:
            self.gradient_counts.add_pieces(len(last.pieces), sums.n_own)
        # A rank that has taken over another one's state skips to its round.
        self._count_round(max(self.round + 1, first_round + computation.n_sums))
        self.losses[self.round] = self.total_loss()
        self._notify("after_round")

    def _total_or_state(self) -> Actions[tuple[Array | None, float]]:
        """Return `_next_total`. A round in which the rank takes the state of another one has no total."""
        actions = self._next_total()
        while (found := (yield from self.rules.catching_up.unless_skipped(self.computation, actions))) is None:
            actions = self._until_next_sum(0.0)
        return found

    def _next_total(self) -> Actions[tuple[Array | None, float]]:
        """Return the total of a sum, and its work. A slice is answered here, as its iteration needs the other teams."""
        computation = self.computation
        if (total := (yield from self.rules.next_total(computation))) is None:
            return None, 0.0
        request = computation.next_sum
        if not request.is_sliced:
            return read_only(total), request.work
        yield Call(partial(computation.answer, read_only(total)))
        return (yield from self._until_next_sum(request.work))

    def _until_next_sum(self, work: float) -> Actions[tuple[Array | None, float]]:
        yield from self.rules.next_sum(self.computation)
        return None, work

    def _unless_stopped(self, actions: Actions[Any]) -> Actions[Any]:
        """Return the result of actions; None as soon as any rank has stopped the run, or a piece is lost."""
        poll_s = self.clock() + POLL_S
        while not (self.rules.sums.ended or self.exchange.stopped):
            try:
                action = next(actions)
            except StopIteration as end:
                return end.value
            if not (isinstance(action, Wait) and self._hooks["poll"]):
                yield action
                continue
            yield action if action.until <= poll_s else Wait(poll_s)
            if self.clock() >= poll_s:
                self._notify("poll")
                poll_s = self.clock() + POLL_S
        self.exchange.stopped = True
        return None

    def piece_s(self) -> float:
        """Return how long the artificial slowness makes a piece of this round at least, in seconds."""
        gradient_s = self._stragglers.duration_s(self.context.worker, self.round)
        return gradient_s * self.computation.next_sum.work * self.context.n_workers / self.context.n_shards

    @property
    @override
    def lag(self) -> int:
        return self.computation.lag

    @override
    def known_loss(self) -> float | None:
        return self.computation.loss

    @override
    def merit(self) -> tuple[bool, float]:
        return self.computation.end_reason() is not None, -math.inf

    @override
    def warning(self) -> str | None:
        return self.computation.warning()

    @override
    def path(self) -> dict[str, Any] | None:
        return self.computation.path()

    @override
    def state_dict(self, after_sending: bool = False) -> dict[str, Any]:
        return super().state_dict() | {
            **self.common_state(),
            "gradients": {"last": None, "counts": list(astuple(self.gradient_counts))},
            "exchange": {"counts": self.rules.counts},
        }

    def common_state(self) -> dict[str, Any]:
        """Return the part of `state_dict` with which all ranks can resume."""
        state = RoundState(self.params, self.computation.solver, self.computation.n_repeated)
        return {"round": self.round, "params": self.params, "state": state}

    @override
    def load_state_dict(self, state: dict[str, Any]) -> None:
        super().load_state_dict(state)
        self.round -= resume(self.computation, state)
        vars(self.gradient_counts).update(vars(GradientCounts(*state["gradients"]["counts"])))
        self.rules.sums.counts = state["exchange"]["counts"]


class _OtherRanks(Exchange):
    """The view of observers on the other ranks. The suspects are those whose pieces standby holders compute."""

    def __init__(self, rules: Computations, computation: SolverRun) -> None:
        self._rules, self._sums, self._computation = rules, rules.sums, computation
        self._removed: set[int] = set()

    def total_loss(self) -> float:
        loss = self._computation.loss
        return math.nan if loss is None else loss

    def stop(self) -> None:
        self.stopped = True
        if self._computation.end_reason() is None:
            self._sums.end_all()
        else:
            self._rules.catching_up.note(self._computation.last_entry())
            self._sums.report_solved()

    @property
    def is_mixed(self) -> bool:
        return self._rules.is_mixed

    @property
    def n_failed(self) -> int:
        return len(self._removed)

    def newly_failed(self) -> list[int]:
        new = sorted(self._sums.failed - self._removed)
        self._removed.update(new)
        return new

    def suspects(self) -> list[int]:
        return sorted(self._sums.late)

    def counts(self) -> ExchangeCounts:
        return self._sums.counts
