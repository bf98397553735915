"""Chebyshev gossip on stacked parameters; tests `goco_mpi.core.methods.chebyshev`."""

import math

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.methods.chebyshev import ChebyshevOptions
from goco_mpi.core.mixing_matrix import spectral_gap
from goco_mpi.simulate.matrix.base import Finished, Links, StackedMethod


class StackedChebyshev(StackedMethod):
    """K rounds of gossip per gradient: X = T_K(W / lambda) V / T_K(1 / lambda), with Chebyshev polynomials T_k."""

    def __init__(self, x: Array, links: Links, n_rounds: int, radius: float) -> None:
        super().__init__(x, links)
        self.n_rounds = n_rounds
        self.radius = max(radius, 1e-3)
        self.polynomials: list[Array] = []

    @classmethod
    def from_options(cls, x: Array, links: Links, options: ChebyshevOptions) -> StackedChebyshev:
        """Return the method with these options."""
        return cls(x, links, options.gossip_rounds, 1.0 - spectral_gap(links.matrix))

    def needs_gradient(self, t: int) -> bool:
        """Return whether round ``t`` uses gradients."""
        return t % self.n_rounds == 0

    def advance(self, g: Array, finished: Finished, eta: float, t: int) -> None:
        """Compute one round."""
        k = t % self.n_rounds
        if k == 0:
            v = self.x - eta * np.where(finished[:, None], g, 0.0)
            self.polynomials = [v, self.links.mix(v, t) / self.radius]
        else:
            before, last = self.polynomials[-2:]
            self.polynomials.append(2.0 * self.links.mix(last, t) / self.radius - before)
        self.x = self.polynomials[-1] / math.cosh((k + 1) * math.acosh(1.0 / self.radius))
