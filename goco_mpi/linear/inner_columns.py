"""Let a new value of an *inner* column fall back on its *outer* ones: a pair on its two, a postcode on its region.

A *group* has some inner and some outer features that cover the same rows, such as a region and its postcodes. A number
can move from the inner ones to the outer ones without changing the output of any training row. A solver spreads the
effect of the region over both, but a new postcode gets only the outer part. So the outer features get all that they
can explain, by a regression of the inner coefficients on their groups. An inner feature is a *cell*.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.without_events import balanced, lacking, rounded_log

MAX_STEPS = 300
TOLERANCE = 1e-11
"""The relative gradient at which the regression ends. Known rows keep their outputs after any number of steps."""
POOLING_STEPS = 60
PRIOR_ROWS = 0.5
"""Rows of each outcome that a group gains, so that its effect is finite."""


class GroupFeatures(NamedTuple):
    """Features, each with one of its groups."""

    groups: NDArray[np.int32]
    features: NDArray[np.int32]
    n_groups: int

    def chosen(self, index: NDArray[np.bool_]) -> GroupFeatures:
        """Return some of them."""
        return GroupFeatures(self.groups[index], self.features[index], self.n_groups)

    def by_group(self, table: Array) -> Array:
        """Return for each group the sum of the rows of its features."""
        return np.array([np.bincount(self.groups, one[self.features], self.n_groups) for one in table.T], float).T

    def by_feature(self, table: Array, n_features: int) -> Array:
        """Return for each feature the sum of the rows of its groups."""
        return np.array([np.bincount(self.features, one[self.groups], n_features) for one in table.T], float).T


@dataclass(frozen=True, eq=False)
class Categories:
    """The training rows of the categories.

    Attributes
    ----------
    starts : sequence of int
        The first feature of each categorical column, and the end of the last one.
    sizes : ndarray of shape (n_features,)
    counts : ndarray of shape (n_features, n_outcomes), or None
        The rows of each outcome, if some coefficients are infinite; see `goco_mpi.linear.without_events`.
    is_regression : bool
    """

    starts: Sequence[int]
    sizes: Array
    counts: Array | None = None
    is_regression: bool = True


def with_effects_outside(table: Array, groups: NDArray[np.int32], known: Categories, intercept: bool) -> Array:
    """Return parameters with the same outputs for all training rows, whose inner columns have only what is their own.

    Parameters
    ----------
    table : ndarray of shape (n_features + 1, n_outputs)
        In the units of the data, with the intercept at the end.
    groups : ndarray of shape (3, n_members)
        For each member of a group: the place of the inner column, the group, and the feature. The innermost come first.
    known : Categories
    intercept : bool
        Whether the model has one. Otherwise the outer features also get the mean effect.

    Examples
    --------
    Features 0 and 1 are regions. The first has the postcodes 2 and 3, and the second has postcode 4.

    >>> groups = np.array([[1, 1, 1, 1, 1], [0, 1, 0, 0, 1], [0, 1, 2, 3, 4]])
    >>> table = np.array([[4.0], [-6.0], [1.0], [3.0], [-6.0], [50.0]])
    >>> with_effects_outside(table, groups, Categories([0, 2, 5], np.ones(5)), True).ravel().tolist()
    [6.0, -12.0, -1.0, 1.0, 0.0, 50.0]
    """
    found, n_features = table.copy(), len(table) - 1
    for place in dict.fromkeys(groups[0].tolist()):
        members = GroupFeatures(groups[1, groups[0] == place], groups[2, groups[0] == place], int(groups[1].max()) + 1)
        is_inner = (known.starts[place] <= members.features) & (members.features < known.starts[place + 1])
        inner, outer = members.chosen(is_inner), members.chosen(~is_inner)
        cells, n_outer = np.unique(inner.features), outer.by_group(np.ones((n_features, 1)))

        if (table[cells] == 0.0).any():
            level, moved = np.zeros(table.shape[1]), _beside_zeros(found[:-1], inner, known)
        else:
            before = outer.by_group(found[:-1]) / np.maximum(n_outer, 1.0)
            level, effects = _effects(found[:-1] + inner.by_feature(before, n_features), inner, cells, known)
            moved = effects - before

        if intercept:
            found[cells] -= level
            found[-1] += level
        elif n_outer.any():
            moved += level * len(cells) / np.count_nonzero(n_outer[inner.groups])
        moved = np.where(n_outer > 0.0, moved, 0.0)  # the bins of a number that keeps its slope are no features
        found[:-1] += outer.by_feature(moved, n_features) - inner.by_feature(moved, n_features)
    return found


def _beside_zeros(table: Array, inner: GroupFeatures, known: Categories) -> Array:
    """Return the numbers that move after an L1 penalty. It has found that the outer effects of an exact 0 are right."""
    weights = known.sizes
    if known.counts is not None:
        weights = np.where(lacking(known.counts, known.is_regression).any(axis=1), 0.0, weights)
    has_zero = inner.by_group(np.where(table == 0.0, 1.0, 0.0))[inner.groups] > 0.0
    return np.hstack(
        [_regression(one, inner.chosen(~stays), weights) for one, stays in zip(table.T, has_zero.T, strict=True)]
    )


def _effects(totals: Array, inner: GroupFeatures, cells: NDArray[np.int32], known: Categories) -> tuple[Array, Array]:
    """Return a level and an effect of each group, whose sums come close to the total coefficients of the cells."""
    if known.counts is None:
        level = np.average(totals[cells], axis=0, weights=known.sizes[cells])
        return level, np.hstack([_regression(one, inner, known.sizes) for one in (totals - level).T])

    # Some totals are infinite, and the finite ones alone have too many events. So the counts of all cells give the
    # effects. The finite totals differ from the counts by the other columns, and correct the effects for these.
    counts = np.zeros_like(known.counts)
    counts[cells] = known.counts[cells]
    if known.is_regression:
        counts[:, 0] = counts.sum(axis=1)  # a rate compares the events with all rows
    n_rows, has_one_output = counts.sum(axis=0), totals.shape[1] == 1
    totals = np.pad(totals, ((0, 0), (1, 0))) if has_one_output else totals
    level, effects, usual = rounded_log(n_rows), _pooled_effects(counts, inner, known.is_regression), n_rows.argmax()
    for outcome in np.delete(np.arange(len(n_rows)), usual):
        own, values = counts[:, [outcome, usual]], totals[:, outcome] - totals[:, usual]
        if not (is_finite := own.all(axis=1)).any():
            level[outcome] += np.average(values, weights=balanced(own))
            continue
        values[is_finite] -= rounded_log(own[is_finite, 0] / own[is_finite, 1])
        weights = np.where(is_finite, known.sizes, 0.0)
        level[outcome] += (mean := np.average(values, weights=weights))
        effects[:, [outcome]] += _regression(values - mean, inner, weights)
    if has_one_output:
        return np.diff(level), np.diff(effects)
    return level - level.mean(), effects - effects.mean(axis=1, keepdims=True)


def _pooled_effects(counts: Array, inner: GroupFeatures, is_regression: bool) -> Array:
    """Return the effects with which each group expects its counts, by iterative proportional fitting."""
    observed, effects = inner.by_group(counts) + PRIOR_ROWS, np.zeros((inner.n_groups, counts.shape[1]))
    n_links = np.bincount(inner.features).max()
    given = slice(1 if is_regression else None)  # the outcomes that add up to all rows
    n_rows, totals = counts[:, given].sum(axis=1, keepdims=True), counts.sum(axis=0)
    for _ in range(POOLING_STEPS):
        odds = totals * np.exp(inner.by_feature(effects, len(counts)))
        expected = inner.by_group(n_rows * odds / odds[:, given].sum(axis=1, keepdims=True))
        effects += np.log(observed / (expected + PRIOR_ROWS * np.exp(effects))) / n_links
    return rounded_log(np.exp(effects))


def _regression(values: Array, inner: GroupFeatures, weights: Array) -> Array:
    """Return a column with the smallest numbers for the groups whose sums come closest to the values.

    These are conjugate gradients. Those of scipy call BLAS, whose last bits depend on the processor, but all ranks of a
    fit must get the same model.
    """
    values, weights = values[:, None], weights[:, None]
    sizes = inner.by_group(weights)
    sizes[sizes == 0.0] = np.inf
    found, rest = np.zeros_like(sizes), inner.by_group(weights * values)
    direction = rest / sizes
    norm = np.sum(rest * direction)
    aim = TOLERANCE**2 * np.sum(inner.by_group(weights * values**2))
    for _ in range(MAX_STEPS):
        if not norm > aim:
            break
        change = inner.by_group(weights * inner.by_feature(direction, len(values)))
        length = norm / np.sum(direction * change)
        found += length * direction
        rest -= length * change
        before = norm
        norm = np.sum(rest**2 / sizes)
        direction = rest / sizes + norm / before * direction
    return found
