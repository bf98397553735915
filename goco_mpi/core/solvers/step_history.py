"""The last steps of L-BFGS, kept for long vectors: a direction reads each of them twice, in all threads.

References
----------
Byrd, Nocedal & Schnabel, "Representations of quasi-Newton matrices and their use in limited memory methods", 1994.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

import numpy as np

from goco_mpi.core import vectors
from goco_mpi.core.objectives.fused import combine
from goco_mpi.core.vectors import Array

MIN_PAIRS, MAX_PAIRS = 4, 30
CHEAP_NUMBERS = 1 << 19
"""Numbers in all steps together that take little time beside any round."""


@dataclass(eq=False)
class StepHistory:
    """Steps s and the changes y of the gradient. The vectors never change, so that copies share them.

    Attributes
    ----------
    steps, changes : list of ndarray
        A new pair takes the place of the oldest one.
    order : list of int
        Their places, the oldest first.
    products : ndarray of shape (n_pairs, n_pairs)
        s'y of each step with its own change and all later ones.
    slopes : ndarray of shape (n_pairs,)
        s'g for the gradient of the last `direction`.
    is_new : bool
        Whether the newest change lacks its products with earlier steps.
    """

    products: Array
    slopes: Array
    steps: list[Array] = field(default_factory=list)
    changes: list[Array] = field(default_factory=list)
    order: list[int] = field(default_factory=list)
    is_new: bool = False

    @classmethod
    def empty(cls, size: int, n_entries: int) -> StepHistory:
        """Return room for as many pairs of this size as take less time than a pass over ``n_entries``."""
        n = min(max(max(CHEAP_NUMBERS, n_entries // 8) // max(size, 1), MIN_PAIRS), MAX_PAIRS)
        return cls(np.zeros((n, n)), np.zeros(n))

    def copy(self) -> StepHistory:
        """Return a history whose changes do not affect this one."""
        lists = list(self.steps), list(self.changes)
        return StepHistory(self.products.copy(), self.slopes.copy(), *lists, list(self.order), self.is_new)

    def clear(self) -> None:
        """Forget all steps."""
        self.steps, self.changes, self.order, self.is_new = [], [], [], False

    def add(self, step: Array, before: Array, after: Array, curvature: float) -> None:
        """Add a step, with the gradients before and after it, and s'y. The last `direction` was that of ``before``."""
        place = self.order.pop(0) if len(self.order) == len(self.slopes) else len(self.order)
        self.order.append(place)
        change = vectors.empty(len(step))
        combine((change, [(1.0, after), (-1.0, before)]))
        self.steps[place : place + 1], self.changes[place : place + 1] = [step], [change]
        self.products[place, place], self.is_new = curvature, True

    def direction(self, gradient: Array, solve: Callable[[Array], Array], norm: Callable[[Array], float]) -> Array:
        """Return the step to the minimum of the estimated quadratic.

        Parameters
        ----------
        gradient : ndarray
        solve, norm : callable (v)
            Return P^-1 v as a new array, and v' P^-1 v.
        """
        order, n = np.array(self.order), len(self.order)
        if not n:
            return -solve(gradient)
        steps, changes, newest = self.steps, self.changes, order[-1]
        slopes = combine(totals=[(1.0, step, gradient) for step in steps])
        if self.is_new:
            self.products[order[:-1], newest] = (slopes - self.slopes[:n])[order[:-1]]
        self.slopes[:n], self.is_new = slopes, False
        inverse = np.empty((n, n))
        inverse[order[:, None], order] = np.linalg.inv(np.triu(self.products[order[:, None], order]))
        first = inverse @ slopes
        result = vectors.empty(len(gradient))
        combine((result, [(1.0, gradient), *zip(-first, changes, strict=True)]))
        result = solve(result)
        scale = self.products[newest, newest] / norm(changes[newest])
        along = combine(totals=[(scale, change, result) for change in changes])
        second = (along - self.products.diagonal()[:n] * first) @ inverse
        combine((result, [(-scale, result), *zip(second, steps, strict=True)]))
        return result
