"""L-BFGS for objectives of which only the loss and the gradient are known."""

from __future__ import annotations

import math

import numpy as np

from goco_mpi.core import vectors
from goco_mpi.core.solvers.line_search import LineSearch
from goco_mpi.core.solvers.shard_terms import Term, Terms
from goco_mpi.core.solvers.solver import ROUNDING, Progress, Solver
from goco_mpi.core.vectors import Array

ROUNDED_GRADIENT = 1e-6
"""Norm of the gradient, relative to the first one, at which the loss may stop falling because of rounding errors."""
MAX_IDLE_SUMS = 10
ASSUMED_ENTRIES = 1 << 28
"""Size of the data from which the number of remembered steps follows."""


class PlainLbfgs(Solver):
    """Ends when the norm of the gradient has fallen to ``tolerance`` times ``first_norm``, by default the first one."""

    def __init__(self, params: Array, tolerance: float, first_norm: float = 0.0) -> None:
        self.tolerance = tolerance
        self.search = LineSearch(params.copy(), ASSUMED_ENTRIES)
        self._progress = Progress()
        self._first_norm = first_norm

    def params(self) -> Array:
        """See `Solver`."""
        return self.search.point

    def loss(self) -> float | None:
        """See `Solver`."""
        return self.search.value

    def term(self, terms: Terms, piece: int) -> Term:
        """See `Solver`. The user's code keeps the threads of BLAS and the warnings of numpy."""
        return self._term(terms, piece)

    def _term(self, terms: Terms, piece: int) -> Term:
        return terms.value_and_gradient(self.search.trial, piece, None, 1.0, self.search.extra(terms.n_pieces))

    def _take_sum(self, terms: Terms, total: Array) -> None:
        search, noise = self.search, ROUNDING * abs(self.search.value or 0.0)
        accepted = search.take_sum(total, terms.n_pieces, None, noise)
        self.n_passes += 1
        norm = math.sqrt(vectors.dot(search.gradient, search.gradient))
        if search.value is None or not np.isfinite([search.value, norm]).all():
            self.error = "The loss or its gradient is infinite or NaN at the first parameters."
            self._end(converged=False)
            return
        self._first_norm = self._first_norm or norm
        self._progress.observe(search.value, noise, norm * norm)
        if norm <= self.tolerance * self._first_norm:
            self._end(converged=True)
        elif search.disagrees or self._progress.n_idle >= MAX_IDLE_SUMS:
            self._end(converged=norm <= ROUNDED_GRADIENT * self._first_norm)
        elif accepted:
            search.propose(
                search.history.direction(search.gradient, lambda v: v / norm, lambda v: vectors.dot(v, v) / norm)
            )
