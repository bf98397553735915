"""Turn the arguments of ``fit`` into the pieces of rows that a rank holds, in the same way for all estimators."""

import re
from collections.abc import Callable
from dataclasses import dataclass, field, fields, replace
from functools import cache
from itertools import zip_longest
from pathlib import Path
from typing import Any, Literal, cast

import numpy as np
import scipy.sparse as sp
from numpy.typing import NDArray
from sklearn.utils.validation import check_is_fitted, validate_data

from goco_mpi.compute import vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.core.placement import of_pieces
from goco_mpi.data import missing_kernels
from goco_mpi.data.category_groups import Parts
from goco_mpi.data.labels import Labels
from goco_mpi.data.load import HeldRows
from goco_mpi.data.node_speeds import deal_for_arrays
from goco_mpi.data.slow_readers import summed_pieces
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators import checks, table_input
from goco_mpi.estimators.comm_parameter import ranks_of
from goco_mpi.estimators.fit_folds import FoldColumn
from goco_mpi.estimators.row_offsets import NO_OFFSETS, Roles, RowOffsets, as_keys, named_roles, without_unexposed
from goco_mpi.estimators.same_rows import check_pieces, check_same
from goco_mpi.estimators.scaled_per_rank import SCALED_PER_RANK, check_traces, traces_of
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.preparation import Preparation
from goco_mpi.mpi.process import launcher
from goco_mpi.mpi.stop.signals import exit_after_signal
from goco_mpi.pieces.deal import JobSize
from goco_mpi.pieces.ranks import Ranks, equal_part, tried
from goco_mpi.pieces.sums import Computation, Sum, Sums

Targets = Literal["none", "classes", "number", "numbers"]

FREE_PARAMETERS = ("verbose", "n_jobs", "random_state", "copy", "copy_X", "precompute", "selection", "comm", "cv")
"""Parameters that may differ between ranks. They change no sum, or only that of the first rank counts."""
LARGE_FIT_ENTRIES = 1_000_000
"""Number of stored features from which a fit announces missing kernels."""


@dataclass(frozen=True, eq=False)
class FitInput:
    """The rows of all ranks, as one rank sees them.

    Attributes
    ----------
    ranks : Ranks
    piece : callable (piece) -> WeightedRows
        Returns a piece that this rank holds. Classes are numbered as by `Labels`.
    dtype : dtype
        The type of the results: float32 if the features of all ranks have it.
    offsets : dict
        The `Roles` of the offsets of the rows.
    standardize : bool
        Whether the keys of a source ask for it.
    preparation : Preparation
        That of a linear model, for its directory.
    reader_options : tuple of ReaderOption
        Those of the fit that continues in ``out``.
    held_out_by : {'groups', 'time'} or None
        The meaning of the ``fold_keys`` of the rows.
    whole : callable () -> WeightedRows, or None
        Returns all rows as they were given, if every rank has them.
    loaded : HeldRows or None
        The rows as they were read, if they are from a file.
    """

    ranks: Ranks
    piece: Callable[[int], WeightedRows]
    dtype: np.dtype[Any]
    offsets: Roles = field(default_factory=dict)
    standardize: bool = False
    preparation: Preparation = field(default_factory=Preparation)
    reader_options: tuple[ReaderOption, ...] = ()
    held_out_by: str | None = None
    whole: Callable[[], WeightedRows] | None = None
    loaded: HeldRows | None = None

    @property
    def on_time(self) -> Ranks:
        """The ranks for collective calls before the solver, without frozen ones and those that were late so far."""
        return self.ranks.answering() if self.loaded is None else self.ranks.answering(self.loaded.readers.late)

    @property
    def with_first_rank(self) -> Ranks:
        """Those `on_time`, and rank 0 if it answers: the directory of a fit may be on a disk that only it has."""
        return self.ranks.answering({rank: factor for rank, factor in self.on_time.late.items() if rank})

    def over_parts[T](self, action: Callable[[Parts, Ranks], T]) -> T:
        """Return the result of a collective action in which one rank that is `on_time` has each piece. Collective."""

        def on(ranks: Ranks) -> T:
            pieces = summed_pieces(of_pieces(self.ranks.holders), self.ranks.rank, ranks.late)
            rows = {piece: self.piece(piece) for piece in pieces}
            return action({piece: (own, slice(0, own.n_rows)) for piece, own in rows.items()}, ranks)

        return self.on_time.repeated(on)

    @property
    def first(self) -> WeightedRows:
        """Some rows of this rank, perhaps none, which show the form of the features and the targets."""
        return self.piece(self.ranks.holders.block(self.ranks.rank)[0]) if self.loaded is None else self.loaded.train

    @property
    def n_features(self) -> int:
        """Number of columns, without an intercept."""
        return int(self.first.features.shape[1])

    def sum(self, name: str, function: Callable[[WeightedRows, int], Any]) -> Sum:
        """Return the sum of a function of the rows of each piece and its number, with at least one dimension."""
        return Sum(name, lambda piece: np.array(function(self.piece(piece), piece), np.float64, ndmin=1))

    def total(self, name: str, function: Callable[[WeightedRows, int], Any]) -> Array:
        """Return the total of one `sum`, with the same bits on all ranks. Collective."""

        def one_sum() -> Sums[Array]:
            return cast("Array", (yield self.sum(name, function)))

        return self.ranks.run(Computation(name, one_sum))

    def changed(self, change: Callable[[WeightedRows], WeightedRows]) -> FitInput:
        """Return changed rows. A piece is changed when this rank first computes it."""
        return replace(self, piece=cache(lambda piece: change(self.piece(piece))))


