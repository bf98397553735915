"""Compute one worker's coded gradient of a model that an experiment names as ``FILE.py:FUNCTION``."""

import copy
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, Protocol, override

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core.local_objective import LocalObjective
from goco_mpi.core.methods import State

Rows = NDArray[np.intp]
N_SEEDS = 2**32
"""All generators of random numbers take the seeds below it."""


class OwnModel(Protocol):
    """A model of the user, whose objective is the mean of the losses of its rows. It gets rows by their numbers.

    docs/own-model.md has the optional members. ``score`` is one of them.

    Attributes
    ----------
    x0 : ndarray of shape (n_params,)
        The first parameters.
    targets : ndarray of shape (n_rows,)
        One label or number for each training row, for ``data.partition``.
    """

    x0: Array
    targets: NDArray[Any]

    def loss(self, x: Array, rows: Rows, weights: Array) -> float:
        """Return the weighted sum of the losses of these rows."""

    def gradient(self, x: Array, rows: Rows, weights: Array, out: Array, seed: int) -> object:
        """Write the gradient of that sum into ``out``, or return it. All random numbers must follow from ``seed``."""

    def score(self, x: Array, part: slice) -> tuple[float, float, float]:
        """Return the sum of the scores of a part of the test rows, their number, and the sum of their losses."""


@dataclass(eq=False)
class OwnRows(LocalObjective):
    """The shards of one worker. A gradient is one weighted pass over the rows of all of them.

    Attributes
    ----------
    model : OwnModel
    shards : sequence of ndarray
        The row numbers of each shard that this worker holds.
    weights : ndarray of shape (n_shards,)
        (N/M) a_ik of each shard.
    row_weight : float
        The weight of a row in f_k: M over the number of all rows.
    loss_weights, sample_weights : ndarray of shape (n_samples,)
        The weight of each row in the loss, and in its estimate. It is 0 for the rows that a sample leaves out.
    owned : ndarray of bool, shape (n_shards,)
        The shards that this worker includes in its loss.
    test : slice
        Its part of the test rows.
    batches : sequence of ndarray, optional
        The rows of each shard in the gradient. Default: all.
    seed : int
    """

    model: OwnModel
    shards: Sequence[Rows]
    weights: Array
    row_weight: float
    loss_weights: Array
    sample_weights: Array
    owned: NDArray[np.bool_]
    test: slice
    batches: Sequence[Rows] | None = None
    seed: int = 0
    number_type: type[np.floating[Any]] = np.float64
    has_small_blocks = False

    def __post_init__(self) -> None:
        self.sizes = [len(rows) for rows in self.shards]
        self.n_params, self.n_shards, self.n_rows = len(self.model.x0), len(self.shards), sum(self.sizes)

    @override
    def reweighted(self, weights: Array) -> OwnRows:
        return replace(self, weights=weights)

    @override
    def owning(self, owned: NDArray[np.bool_], n_shards: int) -> OwnRows:
        return replace(self, owned=owned)

    def sampled(self, batch_size: int, rng: np.random.Generator) -> OwnRows:
        """See `LocalObjective`. The model's seed comes from the same stream, so that dropout can be replayed."""
        batches = [
            rows[rng.choice(len(rows), batch_size, replace=False, shuffle=False)] if batch_size < len(rows) else rows
            for rows in self.shards
        ]
        drawn = copy.copy(self)
        drawn.batches, drawn.seed = batches, int(rng.integers(N_SEEDS))
        return drawn

    def gradient_blocks(self, params: Array, out: Array, shard: int | None = None) -> Iterator[None]:
        """Compute the gradient of all shards, or that of one shard, in one block."""
        batches = self.shards if self.batches is None else self.batches
        if places := range(self.n_shards) if shard is None else [shard]:
            lengths = [len(batches[k]) for k in places]
            weights = [self.row_weight * self.weights[k] * self.sizes[k] / len(batches[k]) for k in places]
            rows, seed = np.concatenate([batches[k] for k in places]), (self.seed + (shard or 0)) % N_SEEDS
            self.model.gradient(params, rows, np.array(weights).repeat(lengths), out, seed)
        else:
            out[:] = 0.0
        yield

    @override
    def loss(self, params: Array) -> float:
        return self._weighted_loss(params, self.loss_weights)

    @override
    def sampled_loss(self, params: Array) -> float:
        return self._weighted_loss(params, self.sample_weights)

    def _weighted_loss(self, params: Array, weights: Array) -> float:
        owned = [self.shards[k] for k in np.flatnonzero(self.owned).tolist()]
        rows = np.concatenate([np.empty(0, np.intp), *owned])
        rows = rows[weights[rows] > 0.0]
        return self.model.loss(params, rows, weights[rows]) if rows.size else 0.0

    @override
    def test_sums(self, params: Array) -> tuple[float, float, float]:
        return self.model.score(params, self.test)


@dataclass
class OptimizerState(State):
    """The state of a rank whose steps are those of a PyTorch optimizer, as arrays and numbers for a checkpoint.

    Attributes
    ----------
    of_parameters, of_groups : list of dict
        The optimizer's state of each parameter, and the settings of its groups.
    gain : dict
        The estimates of `goco_mpi.torch.step_gain`.
    round : int
        That of the last message.
    """

    of_parameters: list[dict[str, Any]]
    of_groups: list[dict[str, Any]]
    gain: dict[str, Any]
    round: int = -1
