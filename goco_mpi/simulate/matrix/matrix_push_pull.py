"""Coded push-pull on stacked parameters; tests `goco_mpi.core.methods.push_pull`."""

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.simulate.matrix.base import Finished, Links, StackedMethod


class StackedPushPull(StackedMethod):
    """Gradient tracking: Y tracks the mean of the last gradients M, and the edges carry running sums Sigma."""

    def __init__(self, x: Array, links: Links) -> None:
        super().__init__(x, links)
        self.fraction = 1.0 / (1.0 + links.degrees)[:, None]
        self.m, self.y, self.sigma, self.inflow = (np.zeros_like(x) for _ in range(4))
        self.rho = np.zeros((len(links.dest), x.shape[1]))

    def advance(self, g: Array, finished: Finished, eta: float, t: int) -> None:
        """Compute one round."""
        m = np.where(finished[:, None], g, self.m)
        flow = self.fraction * (self.y + m - self.m)
        self.m = m
        self.sigma = self.sigma + flow
        self.y = flow + self.inflow
        v = self.x - eta * self.y
        self.links.deliver(np.hstack([v, self.sigma]), t)
        self.x = self.links.mix(v, t)
        any_arrived, newest = self.links.newest()
        sigma = np.where(any_arrived[:, None], newest[:, v.shape[1] :], self.rho)
        self.inflow = self.links.collect(sigma - self.rho)
        self.rho = sigma
