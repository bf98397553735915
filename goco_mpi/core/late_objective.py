"""The local objective of a rank that has not read its shards yet."""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core.local_objective import Array, ModelObjective
from goco_mpi.core.objectives import Objective


class LateObjective(ModelObjective):
    """Reads its shards at their first use. It has no test rows, and its loss includes no shard until `owning`.

    Parameters
    ----------
    objective : Objective
    sizes : sequence of int
        Rows of each shard.
    weights : ndarray of shape (n_shards,)
    read : callable () -> ModelObjective
        It is called again if it has raised an exception.
    """

    def __init__(
        self, objective: Objective, sizes: Sequence[int], weights: Array, read: Callable[[], ModelObjective]
    ) -> None:
        self.objective, self.n_params, self.quadratic = objective, objective.n_params, objective.quadratic
        self.sizes, self.n_shards, self.n_rows, self.weights = sizes, len(sizes), sum(sizes), weights
        self.read = functools.cache(read)
        self._owns_shards = False

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):  # copy looks for these on an empty object
            raise AttributeError(name)
        return getattr(self.read(), name)

    def owning(self, owned: NDArray[np.bool_], n_shards: int) -> LateObjective:
        """See `ModelObjective`. The shards are still not read."""
        result = LateObjective(self.objective, self.sizes, self.weights, lambda: self.read().owning(owned, n_shards))
        result._owns_shards = bool(owned.any())
        return result

    def loss(self, params: Array) -> float:
        """See `ModelObjective`."""
        return self.read().loss(params) if self._owns_shards else 0.0

    def test_scores(self, params: Array) -> None:
        """Return None: the other ranks have all test rows."""