def fit_input(
    model: Any,
    x: Any,
    y: Any,
    weights: Any,
    kind: Targets,
    check_range: Callable[[Array], None] | None = None,
    offsets: RowOffsets = NO_OFFSETS,
) -> FitInput:
    """Return the rows for a fit, and store the columns and classes in the model. Collective.

    The features are not read: the first sum finds those that are not finite.

    Raises
    ------
    ValueError
        If the input is invalid, or the ranks have different columns or parameters.
    """
    checks.check_switches(model.get_params())
    exit_after_signal()
    ranks = ranks_of(model)
    launcher.use_cores()
    table_input.note_files(model, ranks, x)
    options = table_input.reader_options(model, ranks)
    read = _of_source if table_input.is_source(x) else _of_arrays
    return replace(read(model, ranks, x, y, weights, kind, check_range, offsets, options), reader_options=options)


def _of_arrays(
    model: Any,
    ranks: Ranks,
    x: Any,
    y: Any,
    weights: Any,
    kind: Targets,
    check_range: Callable[[Array], None] | None,
    offsets: RowOffsets,
    options: tuple[ReaderOption, ...],
) -> FitInput:
    is_divided, of_folds = model.distributed and ranks.size > 1, _fold_column(model)
    by = None if of_folds is None else of_folds.by
    if is_divided:
        x, y, offsets = _like_others(ranks, x, None if kind == "none" else y, offsets)
    names = [str(name) for name in getattr(x, "column_names", getattr(x, "columns", ()))]
    names = names if hasattr(x, "shape") and len(names) == x.shape[-1] else []
    if is_divided:
        places = [f"{name!r} as column {place}" for place, name in enumerate(names)]
        _check_alike(ranks, [offsets.description(), f"folds by {by or 'rows'}", *places], "no such column")
    frame, x, keys = x, offsets.without_columns(x), None
    if of_folds is not None:
        group = ranks if is_divided else Ranks()
        keys, x = of_folds.keys(x, group), of_folds.features(x)
    if kind == "none":
        vars(model).pop("encoding_", None)
    else:
        table_input.learn_encoding(model, ranks, x, options)
        if x is not frame:  # new rows may have the other columns, too
            table_input.name_offsets(model, ranks, x, offsets.names, options)

    def check() -> tuple[WeightedRows, Any]:
        features = _features(model, x, reset=True, ensure_all_finite=False, ensure_min_samples=int(not is_divided))
        n_rows = features.shape[0]
        targets = np.empty(0) if kind == "none" else checks.checked_targets(y, n_rows, kind == "numbers")
        if kind != "classes":
            targets = checks.finite_numbers(targets)
        if check_range is not None and n_rows:
            vectors.each(check_range, targets)
        own_weights, total = checks.checked_weights(weights, n_rows), offsets.total(frame, n_rows, model)
        own_weights, total = without_unexposed(targets, own_weights, total)
        if keys is not None and len(keys) != n_rows:
            raise ArgumentError(f"{by} must have one value for each of {n_rows} samples. Got {len(keys)}.")
        rows = WeightedRows(features, targets, own_weights, offsets=total, fold_keys=keys)
        return rows, checks.classes_in(targets) if kind == "classes" else np.empty(0)

    rows, classes = ranks.on_all_ranks(check, any_error=True) if is_divided else check()
    facts, dtype = _facts(model, rows), rows.features.dtype
    announce_missing_kernels(ranks, rows.features.size * (ranks.size if is_divided else 1))
    if is_divided:
        _check_alike(ranks, facts, "other ones")
        dtype, classes = _of_all_ranks(ranks, rows, classes, model.distributed == SCALED_PER_RANK)
    if kind == "classes":
        model.classes_ = classes

    @cache
    def prepared(start: int, stop: int) -> WeightedRows:
        """Return some rows as a solver reads them. A rank only does this for those that it needs."""
        own = rows.part(slice(start, stop))
        own = replace(own, weights=checks.as_floats(own.weights))
        return _numbered(own, classes) if kind == "classes" else own

    def rows_in(part: slice) -> WeightedRows:
        return prepared(part.start, part.stop)

    if is_divided:
        ranks.use(ranks.holders.equal)  # the user has chosen the part of each rank
        return FitInput(
            ranks, pieces_of_parts(ranks, prepared(0, rows.n_rows)).__getitem__, dtype, offsets.roles, held_out_by=by
        )
    if ranks.size > 1:
        # The means in an encoding may be rounded differently, too.
        settings, encoding = (facts, names, classes.tolist(), offsets.roles), getattr(model, "encoding_", None)
        if (encoding := check_same(ranks, rows_in, rows.features, settings, encoding)) is not None:
            model.encoding_ = encoding
        n_entries = rows.features.size
        ranks.use(deal_for_arrays(ranks, JobSize(n_entries, rows.features.shape[1], n_entries * dtype.itemsize)))
        check_pieces(ranks, rows_in, rows.features)
    n_pieces = ranks.holders.n_pieces
    data = FitInput(ranks, lambda piece: rows_in(equal_part(rows.n_rows, piece, n_pieces)), dtype, offsets.roles)
    return replace(data, held_out_by=by, whole=None if model.distributed else lambda: prepared(0, rows.n_rows))


