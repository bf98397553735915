"""The Hessian of a share, H = X' c X, which follows the outputs at which the curvatures c of its rows are set.

Far from the optimum, H comes from a sample of a large share. Then it is computed once from all rows. After that only
the rows that have moved are read, so that late rounds cost about one gradient.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.compute.vectors import Array
from goco_mpi.core.exact_goco.model import class_pairs, diagonal_of, diagonal_places
from goco_mpi.core.exact_goco.steps import Steps, in_waves
from goco_mpi.linear.objectives import Objective, WeightedRows
from goco_mpi.linear.objectives.gram import Index, gram, product_passes

ROWS_PER_COLUMN, MAX_FRACTION = 64, 1 / 3
"""Smallest sample of all shares together, and the largest part of the rows for which a sample pays."""
MAX_SAMPLES = 12
"""Number of samples after which none follows, as they may lack a direction that the steps need."""
MAX_FALL = 1e-6
"""Fall of an entry of the diagonal after which H is computed from all rows again, as its changes have cancelled."""


@dataclass(frozen=True, eq=False)
class Hessian:
    """The Hessian of one copy of a share.

    Attributes
    ----------
    blocks : ndarray
        As in `Model`.
    curved_at : sequence of ndarray
        For each part of the rows: the outputs at which their c are set.
    renewal : ndarray of shape (n_columns, n_outputs)
        The size of the last change of the diagonal. For a sample it is the whole diagonal.
    highest : ndarray like ``renewal``
        The largest diagonal since H was computed from all rows.
    n_samples : int
        Number of the samples so far, if H is from one; otherwise 0.
    work : float
        That of the last change, relative to a gradient.
    """

    blocks: Array
    curved_at: Sequence[Array]
    renewal: Array
    highest: Array
    n_samples: int = 0
    work: float = 0.0


def next_hessian(
    objective: Objective, parts: Sequence[WeightedRows], earlier: Hessian | None, at: Sequence[Array], fraction: float
) -> Steps[Hessian]:
    """Return the Hessian with the curvatures at these outputs. A ``fraction`` of the rows may suffice."""
    shape, n_rows = (objective.n_features, objective.n_outputs), max(sum(rows.n_rows for rows in parts), 1)
    moved = [np.flatnonzero(rows.weights) for rows in parts]
    if earlier is not None and not earlier.n_samples:
        moved = [_moved(*outputs) for outputs in zip(earlier.curved_at, at, strict=True)]
        change, work = yield from _blocks(objective, parts, moved, at, earlier.curved_at)
        blocks = earlier.blocks + change if work else earlier.blocks
        if ((diagonal := diagonal_of(blocks, *shape)) >= MAX_FALL * earlier.highest).all():
            renewal, highest = np.abs(diagonal_of(change, *shape)), np.maximum(earlier.highest, diagonal)
            return Hessian(blocks, at, renewal, highest, work=work / n_rows)
        moved = [np.flatnonzero(rows.weights) for rows in parts]
    elif fraction < 1.0 and (earlier is None or earlier.n_samples < MAX_SAMPLES):
        blocks, work = yield from _blocks(objective, parts, moved, at, fraction=fraction)
        diagonal, n_samples = diagonal_of(blocks, *shape), 1 if earlier is None else earlier.n_samples + 1
        return Hessian(blocks, at, diagonal, diagonal, n_samples, work / n_rows)
    blocks, work = yield from _blocks(objective, parts, moved, at)
    diagonal = diagonal_of(blocks, *shape)
    return Hessian(blocks, at, 0.0 * diagonal if objective.quadratic else diagonal, diagonal, work=work / n_rows)


def _moved(before: Array, after: Array) -> Index:
    return np.empty(0, np.intp) if before is after else np.flatnonzero((before != after).any(axis=1))


def sample_fraction(objective: Objective, parts: Sequence[WeightedRows], n_shares: int) -> float:
    """Return the part of the rows for a sample: enough for the columns, and as many as cost one gradient."""
    n_rows = sum(rows.n_rows for rows in parts)
    if objective.quadratic or not n_rows:
        return 1.0
    whole = len(class_pairs(objective.n_outputs)) * _passes(objective, parts[0])
    fraction = max(ROWS_PER_COLUMN * objective.n_features / (n_shares * n_rows), 1.0 / whole)
    return fraction if fraction <= MAX_FRACTION else 1.0


def _passes(objective: Objective, rows: WeightedRows) -> float:
    return product_passes(rows.features.size / rows.n_rows, objective.n_features, objective.n_outputs)


def _blocks(
    objective: Objective,
    parts: Sequence[WeightedRows],
    moved: Sequence[Index],
    at: Sequence[Array],
    before: Sequence[Array] | None = None,
    fraction: float = 1.0,
) -> Steps[tuple[Array, float]]:
    """Return the blocks of the ``moved`` rows, minus those at the outputs ``before``, and the work in rows."""
    size = objective.n_features
    total, works = np.zeros((len(class_pairs(objective.n_outputs)), size * (size + 1) // 2)), [0.0]

    def of_part(place: int) -> tuple[Array, float]:
        rows, own = parts[place], moved[place]
        weights = _curvatures(objective, rows, own, at[place])
        if before is not None:
            weights -= _curvatures(objective, rows, own, before[place])
        weights = weights[:1] if (weights == weights[0]).all() else weights  # at first all classes are alike
        work = len(weights) * len(own) * fraction * _passes(objective, rows)
        if fraction == 1.0:
            return _products(rows, size, own, weights), work
        return _sampled_products(rows, size, own, weights, fraction), work + rows.n_rows / 2

    def add(place: int, found: tuple[Array, float]) -> None:
        np.add(total, found[0], out=total)
        works.append(found[1])

    yield from in_waves(of_part, [place for place, own in enumerate(moved) if len(own)], add)
    return total, sum(works)


def _curvatures(objective: Objective, rows: WeightedRows, chosen: Index, at: Array) -> Array:
    """Return the weights of some rows in each block, shape (n_pairs, n_chosen)."""
    targets, weights, units = rows.targets[chosen], rows.weights[chosen], np.eye(objective.n_outputs)
    if len(units) == 1:
        return (weights * objective.curvatures(0.0 * targets if objective.quadratic else at[chosen, 0], targets))[None]
    between = (objective.curvature_products(at[chosen], targets, units[k])[:, :k].T for k in range(1, len(units)))
    return -weights * np.vstack(list(between))


def _products(rows: WeightedRows, size: int, chosen: Index, weights: Array) -> Array:
    """Return a block for each row of ``weights``, which may be negative."""
    blocks, columns = np.zeros((len(weights), size * (size + 1) // 2)), np.arange(size)
    for block, own in zip(blocks, weights, strict=True):
        for sign in (1.0, -1.0):
            if len(places := np.flatnonzero(sign * own > 0.0)):
                block += sign * gram(rows.matrix, columns, chosen[places], sign * own[places])
    return blocks


def _sampled_products(rows: WeightedRows, size: int, chosen: Index, weights: Array, fraction: float) -> Array:
    """Return `_products` from a sample. Their diagonal is at least the true one, as a sample misses rare columns."""
    sample = np.flatnonzero(stream(0, Purpose.SAMPLE, len(chosen)).random(len(chosen)) < fraction)
    blocks = _products(rows, size, chosen[sample], weights[:, sample] / fraction)
    of_all, places = np.zeros((rows.n_rows, len(weights))), diagonal_places(size)[rows.matrix.columns]
    of_all[chosen] = weights.T
    blocks[:, places] = np.maximum(blocks[:, places], rows.matrix.pull_back(of_all, (2,))[0].T)
    return blocks
