"""Compute the model of a share: expand the loss of each row at an output, and add up the Taylor polynomials.

    eta <- eta + clip(X x - eta, reach)      the polynomial of a row stays near the outputs that it has had
    c <- l''(eta), and H = X' c X changes    only in the rows that have moved by over `KEEP` since their c was set

The limit on each row takes the place of a line search, which would need all ranks. Later rounds renew few rows, and
cost about one gradient.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple, TypeVar

import numpy as np

from goco_mpi.core import threads
from goco_mpi.core.objectives import Objective, WeightedRows
from goco_mpi.core.objectives.features import nbytes
from goco_mpi.core.objectives.gram import gram, product_passes
from goco_mpi.core.objectives.passes import GradientPass
from goco_mpi.core.problem import MAX_OFFSET, column_sums
from goco_mpi.core.share_models.model import Laggard, Model, Point, class_pairs, diagonal_of
from goco_mpi.core.vectors import Array

T = TypeVar("T")
U = TypeVar("U")
Steps = Generator[None, None, T]
"""A computation that yields whenever its rank may look for messages."""

KEEP = 0.25
PART_BYTES, PART_PER_HESSIAN = 4 << 20, 8
"""Size of the rows that a thread takes between two looks for messages; at least so many times the size of H."""
MAX_FALL = 1e-6
"""Fall of an entry of the diagonal of H after which H is computed from all rows, as its changes have cancelled."""
FAR = 1e200
"""The distance of a row whose loss overflows at the point."""


@dataclass(frozen=True, eq=False)
class Expansion:
    """The state of one copy of a share. It never changes, so that an unfinished computation leaves no trace.

    Attributes
    ----------
    parts : sequence of WeightedRows
        The rows, with the ``shift``.
    shift : ndarray of shape (n_columns,)
    outputs, curved_at : sequence of ndarray
        For the rows of each part: eta, and the outputs at which their c was set.
    blocks : ndarray or None
        H, as in `Model`; None before the first model.
    highest : ndarray of shape (n_columns, n_outputs) or 0
        The largest diagonal since H was computed from all rows.
    """

    parts: Sequence[WeightedRows]
    shift: Array
    outputs: Sequence[Array]
    curved_at: Sequence[Array]
    blocks: Array | None = None
    highest: Array | float = 0.0


class _Terms(NamedTuple):
    """The result of a pass over one part."""

    outputs: Array
    curved_at: Array
    loss: float
    distance: float
    gradient: Array
    slope: Array


def first_expansion(objective: Objective, shards: Sequence[WeightedRows], has_intercept: bool) -> Steps[Expansion]:
    """Return the rows of a share in parts, expanded at the outputs that their targets suggest."""
    n_columns = objective.n_features
    part_bytes = max(PART_BYTES, PART_PER_HESSIAN * 4 * len(class_pairs(objective.n_outputs)) * n_columns**2)
    parts = []
    for rows in shards:
        length = math.ceil(rows.n_rows / max(math.ceil(nbytes(rows.features) / part_bytes), 1))
        parts += [rows.part(slice(start, start + length)) for start in range(0, rows.n_rows, max(length, 1))]
    parts = [rows for rows in parts if rows.weights.any()]
    shift = (yield from _shift(parts, n_columns)) if has_intercept and parts else np.zeros(n_columns)
    if shift.any():
        parts = [replace(rows, shift=shift[: rows.features.shape[1]]) for rows in parts]
    outputs = [np.empty(0) if objective.quadratic else objective.first_outputs(rows.targets) for rows in parts]
    return Expansion(parts, shift, outputs, outputs)


def _shift(parts: Sequence[WeightedRows], n_columns: int) -> Steps[Array]:
    """Return one of its values for each column whose mean is far larger than its deviation, and 0 for the others."""
    sums = np.zeros((2, n_columns))

    def add(rows: WeightedRows, found: Array) -> None:
        sums[:, rows.matrix.columns] += found

    yield from _each(column_sums, parts, add)
    means, squares = sums / sum(float(rows.weights.sum()) for rows in parts)
    rows = max(parts, key=lambda rows: rows.weights.max())
    row = rows.features[[int(rows.weights.argmax())]]
    values = np.zeros(n_columns)
    values[: row.shape[1]] = (row if isinstance(row, np.ndarray) else row.toarray())[0]
    values[-1] = 0.0
    return np.where(means**2 * (1.0 + MAX_OFFSET**-2) > squares, values, 0.0)


def expand(
    objective: Objective, earlier: Expansion, point: Point, reach: float
) -> Steps[tuple[Expansion, Model, float]]:
    """Return the expansion within ``reach`` of an earlier one, its model, and the work relative to a gradient."""
    anchor, places = point.for_shift(earlier.shift), range(len(earlier.parts))
    terms: list[_Terms] = []

    def of_part(place: int) -> _Terms:
        before = earlier.outputs[place], earlier.curved_at[place]
        return _terms(objective, earlier.parts[place], anchor.table, *before, reach)

    yield from _each(of_part, places, lambda _, found: terms.append(found))
    later = replace(earlier, outputs=[own.outputs for own in terms], curved_at=[own.curved_at for own in terms])
    later, work = yield from _with_hessian(objective, earlier, later)
    assert later.blocks is not None
    zeros, distance = np.zeros(anchor.table.shape), sum(own.distance for own in terms)
    changes = later.blocks if earlier.blocks is None else later.blocks - earlier.blocks
    model = Model(
        stamp=0.0,
        n_shares=1.0,
        weight=sum(float(rows.weights.sum()) for rows in later.parts),
        loss=sum(own.loss for own in terms),
        distance=distance,
        laggard=Laggard(distance, 0.0, 0.0),
        anchor=anchor,
        gradient=sum((own.gradient for own in terms), zeros),
        slope=sum((own.slope for own in terms), zeros),
        renewal=zeros
        if objective.quadratic
        else np.abs(diagonal_of(changes, objective.n_features, objective.n_outputs)),
        blocks=later.blocks,
    )
    return later, model, 1.0 + work


def _terms(
    objective: Objective, rows: WeightedRows, table: Array, before: Array, curved_at: Array, reach: float
) -> _Terms:
    """Move the outputs of a part towards those of a point, and return the derivatives of its model there."""
    matrix, shaped = rows.matrix, objective.shaped
    wanted = matrix.times(table[matrix.columns])
    gradient, slope, distance = np.zeros(table.shape), np.zeros(table.shape), 0.0
    if objective.quadratic:
        loss = GradientPass.weigh(objective, wanted, rows)
        gradient[matrix.columns] = matrix.pull_back(wanted)[0]
        return _Terms(before, curved_at, loss, distance, gradient, slope)
    if not rows.weights.all():  # such rows may have fill values
        np.copyto(wanted, before, where=(rows.weights == 0.0)[:, None])
    outputs = objective.nearest(wanted, before, reach)
    has_moved = (objective.nearest(outputs, curved_at, KEEP) != outputs).any(axis=1, keepdims=True)
    curved_at = np.where(has_moved, outputs, curved_at) if has_moved.any() else curved_at
    residuals = outputs.copy()
    loss = GradientPass.weigh(objective, residuals, rows)
    gradient[matrix.columns] = matrix.pull_back(residuals)[0]
    if len(held_back := np.flatnonzero((outputs != wanted).any(axis=1))):
        targets, weights = rows.targets[held_back], rows.weights[held_back]
        rests, pulls = wanted[held_back] - outputs[held_back], np.zeros(outputs.shape)
        products = objective.curvature_products(shaped(curved_at[held_back]), targets, shaped(rests))
        pulls[held_back] = products.reshape(rests.shape) * weights[:, None]
        slope[matrix.columns] = matrix.pull_back(pulls)[0]
        # A row without curvature may still be far from its output. The rise of its loss shows that.
        here, there = (objective.losses(shaped(own[held_back]), targets) for own in (outputs, wanted))
        rises = np.clip(np.nan_to_num(there - here, nan=FAR), 0.0, FAR)
        distance = float(np.vdot(pulls[held_back], rests) + 2.0 * weights @ rises)
    return _Terms(outputs, curved_at, loss, distance, gradient + slope, slope)


def _with_hessian(objective: Objective, earlier: Expansion, later: Expansion) -> Steps[tuple[Expansion, float]]:
    """Return the later expansion with its H, and the work for that relative to a gradient."""
    size, n_outputs = objective.n_features, objective.n_outputs
    blocks = np.zeros((len(class_pairs(n_outputs)), size * (size + 1) // 2))
    is_update, work = earlier.blocks is not None, 0.0
    n_rows = sum(rows.n_rows for rows in later.parts)

    def of_part(place: int) -> tuple[Array, float]:
        before = earlier.curved_at[place] if is_update else None
        return _change_of_hessian(objective, later.parts[place], before, later.curved_at[place])

    def add(place: int, found: tuple[Array, float]) -> None:
        nonlocal work
        np.add(blocks, found[0], out=blocks)
        work += found[1] / n_rows

    changed = [k for k, own in enumerate(later.curved_at) if not is_update or own is not earlier.curved_at[k]]
    if is_update and not changed:
        return later, 0.0
    yield from _each(of_part, changed, add)
    if earlier.blocks is not None:
        blocks += earlier.blocks
    diagonal = diagonal_of(blocks, size, n_outputs)
    if is_update and (diagonal < MAX_FALL * earlier.highest).any():
        later, more = yield from _with_hessian(objective, replace(earlier, blocks=None, highest=0.0), later)
        return later, work + more
    return replace(later, blocks=blocks, highest=np.maximum(earlier.highest, diagonal)), work


def _change_of_hessian(
    objective: Objective, rows: WeightedRows, before: Array | None, after: Array
) -> tuple[Array, float]:
    """Return the change of the blocks when the c of a part are set at other outputs, and its work in rows."""
    matrix, columns = rows.matrix, np.arange(objective.n_features)
    moved = np.flatnonzero(rows.weights if before is None else (after != before).any(axis=1))
    targets = rows.targets[moved]
    changes = _curvatures(objective, np.zeros((len(moved), 1)) if objective.quadratic else after[moved], targets)
    if before is not None:
        changes -= _curvatures(objective, before[moved], targets)
    changes *= rows.weights[moved]
    distinct = changes[:1] if (changes == changes[0]).all() else changes  # at first all classes are alike
    blocks = np.zeros((len(distinct), len(columns) * (len(columns) + 1) // 2))
    for block, change in zip(blocks, distinct, strict=True):
        for sign in (1.0, -1.0):
            if len(chosen := np.flatnonzero(sign * change > 0.0)):
                block += sign * gram(matrix, columns, moved[chosen], sign * change[chosen])
    passes = product_passes(rows.features.size / rows.n_rows, len(columns), objective.n_outputs)
    return blocks, len(distinct) * len(moved) * passes


def _curvatures(objective: Objective, outputs: Array, targets: Array) -> Array:
    """Return the weights of some rows in each block, shape (n_pairs, n_rows). The outputs are overwritten."""
    if objective.n_outputs == 1:
        return objective.curvatures(outputs[:, 0], targets)[None]
    units = np.eye(objective.n_outputs)
    between = (objective.curvature_products(outputs.copy(), targets, units[k])[:, :k] for k in range(1, len(units)))
    return -np.vstack([own.T for own in between])


def _each(function: Callable[[T], U], items: Sequence[T], take: Callable[[T, U], object]) -> Steps[None]:
    """Compute a function of one item in each thread at a time, and take the results in their order."""

    def quietly(item: T) -> U:
        with np.errstate(all="ignore"):  # a result that is not finite ends the run
            return function(item)

    for start in range(0, len(items), threads.count()):
        wave = items[start : start + threads.count()]
        with threads.single_blas():
            for item, found in zip(wave, threads.each(quietly, wave), strict=True):
                take(item, found)
        yield
