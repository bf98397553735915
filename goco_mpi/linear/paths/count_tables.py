"""Recognise a table of counts, which has one row for each *cell* of equal features and each of its outcomes.

A fold of whole rows would train on one outcome of a cell, and score another. Other weights, such as those of a survey,
must not be divided among folds: a fit would then be scored on its own rows.
"""

from collections.abc import Callable
from functools import cache
from typing import Literal

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.paths.folds import hashed, uniform
from goco_mpi.linear.problem import Problem, measure_columns
from goco_mpi.pieces.sums import Sum, Sums, agreed

Verdict = Literal["no", "perhaps", "yes"]

N_SAMPLED = 1 << 13
"""About so many rows are examined, in whole cells."""
CELL_STEPS = 2.0**38
"""Rows are in one cell if a random mean of their scaled features is equal to one part in this number."""
MAX_REPEATS = 10
"""Mean number of rows of a cell and outcome from which whole rows make good folds."""


def has_counts(problem: Problem, weights_of: Callable[[int], Array]) -> Sums[Verdict]:
    """Return whether the weights of the pieces count observations, in the unit in which the user has given them."""

    def kinds(piece: int) -> Array:
        own = weights_of(piece)
        own = own[:1] if len(own) and own.min() == own.max() else own  # as without weights
        own = own / problem.objective.unit_weight
        return np.array([(own.round() > 1.0).any(), not np.allclose(own, own.round(), 1e-12, 0.0)], np.float64)

    has_large, has_fractions = yield Sum("kinds of weights", kinds, 0.01)
    if not (has_large or has_fractions) or (rows := (yield from _sampled_rows(problem, weights_of))) is None:
        return "no"
    return (yield from agreed(_verdict(rows, are_whole=not has_fractions)))


def _sampled_rows(problem: Problem, weights_of: Callable[[int], Array]) -> Sums[Array | None]:
    """Return for the rows of some cells a hash of cell and target each, and the weight; None for huge cells."""
    columns = yield from measure_columns(problem)
    mixture = (uniform(hashed(columns.used, 0)) - 0.5) / np.sqrt(columns.squares * len(columns.used))

    @cache
    def sample(piece: int) -> Array:
        found, weights = problem.piece(piece, columns), weights_of(piece) / problem.objective.unit_weight
        cells = np.floor(CELL_STEPS * found.rows.matrix.times(found.own(mixture[:, None]))[:, 0])
        chosen = (uniform(hashed(cells.view(np.uint64), 0)) < N_SAMPLED / columns.n_rows) & (weights > 0.0)
        targets = hashed((problem.read(piece).targets[chosen].astype(np.float64) + 0.0).view(np.uint64), 0)
        return np.column_stack([cells[chosen], targets >> np.uint64(24), weights[chosen]])

    def term(piece: int) -> Array:
        table, own = np.zeros((sizes.sum(), 3)), sample(piece)[: sizes[piece]]  # another holder may have counted
        table[sizes[:piece].sum() :][: len(own)] = own
        return table.ravel()

    total = yield Sum("cell sizes", lambda piece: (np.arange(problem.n_pieces) == piece) * float(len(sample(piece))))
    sizes = yield from agreed(total.round().astype(np.int64))
    return (yield Sum("cells", term, 0.01)).reshape(-1, 3) if 1 < sizes.sum() <= 4 * N_SAMPLED else None


def _verdict(rows: Array, are_whole: bool) -> Verdict:
    """Take rows for counts if no cell has an outcome twice, although chance would lead to that."""
    hashes, weights = rows[:, :2].round(), rows[:, 2]
    (cells, targets), n_different = hashes.T, len(np.unique(hashes, axis=0))
    _, numbers, sizes = np.unique(cells, return_inverse=True, return_counts=True)
    in_shared_cells = np.average(sizes[numbers] > 1, weights=weights)
    of_targets = np.unique(targets, return_counts=True)[1]
    chance = of_targets @ (of_targets - 1) / (len(rows) * (len(rows) - 1))
    expected_repeats = chance * (sizes @ (sizes - 1)) / 2
    are_equal = np.allclose(weights, weights[0], atol=0.0)
    if in_shared_cells < 0.1 or expected_repeats < (0.5 if in_shared_cells > 0.9 else 4.0) or are_equal:
        return "no"
    if n_different == len(rows):
        return "yes" if are_whole else "perhaps"
    return "perhaps" if are_whole and len(rows) < MAX_REPEATS * n_different else "no"
