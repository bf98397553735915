"""Take a loss and its derivatives over weighted rows, in all threads.

A pass processes the rows in blocks. It computes the outputs of a block and its part of the gradient while the block is
in the cache, so that each row is read from memory once. Wide sparse rows are read twice, as tiles.

For gradients, float32 is only a storage format, as products in it would limit them to seven digits.
"""

import sys
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from operator import call
from typing import TYPE_CHECKING

import numpy as np

from goco_mpi.compute import kernels, threads
from goco_mpi.compute.threads import optional
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives import loss_kernels
from goco_mpi.linear.objectives.features import Buffers, nbytes
from goco_mpi.linear.objectives.matrix import CACHED_BYTES
from goco_mpi.linear.objectives.weighted_rows import MaskedWeights, WeightedRows

if TYPE_CHECKING:
    from goco_mpi.linear.objectives.base import Objective
    from goco_mpi.linear.objectives.class_groups import ClassGroups
    from goco_mpi.linear.objectives.tiles import Tiles, Wave

BLOCKS_PER_STEP = 8
"""Blocks of each thread between two looks for messages, if there are several threads to wake."""
MAX_OUTPUTS = 1 << 21
"""Rows times classes that are stored at a time, unless the rows or their parameters take about as much memory."""
EXPANDED_COST = 12
"""Time of an expanded row, relative to one in tiles."""
MIN_GROUP = 10
"""Classes that are always taken together."""

_buffers = Buffers()


