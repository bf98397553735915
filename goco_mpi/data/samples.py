"""The samples of a source with their labels, shards and objective, from which a worker reads its rows."""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.schema import RunConfig
from goco_mpi.core import objectives
from goco_mpi.core.methods import method_class
from goco_mpi.core.objectives import Objective, WeightedRows
from goco_mpi.core.preparation import Preparation
from goco_mpi.core.ranks import Ranks
from goco_mpi.data import labels, standardize
from goco_mpi.data.labels import Labels
from goco_mpi.data.read_rows import read_features, read_targets
from goco_mpi.data.source import Source
from goco_mpi.data.split import PARTITIONS_BY_TARGET, Rows, Split, split, train_test_by_keys
from goco_mpi.data.standardize import Scaling
from goco_mpi.errors import InputError
from goco_mpi.record import hardware, memory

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
    weights, offsets : ndarray of shape (n_samples,) or None
    """

    config: RunConfig
    source: Source
    split: Split
    labels: Labels | None
    objective: Objective
    total_weight: float
    weights: Array | None
    offsets: Array | None = None

    def read(self, parts: Sequence[Rows], last_use: bool = False) -> WeightedRows:
        """Read several selections of rows, one after the other, with their weights in F. They are not scaled yet.

        Raises
        ------
        InputError
            If they cannot be read, or a target is not one of the labels.
        """
        features = read_features(self.source, parts, self.config.data.intercept, last_use=last_use)
        targets = read_targets(self.source, parts)  # second: some sources get them with the features
        if error := self.objective.target_error(targets):
            raise InputError(
                f"The targets of model.kind = '{self.objective.name}' {error} Leave out these samples, or use "
                "'least_squares'."
            )
        weights = np.full(len(targets), 1.0 / self.split.n_train)
        if self.weights is not None:
            weights *= _selected(self.weights, parts) * (self.split.n_train / self.total_weight)
        targets = targets if self.labels is None else self.labels.encode(targets)
        offsets = None if self.offsets is None else _selected(self.offsets, parts)
        has_keys = self.config.data.held_out_by and self.config.path.penalty
        keys = read_targets(self.source, parts, fold_keys=True) if has_keys else None
        return WeightedRows(features, targets, weights, offsets=offsets, fold_keys=keys)

    def places(self, shards: Sequence[int]) -> dict[int, slice]:
        """Return where the rows of each shard are, if these are read one after the other."""
        ends = itertools.accumulate((self.split.sizes[shard] for shard in shards), initial=0)
        return dict(zip(shards, itertools.starmap(slice, itertools.pairwise(ends)), strict=True))

    def read_later(self, shards: Sequence[int], prepared: Preparation, last_use: bool) -> dict[int, WeightedRows]:
        """Read shards after the others, and prepare them in the same way."""
        rows = self.read([self.split.shard_rows(shard) for shard in shards], last_use)
        self.source.forget()
        if prepared.shift is not None and prepared.scale is not None:
            standardize.apply(Scaling(prepared.shift, prepared.scale), rows.features)
        return {shard: rows.part(place) for shard, place in self.places(shards).items()}

    def standardize(
        self, train: WeightedRows, test: WeightedRows, owned: Mapping[int, Rows], group: Ranks
    ) -> Preparation:
        """Scale the features in place if ``data.standardize`` is set, and return how they were prepared. Collective.

        Parameters
        ----------
        train, test : WeightedRows
            The rows of this rank.
        owned : mapping of int to Rows
            For each shard that this rank sums up, where its rows are in ``train``. Each shard is summed up by one rank.
        group : Ranks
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
        prepared = self._with_lacking_outcomes(prepared, train, owned, group)
        prepared = replace(prepared, first_intercept=self._first_intercept(train, owned, group))
        if not self.config.data.standardize:
            parts = [(train, rows) for rows in owned.values()]
            return replace(prepared, deviations=standardize.sampled_deviations(parts, source.n_features, group.gather))
        of_all = len(self.split.shards), self.split.n_train, group
        scaling = source.scaling or standardize.measure(train.features, owned, source.n_features, *of_all)
        if source.sparse and not source.keeps_first_scaling:
            is_table, intercept = prepared.encoding is not None, self.config.data.intercept
            scaling = standardize.by_deviation(
                scaling, train.features, owned, *of_all, is_table=is_table, intercept=intercept
            )
        for features in (train.features, test.features):
            standardize.apply(scaling, features)
        return replace(prepared, shift=scaling.shift, scale=scaling.scale)

    def _first_intercept(self, train: WeightedRows, owned: Mapping[int, Rows], group: Ranks) -> Array | None:
        """Return the best one for the offsets alone, unless the method finds it itself. Collective."""
        options = self.config.method
        if train.offsets is None or not self.config.data.intercept:
            return None
        if options.preconditioned or method_class(options.kind).has_standby_holders:
            return None
        from goco_mpi.core.scores import best_intercept

        def total(own: Array) -> Array:
            return np.asarray(np.sum(group.gather(own), axis=0))

        weights = train.weights * _is_owned(train.n_rows, owned)
        found = best_intercept(self.objective, train.targets, weights, train.offsets, total)
        return np.array(float(f"{found:.9g}"))  # the same for any number of ranks

    def _with_lacking_outcomes(
        self, prepared: Preparation, train: WeightedRows, owned: Mapping[int, Rows], group: Ranks
    ) -> Preparation:
        """Return the preparation for values without events, if the penalty is too weak for them. Collective."""
        model, objective = self.config.model, self.objective
        strength = self.total_weight * (float(objective.strengths[0]) + model.l1)
        if objective.quadratic or strength > 0.5:  # most runs need not import more
            return prepared
        from goco_mpi.core.without_events import is_unbounded, value_counts

        if not is_unbounded(objective, strength, is_table=prepared.encoding is not None):
            return prepared
        from goco_mpi.data.lacking_outcomes import examined

        counts = value_counts(objective, replace(train, weights=_is_owned(train.n_rows, owned)), self.source.n_features)
        places, total = np.flatnonzero(counts), np.zeros(counts.size)
        for others, values in group.gather((places, counts.reshape(-1)[places])):
            total[others] += values
        return examined(prepared, total.reshape(counts.shape), self.config.data.intercept)


