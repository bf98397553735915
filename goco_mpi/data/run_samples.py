"""The samples of an experiment: their labels, shards, objective and scaling."""

import contextlib
import functools
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.config import standard_error_rules
from goco_mpi.config.families import family_of
from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.config.schema import RunConfig
from goco_mpi.config.schema import replace as replace_keys
from goco_mpi.data import labels, standardize
from goco_mpi.data.category_groups import with_groups
from goco_mpi.data.labels import Labels
from goco_mpi.data.lacking_outcomes import examined
from goco_mpi.data.number_scales import deviations, number_scales
from goco_mpi.data.row_numbers import Rows, count
from goco_mpi.data.row_size import is_kept_compact
from goco_mpi.data.samples import Samples
from goco_mpi.data.source import Source, Values
from goco_mpi.data.split import PARTITIONS_BY_TARGET, Split, split, train_test_by_keys
from goco_mpi.data.tasks import in_order, notify
from goco_mpi.errors import InputError
from goco_mpi.linear import objectives
from goco_mpi.linear.objectives import Objective, WeightedRows
from goco_mpi.linear.objectives.base import offset_error
from goco_mpi.linear.objectives.matrix import with_csr_sums
from goco_mpi.linear.preparation import Preparation
from goco_mpi.linear.scores import best_intercept
from goco_mpi.linear.without_events import is_unbounded, value_counts
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.record import memory

if TYPE_CHECKING:
    from goco_mpi.data.tables.encoding import Encoding


MAX_PARAMS = 2**31