class GradientPass:
    """One pass that adds the gradient of the weighted losses, without the penalty, to ``out``.

    Parameters
    ----------
    objective : Objective
    params : ndarray
        The parameters of all columns, or only those of ``rows.matrix.columns``.
    rows : WeightedRows
    out : ndarray like ``params``, or None
    with_loss : bool
        Whether `run` must return the loss.
    """

    __slots__ = ("_has_loss", "_loss", "_objective", "_out", "_params", "_rows", "_with_loss")

    def __init__(
        self, objective: Objective, params: Array, rows: WeightedRows, out: Array | None, with_loss: bool = True
    ) -> None:
        self._objective, self._rows, self._out, self._with_loss = objective, rows, out, with_loss
        self._params = np.ascontiguousarray(params, dtype=np.float64)
        self._loss, self._has_loss = 0.0, loss_kernels.has_loss(objective.name, rows)

    def run(self) -> float:
        """Make the whole pass, and return the loss."""
        objective, rows, out = self._objective, self._rows, self._out
        is_compiled = loss_kernels.supports(objective.name, rows, objective.n_outputs)
        if is_compiled and rows.matrix.is_plain_dense and out is not None and len(out) > 1 and not out.any():
            number, block_bytes = kernels.KINDS[objective.name], kernels.BLOCK_FACTOR * objective.block_bytes
            loss, out[...] = loss_kernels.of_dense_tasks(
                number, self._params, rows, block_bytes, len(out), self._with_loss
            )
            return loss
        with threads.single_blas():
            for wave in self._waves(in_steps=False):
                threads.each(optional(call), wave, calls_blas=not is_compiled)
        return self._loss

    def in_steps(self) -> Iterator[None]:
        """Make the pass with the same bits, and yield whenever each thread has done a short task."""
        for wave in self._waves(in_steps=True):
            n_steps = -(-len(wave) // threads.count())
            for step in range(n_steps):
                with threads.single_blas():
                    threads.each(call, wave[step::n_steps])
                yield

    def _waves(self, in_steps: bool) -> Iterator[Wave]:
        # The loss alone needs no vector in each thread, and is not worth the making of tiles from CSR rows.
        matrix, is_single = self._rows.matrix, self._objective.n_outputs == 1
        is_tiled = self._out is not None or (matrix.has_table_tiles and is_single and not self._has_few_weights())
        tiles = matrix.tiles if is_tiled else None
        if tiles is not None and self._out is None:
            table = self._params if len(self._params) == matrix.n_columns else self._params[matrix.columns]
            return self._of_all_classes(tiles, table.reshape(-1, 1), None, in_steps)
        return self._of_blocks(in_steps) if tiles is None else self._of_tiles(tiles, in_steps)

    def _has_few_weights(self) -> bool:
        """Return whether so few rows of a fold count that it pays to expand them."""
        weights = self._rows.weights
        is_compiled = loss_kernels.supports(self._objective.name, self._rows)
        return is_compiled and isinstance(weights, MaskedWeights) and EXPANDED_COST * weights.n_marked < len(weights)

    def _of_blocks(self, in_steps: bool) -> Iterator[Wave]:
        objective, rows, out, matrix = self._objective, self._rows, self._out, self._rows.matrix
        add: Callable[[slice, Array | None, bool], float] = self._add
        block_bytes = objective.block_bytes
        if loss_kernels.supports(objective.name, rows, objective.n_outputs) and (out is None or out.flags.c_contiguous):
            add = partial(loss_kernels.add, kernels.KINDS[objective.name], self._params, rows)
            # A sparse row takes longer with each output. Smaller blocks keep the time between two blocks the same.
            block_bytes = kernels.BLOCK_FACTOR * block_bytes // (1 if matrix.is_dense else objective.n_outputs)
            block_bytes *= EXPANDED_COST if self._has_few_weights() else 1
        else:
            block_bytes = min(block_bytes, CACHED_BYTES) if matrix.is_dense else block_bytes
            block_bytes = matrix.bytes_for_outputs(block_bytes, objective.n_outputs)
        tasks = matrix.tasks(0 if out is None else out.nbytes)
        sums, losses = {0: out}, [0.0] * len(tasks)
        longest = max(-(-matrix.n_rows // len(tasks)), 1)
        length = matrix.block_length(block_bytes) * (BLOCKS_PER_STEP if min(threads.count(), len(tasks)) > 1 else 1)
        length = length if in_steps else longest

        def compute(number: int, offset: int) -> None:
            if number not in sums:
                sums[number] = None if out is None else np.zeros(len(out))
            start = tasks[number].start + offset
            for block in matrix.blocks(slice(start, min(start + length, tasks[number].stop)), block_bytes):
                losses[number] += add(block, sums[number], self._with_loss)

        for offset in range(0, longest if matrix.n_rows else 0, length):
            yield [partial(compute, number, offset) for number in range(len(tasks))]
        for number in range(1, len(sums)):
            if out is not None and (part := sums[number]) is not None:
                out += part
        self._loss = sum(losses)

    def _add(self, rows: slice, out: Array | None, with_loss: bool) -> float:
        matrix, n_outputs = self._rows.matrix, self._objective.n_outputs
        block = matrix.block(rows)
        outputs = matrix.block_times(block, self._params.reshape(-1, n_outputs))
        loss, _ = self._weigh(self._rows.add_offsets(outputs, rows), rows, np.zeros(n_outputs))
        if out is not None:
            matrix.block_pull_back(block, outputs, out.reshape(-1, n_outputs))
        return loss

    def _weigh(self, outputs: Array, rows: slice, intercepts: Array) -> tuple[float, Array]:
        """Replace outputs that lack their intercepts by weighted residuals. Return the loss, and the residuals' sum."""
        objective, targets, weights = self._objective, self._rows.targets[rows], self._rows.weights[rows]
        if self._has_loss:
            arrays = outputs.reshape(-1), targets, weights, intercepts, np.zeros(len(intercepts))
            return kernels.compiled.weigh(kernels.KINDS[objective.name], arrays), arrays[-1]
        outputs += intercepts
        losses = _buffers("losses", len(weights)) if self._with_loss else None
        _ignore_weightless(outputs, weights)
        objective.residuals(objective.shaped(outputs), targets, losses)
        outputs *= weights[:, None]
        return 0.0 if losses is None else float(weights @ losses), outputs.sum(axis=0)

    @classmethod
    def weigh(cls, objective: Objective, outputs: Array, rows: WeightedRows) -> float:
        """Replace the outputs of all rows, which include their offsets, by weighted residuals, and return the loss."""
        intercepts = np.zeros(objective.n_outputs)
        return cls(objective, intercepts, rows, None)._weigh(outputs, slice(None), intercepts)[0]

    def _of_tiles(self, tiles: Tiles, in_steps: bool) -> Iterator[Wave]:
        assert self._out is not None  # see _waves
        matrix, n_outputs = self._rows.matrix, self._objective.n_outputs
        table, whole = self._params.reshape(-1, n_outputs), self._out.reshape(-1, n_outputs)
        out = whole
        if len(table) != matrix.n_columns or not out.flags.c_contiguous:
            table, out = table.take(matrix.columns, axis=0), np.zeros((matrix.n_columns, n_outputs))
        groups = class_groups(table, self._rows)
        yield from self._of_all_classes(tiles, table, out, in_steps) if groups is None else self._of_groups(groups, out)
        if out is not whole:
            whole[matrix.columns] += out

    def _of_groups(self, groups: ClassGroups, out: Array) -> Iterator[Wave]:
        def add(group: slice) -> None:
            self._loss += groups.add_gradient(group, out)

        yield from groups.measuring()
        for group in groups.groups:
            yield [partial(add, group)]

    def _of_all_classes(self, tiles: Tiles, table: Array, out: Array | None, in_steps: bool) -> Iterator[Wave]:
        matrix, n_outputs = self._rows.matrix, self._objective.n_outputs
        outputs = np.empty((matrix.n_rows, n_outputs))
        sums: dict[int, tuple[float, Array]] = {}
        intercepts = table[-1] if matrix.intercept else np.zeros(n_outputs)

        def weigh(rows: slice) -> None:
            sums[rows.start] = self._weigh(self._rows.add_offsets(outputs[rows], rows), rows, intercepts)

        yield tiles.times(table, outputs, weigh, in_steps)
        if out is not None:
            yield from tiles.pull_back(outputs, out)
        for start in sorted(sums):
            self._loss += sums[start][0]
            if matrix.intercept and out is not None:
                out[-1] += sums[start][1]


def class_groups(table: Array, rows: WeightedRows) -> ClassGroups | None:
    """Return the classes of a table of parameters in groups; None if the outputs of all can be stored together."""
    if table.shape[1] == 1:
        return None
    width = max(MAX_OUTPUTS, table.size, nbytes(rows.features) // 2) // max(rows.n_rows, 1)
    if table.shape[1] <= max(width, MIN_GROUP):
        return None
    from goco_mpi.linear.objectives.class_groups import ClassGroups

    return ClassGroups(table, rows, max(width, MIN_GROUP))


def curvature_groups(
    objective: Objective,
    table: Array,
    rows: WeightedRows,
    column: int | None = None,
    damping: float = 0.0,
    wanted: Iterable[int] | None = None,
) -> Iterator[tuple[slice, Array]]:
    """Yield groups of outputs in order with their `row_curvatures`, in bounded memory; at least the ``wanted`` ones."""
    if (groups := class_groups(table, rows)) is None:
        yield slice(0, objective.n_outputs), row_curvatures(objective, table, rows, column, damping)
        return
    groups, width = groups.measured(), groups.groups[0].stop
    for number in range(len(groups.groups)) if wanted is None else sorted({output // width for output in wanted}):
        yield groups.groups[number], groups.curvatures(groups.groups[number], column, damping)


def curvature_columns(groups: Iterable[tuple[slice, Array]], wanted: Iterable[int]) -> Iterator[tuple[int, Array]]:
    """Yield the ``wanted`` outputs of `curvature_groups` in order, each with the curvatures of all rows."""
    outputs = np.array(sorted(wanted))
    for group, curvatures in groups:
        for output in outputs[slice(*np.searchsorted(outputs, (group.start, group.stop)))].tolist():
            yield output, curvatures[:, output - group.start]


def row_curvatures(
    objective: Objective, table: Array, rows: WeightedRows, column: int | None = None, damping: float = 0.0
) -> Array:
    """Return the weighted second derivatives of each row's loss, shape (n_rows, n_outputs).

    They are the diagonal of a row's matrix of second derivatives, or this ``column`` of it. ``table`` has the
    parameters of ``rows.matrix.columns``. ``damping`` is added to the curvature of every row.
    """
    constant, n_outputs = objective.quadratic or not table.any(), objective.n_outputs
    added = (1.0 if column is None else np.arange(n_outputs) == column) - (n_outputs > 1) / n_outputs
    outputs = np.zeros((rows.n_rows, n_outputs)) if constant else rows.matrix.times(table)

    def weigh(part: slice) -> None:
        own, targets = objective.shaped(rows.add_offsets(outputs[part], part)), rows.targets[part]
        _ignore_weightless(own, rows.weights[part])
        if column is None:
            own[...] = objective.curvatures(own, targets)
        else:
            own[...] = objective.curvature_products(own, targets, np.eye(1, n_outputs, column)[0])
        if damping:
            outputs[part] += damping * added
        outputs[part] *= rows.weights[part, None]

    threads.each(weigh, rows.matrix.tasks())
    return outputs


def moments(objective: Objective, table: Array, rows: WeightedRows, powers: tuple[int, ...] = (1, 2)) -> Array:
    """Return the sums of the columns and of their squares, or only one of these powers, weighted by `row_curvatures`.

    The result has shape (n_powers, n_columns, n_outputs).
    """
    if not (rows.matrix.is_dense and objective.name in kernels.MOMENTS and loss_kernels.supports(objective.name, rows)):
        parts = [rows.matrix.pull_back(own, powers) for _, own in curvature_groups(objective, table, rows)]
        return parts[0] if len(parts) == 1 else np.concatenate(parts, axis=2)

    def compute(task: slice) -> Array:
        out = np.zeros(2 * len(table))
        loss_kernels.add(kernels.MOMENTS[objective.name], table.reshape(-1), rows, task, out, False)
        return out.reshape(2, -1, 1)

    sums: Array
    if rows.matrix.is_plain_dense:
        number, n_bytes = kernels.MOMENTS[objective.name], sys.maxsize
        sums = loss_kernels.of_dense_tasks(number, table.reshape(-1), rows, n_bytes, 2 * len(table), False)[1].reshape(
            2, -1, 1
        )
    else:
        sums = threads.added(optional(compute), rows.matrix.tasks(2 * table.nbytes), calls_blas=False)
    if rows.intercept:
        sums[1, -1] = sums[0, -1]
    return sums[[power - 1 for power in powers]]


def _ignore_weightless(outputs: Array, weights: Array) -> None:
    """Set the outputs of rows of weight 0 to 1. Their features may be fill values, with which a loss overflows."""
    if (is_weightless := weights == 0.0).any():
        outputs[is_weightless] = 1.0
