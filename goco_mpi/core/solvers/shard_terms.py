"""The loss, gradient and Hessian of single shards, or of a sample of their rows.

Methods with exact sums over all shards add them up, such as the default method, `goco_mpi.core.methods.lbfgs`. In the
formulas F is the loss of all shards, and f_k that of shard k.
"""

from __future__ import annotations

import functools
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Protocol

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core.local_objective import LocalObjective, ModelObjective
from goco_mpi.core.objectives import Objective, WeightedRows
from goco_mpi.core.random_streams import Purpose, stream
from goco_mpi.errors import InputError

Array = NDArray[np.float64]


@functools.lru_cache(maxsize=1)
def upper_triangle(size: int) -> NDArray[np.int32]:
    """Return the places of the upper triangle in the rows of a square matrix, one row after the other."""
    return np.flatnonzero(np.tri(size, dtype=np.bool_).T).astype(np.int32)


class Terms(ABC):
    """The terms f_k / M of the shards that one worker holds.

    All holders of a shard compute the same bits for it, also from its sample.

    Attributes
    ----------
    n_params : int
    quadratic : bool
        Whether the Hessian is constant.
    n_columns : int
        Number of columns of the rows, 0 if the shards have no rows to sample.
    """

    n_params: int
    quadratic = False
    n_columns = 0

    @abstractmethod
    def value_and_gradient(self, params: Array, shard: int, out: Array, sample_size: int | None = None) -> float:
        """Return the value of a shard's term, and write its gradient into ``out``.

        If ``sample_size`` is given, they are estimated from as many random rows of the shard.
        """

    @abstractmethod
    def newton_system(self, params: Array, shard: int, sample_size: int) -> NDArray[np.float32]:
        """Return the upper triangle of the Hessian of a shard's sample, and its gradient, in single precision."""


class RowTerms(Terms):
    """The terms of a built-in model.

    Parameters
    ----------
    objective : Objective
    rows : callable (shard) -> WeightedRows
        Returns the rows of a shard, by its number among all shards, with their weights in F.
    seed : int
    """

    def __init__(self, objective: Objective, rows: Callable[[int], WeightedRows], seed: int) -> None:
        self.n_params, self.n_columns, self.quadratic = objective.n_params, objective.n_features, objective.quadratic
        self._objective = objective
        self._rows = rows
        self._seed = seed
        self._samples: dict[int, WeightedRows] = {}

    def value_and_gradient(self, params: Array, shard: int, out: Array, sample_size: int | None = None) -> float:
        """See `Terms`."""
        rows = self._rows(shard) if sample_size is None else self._sample(shard, sample_size)
        return self._objective.loss_and_gradient(params, rows, out)

    def newton_system(self, params: Array, shard: int, sample_size: int) -> NDArray[np.float32]:
        """See `Terms`."""
        rows = self._sample(shard, sample_size)
        hessian = self._objective.hessian(params, rows)
        gradient = self._objective.gradient(params, rows).astype(np.float32)
        return np.concatenate([hessian.ravel()[upper_triangle(params.size)], gradient])

    def _sample(self, shard: int, size: int) -> WeightedRows:
        rows = self._samples.get(shard)
        if rows is None:
            whole = self._rows(shard)
            n_rows = min(size, whole.n_rows)
            index = np.arange(n_rows)
            if n_rows < whole.n_rows:
                rng = stream(self._seed, Purpose.SAMPLE, shard)
                index = np.sort(rng.choice(whole.n_rows, n_rows, replace=False, shuffle=False))
            weights = whole.weights[index] * (whole.n_rows / max(n_rows, 1))
            rows = WeightedRows(whole.features[index], whole.targets[index], weights, whole.l2_weight)
            self._samples[shard] = rows
        return rows


class CustomTerms(Terms):
    """The terms of an objective of the user's own.

    Parameters
    ----------
    local : LocalObjective
        With a loss that includes all shards that this worker holds.
    shards : sequence of int
        Their numbers among all shards.
    """

    def __init__(self, local: LocalObjective, shards: Sequence[int]) -> None:
        self.n_params, self.quadratic = local.n_params, local.quadratic
        self._local = local
        self._place = {shard: place for place, shard in enumerate(shards)}

    def value_and_gradient(self, params: Array, shard: int, out: Array, sample_size: int | None = None) -> float:
        """See `Terms`."""
        return self._local.term(params, self._place[shard], out)

    def newton_system(self, params: Array, shard: int, sample_size: int) -> NDArray[np.float32]:
        """Raise an error, as there are no rows to sample."""
        raise NotImplementedError


class SumOverShards(Protocol):
    """F as a sum over shards, as one worker sees it.

    Attributes
    ----------
    terms : Terms
    n_samples : int
        Number of training samples of all workers, 0 if unknown.
    n_shards, n_workers : int
    """

    @property
    def terms(self) -> Terms: ...  # noqa: D102
    @property
    def n_samples(self) -> int: ...  # noqa: D102
    @property
    def n_shards(self) -> int: ...  # noqa: D102
    @property
    def n_workers(self) -> int: ...  # noqa: D102


def terms_of(local: LocalObjective, shards: Sequence[int], n_shards: int, seed: int) -> Terms:
    """Return the terms of the shards that a worker holds.

    Parameters
    ----------
    local : LocalObjective
    shards : sequence of int
        The numbers of the worker's shards among all shards.
    n_shards : int
        M, the number of all shards.
    seed : int

    Raises
    ------
    InputError
        If the objective has no loss of single shards.
    """
    try:
        every = local.owning(np.ones(len(shards), dtype=np.bool_), n_shards)
    except ValueError:
        raise InputError(
            f"method.kind = 'lbfgs' needs the loss of each shard. {type(local).__name__} only has that of all "
            "shards of a rank. Use another method."
        ) from None
    if isinstance(every, ModelObjective):
        place = {shard: index for index, shard in enumerate(shards)}
        return RowTerms(every.objective, lambda shard: every.rows_of(place[shard]), seed)
    return CustomTerms(every, shards)
