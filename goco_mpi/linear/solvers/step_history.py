"""The last steps of L-BFGS, kept for long vectors: a direction reads each of them twice, in all threads.

References
----------
Byrd, Nocedal & Schnabel, "Representations of quasi-Newton matrices and their use in limited memory methods", 1994.
"""

from dataclasses import dataclass, field

import numpy as np

from goco_mpi.compute.fused import Product, combine
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.solvers.preconditioner import Preconditioner
from goco_mpi.pieces.slices import Slices
from goco_mpi.pieces.sums import Sums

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
        s'g.
    is_new, has_slopes : bool
        Whether the newest change lacks its products with earlier steps, and whether g is the present gradient.
    """

    products: Array
    slopes: Array
    steps: list[Array] = field(default_factory=list)
    changes: list[Array] = field(default_factory=list)
    order: list[int] = field(default_factory=list)
    is_new: bool = False
    has_slopes: bool = False

    @classmethod
    def empty(cls, size: int, n_entries: float) -> StepHistory:
        """Return room for as many pairs of this size as take less time than a pass over ``n_entries``."""
        n = min(max(max(CHEAP_NUMBERS, int(n_entries) // 8) // max(size, 1), MIN_PAIRS), MAX_PAIRS)
        return cls(np.zeros((n, n)), np.zeros(n))

    def copy(self) -> StepHistory:
        """Return a history whose changes do not affect this one."""
        lists = list(self.steps), list(self.changes)
        return StepHistory(
            self.products.copy(), self.slopes.copy(), *lists, list(self.order), self.is_new, self.has_slopes
        )

    def with_penalty(self, added: Array) -> StepHistory:
        """Return the history that the same steps would have had with an L2 penalty that is larger by ``added``."""
        changes = [change + added * step for step, change in zip(self.steps, self.changes, strict=True)]
        products = np.zeros_like(self.products)
        for place, step in enumerate(self.steps):
            products[place, : len(changes)] = combine(totals=[(1.0, step, change) for change in changes])
        return StepHistory(products, np.zeros_like(self.slopes), list(self.steps), changes, list(self.order))

    def clear(self) -> None:
        """Forget all steps."""
        self.steps, self.changes, self.order, self.is_new = [], [], [], False

    def products_with(self, gradient: Array, step: Array) -> list[Product]:
        """Return s'g for the steps so far and a further one, as `add` takes them."""
        return [(1.0, one, gradient) for one in (*self.steps, step)]

    def add(self, step: Array, change: Array, curvature: float, slopes: Array | None) -> None:
        """Add a step, the change of the gradient, and s'y. The last `direction` was that of the gradient before it.

        ``slopes`` are the `products_with` the gradient after it, if they are known.
        """
        place = self.order.pop(0) if len(self.order) == len(self.slopes) else len(self.order)
        self.order.append(place)
        self.steps[place : place + 1], self.changes[place : place + 1] = [step], [change]
        self.products[place, place], self.is_new, self.has_slopes = curvature, True, False
        if slopes is not None:
            self._take_slopes(np.concatenate([slopes[:place], slopes[-1:], slopes[place + 1 : -1]]))

    def _take_slopes(self, slopes: Array) -> None:
        if self.is_new:
            self.products[self.order[:-1], self.order[-1]] = (slopes - self.slopes[: len(slopes)])[self.order[:-1]]
        self.slopes[: len(slopes)], self.is_new, self.has_slopes = slopes, False, True

    def direction(self, gradient: Array, matrix: Preconditioner, slices: Slices) -> Sums[tuple[Array, float]]:
        """Return the step to the minimum of the estimated quadratic, and the slope of F along it."""
        order, n, steps, changes = np.array(self.order, np.intp), len(self.order), self.steps, self.changes
        if n and not self.has_slopes:
            own = combine(totals=[(1.0, step, gradient) for step in steps], uncounted=slices.uncounted)
            self._take_slopes((yield from slices.summed(own)))
        inverse, slopes = np.empty((n, n)), self.slopes[:n]
        inverse[order[:, None], order] = np.linalg.inv(np.triu(self.products[order[:, None], order]))
        first = yield from slices.agreed(inverse @ slopes)
        rest = [(1.0, gradient), *zip(-first, changes, strict=True)]
        step, along, norm = yield from matrix.applied(
            rest, [*changes, gradient], changes[order[-1]] if n else None, slices
        )
        scale = self.products[order[-1], order[-1]] / norm if n else 1.0
        second = (scale * along[:-1] - self.products.diagonal()[:n] * first) @ inverse
        scale, second, slope = yield from slices.agreed((scale, second, float(second @ slopes - scale * along[-1])))
        combine((step, [(-scale, step), *zip(second, steps, strict=True)]))
        return step, slope
