"""Score a model on test rows beside the best constant, and find out whether it needs a far stronger penalty.

A gap between training and test loss does not show that: the best penalty of wide data leaves a large one, too. A model
that has learned noise is too sure of itself, so that its test loss falls if its outputs move towards a constant.
"""

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives import Objective, WeightedRows
from goco_mpi.linear.scores import ScoreSums, intercept_beside_offsets
from goco_mpi.pieces.sums import Sum, Sums, agreed

KEPT = 0.7
"""Part of the distance from the constant that the outputs of the cautious model keep."""
MIN_ROWS, MIN_ERRORS = 30, 3.0
"""Test rows that are needed, and standard errors by which the cautious model must be better."""
OF_CONSTANT, OF_EXPLAINED = 0.01, 0.1
"""Its gain is large if it is these parts of the constant's loss, and of its own distance from that."""
ROWS_PER_PARAMETER = 100
"""With so many test rows a model is too small to learn noise. A poor score means that they differ from the others."""
ROUNDING = 1e-14
"""Deviation of equal targets from their computed mean, relative to it."""


@dataclass(frozen=True)
class ModelScores:
    """The scores of a model on the rows of all pieces that have a weight above 0.

    Attributes
    ----------
    n_rows : int
    score, baseline : float or None
        Accuracy, R2 or D2, and that of the constant. None without rows, or if the constant fits all numbers.
    loss, cautious_loss, constant_loss : float
        The mean losses of the model, of the cautious model, and of the constant.
    error : float
        The standard error of the difference of the first two.
    """

    n_rows: int = 0
    score: float | None = None
    baseline: float | None = None
    loss: float = math.nan
    cautious_loss: float = math.nan
    constant_loss: float = math.nan
    error: float = math.nan

    def log_loss(self, objective: Objective) -> dict[str, float] | None:
        """Return the losses of a classifier and of the constant for the record; None for a regression."""
        if objective.is_regression or not math.isfinite(self.loss):
            return None
        return {"model": self.loss, "baseline": self.constant_loss}

    def overfitting(self, training_loss: float) -> dict[str, float] | None:
        """Return the losses for the record; None unless the model overfits heavily."""
        gain, explained = self.loss - self.cautious_loss, self.constant_loss - self.cautious_loss
        is_large = gain > max(OF_CONSTANT * self.constant_loss, OF_EXPLAINED * explained)
        is_learned = training_loss < min(self.cautious_loss, self.constant_loss)  # otherwise there are other causes
        if self.n_rows >= MIN_ROWS and is_large and is_learned and gain > MIN_ERRORS * self.error:
            return {"test_loss": self.loss, "constant_loss": self.constant_loss, "training_loss": training_loss}
        return None


