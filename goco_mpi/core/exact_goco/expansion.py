"""Compute the model of a share: expand the loss of each row at an output, and add up the Taylor polynomials.

    eta <- eta + clip(X x - eta, reach)      the polynomial of a row stays near the outputs that it has had
    c <- l''(eta), and H = X' c X changes    only in the rows that have moved by over `KEEP` since their c was set

The limit on each row takes the place of a line search, which would need all ranks. It holds for each model of a share,
whichever holder computes it and however many rounds have passed.

The sum of a few sorted shares can have its minimum far away, and a row that follows it up an exponential loss comes
back by only 1 per step. A sample serves for the Hessian only near the point, as its error grows with the distance.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.exact_goco.hessian import Hessian, next_hessian
from goco_mpi.core.exact_goco.model import Laggard, Model, Point, class_pairs
from goco_mpi.core.exact_goco.steps import Steps, in_waves
from goco_mpi.linear.objectives import Objective, WeightedRows
from goco_mpi.linear.objectives.features import nbytes
from goco_mpi.linear.objectives.passes import GradientPass
from goco_mpi.linear.problem import MAX_OFFSET, column_sums

KEEP = 0.25
MAX_REACH = 30.0
"""The reach of a row that has lost its curvature, and that of the first model of a warm start."""
PART_BYTES, PART_PER_HESSIAN = 4 << 20, 8
"""Size of the rows that a thread takes between two looks for messages; at least so many times the size of H."""
MAX_CURVATURES = 1 << 24
"""Rows of a part times pairs of classes."""
LEAP = 1.0
"""Rise of the loss of a classified row from which its curvature is taken half way back."""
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
    outputs : sequence of ndarray
        eta, for the rows of each part.
    hessian : Hessian or None
        None before the first model.
    """

    parts: Sequence[WeightedRows]
    shift: Array
    outputs: Sequence[Array]
    hessian: Hessian | None = None


class Reach(NamedTuple):
    """The limit on the move of each row's output.

    Attributes
    ----------
    size : float
    origin : Point or None
        The point from whose outputs it counts, if not from those of the earlier expansion.
    """

    size: float
    origin: Point | None = None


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
    n_columns, n_pairs = objective.n_features, len(class_pairs(objective.n_outputs))
    part_bytes = max(PART_BYTES, PART_PER_HESSIAN * 4 * n_pairs * n_columns**2)
    parts = []
    for rows in shards:
        n_parts = max(nbytes(rows.features) / part_bytes, rows.n_rows * n_pairs / MAX_CURVATURES)
        length = math.ceil(rows.n_rows / max(math.ceil(n_parts), 1))
        parts += [rows.part(slice(start, start + length)) for start in range(0, rows.n_rows, max(length, 1))]
    parts = [rows for rows in parts if rows.weights.any()]
    shift = (yield from _shift(parts, n_columns)) if has_intercept and parts else np.zeros(n_columns)
    if shift.any():
        parts = [replace(rows, shift=shift[: rows.features.shape[1]]) for rows in parts]
    outputs = [np.empty(0) if objective.quadratic else objective.first_outputs(rows.targets) for rows in parts]
    return Expansion(parts, shift, outputs)


def _shift(parts: Sequence[WeightedRows], n_columns: int) -> Steps[Array]:
    """Return one of its values for each column whose mean is far larger than its deviation, and 0 for the others."""
    sums = np.zeros((2, n_columns))

    def add(rows: WeightedRows, found: Array) -> None:
        sums[:, rows.matrix.columns] += found

    yield from in_waves(column_sums, parts, add)
    means, squares = sums / sum(float(rows.weights.sum()) for rows in parts)
    rows = max(parts, key=lambda rows: rows.weights.max())
    row = rows.features[[int(rows.weights.argmax())]]
    values = np.zeros(n_columns)
    values[: row.shape[1]] = (row if isinstance(row, np.ndarray) else row.toarray())[0]
    values[-1] = 0.0
    return np.where(means**2 * (1.0 + MAX_OFFSET**-2) > squares, values, 0.0)