@dataclass(frozen=True, eq=False, kw_only=True)
class RunSamples(Samples):
    """Samples whose rows are prepared for the model of an experiment.

    Attributes
    ----------
    config : RunConfig
    labels : Labels or None
        None for regression.
    total_weight : float
        Of the training rows; their number if they have no weights.
    """

    config: RunConfig
    labels: Labels | None
    objective: Objective
    total_weight: float

    def read(self, source: Source, *selections: Sequence[Rows], last_use: bool = False) -> list[WeightedRows]:
        """See `Samples`. The rows have numbered classes, and their weights in F."""
        found = zip(super().read(source, *selections, last_use=last_use), selections, strict=True)
        return [self._for_model(rows, parts) for rows, parts in found]

    def _for_model(self, rows: WeightedRows, parts: Sequence[Rows]) -> WeightedRows:
        n_train = self.split.n_train
        if error := self.objective.target_error(rows.targets):
            raise InputError(
                f"The targets of model.kind = '{self.objective.name}' {error} Leave out these samples, or use "
                "'least_squares'."
            )
        if self.config.sets_zeros:
            rows = replace(rows, features=with_csr_sums(rows.features))
        if self.labels is not None:
            vectors.mapped(self.labels.encode, rows.targets, out=rows.targets)
        vectors.mapped(
            lambda own: own * (n_train / self.total_weight) * (1.0 / n_train), rows.weights, out=rows.weights
        )
        return replace(rows, is_test=self.split.test_marks(parts))

    def prepare(
        self, source: Source, train: WeightedRows, test: WeightedRows, owned: Mapping[int, Rows], group: Ranks
    ) -> Preparation:
        """See `Samples`. The features are scaled in place if ``data.standardize`` is set."""
        weights = test.weights if source.has_weights else None
        self.objective.prepare_scores(test.targets, group.gather, weights, test.offsets)
        labels: NDArray[Any] | None = None if self.labels is None else self.labels.values
        if labels is not None and source.words is not None:
            labels = source.words[labels.astype(np.intp)]
        prepared = replace(super().prepare(source, train, test, owned, group), labels=labels)
        strength = self.total_weight * (float(self.objective.strengths[0]) + self.config.model.l1)
        if is_unbounded(self.objective, strength, is_table=prepared.encoding is not None):
            has_errors = bool(self.config.model.standard_errors)
            prepared = examined(prepared, self._value_counts(train, owned, group), self.intercept, has_errors)
            if strength:  # any penalty gives a finite optimum
                prepared = replace(prepared, warning=None)
        if (encoding := encoding_of(source)) is not None:
            prepared = with_groups(
                prepared,
                encoding,
                lambda action: action({piece: (train, rows) for piece, rows in owned.items()}, group),
                unit_weight=None if self.config.path.weights_are_counts is False else self.objective.unit_weight,
                has_errors=bool(self.config.model.standard_errors),
                is_positive=self.config.model.positive,
                chooses_penalty=bool(self.config.chosen_penalty),
            )
        prepared = replace(prepared, first_intercept=self._first_intercept(train, owned, group))
        if self.config.scales_penalty:
            prepared = replace(prepared, scored_scales=self._scale_penalty(source, train, owned, group))
        is_scaled = self.config.data.standardize
        if not is_scaled or (source.sparse and encoding is None):  # such rows are scaled by their root mean squares
            parts = [(train, rows) for rows in owned.values()]
            found = standardize.sampled_deviations(parts, source.n_features, group.gather)
            prepared = replace(prepared, deviations=found)
        if not is_scaled:
            return prepared
        scaling = self._scaling(source, train, owned, self.split.n_train, group)
        if (is_test := self._deviating_test_rows(train)) is not None:
            trained = {shard: np.r_[rows][~is_test[rows]] for shard, rows in owned.items()}
            n_trained = sum(group.gather(sum(map(count, trained.values()))))
            of_scored = self._scaling(source, train, trained, n_trained, group).scale
            prepared = replace(prepared, scored_scales=of_scored / scaling.scale)
        for features in (train.features, test.features):
            standardize.apply(scaling, features)
        return replace(prepared, shift=scaling.shift, scale=scaling.scale)

    def _deviating_test_rows(self, train: WeightedRows) -> NDArray[np.bool_] | None:
        """Return the test rows of ``model.refit``, unless they are random. Others may change the scales notably."""
        return train.is_test if self.config.data.held_out_by else None

    def _scaling(
        self, source: Source, train: WeightedRows, owned: Mapping[int, Rows], n_rows: int, group: Ranks
    ) -> standardize.Scaling:
        """Return the scaling of ``data.standardize`` for some rows. Collective."""
        scaling = source.scaling or standardize.measure(train.features, owned, source.n_features, n_rows, group)
        if not source.sparse or source.keeps_first_scaling:
            return scaling
        options = {"is_table": source.stored_encoding is not None, "intercept": self.intercept}
        return standardize.by_deviation(scaling, train.features, owned, n_rows, group, **options)

    def _scale_penalty(
        self, source: Source, train: WeightedRows, owned: Mapping[int, Rows], group: Ranks
    ) -> Array | None:
        """Give the numbers the penalty of standardized ones; return `Preparation.scored_scales`. Collective."""
        objective, encoding, settings = self.objective, encoding_of(source), self.objective.settings
        n_numbers = len(encoding.numeric) if encoding else 0 if source.sparse else source.n_features
        assert settings is not None
        if not (n_numbers and (settings.l2 or settings.l1 or self.config.chosen_penalty)):
            return None
        scales = np.ones(source.n_features)
        fillings = np.full(n_numbers, np.nan)
        if encoding:
            fillings[:] = [column.mean if column.has_gaps else np.nan for column in encoding.numeric]

        def scales_of(rows: WeightedRows) -> Array:
            if objective.is_regression:  # its loss of an extreme value has no bound, so that a weaker penalty harms
                return deviations(rows, owned, n_numbers, group)
            return number_scales(rows, owned, self.split, fillings, group)

        scales[:n_numbers] = scales_of(train)
        objective.settings = replace(settings, scales=scales)
        objective.penalty = objective.settings.objective(source.n_features, self.intercept).penalty
        if (is_test := self._deviating_test_rows(train)) is None:
            return None
        weights = train.weights * ~is_test
        share = standardize.ordered_sum({k: weights[rows].sum(keepdims=True) for k, rows in owned.items()}, 1, group)
        return scales_of(replace(train, weights=weights / share)) / scales[:n_numbers]

    def _first_intercept(self, train: WeightedRows, owned: Mapping[int, Rows], group: Ranks) -> Array | None:
        """Return the best one for the offsets alone, unless the method finds it itself. Collective."""
        if train.offsets is None or not self.intercept:
            return None
        if family_of(self.config.method.kind).finds_intercept(self.config):
            return None

        def total(own: Array) -> Array:
            return np.asarray(np.sum(group.gather(own), axis=0))

        weights = train.weights * _is_owned(train.n_rows, owned)
        found = best_intercept(self.objective, train.targets, weights, train.offsets, total)
        return np.array(float(f"{found:.9g}"))  # the same for any number of ranks

    def _value_counts(self, train: WeightedRows, owned: Mapping[int, Rows], group: Ranks) -> Array:
        """Return the `value_counts` of some rows of all ranks. Collective."""
        n_features = self.objective.n_features - self.intercept
        counts = value_counts(self.objective, replace(train, weights=_is_owned(train.n_rows, owned)), n_features)
        return standardize.ordered_sum({group.rank: counts.reshape(-1)}, counts.size, group).reshape(counts.shape)


