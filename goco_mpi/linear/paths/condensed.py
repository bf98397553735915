"""Replace the rows of a least-squares problem by a few with the same loss, so that a path reads the data only once.

The loss depends only on the weight, the means and the covariance of features and target. Two rows on either side of the
means for each eigenvector have the same ones. Directions of tiny variance are lost, which a score does not notice.
"""

import functools
from dataclasses import dataclass

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.objectives.gram import gram, symmetric
from goco_mpi.linear.problem import Problem, measure_columns
from goco_mpi.pieces.sums import Sum, Sums, agreed

MAX_COLUMNS, MIN_GAIN = 512, 8
"""Condensing pays up to so many columns, and if the data have this many times the entries of the few rows."""
NOISE = 1e-13
"""Eigenvalue of the correlations, relative to the largest, that may be a rounding error."""


@dataclass(frozen=True, eq=False)
class Condensed:
    """The rows ``means + deviations`` and ``means - deviations``, with the target last. They share the ``weight``."""

    weight: float
    means: Array
    deviations: Array

    def problem(self, original: Problem) -> Problem:
        """Return the problem whose pieces are parts of these rows."""
        table = self.means + np.vstack([self.deviations, -self.deviations])

        def rows(piece: int) -> WeightedRows:
            own = table[piece :: original.n_pieces]
            return WeightedRows(own[:, :-1].copy(), own[:, -1].copy(), np.full(len(own), self.weight / len(table)))

        return original.with_rows(functools.cache(rows))


def condensed(problem: Problem) -> Sums[Condensed | None]:
    """Return the few rows; None for another loss, or if they would save little."""
    n_all = problem.objective.n_features
    if not problem.objective.quadratic or n_all > MAX_COLUMNS:
        return None
    columns = yield from measure_columns(problem)
    if not len(columns.used) or columns.n_entries < MIN_GAIN * 2 * n_all**2:
        return None
    n = len(columns.used)

    def term(piece: int) -> Array:
        found = problem.piece(piece, columns)
        rows, weighted = found.rows, found.rows.weights * found.rows.targets
        with_target = np.zeros(n_all)
        with_target[rows.matrix.columns] = rows.matrix.pull_back(weighted[:, None])[0, :, 0]
        products = gram(rows.matrix, columns.used, np.arange(rows.n_rows), np.ascontiguousarray(rows.weights))
        return np.concatenate([products, with_target[columns.used], [weighted @ rows.targets]])

    products = symmetric((yield Sum("covariance", term, 2.0 + n / 16)), n + 1) / columns.weight
    centres = products[n - 1].copy() if columns.has_intercept else np.zeros(n + 1)
    varying = np.delete(np.arange(n + 1), [n - 1] * columns.has_intercept)
    covariance = (products - np.outer(centres, centres))[np.ix_(varying, varying)]
    sizes = np.sqrt(np.where(covariance.diagonal() > 0.0, covariance.diagonal(), 1.0))
    values, vectors = np.linalg.eigh(np.nan_to_num(covariance / np.outer(sizes, sizes)))
    values[values < NOISE * values[-1]] = 0.0

    places = np.append(columns.used, n_all)
    means, deviations = np.zeros(n_all + 1), np.zeros((len(values), n_all + 1))
    means[places] = centres + np.append(
        np.zeros(n) if columns.shift is None else columns.shift[columns.used], columns.target_shift
    )
    means[n_all - 1] = 1.0 if columns.has_intercept else 0.0
    deviations[:, places[varying]] = (vectors * np.sqrt(len(values) * np.abs(values))).T * sizes
    return (yield from agreed(Condensed(columns.weight, means, deviations)))
