"""The state that every solver declares, and its result."""

import math
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Self

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.problem import Columns, Problem
from goco_mpi.pieces.sums import Sums

if TYPE_CHECKING:
    from goco_mpi.linear.solvers.preconditioner import Preconditioner


@dataclass(frozen=True)
class Ending:
    """The end of a solver: whether it has reached its tolerance, and a doubt about the result with its cause."""

    converged: bool
    warning: str | None = None


@dataclass(frozen=True, eq=False)
class Solution:
    """The result of a solver. Its parameters and its Hessian can start the next one.

    Attributes
    ----------
    params : ndarray of shape (n_params,)
    n_passes : int
        Number of gradients on all rows.
    gap : float
        Estimate of the remaining error; NaN if there is none.
    ending : Ending or None
        None if the solver was stopped before its end.
    columns : Columns or None
    hessian : Preconditioner or None
        The preconditioner, if it is the Hessian everywhere.
    """

    params: Array
    n_passes: int
    gap: float
    ending: Ending | None
    columns: Columns | None = None
    hessian: Preconditioner | None = None


@dataclass(frozen=True, eq=False)
class Watch:
    """The interest of a caller in the states of a solver. One that is in slices becomes whole only on demand.

    Attributes
    ----------
    observe : callable (InterimResult) -> object
        Gets the state after each iteration. It returns the state of the computation, which may have more.
    is_due : callable () -> bool, or None
        Returns whether a checkpoint is due. The answer of one rank counts.
    period : callable () -> object, or None
        Returns the same value on all ranks in an iteration. When it changes, the slices of the point are joined.
    needs_matrix : bool
        Whether the last state must have its preconditioner, for another fit.
    needs_whole : bool
        Whether the solver must do without slices.
    """

    observe: Callable[[InterimResult], object] = lambda state: state.for_restart()
    is_due: Callable[[], bool] | None = None
    period: Callable[[], object] | None = None
    needs_matrix: bool = False
    needs_whole: bool = False


@dataclass(eq=False, kw_only=True)
class InterimResult(ABC):
    """The state of a fit between two iterations, as its caller sees it. A checkpoint stores its fields.

    Attributes
    ----------
    n_passes : int
        Number of gradients on all rows.
    ending : Ending or None
    """

    n_passes: int = 0
    ending: Ending | None = None

    @abstractmethod
    def params(self) -> Array:
        """Return the best parameters so far."""

    def portable(self) -> dict[str, Any]:
        """Return the plain values from which any version of goco can go on. Their keys are a stored format."""
        return {"params": self.params(), "n_passes": self.n_passes}

    def continued(self, portable: dict[str, Any]) -> Self:
        """Return how an algorithm with this first state goes on from a `portable` one. By default it begins again."""
        return self

    def loss(self) -> float | None:
        """Return F at `params`; None before it has been computed on all rows."""
        return None

    @property
    def can_be_saved(self) -> bool:
        """Whether `for_restart` returns the state of this iteration."""
        return True

    @property
    def has_params(self) -> bool:
        """Whether `for_restart` returns a state with the point of this iteration."""
        return True

    def for_restart(self) -> InterimResult:
        """Return a state from which any rank can go on: this one, or an earlier one if this is in slices."""
        return self

    def with_params(self) -> Sums[Self]:
        """Return this state so that it `has_params`. In slices that takes one `Share`."""
        yield from ()
        return self


@dataclass(eq=False, kw_only=True)
class WithFit(InterimResult):
    """The state of an algorithm that has further steps around a ``fit``, and so its own ending."""

    fit: InterimResult

    def with_fit(self, fit: InterimResult) -> Self:
        """Return the state after an iteration of the fit."""
        return replace(self, fit=fit, n_passes=self.n_passes - self.fit.n_passes + fit.n_passes)

    def params(self) -> Array:
        """See `InterimResult`."""
        return self.fit.params()

    def portable(self) -> dict[str, Any]:
        """See `InterimResult`."""
        return self.fit.portable()

    def continued(self, portable: dict[str, Any]) -> Self:
        """See `InterimResult`."""
        return self.with_fit(self.fit.continued(portable))

    def loss(self) -> float | None:
        """See `InterimResult`."""
        return self.fit.loss()

    @property
    def can_be_saved(self) -> bool:
        """See `InterimResult`."""
        return self.fit.can_be_saved

    @property
    def has_params(self) -> bool:
        """See `InterimResult`."""
        return self.fit.has_params

    def with_params(self) -> Sums[Self]:
        """See `InterimResult`."""
        return self.with_fit((yield from self.fit.with_params()))

    def for_restart(self) -> Self:
        """See `InterimResult`."""
        fit = self.fit.for_restart()
        return self if fit is self.fit else replace(self, fit=fit)


@dataclass(eq=False, kw_only=True)
class SolverState(InterimResult):
    """All that a solver knows between two iterations. It holds no rows."""

    @abstractmethod
    def iterate(self, problem: Any, tolerance: float) -> Sums[SolverState]:
        """Return the state after one more iteration. This state stays as it is, as the iteration may be repeated.

        Raises
        ------
        ArgumentError
            If no model can be fitted to the data.
        """

    def for_restart(self) -> SolverState:
        """See `InterimResult`."""
        return self

    def made_whole(self) -> Sums[SolverState]:
        """Return this state with the slices of all ranks."""
        yield from ()
        return self

    def with_penalty(self, problem: Problem, params: Array) -> Sums[SolverState | None]:
        """Return the first state for the same rows with another penalty; None if this one is of no use for it."""
        yield from ()
        return None

    def solution(self) -> Solution:
        """Return the result so far."""
        return Solution(self.params(), self.n_passes, math.nan, self.ending)