def _is_owned(n_rows: int, owned: Mapping[int, Rows]) -> Array:
    found = np.zeros(n_rows)
    for rows in owned.values():
        found[rows] = 1.0
    return found


def _selected(values: Array, parts: Sequence[Rows]) -> Array:
    return np.concatenate([np.empty(0), *(values[rows] for rows in parts)])


def prepare(config: RunConfig, source: Source, group: Ranks) -> Samples:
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
        local_targets = group.on_all_ranks(lambda: source.targets(part.start, part.stop))
    groups = None
    if partition == "column":
        groups = group.from_root(lambda: source.column(str(config.data.partition_column)))
    found = labels.find(local_targets, n_samples, kind, group, source.words is not None) if is_classification else None
    rows = source.split or split(
        config.data,
        n_samples,
        config.seed,
        targets,
        groups,
        train_test_by_keys(config.data, source, config.seed, group),
    )
    weights = source.weights(group)
    total_weight = rows.n_train if weights is None else float(weights[rows.train].sum())
    if found is not None and len(found.values) * source.n_features > MAX_PARAMS:
        raise InputError(
            f"A model must have at most {MAX_PARAMS} parameters. Got {len(found.values)} classes and "
            f"{source.n_features} features. Choose another target, or use fewer features."
        )
    model, n_classes = config.model, None if found is None else len(found.values)
    n_outputs = n_classes if n_classes and kind == objectives.Softmax.name else 1
    memory.check_model(source.n_features, n_outputs, memory.VECTORS_OF_RUN, group.gather)
    l2 = default_l2(kind, total_weight) if model.l2 is None else model.l2
    loss = objectives.LinearLoss(kind, l2, model.l1, model.positive, n_classes, model.options)
    objective = loss.objective(source.n_features, config.data.intercept, hardware.block_bytes(hardware.cache_bytes(2)))
    objective.unit_weight = 1.0 / total_weight
    if (offsets := source.offsets(group)) is not None:
        _check_offsets(objective, source)
    return Samples(config, source, rows, found, objective, total_weight, weights, offsets)


def _check_offsets(objective: Objective, source: Source) -> None:
    from goco_mpi.core.objectives.offsets import offset_error
    from goco_mpi.data.tables.encoding import Encoding

    assert source.stored_encoding is not None  # only tables have offsets
    if error := offset_error(objective, Encoding.from_array(source.stored_encoding).exposure is not None, "data."):
        raise InputError(error)


def default_l2(kind: str, n_train: float) -> float:
    """Return the strength of the regulariser of scikit-learn's LinearRegression, or of its LogisticRegression.

    Examples
    --------
    >>> default_l2("least_squares", 200), default_l2("softmax", 200)
    (0.0, 0.005)
    """
    return 0.0 if objectives.is_regression(kind) else 1.0 / n_train