def scores_of(objective: Objective, rows_of: Callable[[int], WeightedRows], params: Array) -> Sums[ModelScores]:
    """Return the scores of parameters that are the same on all ranks. Rows of weight 0 may have fill values."""

    def values(piece: int) -> tuple[Array, Array, Array | None]:
        rows = rows_of(piece)
        counted = np.flatnonzero(rows.weights)
        return rows.targets[counted], rows.weights[counted], rows.offsets_of(counted)

    def outcomes(piece: int) -> Array:
        rows = rows_of(piece)
        return np.asarray(vectors.total(partial(outcomes_of, rows), rows.targets, rows.weights))

    def outcomes_of(rows: WeightedRows, targets: Array, weights: Array) -> Array:
        counted, offsets = np.flatnonzero(weights), rows.offsets
        targets, weights = targets[counted], weights[counted]
        if objective.is_regression:
            return np.array([weights.sum(), offsets is not None, weights @ targets])
        classes = np.bincount(np.maximum(targets, 0.0).astype(np.intp), weights, max(objective.n_outputs, 2))
        return np.array([weights.sum(), offsets is not None, *classes])

    def comparison(piece: int) -> Array:
        rows, sums = rows_of(piece), np.zeros((4, len(ScoreSums().values)))
        for block, outputs in _outputs(objective, rows, params):
            sums += vectors.total(partial(comparison_of, rows), range(block.start, block.stop), outputs)
        return sums.ravel()

    def comparison_of(rows: WeightedRows, numbers: range, outputs: Array) -> Array:
        counted = np.flatnonzero(rows.weights[numbers.start : numbers.stop])
        return _sums(objective, outputs[counted], constant, means[0], rows, numbers.start + counted)

    total = yield from agreed((yield Sum("test outcomes", outcomes, 0.01)))
    if not (weight := float(total[0])):
        return ModelScores()
    means, has_offsets = total[2:] / weight, bool(total[1])
    if has_offsets:
        constant = np.array([(yield from intercept_beside_offsets(objective, values))])
    else:
        constant = yield from agreed(_constant(objective, means))

    *of_models, spreads = (yield Sum("test scores", comparison, 0.5)).reshape(4, -1)
    model, cautious, by_constant = map(ScoreSums, of_models)
    n_rows, loss, cautious_loss, constant_loss = model.n_rows, model.loss, cautious.loss, by_constant.loss
    squares, variance = (spreads[:2] / weight).tolist()
    gain = loss - cautious_loss
    error = math.sqrt(max(squares / weight - gain * gain / n_rows, 0.0))  # a power would raise an OverflowError
    score: float | None
    baseline: float | None
    if not objective.is_regression:
        score, baseline = model.accuracy, by_constant.accuracy if has_offsets and means.all() else float(means.max())
    elif constant_loss > 0.0 and (variance > (ROUNDING * means[0]) ** 2 or (has_offsets and means[0])):
        score, baseline = 1.0 - loss / constant_loss, 0.0
    else:
        score = baseline = None
    if n_rows >= ROWS_PER_PARAMETER * params.size:
        cautious_loss = loss
    return (yield from agreed(ModelScores(n_rows, score, baseline, loss, cautious_loss, constant_loss, error)))


def _constant(objective: Objective, means: Array) -> Array:
    """Return the outputs of the best constant, given the mean target or the part of each class. Shape (n_outputs,)."""
    if objective.is_regression:
        return np.asarray(objective.link(means))
    logs = np.log(np.maximum(means, 1e-9))
    return np.asarray(logs if objective.n_outputs > 1 else np.diff(logs))


def _outputs(objective: Objective, rows: WeightedRows, params: Array) -> Iterator[tuple[slice, Array]]:
    """Yield blocks of rows with their outputs, without the offsets."""
    matrix, table = rows.matrix, params.reshape(objective.n_features, -1)
    if objective.n_outputs == 1:
        yield slice(0, rows.n_rows), matrix.times(table[matrix.columns])
        return
    for block in matrix.blocks(slice(0, rows.n_rows), matrix.bytes_for_outputs(objective.block_bytes, table.shape[1])):
        yield block, matrix.block_times(matrix.block(block), table)


def _sums(
    objective: Objective, outputs: Array, constant: Array, mean: float, rows: WeightedRows, counted: NDArray[np.intp]
) -> Array:
    """Return a row with the `ScoreSums` of each model of `scores_of`, and one with its two sums of squares."""
    weights, targets, offsets = rows.weights[counted], rows.targets[counted], rows.offsets_of(counted)
    models = outputs, constant + KEPT * (outputs - constant), np.broadcast_to(constant, outputs.shape)
    sums, losses = np.zeros((4, len(ScoreSums().values))), []
    for values, own in zip(sums, models, strict=False):
        own = objective.shaped(own if offsets is None else own + offsets[:, None])
        losses.append(ScoreSums(values).add(objective, own, targets, weights))
    sums[-1, :2] = np.square(losses[0] - losses[1]).sum(), weights @ np.square(targets - mean)
    return sums
