"""The local objective of a rank whose shards are separate, and may be read only when it first needs them."""

import copy
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import override

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core.control_variates import ControlVariates
from goco_mpi.core.local_objective import RowObjective, drawn_rows
from goco_mpi.linear.objectives import Objective, WeightedRows


class PieceObjective(RowObjective):
    """A built-in model on shards that are separate pieces. Its loss includes no shard until `owning`.

    Parameters
    ----------
    objective : Objective
    sizes : sequence of int
        Rows of each shard.
    weights : ndarray of shape (n_shards,)
    rows : callable (place) -> WeightedRows
        Returns a shard, with the weights of its rows in F, and always the same object.
    n_all_shards : int
        M, the number of shards of all workers.
    test : WeightedRows or None
        None if the other ranks have all test rows.
    """

    def __init__(
        self,
        objective: Objective,
        sizes: Sequence[int],
        weights: Array,
        rows: Callable[[int], WeightedRows],
        n_all_shards: int,
        test: WeightedRows | None,
    ) -> None:
        self.objective, self.n_params, self.quadratic = objective, objective.n_params, objective.quadratic
        self.sizes, self.n_shards, self.n_rows, self.weights = sizes, len(sizes), sum(sizes), weights
        self._rows, self._n_all_shards, self.test = rows, n_all_shards, test
        self.control_variates = ControlVariates()
        self._owned: list[int] = []
        self._batches: list[WeightedRows] = []

    @override
    def rows_of(self, shard: int) -> WeightedRows:
        return self._as_term(self._rows(shard))

    def _as_term(self, rows: WeightedRows) -> WeightedRows:
        return rows.part(slice(0, rows.n_rows), 1.0 / self._n_all_shards)

    @override
    def reweighted(self, weights: Array) -> PieceObjective:
        result = copy.copy(self)
        result.weights = weights
        return result

    def owning(self, owned: NDArray[np.bool_], n_shards: int) -> PieceObjective:
        """See `LocalObjective`. No shard is read."""
        result = copy.copy(self)
        result._owned = np.flatnonzero(owned).tolist()
        return result

    def sampled(self, batch_size: int, rng: np.random.Generator) -> PieceObjective:
        """See `LocalObjective`. It draws the same rows as a `ModelObjective`."""
        if max(self.sizes, default=0) <= batch_size:
            return self
        result, batches = copy.copy(self), []
        result.sizes = [min(size, batch_size) for size in self.sizes]
        for place, (size, n_drawn) in enumerate(zip(self.sizes, result.sizes, strict=True)):
            rows = self._rows(place).chosen(drawn_rows(size, n_drawn, rng))
            batches.append(replace(rows, weights=rows.weights * (size / n_drawn)))
        result.n_rows, result._batches = sum(result.sizes), batches
        return result

    @override
    def gradient_blocks(self, params: Array, out: Array, shard: int | None = None) -> Iterator[None]:
        out[:], part = 0.0, np.empty_like(out)
        for place in range(self.n_shards) if shard is None else (shard,):
            rows = self._as_term(self._batches[place]) if self._batches else self.rows_of(place)
            yield from self.objective.gradient_blocks(params, rows, part)
            out += self.weights[place] * self._n_all_shards * part
        self.control_variates.subtract(out, self.weights, shard)

    @override
    def owned_gradients(self, params: Array) -> Iterator[Array]:
        return (self.objective.gradient(params, self.rows_of(place)) for place in self._owned)

    @override
    def loss(self, params: Array) -> float:
        return float(sum(self.objective.loss(params, self.rows_of(place)) for place in self._owned))

    @override
    def loss_and_gradient(self, params: Array) -> tuple[float, Array]:
        loss, gradient, part = 0.0, np.zeros(self.n_params), np.empty(self.n_params)
        for place in self._owned:
            loss += self.term(params, place, part)
            gradient += part
        return loss, gradient