def _fold_column(model: Any) -> FoldColumn | None:
    """Return the groups or the time that a `PenaltyChoice` has got."""
    return getattr(model, "_fold_column", None)


def new_features(model: Any, x: Any) -> Any:
    """Return checked features for a fitted model. With ``distributed`` a rank may have no rows."""
    check_is_fitted(model)
    if model.distributed and is_empty(x):
        return np.empty((0, model.encoding_.n_features if hasattr(model, "encoding_") else model.n_features_in_))
    return _features(model, x, reset=False)


def is_empty(x: Any) -> bool:
    """Return whether features have no rows."""
    return not x if isinstance(x, list | tuple) else tuple(getattr(x, "shape", ()))[:1] == (0,)


def settings_of(model: Any) -> dict[str, str]:
    """Return the parameters on which the sums depend, as text."""

    def text(value: Any) -> str:
        if isinstance(value, dict):
            return "{" + ", ".join(sorted(f"{text(key)}: {text(item)}" for key, item in value.items())) + "}"
        if callable(value):  # a scorer has another address in each process
            return re.sub(r" at 0x\w+", "", repr(value))
        return repr(value.tolist() if hasattr(value, "tolist") else value)

    return {one.name: text(getattr(model, one.name)) for one in fields(model) if one.name not in FREE_PARAMETERS}


def _features(model: Any, x: Any, **options: Any) -> Any:
    if (encoded := table_input.encoded(model, x)) is not None:
        return encoded
    return validate_data(model, x, accept_sparse="csr", dtype=[np.float64, np.float32], **options)


def _numbered(rows: WeightedRows, classes: NDArray[Any]) -> WeightedRows:
    return replace(rows, targets=vectors.mapped(Labels(classes, signed=len(classes) == 2).encode, rows.targets))


def _of_source(
    model: Any,
    ranks: Ranks,
    x: Any,
    y: Any,
    weights: Any,
    kind: Targets,
    check_range: Callable[[Array], None] | None,
    offsets: RowOffsets,
    options: tuple[ReaderOption, ...],
) -> FitInput:
    if weights is not None or model.distributed:
        other = "distributed = True" if model.distributed else "sample_weight"
        raise ArgumentError(f"{other} does not go with the path of a file. Leave it out, or pass arrays.")
    if not (y is None or isinstance(y, str | Path)):
        raise ArgumentError("y must be the name of the target column if X is the path of a file, such as 'price'.")
    keys, target = x if isinstance(x, dict) else {}, str(y) if y is not None else "" if kind == "none" else None
    if kind == "none" and "standardize" in keys:
        raise ArgumentError("The key standardize is only for linear models and goco run. Leave it out.")
    columns = offsets.roles | ({one.by: one.given} if (one := _fold_column(model)) else {})
    _check_alike(ranks.answering(), _facts(model), "other ones")
    further = as_keys(columns, keys) | table_input.derived_keys(model, keys)
    held, by = table_input.load_source(
        model, ranks, x, target, kind in ("number", "numbers"), reader_options=options, **further
    )
    words = held.preparation.labels
    data = FitInput(ranks, held.piece, held.train.features.dtype, named_roles(model), bool(keys.get("standardize")))
    data = replace(data, held_out_by=by, loaded=held)
    if kind not in ("none", "classes") and words is not None:
        raise ArgumentError(f"y must be a column of numbers. Got words, such as {str(words[0])!r}.")

    def examine(rows: WeightedRows) -> tuple[int, Any]:
        if check_range is not None and rows.n_rows:
            vectors.each(check_range, rows.targets)
        return rows.features.size, checks.classes_in(rows.targets) if kind == "classes" else None

    def examine_all(parts: Parts, readers: Ranks) -> list[tuple[int, Any]]:
        found, _, failure = tried(lambda: [examine(rows) for rows, _ in parts.values()], any_error=True)
        of_ranks = readers.gather((found, failure))
        readers.raise_first([failure for _, failure in of_ranks], None, any_error=False)
        return [one for found, _ in of_ranks for one in found or ()]

    sizes, classes = zip(*data.over_parts(examine_all), strict=True)
    announce_missing_kernels(ranks, sum(sizes))
    if kind == "classes":
        values = np.unique(np.concatenate(classes))
        labels = values if words is None else words[values.astype(np.intp)]
        model.classes_ = table_input.classes_of(model, labels)
        return data.changed(lambda rows: _numbered(rows, values))
    return data


