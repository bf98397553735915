"""A solver in progress, as ``goco run`` and simulations see it between two sums."""

import math
import weakref
from collections.abc import Callable
from typing import Any, cast

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import InputError
from goco_mpi.linear.covariance import Covariance
from goco_mpi.linear.solvers.state import InterimResult, Watch
from goco_mpi.pieces.sums import Computation, Entry, Share, Sums

Moment = tuple[int, int]
"""The number of sums before a state, and the label of the next. Ranks that have both in common have the same state."""


class SolverRun(Computation[Any]):
    """A computation whose states are interim results. It starts at once.

    Its attributes only change in `end_round`, so that a run which stops in the middle of a round has those of the last.

    Parameters
    ----------
    algorithm : callable (state, watch) -> Sums
    solver : InterimResult

    Attributes
    ----------
    solver : InterimResult
        The last state from which any rank can go on.
    params : ndarray of shape (n_params,)
        Its parameters; NaN if no model can be fitted.
    loss : float or None
        F after the last iteration.
    losses : dict of int to float
        F by round, as the caller notes it. A late rank gets that of the rounds which it skips.
    joined_at, lag : int
        Number of the sums after which ``params`` were last the best so far, and the rounds since then. There is no lag
        unless the solver is in slices.
    n_repeated : int
        Rounds since ``solver``. A resumed run repeats them.
    unjoined : dict of Moment to InterimResult
        The last two states with a lag. No team is further behind the others than that.
    period : callable (n_sums) -> object
        The slices of the point are joined when its value changes; by default after each sum.
    """

    def __init__(self, algorithm: Callable[[Any, Watch], Sums[Any]], solver: InterimResult) -> None:
        self.period: Callable[[int], object] = lambda n_sums: n_sums
        self.unjoined: dict[Moment, InterimResult] = {}
        self.losses: dict[int, float] = {}
        self._observed, self.joined_at, self._entry_joined_at = (solver, solver), 0, 0
        run = weakref.proxy(self)  # a circle of references would keep the rows in memory after the run
        watch = Watch(lambda newest: run._observe(newest), period=lambda: run.period(run.n_sums))
        super().__init__("lbfgs", lambda state: algorithm(state, watch))
        self.start_at(solver)

    def _observe(self, newest: InterimResult) -> InterimResult:
        self._observed = newest.for_restart(), newest
        return self._observed[0]

    def start_at(self, solver: InterimResult) -> None:
        """Begin with the iteration that follows a state."""
        self.state, self.solver, self.params = (solver,), solver, solver.params()
        self.start()
        self.end_round()

    def _notes(self) -> tuple[int, dict[int, float]]:
        return max(self.joined_at, self._entry_joined_at), self.losses

    def enter(self, entry: Entry) -> None:
        """See `Computation`."""
        self._entry_joined_at, losses = entry.notes
        self.losses.update(losses)
        super().enter(entry)

    def end_round(self, total: Array | None = None) -> None:
        """Continue with the total of a sum, unless it has been answered already, and take over the last iteration."""
        if total is not None:
            self.answer(total)
        (solver,) = self.state
        self.joined_at, self._entry_joined_at = max(self.joined_at, self._entry_joined_at), 0
        newest = self._observed[1] if self._observed[0] is solver else solver  # it may be the state of another rank
        if newest.has_params:
            self.joined_at, self.unjoined = self.n_sums, {}
        else:
            self.unjoined = dict([*self.unjoined.items()][-1:]) | {(self.n_sums, self.label): newest}
        self.loss, self._n_counted = newest.loss(), self.n_sums
        self._take(solver)

    def own_slice(self, moment: Moment) -> Array:
        """Return this rank's part of the point of an `unjoined` state."""
        return cast("Share", next(self.unjoined[moment].with_params())).value

    def join(self, moment: Moment, parts: list[Array]) -> None:
        """Take the parameters of an `unjoined` state, given the `own_slice` of each team. The rounds must be over."""
        joining = self.unjoined[moment].with_params()
        next(joining)
        try:
            joining.send(parts)
        except StopIteration as end:
            self.joined_at, self.n_sums_of_iteration = moment[0], 0
            self._take(end.value.for_restart())

    def _take(self, solver: InterimResult) -> None:
        self.lag = self._n_counted - self.joined_at  # a stop may come between a sum and the end of its round
        self.n_repeated = self.lag or self.n_sums_of_iteration
        if isinstance(self.outcome, InputError):
            self.params, self.lag = np.full_like(self.params, math.nan), 0
        elif solver is not self.solver:
            self.solver, self.params = solver, solver.params()

    def end_reason(self) -> str | None:
        """Return why the solver has ended: ``tolerance`` or ``no_progress``; None if it goes on."""
        if isinstance(self.outcome, InputError):
            return "no_progress"
        ending = self.solver.ending
        return None if ending is None else "tolerance" if ending.converged else "no_progress"

    def warning(self) -> str | None:
        """Return the solver's doubt about its result, or the reason for which it has none."""
        if isinstance(self.outcome, InputError):
            return str(self.outcome)
        return None if self.solver.ending is None else self.solver.ending.warning

    def covariance(self) -> Covariance | None:
        """Return that of the parameters, if the run has computed it."""
        return getattr(self.solver, "covariance", None)

    def path(self) -> dict[str, Any] | None:
        """Return the scores of the penalties so far, if the run chooses one."""
        return None
