"""Push-sum on stacked parameters; tests `goco_mpi.core.methods.push_sum`."""

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.simulate.matrix.base import Finished, Links, StackedMethod


class StackedPushSum(StackedMethod):
    """Push-sum with running sums on the edges, so that lost messages lose no mass.

    Each worker has a mass (z, omega), of which it sends equal parts to its neighbours. Its parameters are z / omega.
    """

    def __init__(self, x: Array, links: Links) -> None:
        super().__init__(x, links)
        self.fraction = 1.0 / (1.0 + links.degrees)[:, None]
        self.mass = np.hstack([x, np.ones((len(x), 1))])
        self.sigma = np.zeros_like(self.mass)
        self.rho = np.zeros((len(links.dest), self.mass.shape[1]))

    def advance(self, g: Array, finished: Finished, eta: float, t: int) -> None:
        """Compute one round."""
        mass = self.mass.copy()
        mass[:, :-1] -= eta * mass[:, -1:] * g
        splits = mass[:, -1:] >= 1e-6
        part = np.where(splits, self.fraction, 1.0) * mass
        self.sigma = self.sigma + splits * part
        self.links.deliver(self.sigma, t)
        any_arrived, newest = self.links.newest()
        sigma = np.where(any_arrived[:, None], newest, self.rho)
        self.mass = part + self.links.collect(sigma - self.rho)
        self.rho = sigma
        self.x = self.mass[:, :-1] / self.mass[:, -1:]
