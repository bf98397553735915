"""The data of a run and the objective on them: for all workers in one process, or for one worker.

Both use the same steps (labels, split, reading, scaling), so that a worker has the same rows to the last bit.
"""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.schema import RunConfig
from goco_mpi.core import metrics, objectives
from goco_mpi.core.local_objective import DeferredShards, ModelObjective
from goco_mpi.core.objectives import Objective, WeightedRows
from goco_mpi.core.preparation import Preparation
from goco_mpi.data import labels, standardize
from goco_mpi.data.dataset import Dataset
from goco_mpi.data.labels import Labels
from goco_mpi.data.read_rows import read_features, read_targets
from goco_mpi.data.reader_group import ReaderGroup
from goco_mpi.data.readers import open_source
from goco_mpi.data.source import Source
from goco_mpi.data.split import PARTITIONS_BY_TARGET, Rows, Split, are_close, count, split
from goco_mpi.data.standardize import Scaling
from goco_mpi.errors import InputError
from goco_mpi.record import hardware

if TYPE_CHECKING:
    from goco_mpi.config.layout import Layout

Array = NDArray[np.float64]

MAX_PARAMS = 2**31


@dataclass(frozen=True, eq=False)
class Samples:
    """A source of samples with its labels, shards and objective. The features are not read yet.

    Attributes
    ----------
    config : RunConfig
    source : Source
    split : Split
    labels : Labels or None
        None for regression.
    objective : Objective
    total_weight : float
        Of the training rows; their number if they have no weights.
    weights : ndarray of shape (n_samples,) or None
    """

    config: RunConfig
    source: Source
    split: Split
    labels: Labels | None
    objective: Objective
    total_weight: float
    weights: Array | None

    def read(self, parts: Sequence[Rows], last_use: bool = False) -> Dataset:
        """Read several selections of rows, one after the other. The features are not scaled yet.

        Raises
        ------
        InputError
            If they cannot be read, or a target is not one of the labels.
        """
        return self._with_targets(read_features(self.source, parts, self.config.data.intercept, None, last_use), parts)

    def _with_targets(self, features: Any, parts: Sequence[Rows]) -> Dataset:
        targets, weights = read_targets(self.source, parts), None  # second: some sources get them with the features
        if error := self.objective.target_error(targets):
            raise InputError(
                f"The targets of model.kind = '{self.objective.name}' {error} Leave out these samples, or use "
                "'least_squares'."
            )
        if self.weights is not None:
            weights = np.concatenate([np.empty(0), *(self.weights[rows] for rows in parts)])
            weights *= self.split.n_train / self.total_weight
        return Dataset(features, targets if self.labels is None else self.labels.encode(targets), weights)

    def read_some(self, shards: Sequence[int], wanted: slice) -> Dataset:
        """Read several shards, but the features of only some of them. Their rows are next to each other.

        The place of the other features is reserved, so that `read_shard` can read them later. They are 0 until then, as
        a loss may include these rows with a weight of 0.

        Parameters
        ----------
        shards : sequence of int
        wanted : slice
            Which of them.
        """
        rows = [self.split.shard_rows(shard) for shard in shards]
        ends = np.cumsum([0, *map(count, rows)])
        intercept = self.config.data.intercept
        features = np.zeros((ends[-1], self.source.n_features + intercept), self.source.dtype)
        read_features(self.source, rows[wanted], intercept, features[ends[wanted.start] : ends[wanted.stop]], True)
        return self._with_targets(features, rows)

    def read_shard(self, shard: int, prepared: Preparation, out: NDArray[Any]) -> None:
        """Read the features of a shard, and prepare them as the others."""
        read_features(self.source, [self.split.shard_rows(shard)], self.config.data.intercept, out)
        if prepared.shift is not None and prepared.scale is not None:
            standardize.apply(Scaling(prepared.shift, prepared.scale), out)
        self.source.forget()

    def standardize(
        self, train: Dataset, test: Dataset, owned: Mapping[int, Rows], group: ReaderGroup, read: slice | None = None
    ) -> Preparation:
        """Scale the features in place if ``data.standardize`` is set, and return how they were prepared. Collective.

        Parameters
        ----------
        train, test : Dataset
            The rows of this rank.
        owned : mapping of int to Rows
            For each shard that this rank sums up, where its rows are in ``train``. Each shard is summed up by one rank.
        group : ReaderGroup
        read : slice, optional
            The rows of ``train`` whose features have been read. Default: all.
        """
        source = self.source
        labels: NDArray[Any] | None = None if self.labels is None else self.labels.values
        if labels is not None and source.words is not None:
            labels = source.words[labels.astype(np.intp)]
        prepared = Preparation(
            labels,
            feature_names=None if source.feature_names is None else np.array(source.feature_names),
            first_feature=np.array(source.first_feature),
            encoding=source.stored_encoding,
        )
        if not self.config.data.standardize:
            return prepared
        scaling = source.scaling
        if scaling is None:
            n_shards, n_train = len(self.split.shards), self.split.n_train
            scaling = standardize.measure(train.features, owned, source.n_features, n_shards, n_train, group)
        for features in (train.features if read is None else train.features[read], test.features):
            standardize.apply(scaling, features)
        return replace(prepared, shift=scaling.shift, scale=scaling.scale)