def _like_others(ranks: Ranks, x: Any, y: Any, offsets: RowOffsets) -> tuple[Any, Any, RowOffsets]:
    """Give a rank without rows the columns and types of the first rank that has some."""
    empty = ranks.gather(is_empty(x) and (y is None or is_empty(y)))
    if all(empty):
        raise ArgumentError("X must have rows on at least one rank. Got 0 samples on all.")
    if not any(empty):
        return x, y, offsets
    first = empty.index(False)
    none = RowOffsets(**{role: 1.0 if name is None else name for role, name in offsets.roles.items()})
    found = ranks.gather_or_raise(
        lambda: (_no_rows(x), _no_rows(y), none) if ranks.rank == first else None, any_error=True
    )
    return cast("tuple[Any, Any, RowOffsets]", found[first]) if empty[ranks.rank] else (x, y, offsets)


def _no_rows(table: Any) -> Any:
    if sp.issparse(table):
        return sp.csr_array((0, table.shape[1]), dtype=table.dtype)
    if isinstance(table, list | tuple):
        return np.asarray(table[:1])[:0]
    return None if table is None else getattr(table, "iloc", table)[:0]


def _facts(model: Any, rows: WeightedRows | None = None) -> list[str]:
    """Return all that must be the same on every rank."""
    is_warm = getattr(model, "warm_start", False) and hasattr(model, "coef_")
    return [
        type(model).__name__,
        *(() if rows is None else _shapes(rows)),
        *(f"{name} = {value}" for name, value in settings_of(model).items()),
        "a model to start from" if is_warm else "no model to start from",
    ]


def _shapes(rows: WeightedRows) -> list[str]:
    return [
        f"{rows.features.shape[1]} {'sparse' if sp.issparse(rows.features) else 'dense'} columns",
        "a vector as y" if rows.targets.ndim == 1 else f"{rows.targets.shape[1]} columns in y",
    ]


def _check_alike(ranks: Ranks, facts: list[str], absent: str) -> None:
    found = ranks.gather(facts)
    for rank, other in [*zip(ranks.on_time, found, strict=True), (min(ranks.late, default=0), facts)]:
        if other != found[0]:
            first, own = next(pair for pair in zip_longest(found[0], other, fillvalue=absent) if pair[0] != pair[1])
            raise ArgumentError(
                f"fit must get the same parameters and columns on every rank. Rank {ranks.on_time[0]} has {first}, "
                f"rank {rank} has {own}."
            )


def _of_all_ranks(
    ranks: Ranks, rows: WeightedRows, classes: NDArray[Any], allows_own_scales: bool
) -> tuple[np.dtype[Any], NDArray[Any]]:
    """Return the type of the features and the classes of all ranks together."""
    own = None if allows_own_scales else traces_of(rows.features)
    found = ranks.gather((rows.features.dtype, classes, own) if rows.n_rows else None)
    dtypes, labels, traces = zip(*filter(None, found), strict=True)
    if len({isinstance(own[0], str) for own in labels if len(own)}) > 1:
        raise ArgumentError("y must have labels of one type. Got words on some ranks and numbers on others.")
    check_traces(traces)
    return np.result_type(*dtypes), np.unique(np.concatenate(labels))


def announce_missing_kernels(ranks: Ranks, n_entries: int) -> None:
    """Print one line for a large fit without compiled kernels: on the first rank of the job, which waits for none."""
    if n_entries >= LARGE_FIT_ENTRIES and (text := missing_kernels.description()):
        launch = launcher.inspect()
        if (ranks.rank if launch.n_ranks is None else launch.rank) == 0:
            missing_kernels.announce(text)


def pieces_of_parts(ranks: Ranks, rows: WeightedRows) -> dict[int, WeightedRows]:
    """Return the pieces that this rank holds, of rows of which each rank has a part. Collective."""
    own = ranks.holders.own(ranks.rank)
    return ranks.send_copies({piece: rows.part(equal_part(rows.n_rows, k, len(own))) for k, piece in enumerate(own)})
