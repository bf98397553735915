"""A column of numbers as categories: its bins, and their edges at the quantiles of all rows.

The edges come from counts of values, which merge exactly. A sample or a usual sketch depends on the order of the rows.
"""

import decimal
from collections.abc import Sequence
from functools import cached_property
from typing import Any, Literal, NamedTuple

import msgspec
import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.data.tables.columns import Column
from goco_mpi.linear.empty_bins import nearest_filled

MAX_VALUES = 1 << 14
"""Different values up to which quantiles are exact."""
MIN_DIGITS, MAX_DIGITS = 3, 17
MAX_DAYS = 3e6
"""Distance from 1970 up to which an edge is printed as a date."""


class Bins(msgspec.Struct, frozen=True, dict=True):
    """The bins of a column. Each includes its upper edge, and a last one may have the gaps.

    Attributes
    ----------
    name : str
    edges : tuple of float
        Ascending, without the infinite ones at both ends.
    has_gaps : bool
    is_feature : bool
        Whether the bins replace the number. Otherwise they are only part of a pair.
    rounding : {'never', 'float32', 'always'}
        The columns to which `rounded_edges` applies. After training on float32, float64 may hold the same numbers.
    empty : tuple of int
        The bins without rows. They keep their features, but no row sets these.
    values : tuple of float
        All values of a number that has lost its slope to a pair.

    Examples
    --------
    >>> bins = Bins("age", (18.0, 64.5), has_gaps=True, is_feature=True)
    >>> bins.as_column("number").words
    ('(-inf, 18]', '(18, 64.5]', '(64.5, inf)', '')
    >>> bins.positions(np.array([18.0, 19.0, 99.0, np.nan])).tolist()
    [0, 1, 2, 3]
    """

    name: str
    edges: tuple[float, ...]
    has_gaps: bool
    is_feature: bool
    rounding: Literal["never", "float32", "always"] = "never"
    empty: tuple[int, ...] = ()
    values: tuple[float, ...] = ()

    @cached_property
    def upper_edges(self) -> Array:
        """The edges by which `numpy.searchsorted` finds a bin. It sorts a gap behind all numbers."""
        return np.array([*self.edges, np.inf])

    @cached_property
    def rounded_edges(self) -> Array:
        """The `upper_edges` for float32, whose 0.3 is above 0.3. An exact number such as 0.5 passes no edge."""
        edges = self.upper_edges
        rounded = _single(edges)
        return np.where(_printed(rounded) == rounded, edges, np.maximum(edges, rounded))

    @cached_property
    def nearest(self) -> NDArray[np.intp]:
        """For each bin the nearest one with rows, and then the position of a gap: -1 if training had none."""
        places = np.arange(len(self.upper_edges))
        return np.append(nearest_filled(np.isin(places, self.empty, invert=True)), len(places) if self.has_gaps else -1)

    def intervals(self, numbers: NDArray[Any]) -> NDArray[np.intp]:
        """Return the bin in which each number lies, even if it is empty."""
        if self.rounding != "never" and numbers.dtype == np.float32:
            return np.searchsorted(self.rounded_edges, numbers)
        found = np.searchsorted(self.upper_edges, numbers)
        if self.rounding == "always":
            is_single = _single(numbers) == numbers
            found[is_single] = np.searchsorted(self.rounded_edges, numbers[is_single])
        return found

    def positions(self, numbers: NDArray[Any]) -> NDArray[np.intp]:
        """Return the `nearest` bin of each number."""
        return self.nearest.take(self.intervals(numbers))

    def n_unseen(self, numbers: NDArray[Any]) -> int:
        """Return how many numbers are not among the ``values``, or lie in an ``empty`` bin."""
        if not self.values:
            return int(np.isin(self.intervals(numbers), self.empty).sum()) if self.empty else 0
        known = np.array(self.values)
        if numbers.dtype == np.float32 or self.rounding == "always":
            numbers, known = _single(numbers), _single(known)
        return int(np.isin(numbers[~np.isnan(numbers)], known, invert=True).sum())

    def as_column(self, kind: str) -> Column:
        """Return the categorical column, given the kind of the numbers."""
        ends = [_date(edge) if kind == "date" else _number(edge) for edge in self.edges]
        words = [f"({low}, {high}]" for low, high in zip(["-inf", *ends], ends, strict=False)]
        words.append(f"({ends[-1] if ends else '-inf'}, inf)")
        if kind == "boolean" and self.edges == (0.0,):
            words = ["false", "true"]
        return Column(self.name, "category", words=(*words, *[""] * self.has_gaps))


