"""The data of a run and the objective on them: for all workers in one process, or for one worker.

Both use the same steps (labels, split, reading, scaling), so that a worker has the same rows to the last bit.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.schema import RunConfig
from goco_mpi.core.local_objective import DeferredShards, ModelObjective
from goco_mpi.core.objectives import Objective, WeightedRows
from goco_mpi.core.preparation import Preparation
from goco_mpi.data.dataset import Dataset
from goco_mpi.data.reader_group import ReaderGroup
from goco_mpi.data.readers import open_source
from goco_mpi.data.samples import Samples, prepare
from goco_mpi.data.source import Source
from goco_mpi.data.split import are_close

if TYPE_CHECKING:
    from goco_mpi.config.layout import Layout


def model_objective(
    objective: Objective,
    layout: Layout,
    worker: int,
    held: Dataset,
    sizes: Sequence[int],
    n_train: int,
    test: Dataset,
    deferred: DeferredShards | None = None,
) -> ModelObjective:
    """Return the data of one worker: the rows of its shards with their weights, and its part of the test rows.

    Parameters
    ----------
    objective : Objective
    layout : Layout
    worker : int
    held : Dataset
        The rows of the worker's shards, one after the other.
    sizes : sequence of int
        Number of rows of every shard.
    n_train : int
        Number of training rows.
    test : Dataset
    deferred : DeferredShards, optional
    """
    shards = layout.placement.shards_of(worker)
    lengths = [sizes[k] for k in shards]
    encoding_weights = layout.encoding_weights[worker, shards]
    owned = np.isin(shards, layout.placement.owned_by(worker)).astype(np.float64)
    n_shards, n_workers = len(sizes), layout.n_workers
    l2_weights = encoding_weights * n_workers / n_shards
    local = ModelObjective(
        objective,
        coded=WeightedRows(
            held.features,
            held.targets,
            held.weighted(np.repeat(encoding_weights * n_workers / n_train, lengths)),
            float(l2_weights.sum()),
        ),
        owned=WeightedRows(
            held.features,
            held.targets,
            held.weighted(np.repeat(owned / n_train, lengths)),
            float(owned.sum()) / n_shards,
        ),
        sizes=lengths,
        weights=l2_weights,
        test=WeightedRows(test.features, test.targets, np.empty(0), 0.0),
        deferred=deferred,
    )
    if held.weights is not None:
        local.row_weights = held.weights * (1.0 / n_train)
    return local


def load_share(
    source: Source, layout: Layout, worker: int, group: ReaderGroup, defer: bool = False
) -> tuple[ModelObjective, list[int]]:
    """Read the data of one worker, and no other features. Collective.

    Parameters
    ----------
    source : Source
        Opened by the whole group, without `Source.on_root`.
    layout : Layout
    worker : int
        The worker that this rank reads for.
    group : ReaderGroup
        One rank for each worker.
    defer : bool
        Whether to read the features of shards that others own only when they are used. The source must stay open then.

    Returns
    -------
    local : ModelObjective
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
    samples: Samples, layout: Layout, worker: int, group: ReaderGroup, summed: Container[int], defer: bool = False
) -> ModelObjective:
    """Read the shards of a worker as `load_share`; it measures the ``summed`` ones for the scaling. Collective."""
    source, split, held = samples.source, samples.split, layout.placement.shards_of(worker)
    test_part = group.local_slice(split.n_test)
    parts: list[Dataset] = []
    own = [place for place, shard in enumerate(held) if shard in summed]
    defer = defer and not source.sparse and bool(own) and own == list(range(own[0], own[0] + len(own)))
    defer = defer and source.quick_to_read and all(are_close(split.shard_rows(shard)) for shard in held)

    def read() -> None:
        parts.append(samples.read([split.test_rows(test_part)]))
        if defer:
            parts.append(samples.read_some(held, slice(own[0], own[-1] + 1)))
        else:
            parts.append(samples.read([split.shard_rows(shard) for shard in held], last_use=True))

    group.gather_or_raise(read)
    source.forget()
    test, train = parts
    samples.objective.prepare_scores(test.targets, group.gather)
    ends = np.cumsum([split.sizes[shard] for shard in held])
    owned = {
        shard: slice(int(end) - split.sizes[shard], int(end))
        for shard, end in zip(held, ends, strict=True)
        if shard in summed
    }
    starts = [0, *ends.tolist()]
    loaded = slice(starts[own[0]], starts[own[-1] + 1]) if defer else None
    preparation = samples.standardize(train, test, owned, group, loaded)

    def read_place(place: int) -> None:
        samples.read_shard(held[place], preparation, train.features[starts[place] : starts[place + 1]])

    deferred = DeferredShards(set(range(len(held))) - set(own), read_place) if defer else None
    local = model_objective(samples.objective, layout, worker, train, split.sizes, split.n_train, test, deferred)
    local.preparation = preparation
    return local