def _is_owned(n_rows: int, owned: Mapping[int, Rows]) -> Array:
    found = np.zeros(n_rows)
    for rows in owned.values():
        found[rows] = 1.0
    return found


def divide(config: RunConfig, source: Source, group: Ranks) -> RunSamples:
    """Find the labels and the rows of every shard. Collective.

    Raises
    ------
    InputError
        If the samples do not fit the objective or the number of shards.
    """
    if config.model.guessed:
        config = replace_keys(config, model=replace_keys(config.model, kind=_fitting_kind(config, source, group)))
    if config.model.standard_errors:
        _check_errors(config, source)
    kind, n_samples = config.model.kind, source.n_samples
    is_classification = not objectives.is_regression(kind)
    if source.words is not None and not is_classification:
        raise InputError(
            f"model.kind = '{kind}' needs numbers as targets. Got words, such as {str(source.words[0])!r}. Use "
            "'logistic' for two different words, and 'softmax' for more."
        )
    partition = config.data.partition_kind if source.split is None else None
    targets: Array | None = None
    local_targets = np.empty(0)
    if partition in PARTITIONS_BY_TARGET:
        local_targets = targets = _in_order(group.gather(_of_own_ranges(source, group, "targets")))
    elif is_classification:
        local_targets = _own_labels(source, group)
    groups = None
    if partition == "column":
        groups = group.from_root(lambda: source.column(str(config.data.partition_column)))
    found = labels.find(local_targets, n_samples, kind, group, source.words is not None) if is_classification else None
    by_keys = None if source.split else train_test_by_keys(config.data, source, config.seed, group)
    if source.split is None:
        rows = split(config.data, n_samples, config.seed, targets, groups, by_keys, config.refits)
    else:
        rows = source.split.with_marked_test() if config.refits else source.split
    total_weight = _total_weight(source, rows, config, group) if source.has_weights else rows.n_train
    if found is not None and len(found.values) * source.n_features > MAX_PARAMS:
        raise InputError(
            f"A model must have at most {MAX_PARAMS} parameters. Got {len(found.values)} classes and "
            f"{source.n_features} features. Choose another target, or use fewer features."
        )
    model, n_classes = config.model, None if found is None else len(found.values)
    n_outputs = n_classes if n_classes and kind == objectives.Softmax.name else 1
    memory.check_model(source.n_features, n_outputs, memory.VECTORS_OF_RUN, group.gather)
    l2 = _default_l2(config, source, total_weight) if model.l2 is None else model.l2
    loss = objectives.LinearLoss(kind, l2, model.l1, model.positive, n_classes, model.options)
    objective = loss.objective(source.n_features, config.data.intercept, memory.block_bytes(memory.cache_bytes(2)))
    objective.unit_weight = 1.0 / total_weight
    if source.has_offsets:
        _check_offsets(objective, source)
    return RunSamples(
        split=rows,
        has_fold_keys=bool(config.data.held_out_by and config.chosen_penalty),
        intercept=config.data.intercept,
        is_compact=_is_compact(source, config),
        objective=objective,
        config=config,
        labels=found,
        total_weight=total_weight,
    )


def _own_labels(source: Source, group: Ranks) -> Array:
    """Return the different targets in the ranges of this rank. Collective."""
    if source.labels is not None:
        return source.labels
    return _in_order([_of_own_ranges(source, group, "targets", lambda values, _: np.unique(values))])


