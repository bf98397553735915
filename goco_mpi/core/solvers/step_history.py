"""The last steps of L-BFGS, kept for long vectors: a direction reads each of them twice, in all threads.

References
----------
Byrd, Nocedal & Schnabel, "Representations of quasi-Newton matrices and their use in limited memory methods", 1994.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from goco_mpi.core import vectors
from goco_mpi.core.objectives.fused import sweep
from goco_mpi.core.vectors import Array

MIN_PAIRS, MAX_PAIRS = 4, 30
CHEAP_NUMBERS = 1 << 19
"""Numbers in all steps together that take little time beside any round."""


class StepHistory:
    """Steps s and the changes y of the gradient, as many as take less time than a pass over ``n_entries``."""

    def __init__(self, size: int, n_entries: int) -> None:
        n = min(max(max(CHEAP_NUMBERS, n_entries // 8) // max(size, 1), MIN_PAIRS), MAX_PAIRS)
        self._steps, self._changes = np.zeros((n, size)), np.zeros((n, size))
        self._products = np.zeros((n, n))
        self._slopes = np.zeros(n)
        self._order: list[int] = []
        self._is_new = False

    def clear(self) -> None:
        """Forget all steps."""
        self._order, self._is_new = [], False

    def add(self, step: Array, before: Array, after: Array, curvature: float) -> None:
        """Add a step, with the gradients before and after it, and s'y. The last `direction` was that of ``before``."""
        place = self._order.pop(0) if len(self._order) == len(self._steps) else len(self._order)
        self._order.append(place)
        sweep((self._steps[place], [(1.0, step)]), (self._changes[place], [(1.0, after), (-1.0, before)]))
        self._products[place, place], self._is_new = curvature, True

    def direction(self, gradient: Array, solve: Callable[[Array], Array], norm: Callable[[Array], float]) -> Array:
        """Return the step to the minimum of the estimated quadratic.

        Parameters
        ----------
        gradient : ndarray
        solve, norm : callable (v)
            Return P^-1 v as a new array, and v' P^-1 v.
        """
        order, n = np.array(self._order), len(self._order)
        if not n:
            return -solve(gradient)
        steps, changes, newest = list(self._steps[:n]), list(self._changes[:n]), order[-1]
        slopes = sweep(totals=[(1.0, step, gradient) for step in steps])
        if self._is_new:
            self._products[order[:-1], newest] = (slopes - self._slopes[:n])[order[:-1]]
        self._slopes[:n], self._is_new = slopes, False
        inverse = np.empty((n, n))
        inverse[order[:, None], order] = np.linalg.inv(np.triu(self._products[order[:, None], order]))
        first = inverse @ slopes
        result = vectors.empty(len(gradient))
        sweep((result, [(1.0, gradient), *zip(-first, changes, strict=True)]))
        result = solve(result)
        scale = self._products[newest, newest] / norm(changes[newest])
        along = sweep(totals=[(scale, change, result) for change in changes])
        second = (along - self._products.diagonal()[:n] * first) @ inverse
        sweep((result, [(-scale, result), *zip(second, steps, strict=True)]))
        return result
