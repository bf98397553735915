"""Exact diffusion on stacked parameters; tests `goco_mpi.core.methods.exact_diffusion`."""

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.simulate.matrix.base import Finished, Links, StackedMethod


class StackedExactDiffusion(StackedMethod):
    """Corrected gradient step, then mixing: X <- (I + W)/2 (Psi + X - Psi_before), with Psi = X - eta G."""

    def __init__(self, x: Array, links: Links) -> None:
        super().__init__(x, links)
        self.m = np.zeros_like(x)
        self.psi = x.copy()

    def advance(self, g: Array, finished: Finished, eta: float, t: int) -> None:
        """Compute one round."""
        self.m = np.where(finished[:, None], g, self.m)
        psi = self.x - eta * self.m
        phi = psi + self.x - self.psi
        self.psi = psi
        if not self.links.perfect:
            self.links.deliver(phi, t)
        self.x = 0.5 * (phi + self.links.mix(phi, t))
