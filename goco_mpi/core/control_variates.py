"""Make the gradients of all shards agree near the optimum, so that late gradients and uneven weights hardly move it.

    grad f_k(x) - c_k,      c_k = grad f_k(z) - grad F(z)

The c_k add up to 0, so F stays the same. The *anchor* z is a point near the optimum, from the set-up of the
preconditioner.

References
----------
Johnson & Zhang, "Accelerating stochastic gradient descent using predictive variance reduction", NIPS 2013.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.problem import Problem
from goco_mpi.pieces.sums import Sum, Sums, agreed

MAX_NUMBERS = 1 << 22
"""Largest product of a worker's shards and the parameters. Above it, the c_k would cost much memory and time."""


class Anchor(NamedTuple):
    """The point z, and the gradient of F there."""

    params: Array
    gradient: Array


def anchor_at(problem: Problem, params: Array) -> Sums[Anchor]:
    """Return the anchor at parameters that all ranks share."""
    gradient = yield Sum("anchor", lambda shard: problem.objective.gradient(params, problem.read(shard)))
    return Anchor(params, (yield from agreed(gradient)))


class ControlVariates:
    """The c_k of one worker's shards. All copies of its local objective share this object."""

    _vectors: Array | None = None

    def measure(self, anchor: Anchor | None, problem: Problem, shards: Sequence[int]) -> None:
        """Compute the c_k. Without an anchor they are 0."""
        if anchor is None or not shards:
            self._vectors = None
            return
        self._vectors = np.empty((len(shards), len(anchor.params)))
        for vector, shard in zip(self._vectors, shards, strict=True):
            vector[:] = problem.n_pieces * problem.objective.gradient(anchor.params, problem.read(shard))
            vector -= anchor.gradient

    def subtract(self, gradient: Array, weights: Array, shard: int | None) -> None:
        """Correct the coded gradient of all shards that the worker holds, or the term of one of them."""
        if self._vectors is not None:
            places = slice(None) if shard is None else slice(shard, shard + 1)
            gradient -= np.einsum("k,kj->j", weights[places], self._vectors[places])