def prepare(config: RunConfig, source: Source, group: ReaderGroup) -> Samples:
    """Find the labels and the rows of every shard. Collective.

    Raises
    ------
    InputError
        If the samples do not fit the objective or the number of shards.
    """
    kind, n_samples = config.model.kind, source.n_samples
    is_classification = not objectives.is_regression(kind)
    if source.words is not None and not is_classification:
        raise InputError(
            f"model.kind = '{kind}' needs numbers as targets. Got words, such as {str(source.words[0])!r}. Use "
            "'logistic' for two different words, and 'softmax' for more."
        )
    partition = config.data.partition_kind if source.split is None else None
    part = group.local_slice(n_samples)
    targets: Array | None = None
    local_targets = np.empty(0)
    if partition in PARTITIONS_BY_TARGET:
        targets = np.concatenate(group.gather_or_raise(lambda: source.targets(part.start, part.stop)))
        local_targets = targets[part]
    elif is_classification and source.labels is not None:
        local_targets = source.labels
    elif is_classification:
        read: list[Array] = []
        group.gather_or_raise(lambda: read.append(source.targets(part.start, part.stop)))
        local_targets = read[0]
    groups = None
    if partition == "column":
        groups = group.from_root(lambda: source.column(str(config.data.partition_column)))
    found = labels.find(local_targets, n_samples, kind, group, source.words is not None) if is_classification else None
    rows = source.split or split(config.data, n_samples, config.seed, targets, groups)
    weights = source.weights(group)
    total_weight = rows.n_train if weights is None else float(weights[rows.train].sum())
    if found is not None and len(found.values) * source.n_features > MAX_PARAMS:
        raise InputError(
            f"A model must have at most {MAX_PARAMS} parameters. Got {len(found.values)} classes and "
            f"{source.n_features} features. Choose another target, or use fewer features."
        )
    l2 = np.full(source.n_features, default_l2(kind, total_weight) if config.model.l2 is None else config.model.l2)
    if config.data.intercept:
        l2 = np.append(l2, 0.0)
    n_classes = None if found is None else len(found.values)
    cache = hardware.block_bytes(hardware.cache_bytes(2))
    model, penalised = config.model, np.arange(len(l2)) < source.n_features
    objective = objectives.build(
        kind,
        len(l2),
        l2,
        n_classes,
        cache,
        l1=np.where(penalised, model.l1, 0.0),
        positive=model.positive & penalised,
        **model.options,
    )
    return Samples(config, source, rows, found, objective, total_weight, weights)


def default_l2(kind: str, n_train: float) -> float:
    """Return the strength of the regulariser of scikit-learn's LinearRegression, or of its LogisticRegression.

    Examples
    --------
    >>> default_l2("least_squares", 200), default_l2("softmax", 200)
    (0.0, 0.005)
    """
    return 0.0 if objectives.is_regression(kind) else 1.0 / n_train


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
