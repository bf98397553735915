"""The coefficients of a model relative to a *base* category of each column, with their standard errors.

A column has a coefficient for each category, so that only their differences have a meaning. A *move* subtracts one
coefficient from a group, and adds it to one that all rows of the group have too. It changes no output of a known row.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.data.tasks import notify
from goco_mpi.errors import InputError
from goco_mpi.linear.covariance import ROUNDING, Covariance

if TYPE_CHECKING:
    from goco_mpi.data.tables.encoding import Encoding

Move = tuple[Any, int, Any]
"""The index of a group of features, its base, and the index of those that get the coefficient of the base."""
INTERCEPT = -1
UNCERTAINTY = ("standard_error", "lower", "upper")
"""The titles of the columns of `Contrasts.uncertainty`."""
MIN_ROWS = 10
"""Rows of a base below which its robust variance is far too small. That variance is part of every contrast."""


class Contrasts(NamedTuple):
    """A row for each feature, and a last one for the intercept.

    Attributes
    ----------
    table : ndarray of shape (n_features + 1, n_outputs)
    bases : list of int
        The features that are the base of their column.
    uncertainty : ndarray of shape (n_features + 1, 3), or None
        The standard error, and the two ends of the interval. A base has zeros, and a contrast without an estimate NaN.
    notices : sequence of str
        About bases with too few rows.
    """

    table: Array
    bases: list[int]
    uncertainty: Array | None
    notices: Sequence[str] = ()


def contrasts(model: Any, named: Sequence[str], has_intercept: bool, option: str) -> Contrasts:
    """Return the coefficients with the ``named`` bases, such as ``city=Rome``. With errors, each column gets a base.

    Raises
    ------
    InputError
        If a name does not fit. The message names the ``option``.
    """
    encoding: Encoding | None = getattr(model, "encoding_", None)
    covariance: Covariance | None = getattr(model, "_covariance", None)
    bases = named_bases(encoding, named, has_intercept, option) if named else {}
    moves: list[Move] = []
    notices: list[str] = []
    if encoding is not None and covariance is not None:
        bases, notices = bases_with_errors(encoding, covariance, bases)
        moves += _moves_of_pairs(encoding, bases)
    if encoding is not None and bases:
        columns = list(map(slice, encoding.starts, encoding.starts[1:], strict=False))
        if not has_intercept:  # the first column takes its place
            del bases[0]
        moves += [(columns[place], base, INTERCEPT if has_intercept else columns[0]) for place, base in bases.items()]
    return mapped(model, partial(_moved, moves=moves), bases, notices)


def mapped(model: Any, move: Callable[[Array], Array], bases: dict[int, int], notices: list[str]) -> Contrasts:
    """Return the result of a linear map, which may overwrite the table of coefficients that it gets."""
    coefficients = np.atleast_2d(model.coef_.toarray() if hasattr(model.coef_, "toarray") else model.coef_)
    table = np.vstack([coefficients.T, np.broadcast_to(model.intercept_, len(coefficients))], dtype=np.float64)
    applied = np.append(model.encoding_.stand_ins(), INTERCEPT) if hasattr(model, "encoding_") else slice(None)
    table = move(table[applied])[applied]
    if (covariance := getattr(model, "_covariance", None)) is None:
        return Contrasts(table, [*bases.values()], None)
    errors = covariance.mapped(move(np.eye(len(table)))).errors()
    margins = covariance.quantile() * errors
    uncertainty = np.column_stack([errors, table[:, 0] - margins, table[:, 0] + margins])
    return Contrasts(table, [*bases.values()], uncertainty, notices)


def columns_of(model: Any, named: Sequence[str]) -> dict[str, NDArray[Any]]:
    """Return the `contrasts` of a model with errors as named columns, which begin with the intercept."""
    has_intercept = bool(model._covariance.sizes[INTERCEPT])
    table, _, uncertainty, notices = contrasts(model, named, has_intercept, "base")
    for notice in notices:
        notify(notice)
    names = getattr(model, "feature_names_in_", [f"feature {place}" for place in range(len(table) - 1)])
    names = model.encoding_.feature_names() if hasattr(model, "encoding_") else names
    columns = {"name": np.array([*names, "intercept"], object), "coefficient": table[:, 0]}
    columns |= zip(UNCERTAINTY, cast("Array", uncertainty).T, strict=True)
    return {title: column[np.arange(-has_intercept, len(names))] for title, column in columns.items()}


def named_bases(encoding: Encoding | None, named: Sequence[str], has_intercept: bool, option: str) -> dict[int, int]:
    """Return the base of some categorical columns, by their place among these."""
    starts, found = [0] if encoding is None else encoding.starts, dict[int, int]()
    names = np.array([] if encoding is None else encoding.feature_names()[starts[0] :], object)
    for name in named:
        features = starts[0] + np.flatnonzero(names == name)
        places = np.searchsorted(starts, features, side="right") - 1
        if len(features) != 1 or not has_intercept or places[0] in found:
            example = "".join(f", such as {one!r}" for one in names[:1])
            rule = f"needs {'a model with an intercept, and ' * (not has_intercept)}at most one category of each column"
            raise InputError(f"{option} {rule}{example}. Got {name!r}.")
        found[int(places[0])] = int(features[0])
    return found


def bases_with_errors(
    encoding: Encoding, covariance: Covariance, named: dict[int, int]
) -> tuple[dict[int, int], list[str]]:
    """Return the bases of a model with standard errors, and the notices about them."""
    first, usual = _usual_bases(encoding, covariance)
    replaced = {first[place]: base for place, base in usual.items() if base != first[place] and place not in named}
    return usual | named, list(_notices(encoding, covariance.category_sizes, replaced, usual | named))


def _usual_bases(encoding: Encoding, covariance: Covariance) -> tuple[dict[int, int], dict[int, int]]:
    """Return for each column the first category with which the most contrasts have an estimate, and its usual base.

    That is the same, or if it has too few rows, the most frequent one that can be compared with as many categories.
    A pair has no base of its own if one of its columns is a feature.
    """
    marks = covariance.null @ np.cos(np.arange(covariance.null.shape[1]))  # equal if a difference has an estimate
    features, found = {column.name for column in encoding.categorical}, {}
    frequent = {}
    nested = {pair.name for pair in encoding.pairs if features.intersection(pair.names)}
    for place, (column, start) in enumerate(zip(encoding.categorical, encoding.starts, strict=False)):
        if column.name in nested:
            continue
        own, sizes = (one[start : start + column.width] for one in (marks, covariance.sizes))
        merits = (np.abs(own[:, None] - own) <= ROUNDING * (sizes[:, None] + sizes)).sum(axis=1) * 2
        comparable = start + np.flatnonzero(merits == merits.max())
        for pair in (pair for pair in encoding.pairs if column.name in pair.names):
            merits += 2 * np.bincount(pair.parts()[pair.names.index(column.name)], minlength=column.width)
        found[place] = start + int(np.argmax(merits + np.array(list(map(bool, column.words)))))  # rather no gap
        if (rows := covariance.category_sizes) is not None and _is_rare(rows[found[place]], rows[comparable]):
            frequent[place] = int(comparable[rows[comparable].argmax()])
    return found, found | frequent


def _is_rare(n_rows: float, others: Array) -> bool:
    """Return whether a base has too few rows, where another one would have far more."""
    return round(n_rows) < MIN_ROWS and 2 * round(n_rows) <= round(others.max())


def _notices(encoding: Encoding, rows: Array | None, replaced: dict[int, int], bases: dict[int, int]) -> Iterator[str]:
    """Yield the notices about the bases that were replaced, and about a rare combination of two bases."""
    if rows is None:
        return
    names, starts = encoding.feature_names(), encoding.starts
    for first, base in replaced.items():
        yield f"{names[first]!r} has too few rows ({rows[first]:.0f}) for valid errors. The base is {names[base]!r}."
    positions = {encoding.categorical[place].name: base - starts[place] for place, base in bases.items()}
    for place, pair in enumerate(encoding.pairs, len(encoding.categorical) - len(encoding.pairs)):
        of_first, of_second = (own == positions.get(name) for name, own in zip(pair.names, pair.parts(), strict=True))
        for cell in (starts[place] + np.flatnonzero(of_first & of_second)).tolist():
            if _is_rare(rows[cell], own := rows[starts[place] : starts[place + 1]]):
                yield (
                    f"{names[cell]!r} joins two bases, and has too few rows ({rows[cell]:.0f}) for valid errors. "
                    f"Name other bases, such as those of {names[starts[place] + int(own.argmax())]!r}."
                )


def _moves_of_pairs(encoding: Encoding, bases: dict[int, int]) -> Iterator[Move]:
    """Yield the moves after which a combination with a base has 0. The others are then differences of differences."""
    places, starts = {column.name: place for place, column in enumerate(encoding.categorical)}, encoding.starts
    for pair in encoding.pairs:
        start, parts = starts[places[pair.name]], dict(zip(pair.names, pair.parts(), strict=True))
        for name, other in (pair.names, pair.names[::-1]):
            if name not in places:
                continue
            base = (
                bases[places[other]] - starts[places[other]] if other in places else np.bincount(parts[other]).argmax()
            )
            for cell in np.flatnonzero(parts[other] == base).tolist():
                value = parts[name][cell]
                yield start + np.flatnonzero(parts[name] == value), start + cell, starts[places[name]] + value


def _moved(table: Array, moves: Sequence[Move]) -> Array:
    for group, base, receivers in moves:
        level = table[base].copy()
        table[group] -= level
        table[receivers] += level
    return table