@dataclass(frozen=True, eq=False)
class Problem:
    """All data of a run, divided into shards, and the objective on them.

    Attributes
    ----------
    objective : Objective
    train, test : Dataset
    shards : sequence of ndarray
        For each shard, row numbers in ``train``.
    preparation : Preparation
    """

    objective: Objective
    train: Dataset
    test: Dataset
    shards: Sequence[NDArray[np.intp]]
    preparation: Preparation

    @property
    def sizes(self) -> list[int]:
        """Number of rows of each shard."""
        return [len(rows) for rows in self.shards]

    def pooled_rows(self) -> WeightedRows:
        """Return all training samples, with weights that make their objective F."""
        n = self.train.n_samples
        return WeightedRows(self.train.features, self.train.targets, self.train.weighted(np.full(n, 1.0 / n)), 1.0)

    def local_objective(self, layout: Layout, worker: int) -> ModelObjective:
        """Return the data of one worker: the rows of its shards with their weights, and its part of the test rows."""
        index = [self.shards[shard] for shard in layout.placement.shards_of(worker)]
        held = self.train.rows(np.concatenate(index) if index else np.empty(0, np.intp))
        part = ReaderGroup(worker, layout.n_workers).local_slice(self.test.n_samples)
        test = self.test.rows(np.r_[part])
        local = model_objective(self.objective, layout, worker, held, self.sizes, self.train.n_samples, test)
        local.preparation = self.preparation
        return local

    def gradient_dissimilarity(self) -> float | None:
        """Return how much the shards' gradients at 0 differ (`goco_mpi.core.metrics.gradient_dissimilarity`)."""
        from goco_mpi.core import metrics

        n, n_shards, start = self.train.n_samples, len(self.shards), np.zeros(self.objective.n_params)
        mean, mean_square = np.zeros(self.objective.n_params), 0.0
        for index in self.shards:
            rows = self.train.rows(index)
            # f_k is M / n times the sum over the rows of shard k, so that F is the mean of the f_k.
            weights = rows.weighted(np.full(len(index), n_shards / n))
            gradient = self.objective.gradient(start, WeightedRows(rows.features, rows.targets, weights, 1.0))
            mean += gradient / n_shards
            mean_square += float(gradient @ gradient) / n_shards
        return metrics.gradient_dissimilarity(mean_square, mean)

    def optimum(self) -> float:
        """Return F at the optimum, found by scipy's L-BFGS on all training samples."""
        from goco_mpi.core.solvers.optimum import minimize

        return minimize(self.objective, self.pooled_rows())[1]


def problem_of(config: RunConfig, source: Source) -> Problem:
    """Read all samples of a source, divide them into shards and scale them.

    Raises
    ------
    InputError
        If the samples cannot be read, or do not fit the objective or the number of shards.
    """
    samples = prepare(config, source, ReaderGroup())
    test, train = samples.read([samples.split.test]), samples.read([samples.split.train], last_use=True)
    samples.objective.prepare_scores(test.targets, ReaderGroup().gather)
    preparation = samples.standardize(train, test, dict(enumerate(samples.split.shards)), ReaderGroup())
    shards = [np.r_[positions] for positions in samples.split.shards]
    return Problem(samples.objective, train, test, shards, preparation)


def load_problem(config: RunConfig) -> Problem:
    """Read the data that ``config`` names, divide them into shards and scale them.

    Raises
    ------
    InputError
        If the data cannot be read, or do not fit the objective or the number of shards.
    """
    with open_source(config.data, config.seed) as source:
        return problem_of(config, source)