def _single(numbers: NDArray[Any]) -> NDArray[np.float32]:
    with np.errstate(over="ignore"):
        return numbers.astype(np.float32)


def _printed(numbers: NDArray[Any]) -> Array:
    """Return the numbers that float32 holds exactly as their shortest decimals, and the others unchanged."""
    rounded = _single(numbers)
    return np.where(rounded == numbers, rounded.astype(str).astype(np.float64), numbers)


def _number(edge: float) -> str:
    return repr(edge).removesuffix(".0")


def _date(days: float) -> str:
    if abs(days) > MAX_DAYS:
        return _number(days)
    return str(np.datetime_as_string(np.datetime64(round(days * 864e5), "ms"), unit="auto"))


class ValueCounts(NamedTuple):
    """The different values of a column in ascending order, and the rows of each.

    Of more than `MAX_VALUES`, as few of the last bits are dropped as make them fit. A part of the rows never needs to
    drop more than all rows. So the result does not depend on their order, or on their division among the ranks.
    """

    values: Array
    counts: NDArray[np.int64]
    n_dropped: int = 0

    @classmethod
    def of(cls, numbers: NDArray[Any]) -> ValueCounts:
        """Return the counts of some numbers, without the gaps."""
        return cls.joined([cls(*np.unique(numbers[~np.isnan(numbers)] + 0.0, return_counts=True))])

    @classmethod
    def joined(cls, parts: Sequence[ValueCounts]) -> ValueCounts:
        """Return the counts of the rows of all parts."""
        values, counts = np.concatenate([one.values for one in parts]), np.concatenate([one.counts for one in parts])
        order, n_dropped = np.argsort(values, kind="stable"), max(one.n_dropped for one in parts)
        bits = values[order].astype(np.float64).view(np.int64)
        while True:
            values = (bits & -(1 << n_dropped)).view(np.float64) + 0.0
            is_new = np.append(True, values[1:] != values[:-1])[: len(values)]
            if np.count_nonzero(is_new) <= MAX_VALUES:
                return cls(values[is_new], np.add.reduceat(counts[order], np.flatnonzero(is_new)), n_dropped)
            n_dropped += 1

    def as_decimals(self) -> ValueCounts:
        """Return the counts of a float32 column with the values that it has as text."""
        return self if self.n_dropped else self.joined([self._replace(values=_printed(self.values))])

    def edges(self, n_bins: int) -> tuple[float, ...]:
        """Return the edges of at most so many bins with about equally many rows. Few values get a bin each.

        Examples
        --------
        >>> ValueCounts.of(np.arange(100) / 7).edges(4), ValueCounts.of(np.array([1.0, 1.0, 1.0, 5.0])).edges(2)
        ((3.43, 7.0, 10.6), (1.0,))
        """
        places = np.arange(len(self.values) - 1)
        if len(self.values) > n_bins:
            ends = self.counts.cumsum()
            rows = np.arange(1, n_bins) * (ends[-1] - 1) // n_bins
            places = np.unique(np.minimum(np.searchsorted(ends, rows, side="right"), places[-1]))
        return tuple(_shortest(*self.values[place : place + 2].tolist()) for place in places)


def _shortest(low: float, high: float) -> float:
    """Return a number with few digits that is at least ``low`` and below ``high``."""
    contexts = (decimal.Context(digits, decimal.ROUND_CEILING) for digits in range(MIN_DIGITS, MAX_DIGITS))
    return next((edge for context in contexts if (edge := float(context.create_decimal(repr(low)))) < high), low)
