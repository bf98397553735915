"""Gossip with local gradient steps on stacked parameters; tests `goco_mpi.core.methods.goco` and `dgd`."""

from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.methods.goco import mixing_scale, momentum_of
from goco_mpi.core.step_size import ramped_momentum
from goco_mpi.simulate.matrix.base import Finished, Links, StackedMethod


class StackedGoco(StackedMethod):
    """Gradient step, then mixing: X <- W (X - eta G)."""

    @classmethod
    def from_options(cls, x: Array, links: Links, options: Any) -> StackedMethod:
        """Return the method, or `StackedGocoWithMomentum` if the options ask for it."""
        beta = momentum_of(options)
        return StackedGocoWithMomentum(x, links, beta) if beta else cls(x, links)

    def advance(self, g: Array, finished: Finished, eta: float, t: int) -> None:
        """Compute one round."""
        v = self.x - eta * g
        if not self.links.perfect:
            self.links.deliver(v, t)
        self.x = self.links.mix(v, t)


class StackedGocoWithMomentum(StackedGoco):
    """V = X + beta_t M - eta G ; X+ = V + c (W V - V) ; M <- (1 - c weight of the older messages) (X+ - X)."""

    def __init__(self, x: Array, links: Links, beta: float) -> None:
        super().__init__(x, links)
        self.beta, self.c = beta, mixing_scale(beta, links.matrix)
        self.m = np.zeros_like(x)

    def advance(self, g: Array, finished: Finished, eta: float, t: int) -> None:
        """Compute one round. A worker without a gradient does not apply its momentum either."""
        before, links = self.x, self.links
        self.x = before + ramped_momentum(self.beta, t) * (finished | g.any(axis=1))[:, None] * self.m
        v = self.x - eta * g
        super().advance(g, finished, eta, t)
        self.x += (1.0 - self.c) * (v - self.x)
        is_older = (links.last_round < t) & (t - links.last_round <= links.max_age)
        self.m = (1.0 - self.c * links.collect((links.weight * is_older)[:, None])) * (self.x - before)
