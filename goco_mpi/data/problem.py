"""The data of a run and the objective on them: for all workers in one process, or for one worker.

Both use the same steps (labels, split, reading, scaling), so that a worker has the same rows to the last bit.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.schema import RunConfig
from goco_mpi.core.local_objective import ModelObjective, RowObjective
from goco_mpi.core.objectives import Objective, WeightedRows
from goco_mpi.core.preparation import Preparation
from goco_mpi.core.problem import Problem
from goco_mpi.core.ranks import Ranks, equal_part
from goco_mpi.core.sums import in_one_piece
from goco_mpi.data.readers import open_data
from goco_mpi.data.samples import Samples, prepare
from goco_mpi.data.source import Source
from goco_mpi.data.split import are_close, parts_of_test
from goco_mpi.data.standardize import Scaling

if TYPE_CHECKING:
    from goco_mpi.config.layout import Layout
    from goco_mpi.core.piece_objective import PieceObjective


def model_objective(
    objective: Objective, layout: Layout, worker: int, held: WeightedRows, sizes: Sequence[int], test: WeightedRows
) -> ModelObjective:
    """Return the local objective of a worker. Its coded weights are those of the rows in F, times N a_ik.

    Parameters
    ----------
    objective : Objective
    layout : Layout
    worker : int
    held : WeightedRows
        The rows of the worker's shards, one after the other, with their weights in F.
    sizes : sequence of int
        Number of rows of every shard.
    test : WeightedRows
        The worker's part of the test rows.
    """
    shards, n_shards = layout.placement.shards_of(worker), len(sizes)
    lengths, factors = [sizes[k] for k in shards], layout.encoding_weights[worker, shards] * layout.n_workers
    owned, weights = np.isin(shards, layout.placement.owned_by(worker)), factors / n_shards
    local = ModelObjective(
        objective,
        coded=replace(held, weights=held.weights * np.repeat(factors, lengths), l2_weight=float(weights.sum())),
        owned=replace(held, weights=held.weights * np.repeat(owned, lengths), l2_weight=float(owned.sum()) / n_shards),
        sizes=lengths,
        weights=weights,
        test=test,
    )
    local.row_weights, local.intercept = held.weights, layout.config.data.intercept
    return local


def piece_objective(
    samples: Samples, layout: Layout, worker: int, rows: Callable[[int], WeightedRows], test: WeightedRows | None
) -> PieceObjective:
    """Return the local objective of a worker that gets the ``rows`` of a shard when it first needs them."""
    from goco_mpi.core.piece_objective import PieceObjective

    held, n_shards = layout.placement.shards_of(worker), layout.placement.n_shards
    weights = layout.encoding_weights[worker, held] * layout.n_workers / n_shards
    sizes, piece = [samples.split.sizes[shard] for shard in held], functools.cache(lambda place: rows(held[place]))
    local = PieceObjective(samples.objective, sizes, weights, piece, n_shards, test)
    local.intercept = layout.config.data.intercept
    return local


def load_share(
    source: Source, layout: Layout, worker: int, group: Ranks, defer: bool = False
) -> tuple[RowObjective, list[int]]:
    """Read the data of one worker, and no other features. Collective.

    Parameters
    ----------
    source : Source
        Opened by the whole group, without `Source.on_root`.
    layout : Layout
    worker : int
        The worker that this rank reads for.
    group : Ranks
        One rank for each worker.
    defer : bool
        Whether to read the shards that others own only when they are used. The source must stay open then.

    Returns
    -------
    local : RowObjective
    sizes : list of int
        Number of rows of every shard.

    Raises
    ------
    InputError
        On all ranks if the samples cannot be read on any rank, or do not fit the config.
    """
    samples = prepare(layout.config, source, group)
    local = read_share(samples, layout, worker, group, layout.placement.owned_by(worker), defer)
    return local, samples.split.sizes


def read_share(
    samples: Samples, layout: Layout, worker: int, group: Ranks, summed: Container[int], defer: bool = False
) -> RowObjective:
    """Read the shards of a worker as `load_share`; it measures the ``summed`` ones for the scaling. Collective."""
    source, split, held = samples.source, samples.split, layout.placement.shards_of(worker)
    own = [shard for shard in held if shard in summed]
    defer = defer and bool(own) and not source.sparse and source.quick_to_read
    defer = defer and all(are_close(split.shard_rows(shard)) for shard in held)
    places, parts = samples.places(own if defer else held), list[WeightedRows]()

    def read() -> None:
        tested = list(parts_of_test(split.n_test, layout.n_workers, group.rank, group.size).values())
        parts.append(samples.read([split.test_rows(slice(tested[0].start, tested[-1].stop))]))
        parts.append(samples.read([split.shard_rows(shard) for shard in places], last_use=True))

    group.gather_or_raise(read)
    source.forget()
    test, train = parts
    _prepare_scores(samples, test, group)
    preparation = samples.standardize(train, test, {shard: places[shard] for shard in own}, group)

    def rows(shard: int) -> WeightedRows:
        return train.part(places[shard]) if shard in places else samples.read_later([shard], preparation, False)[shard]

    local: RowObjective
    if defer:
        local = piece_objective(samples, layout, worker, rows, test).owning(np.isin(held, own), len(split.sizes))
    else:
        local = model_objective(samples.objective, layout, worker, train, split.sizes, test)
    local.preparation = preparation
    return local


def _prepare_scores(samples: Samples, test: WeightedRows, group: Ranks) -> None:
    weights = None if samples.weights is None else test.weights
    samples.objective.prepare_scores(test.targets, group.gather, weights, test.offsets)


@dataclass(frozen=True, eq=False)
class PooledProblem:
    """All data of a run in one process, divided into shards, and the objective on them.

    Attributes
    ----------
    objective : Objective
    train, test : WeightedRows
        With the weights of the rows in F.
    shards : sequence of ndarray
        For each shard, row numbers in ``train``.
    preparation : Preparation
    intercept : bool
        Whether the last column is an intercept.
    """

    objective: Objective
    train: WeightedRows
    test: WeightedRows
    shards: Sequence[NDArray[np.intp]]
    preparation: Preparation
    intercept: bool = False

    @property
    def sizes(self) -> list[int]:
        """Number of rows of each shard."""
        return [len(rows) for rows in self.shards]

    def pooled_rows(self) -> WeightedRows:
        """Return all training samples, with weights that make their objective F."""
        return replace(self.train, l2_weight=1.0)

    def local_objective(self, layout: Layout, worker: int) -> ModelObjective:
        """Return the data of one worker: the rows of its shards with their weights, and its part of the test rows."""
        index = [self.shards[shard] for shard in layout.placement.shards_of(worker)]
        held = self.train.chosen(np.concatenate(index) if index else np.empty(0, np.intp))
        test = self.test.chosen(np.r_[equal_part(self.test.n_rows, worker, layout.n_workers)])
        local = model_objective(self.objective, layout, worker, held, self.sizes, test)
        local.preparation = self.preparation
        return local

    def gradient_dissimilarity(self) -> float | None:
        """Return how much the shards' gradients at 0 differ (`goco_mpi.core.metrics.gradient_dissimilarity`)."""
        from goco_mpi.core import metrics

        n_shards, start = len(self.shards), np.zeros(self.objective.n_params)
        mean, mean_square = np.zeros(self.objective.n_params), 0.0
        for index in self.shards:
            # f_k is M times the part of F of shard k, so that F is the mean of the f_k.
            gradient = n_shards * self.objective.gradient(start, self.train.chosen(index))
            mean += gradient / n_shards
            mean_square += float(gradient @ gradient) / n_shards
        return metrics.gradient_dissimilarity(mean_square, mean)

    def whole(self) -> Problem:
        """Return the problem with all training samples in one piece, for `goco_mpi.core.sums.in_one_piece`."""
        rows = self.pooled_rows()
        return Problem(self.objective, lambda _: rows, 1, self.intercept)

    def optimum(self) -> float:
        """Return the lowest loss that the exact solver finds."""
        from goco_mpi.core.remaining_error import solving

        return in_one_piece(solving(self.whole(), np.zeros(self.objective.n_params))).lowest


def problem_of(config: RunConfig, source: Source) -> PooledProblem:
    """Read all samples of a source, divide them into shards and scale them.

    Raises
    ------
    InputError
        If the samples cannot be read, or do not fit the objective or the number of shards.
    """
    samples = prepare(config, source, Ranks())
    test, train = samples.read([samples.split.test]), samples.read([samples.split.train], last_use=True)
    _prepare_scores(samples, test, Ranks())
    preparation = samples.standardize(train, test, dict(enumerate(samples.split.shards)), Ranks())
    shards = [np.r_[positions] for positions in samples.split.shards]
    return PooledProblem(samples.objective, train, test, shards, preparation, config.data.intercept)


def load_problem(config: RunConfig, recorded: Scaling | None = None) -> PooledProblem:
    """Read the data that ``config`` names, divide them into shards and scale them.

    Sparse features get the ``recorded`` scaling of a run, as earlier versions have measured another one.

    Raises
    ------
    InputError
        If the data cannot be read, or do not fit the objective or the number of shards.
    """
    with open_data(config) as source:
        if recorded is not None and source.sparse and len(recorded.scale) == source.n_features:
            source.scaling, source.keeps_first_scaling = recorded, True
        return problem_of(config, source)
