"""Quasi-global momentum on stacked parameters; tests `goco_mpi.core.methods.qg_momentum`."""

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.methods.qg_momentum import QgMomentumOptions
from goco_mpi.simulate.matrix.base import Finished, Links, StackedMethod


class StackedQgMomentum(StackedMethod):
    """Momentum from the change of the mixed parameters.

    X+ = W (X - eta (G + beta M)) ; M <- beta M + (1 - beta) (X - X+) / eta
    """

    def __init__(self, x: Array, links: Links, beta: float) -> None:
        super().__init__(x, links)
        self.beta = beta
        self.m = np.zeros_like(x)

    @classmethod
    def from_options(cls, x: Array, links: Links, options: QgMomentumOptions) -> StackedQgMomentum:
        """Return the method with these options."""
        return cls(x, links, options.momentum)

    def advance(self, g: Array, finished: Finished, eta: float, t: int) -> None:
        """Compute one round. A worker without a gradient does not apply its momentum either."""
        moves = finished | g.any(axis=1)
        v = self.x - eta * moves[:, None] * (g + self.beta * self.m)
        if not self.links.perfect:
            self.links.deliver(v, t)
        x = self.links.mix(v, t)
        self.m = self.beta * self.m + (1.0 - self.beta) * (self.x - x) / eta
        self.x = x
