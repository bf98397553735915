"""The interface of solvers: they ask for one sum over all pieces after the other."""

from __future__ import annotations

from abc import ABC, abstractmethod

import numpy as np

from goco_mpi.core import threads
from goco_mpi.core.solvers.shard_terms import Term, Terms
from goco_mpi.core.vectors import Array

ROUNDING = 1e-13
"""Relative change of the loss that may be a rounding error."""


class Solver(ABC):
    """The state of a minimisation. It holds no rows, and can be saved in a checkpoint.

    Until ``end_reason`` is set, the caller adds up `term` over all pieces and passes the result to `take_sum`. All
    ranks get the same sums, so that they take the same steps and end together.

    Attributes
    ----------
    tolerance : float
    n_passes : int
        Number of gradients on all rows.
    end_reason : {'tolerance', 'no_progress', None}
    warning : str or None
        A doubt about the result, with its cause.
    error : str or None
        The reason for which there is no result.
    """

    tolerance: float
    n_passes = 0
    end_reason: str | None = None
    warning: str | None = None
    error: str | None = None

    def term(self, terms: Terms, piece: int) -> Term:
        """Return what a piece adds to the next sum."""
        with threads.single_blas(), np.errstate(all="ignore"):  # a trial whose loss overflows is rejected
            return self._term(terms, piece)

    def take_sum(self, terms: Terms, total: Array) -> None:
        """Continue with the sum over all pieces, which is not changed."""
        with threads.single_blas(), np.errstate(all="ignore"):
            self._take_sum(terms, total)

    @abstractmethod
    def _term(self, terms: Terms, piece: int) -> Term: ...

    @abstractmethod
    def _take_sum(self, terms: Terms, total: Array) -> None: ...

    @abstractmethod
    def params(self) -> Array:
        """Return the best parameters so far."""

    @abstractmethod
    def loss(self) -> float | None:
        """Return F at `params`; None before it has been computed on all rows."""

    def work(self) -> float:
        """Return the work of the next sum, relative to a gradient on all rows."""
        return 1.0

    def _end(self, converged: bool, warning: str | None = None) -> None:
        self.end_reason, self.warning = "tolerance" if converged else "no_progress", warning


class Progress:
    """Counts the sums in a row in which neither the loss nor the measure of convergence has fallen."""

    def __init__(self) -> None:
        self.n_idle = 0
        self._value = self._measure = np.inf

    def observe(self, value: float, noise: float, measure: float) -> None:
        """Take the loss after a sum, its possible rounding error, and a squared norm of its gradient."""
        if value < self._value - noise or measure < 0.5 * self._measure:
            self.n_idle, self._value, self._measure = 0, value, measure
        else:
            self.n_idle += 1
