"""The area under the ROC curve (AUC) of any number of rows, in bounded memory.

The AUC of a class is the chance that one of its rows has a higher score than a row of another class. A tie counts half.
It only depends on the order of the scores, so that they are summed up by their quantiles, and not in bins of a fixed
width. A summary is exact until a class has more different scores than it keeps.

References
----------
Munro & Paterson, "Selection and sorting with limited storage", Theoretical Computer Science 12, 1980.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array

MAX_QUANTILES, MAX_POINTS = 1 << 17, 1 << 20
"""Scores that one level of a summary keeps of each class, and of all classes."""


class Points(NamedTuple):
    """Scores with their classes and their weights, which are above 0."""

    classes: NDArray[np.intp]
    scores: Array
    weights: Array


class Quantiles:
    """A summary of the scores of each class. The same points in the same order give the same summary.

    Level k stands for 2^k batches of points. Two summaries of one level are joined, and thinned out to one of the
    next. So the memory and the error grow with the logarithm of the number of rows.
    """

    def __init__(self, n_classes: int) -> None:
        self._n_classes, self._n_kept = n_classes, max(2, min(MAX_QUANTILES, MAX_POINTS // n_classes))
        self._batch: list[Points] = []
        self._n_in_batch = 0
        self._levels: dict[int, Points] = {}
        self._moved = np.zeros(n_classes)

    def add(self, points: Points) -> None:
        """Take some more points."""
        self._batch.append(points)
        self._n_in_batch += len(points.scores)
        if self._n_in_batch < 2 * self._n_kept * self._n_classes:
            return
        level, carried = 0, self._thinned(self._joined(self._batch))
        while level in self._levels:
            level, carried = level + 1, self._thinned(self._joined([self._levels.pop(level), carried]))
        self._levels[level], self._batch, self._n_in_batch = carried, [], 0

    def ranking(self) -> Ranking:
        """Return the summary of all points so far. There must be some."""
        return Ranking(self._joined([*self._levels.values(), *self._batch]), self._moved)

    def _joined(self, parts: Sequence[Points]) -> Points:
        """Return the different points in order of class and score."""
        classes, scores, weights = map(np.concatenate, zip(*parts, strict=True))
        order = np.argsort(scores)
        order = order[np.argsort(classes.astype(np.min_scalar_type(self._n_classes - 1))[order], kind="stable")]
        classes, scores = classes[order], scores[order]
        firsts = np.flatnonzero(np.append(True, (scores[1:] != scores[:-1]) | (classes[1:] != classes[:-1])))
        return Points(classes[firsts], scores[firsts], np.add.reduceat(weights[order], firsts))

    def _thinned(self, points: Points) -> Points:
        """Replace the points of large classes by their quantiles. The weight below any score moves by half a step."""
        ends, weights = np.searchsorted(points.classes, np.arange(self._n_classes + 1)), points.weights
        for number in np.flatnonzero(np.diff(ends) > self._n_kept):
            own = weights[ends[number] : ends[number + 1]]
            below = np.cumsum(own)
            step = below[-1] / self._n_kept
            own[:] = step * np.diff(np.rint(below / step), prepend=0.0)
            self._moved[number] += 0.5 * step
        kept = weights > 0.0
        return Points(points.classes[kept], points.scores[kept], weights[kept])


class Ranking:
    """The distribution of the scores of each class.

    Attributes
    ----------
    points : Points
    errors : ndarray of shape (n_classes,)
        For each class, a bound for the error of `above`.
    """

    def __init__(self, points: Points, moved: Array) -> None:
        totals = np.bincount(points.classes, points.weights, len(moved))
        self.points, self.errors = points, moved / np.where(totals > 0.0, totals, 1.0)
        # Complex numbers are ordered by their real part first, so that one search serves all classes.
        self._keys = np.append(points.classes + 1j * points.scores, len(moved))
        self._below = np.append(0.0, np.cumsum(np.append(points.weights / totals[points.classes], 0.0)))
        self._ends = np.searchsorted(points.classes, np.arange(len(moved)), side="right")

    def above(self, classes: NDArray[np.intp], scores: Array) -> Array:
        """Return the part of the weight of a class above a finite score, and half of that at it. Arrays broadcast."""
        keys = classes + 1j * scores
        places = np.searchsorted(self._keys, keys)
        below = 0.5 * (self._below[places] + self._below[places + (self._keys[places] == keys)])
        return np.asarray(self._below[self._ends[classes]] - below).clip(0.0, 1.0)  # the sums are rounded

    def auc_of_two(self) -> float:
        """Return the AUC of class 1 against class 0, which must both have points.

        Examples
        --------
        >>> summary = Quantiles(2)
        >>> summary.add(Points(np.array([0, 1, 0, 1]), np.array([0.1, 0.4, 0.4, 0.8]), np.ones(4)))
        >>> summary.ranking().auc_of_two()
        0.875
        """
        scores, weights = self.points.scores[: self._ends[0]], self.points.weights[: self._ends[0]]
        return float(np.average(self.above(np.ones(1, np.intp), scores), weights=weights))
