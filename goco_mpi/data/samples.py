"""The samples of a source with their labels, shards and objective, from which a worker reads its rows."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.schema import RunConfig
from goco_mpi.core import objectives
from goco_mpi.core.objectives import Objective
from goco_mpi.core.preparation import Preparation
from goco_mpi.data import labels, standardize
from goco_mpi.data.dataset import Dataset
from goco_mpi.data.labels import Labels
from goco_mpi.data.read_rows import read_features, read_targets
from goco_mpi.data.reader_group import ReaderGroup
from goco_mpi.data.source import Source
from goco_mpi.data.split import PARTITIONS_BY_TARGET, Rows, Split, count, split
from goco_mpi.data.standardize import Scaling
from goco_mpi.errors import InputError
from goco_mpi.record import hardware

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
