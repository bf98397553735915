"""Let a new value of an *inner* column fall back on its *outer* ones: a pair on its two, a postcode on its region.

A *group* has some inner and some outer features that cover the same rows, such as a region and its postcodes. A number
can move from the inner ones to the outer ones without changing the output of any training row. A solver spreads the
effect of the region over both, but a new postcode gets only the outer part. So the outer features get all that they
can explain, by a regression of the inner coefficients on their groups.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array

MAX_STEPS = 300
TOLERANCE = 1e-11
"""The relative gradient at which the regression ends. Known rows keep their outputs after any number of steps."""


class Members(NamedTuple):
    """Features, each with one of its groups."""

    groups: NDArray[np.int32]
    features: NDArray[np.int32]

    def chosen(self, index: NDArray[np.bool_]) -> Members:
        """Return some of them."""
        return Members(self.groups[index], self.features[index])

    def by_group(self, of_features: Array, n_groups: int) -> Array:
        """Return for each group the sum over its features."""
        return np.bincount(self.groups, of_features[self.features], n_groups).astype(np.float64)

    def by_feature(self, of_groups: Array, n_features: int) -> Array:
        """Return for each feature the sum over its groups."""
        return np.bincount(self.features, of_groups[self.groups], n_features).astype(np.float64)


def with_effects_outside(
    table: Array, groups: NDArray[np.int32], starts: Sequence[int], weights: Array, guesses: Array, intercept: bool
) -> Array:
    """Return parameters with the same outputs for all training rows, whose inner columns have only what is their own.

    Parameters
    ----------
    table : ndarray of shape (n_features + 1, n_outputs)
        In the units of the data, with the intercept at the end.
    groups : ndarray of shape (3, n_members)
        For each member of a group: the place of the inner column, the group, and the feature. The innermost come first.
    starts : sequence of int
        The first feature of each categorical column, and the end of the last one.
    weights : ndarray of shape (n_features,)
        Those of the regression; 0 for an infinite coefficient.
    guesses : ndarray of shape (n_features, n_outputs)
        The effects that outer features get if the regression does not determine them.
    intercept : bool
        Whether the model has one.

    Examples
    --------
    Features 0 and 1 are regions. The first has the postcodes 2 and 3, and the second has postcode 4.

    >>> groups = np.array([[1, 1, 1, 1, 1], [0, 1, 0, 0, 1], [0, 1, 2, 3, 4]])
    >>> table = np.array([[4.0], [-6.0], [1.0], [3.0], [-6.0], [50.0]])
    >>> with_effects_outside(table, groups, [0, 2, 5], np.ones(5), np.zeros((5, 1)), True).ravel().tolist()
    [6.0, -12.0, -1.0, 1.0, 0.0, 50.0]
    """
    found = table.copy()
    for place in dict.fromkeys(groups[0].tolist()):
        members = Members(*groups[1:, groups[0] == place])
        is_inner = (starts[place] <= members.features) & (members.features < starts[place + 1])
        for given, values, guess in zip(table.T, found.T, guesses.T, strict=True):
            # An L1 penalty has found that the outer columns of an exact 0 are right. Its groups stay as they are.
            moves = ~np.isin(members.groups, members.groups[is_inner & (given[members.features] == 0.0)])
            if moves.any():
                inner, outer = members.chosen(moves & is_inner), members.chosen(moves & ~is_inner)
                _move_outside(values, inner, outer, weights, guess, to_intercept=intercept and bool(moves.all()))
    return found


def _move_outside(
    params: Array, inner: Members, outer: Members, weights: Array, guess: Array, to_intercept: bool
) -> None:
    """Change the parameters of one output in place. The mean effect goes ``to_intercept``, or to the outer features."""
    values, n_groups = params[:-1], int(inner.groups.max()) + 1
    n_outer = np.bincount(outer.groups, minlength=n_groups)
    can_move = n_outer > 0  # the bins of a number that keeps its slope are no features

    def move(amounts: Array) -> None:
        amounts = np.where(can_move, amounts, 0.0)
        values[:] += outer.by_feature(amounts, len(values)) - inner.by_feature(amounts, len(values))

    move(outer.by_group(guess - values, n_groups) / np.maximum(n_outer, 1))
    cells = np.unique(inner.features)
    if not weights[cells].any():
        return
    mean = np.average(values[cells], weights=weights[cells])
    if to_intercept:
        values[cells] -= mean
        params[-1] += mean
    elif can_move.any():
        move(mean * len(cells) / np.count_nonzero(can_move[inner.groups]))
    move(_regression(values, inner, weights, n_groups))


def _regression(values: Array, inner: Members, weights: Array, n_groups: int) -> Array:
    """Return the smallest numbers for the groups whose sums come closest to the values, by conjugate gradients.

    Scipy's solvers call BLAS, whose last bits depend on the processor. All ranks of a fit must get the same model.
    """
    sizes = inner.by_group(weights, n_groups)
    sizes[sizes == 0.0] = np.inf
    found, rest = np.zeros(n_groups), inner.by_group(weights * values, n_groups)
    direction = rest / sizes
    norm = np.sum(rest * direction)
    aim = TOLERANCE**2 * np.sum(inner.by_group(weights * values**2, n_groups))
    for _ in range(MAX_STEPS):
        if not norm > aim:
            break
        change = inner.by_group(weights * inner.by_feature(direction, len(values)), n_groups)
        length = norm / np.sum(direction * change)
        found += length * direction
        rest -= length * change
        before = norm
        norm = np.sum(rest**2 / sizes)
        direction = rest / sizes + norm / before * direction
    return found