def expand(
    objective: Objective, earlier: Expansion, point: Point, reach: Reach, fraction: float
) -> Steps[tuple[Expansion, Model]]:
    """Return the expansion within ``reach`` of an earlier one, and its model. H may be from a ``fraction``."""
    anchor, parts = point.for_shift(earlier.shift), earlier.parts
    curved_at = earlier.outputs if earlier.hessian is None else earlier.hessian.curved_at
    terms: list[_Terms] = []

    def of_part(place: int) -> _Terms:
        rows, before = parts[place], earlier.outputs[place]
        if (origin := reach.origin) is not None:
            before = objective.nearest(_outputs(rows, origin.for_shift(earlier.shift).table, before), before, math.inf)
        return _terms(objective, rows, anchor.table, before, curved_at[place], reach)

    yield from in_waves(of_part, range(len(parts)), lambda _, found: terms.append(found))
    zeros = np.zeros(anchor.table.shape)
    loss, distance = sum(own.loss for own in terms), sum(own.distance for own in terms)
    if distance > loss:  # the error of a sample grows with the distance of held rows
        fraction = 1.0
    hessian = yield from next_hessian(objective, parts, earlier.hessian, [own.curved_at for own in terms], fraction)
    model = Model(
        stamp=0.0,
        n_shares=1.0,
        weight=sum(float(rows.weights.sum()) for rows in parts),
        loss=loss,
        distance=distance,
        laggard=Laggard(distance, 0.0, 0.0),
        anchor=anchor,
        gradient=sum((own.gradient for own in terms), zeros),
        slope=sum((own.slope for own in terms), zeros),
        renewal=hessian.renewal,
        blocks=hessian.blocks,
    )
    return replace(earlier, outputs=[own.outputs for own in terms], hessian=hessian), model


def _terms(
    objective: Objective, rows: WeightedRows, table: Array, before: Array, curved_at: Array, reach: Reach
) -> _Terms:
    """Move the outputs of a part towards those of a point, and return the derivatives of its model there."""
    matrix, shaped = rows.matrix, objective.shaped
    wanted = _outputs(rows, table, before)
    gradient, slope, distance = np.zeros(table.shape), np.zeros(table.shape), 0.0
    if objective.quadratic:
        loss = GradientPass.weigh(objective, wanted, rows)
        gradient[matrix.columns] = matrix.pull_back(wanted)[0]
        return _Terms(before, curved_at, loss, distance, gradient, slope)
    outputs = _moved(objective, rows, wanted, before, reach)
    curved_at = _curved_at(objective, rows, outputs, before, curved_at)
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


def _outputs(rows: WeightedRows, table: Array, before: Array) -> Array:
    """Return the outputs of a point. Rows without weight keep those from ``before``, as they may have fill values."""
    outputs = rows.add_offsets(rows.matrix.times(table[rows.matrix.columns]))
    if before.size and not rows.weights.all():
        np.copyto(outputs, before, where=(rows.weights == 0.0)[:, None])
    return outputs


def _moved(objective: Objective, rows: WeightedRows, wanted: Array, before: Array, reach: Reach) -> Array:
    """Return the outputs within reach that are nearest to the ``wanted`` ones.

    A row whose curvature has fallen by the factor exp(r) since its first output has at least the reach r. An outlier so
    doubles its distance with each model, and on its way back it stops where its curvature returns.
    """
    outputs = objective.nearest(wanted, before, reach.size)
    if reach.size and len(far := np.flatnonzero((outputs != wanted).any(axis=1))):
        ends = objective.first_outputs(rows.targets)[far], before[far]
        first, now = (objective.curvatures(objective.shaped(own), rows.targets[far]) for own in ends)
        falls = np.minimum(np.log(first / now), MAX_REACH).reshape(len(far), -1)
        outputs[far] = objective.nearest(wanted[far], before[far], np.fmax(falls, reach.size))
    return outputs


def _curved_at(objective: Objective, rows: WeightedRows, outputs: Array, before: Array, earlier: Array) -> Array:
    """Return the outputs at which the curvatures are set: the ``earlier`` array if no row has moved by over `KEEP`."""
    has_moved = (objective.nearest(outputs, earlier, KEEP) != outputs).any(axis=1, keepdims=True)
    if not has_moved.any():
        return earlier
    curved_at = np.where(has_moved, outputs, earlier)
    if not objective.is_regression and len(far := np.flatnonzero((np.abs(outputs - before) > LEAP).any(axis=1))):
        # A row that has leapt into a wrong class has a large gradient and no curvature. The next step would overshoot.
        now, then = (objective.losses(objective.shaped(own[far]), rows.targets[far]) for own in (outputs, before))
        wrong = far[now > then + LEAP]
        curved_at[wrong] = 0.5 * (outputs[wrong] + before[wrong])
    return curved_at