def _fitting_kind(config: RunConfig, source: Source, group: Ranks) -> str:
    """Return the guessed ``model.kind``, or another one if the targets of all rows need it. Collective."""
    guess, any_numbers = config.model.kind, objectives.LeastSquares.name
    if objectives.is_regression(guess) and source.words is None:
        loss = objectives.build(guess, 1, 0.0, None, **config.model.options)
        errors = _of_own_ranges(
            source, group, "targets", lambda values, _: np.array([bool(loss.target_error(values))], float)
        )
        kind = any_numbers if any(group.gather(_in_order([errors]).any())) else guess
    else:
        own, found = _own_labels(source, group), None
        with contextlib.suppress(InputError):  # too many for classes
            found = labels.find(own, source.n_samples, guess, group, source.words is not None)
        is_binary = found is not None and len(found.values) == 2 and guess != objectives.Softmax.name
        kind = any_numbers if found is None else (objectives.Logistic if is_binary else objectives.Softmax).name
    if kind != guess and group.root:
        notify(f"model.kind = '{guess}' is a guess that does not fit all targets. The run takes '{kind}'.")
    return kind


def _of_own_ranges(
    source: Source, group: Ranks, name: Values, use: Callable[[Array, slice], Array] = lambda values, _: values
) -> dict[int, Array]:
    """Return the values of `Source.own_ranges`, or a function of them and their rows, by the first row. Collective."""
    own = source.own_ranges(group)
    tasks = (functools.partial(use, source.values(name, rows.start, rows.stop), rows) for rows in own)
    return group.on_all_ranks(lambda: {rows.start: found for rows, found in zip(own, in_order(tasks), strict=True)})


def _in_order(parts: Iterable[Mapping[int, Array]]) -> Array:
    """Join results of `_of_own_ranges` in the order of the source."""
    found = {start: values for part in parts for start, values in part.items()}
    return np.concatenate([np.empty(0), *(found[start] for start in sorted(found))])


def _total_weight(source: Source, rows: Split, config: RunConfig, group: Ranks) -> float:
    """Return the weight of the training rows, with the same bits for any number of ranks. Collective."""

    def of_training(weights: Array, part: slice) -> Array:
        own = weights[rows.train_rows_in(part)]
        return own if ReaderOption.ONE_SPAN in config.data.reader_options else own.sum(keepdims=True)

    parts = group.exchange({0: _of_own_ranges(source, group, "weights", of_training)})
    return group.broadcast(float(_in_order(parts.values()).sum()))


def _is_compact(source: Source, config: RunConfig) -> bool:
    layout = source.layout
    return layout is not None and is_kept_compact(config, source.n_features, len(layout.means), len(layout.starts))


def encoding_of(source: Source) -> Encoding | None:
    """Return the encoding of a table, or of a store that was made from one."""
    if source.stored_encoding is None:
        return None
    from goco_mpi.data.tables.encoding import Encoding

    return getattr(source, "encoding", None) or Encoding.from_array(source.stored_encoding)


def _check_errors(config: RunConfig, source: Source) -> None:
    """Refuse data without standard errors. The keys are checked again, as ``model.kind`` may have been a guess."""
    categorical = encoding.categorical if (encoding := encoding_of(source)) else ()
    found = standard_error_rules.of_keys(config)
    found |= standard_error_rules.of_features(source.n_features, [one.name for one in categorical if one.n_hashes])
    is_unstated = source.has_weights and config.path.weights_are_counts is None
    if found := found | standard_error_rules.of_weights(is_unstated, standard_error_rules.COUNTS_KEY):
        raise InputError(standard_error_rules.refusal(standard_error_rules.KEY, found))


def _check_offsets(objective: Objective, source: Source) -> None:
    encoding = encoding_of(source)
    assert encoding is not None  # only tables have offsets
    if error := offset_error(objective, encoding.exposure is not None, "data."):
        raise InputError(error)


def _default_l2(config: RunConfig, source: Source, total_weight: float) -> float:
    """Return the penalty of scikit-learn's LinearRegression, or that of its LogisticRegression.

    With a log link, categories need the second: a value without events would have an infinite coefficient.
    """
    is_needed = not objectives.is_regression(config.model.kind)
    if objectives.has_log_link(config.model.kind):
        is_needed = bool((encoding := encoding_of(source)) and encoding.categorical)
    return 1.0 / total_weight if is_needed else 0.0
