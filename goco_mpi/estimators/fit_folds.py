"""The folds of a fit, from the parameter ``cv`` and the arguments ``groups`` and ``time``."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from numbers import Integral
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError, InputError
from goco_mpi.estimators.row_offsets import column_names, without
from goco_mpi.linear.paths.folds import Folds, ListedFolds, SpreadFolds
from goco_mpi.pieces.ranks import Ranks

N_FOLDS, MAX_FOLDS = 5, 10_000


@dataclass(frozen=True, eq=False)
class FoldColumn:
    """The argument ``groups`` or ``time``, as ``by`` says: a value for each row, or the name of a column."""

    by: str
    given: Any

    @property
    def is_named(self) -> bool:
        """Whether it is a column of ``X``."""
        return isinstance(self.given, str)

    def values(self, x: Any) -> Any:
        """Return the value of each row."""
        if self.is_named and self.given not in column_names(x):
            raise ArgumentError(f"X must be a frame with the column {self.given!r} as {self.by}. Or give its values.")
        return x[self.given] if self.is_named else self.given

    def features(self, x: Any) -> Any:
        """Return a frame without its column of groups."""
        return without(x, [self.given]) if self.is_named and self.by == "groups" else x

    def keys(self, x: Any, group: Ranks) -> Array:
        """Return the `WeightedRows.fold_keys`, which are the same as in a file. Collective."""
        import pyarrow as pa

        from goco_mpi.data.tables.frames import fold_keys_of

        def as_column() -> None:
            nonlocal x
            values = self.values(x)
            try:
                x = x if self.is_named else pa.table({self.by: pa.array(np.asarray(values), from_pandas=True)})
            except (pa.ArrowException, ValueError, TypeError) as error:
                raise ArgumentError(f"{self.by} must be one column of values of one type: {error}.") from None

        try:
            group.gather_or_raise(as_column)
            return fold_keys_of(x, self.given if self.is_named else self.by, self.by, group)
        except InputError as error:
            raise ArgumentError(str(error)) from None


@dataclass(frozen=True, eq=False)
class FitArguments:
    """The arguments of ``fit`` that a splitter and a scorer get."""

    features: Any
    targets: Any
    has_weights: bool
    of_splitter: Mapping[str, Any] = field(default_factory=dict)
    of_scorer: Mapping[str, Any] | None = None
    """With metadata routing: all that the scorer has asked for."""


def is_splitter(cv: Any) -> bool:
    """Return whether ``cv`` names the rows of its folds."""
    return not isinstance(cv, str) and (hasattr(cv, "split") or hasattr(cv, "__iter__"))


def spread_folds(cv: Any) -> SpreadFolds:
    """Return the folds of a ``cv`` that is their number, a fraction or None."""
    if isinstance(cv, float) and 0.0 < cv < 1.0:
        return SpreadFolds(1, cv)
    if cv is None or (isinstance(cv, Integral) and 2 <= int(cv) <= MAX_FOLDS):
        return SpreadFolds(int(cv or N_FOLDS))
    raise ArgumentError(
        f"cv must be from 2 to {MAX_FOLDS} folds, or a fraction below 1. Got {cv!r:.80}. A splitter needs all rows on "
        "each rank, and neither time nor weights_are_counts. The arguments groups and time need no splitter."
    )


def folds_of_scikit_learn(cv: Any, arguments: FitArguments, has_classes: bool) -> Folds:
    """Return the folds that scikit-learn has for all rows."""
    from sklearn.model_selection import check_cv

    if not is_splitter(cv) and spread_folds(cv).n_folds == 1:
        return spread_folds(cv)
    features, targets, others = arguments.features, np.asarray(arguments.targets), dict(arguments.of_splitter)
    features = features if hasattr(features, "shape") else np.asarray(features)
    targets = targets.ravel() if targets.size == len(targets) else targets
    try:
        splits = check_cv(cv, targets, classifier=has_classes).split(features, targets, others.pop("groups"), **others)
        found = [(_numbers(train, len(targets)), _numbers(test, len(targets))) for train, test in splits]
    except (ValueError, IndexError) as error:
        raise ArgumentError(f"cv cannot divide the rows: {error}") from None
    if not found:
        raise ArgumentError("cv must give at least one split. Got none: a generator serves only one fit.")
    return ListedFolds(found, are_given=cv is not None)


def _numbers(rows: Any, n_rows: int) -> NDArray[np.intp]:
    """Return the sorted numbers of the rows of an index or a mask."""
    return np.sort(np.arange(n_rows)[np.asarray(rows) if len(rows) else slice(0)])
