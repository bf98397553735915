"""Compute the regularised loss of a linear model on weighted rows, and its derivatives.

All objectives have the form

    F(x) = sum_s c_s loss(x; row s) + c_reg sum_j (l2_j / 2) x_j^2 ,

where `WeightedRows` contains the row weights c_s and the regularisation weight c_reg. The pooled objective
has c_s = 1/n and c_reg = 1. The coded objective of a worker has its encoding weights in c_s, so that a coded gradient
needs one weighted pass over the worker's rows.

An intercept is the coefficient of a last column of ones, with l2_j = 0 as in scikit-learn.

A loss is a class derived from `Objective`. `goco_mpi.core.objectives.passes` takes it over the rows.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator

import numpy as np

from goco_mpi.core import threads
from goco_mpi.core.objectives.features import BLOCK_BYTES, Array, Buffers, Features
from goco_mpi.core.objectives.passes import GradientPass
from goco_mpi.core.objectives.penalties import Penalty
from goco_mpi.core.objectives.weighted_rows import WeightedRows


class Objective(ABC):
    """A regularised loss of a linear model.

    Parameters
    ----------
    n_features : int
        Number of columns of the features.
    l2 : float or ndarray of shape (n_features,)
        Strength of the regulariser (l2 / 2) ||x||^2 for all features, or for each of them, at least 0.

    Attributes
    ----------
    block_bytes : int
        Bytes of features in a block of rows, which should fit into the cache.
    strengths : ndarray of shape (n_params,)
        The strength l2_j of the regulariser for each parameter.
    """

    name: str
    is_regression = False
    """Whether the targets are numbers, and not classes."""
    quadratic = False
    """Whether the Hessian is constant."""
    test_variance: float | None = None
    """The variance of the targets of all test rows, for the scores of a regression."""

    def __init__(self, n_features: int, l2: float | Array) -> None:
        self.n_features = n_features
        per_feature = np.broadcast_to(np.asarray(l2, dtype=np.float64), n_features)
        self.strengths = per_feature.copy() if self.n_outputs == 1 else np.repeat(per_feature, self.n_outputs)
        self.block_bytes = BLOCK_BYTES
        self._buffers = Buffers()

    @property
    def n_params(self) -> int:
        """Length of the parameter vector."""
        return self.n_features

    @property
    def n_outputs(self) -> int:
        """Number of outputs of the model for one row."""
        return self.n_params // self.n_features

    @property
    def penalty(self) -> Penalty:
        """The regulariser."""
        return Penalty(self.strengths)

    def shaped(self, outputs: Array) -> Array:
        """Return a view of outputs of shape (n_rows, n_outputs) as the methods of the loss take them."""
        return outputs[:, 0] if self.n_outputs == 1 else outputs

    @abstractmethod
    def residuals(self, outputs: Array, targets: Array, losses: Array | None) -> None:
        """Replace the outputs of some rows by d loss / d output.

        Parameters
        ----------
        outputs : ndarray of shape (n_rows,) or (n_rows, n_classes)
        targets : ndarray of shape (n_rows,)
        losses : ndarray of shape (n_rows,) or None
            Overwritten with the losses of the rows, if given.
        """

    @abstractmethod
    def curvatures(self, outputs: Array, targets: Array) -> Array:
        """Return the second derivative of each row's loss by each of its outputs, which may be overwritten."""

    def curvature_products(self, outputs: Array, targets: Array, directions: Array) -> Array:
        """Return the second derivatives of the rows' losses, times ``directions``. The outputs may be overwritten."""
        return self.curvatures(outputs, targets) * directions

    def first_intercept(self, mean_target: float) -> float:
        """Return the intercept with which a solver starts."""
        return 0.0

    @abstractmethod
    def _scores(self, outputs: Array, targets: Array) -> Array | None:
        """See `scores`."""

    def scores(self, params: Array, features: Features, targets: Array) -> Array | None:
        """Return the score of each row; None if there is none.

        For a classification it is 1 or 0, and the mean of all test rows is the accuracy. For a regression the mean is
        R2.
        """
        matrix, scores = WeightedRows(features, targets, targets).matrix, np.empty(len(targets))

        def score(task: slice) -> bool:
            for block in matrix.blocks(task, self.block_bytes):
                outputs = matrix.block_times(matrix.block(block), params.reshape(self.n_features, -1))
                part = self._scores(self.shaped(outputs), targets[block])
                if part is None:
                    return False
                scores[block] = part
            return True

        return scores if all(threads.each(score, matrix.tasks())) else None

    def loss(self, params: Array, rows: WeightedRows) -> float:
        """Return F(params) on the given rows.

        Parameters
        ----------
        params : ndarray of shape (n_params,)
        rows : WeightedRows
        """
        if not params.any():
            return self._loss_at_zero(rows)
        return rows.l2_weight * self.penalty.value(params) + GradientPass(self, params, rows, None).run()

    def _loss_at_zero(self, rows: WeightedRows) -> float:
        """Return F(0), for which the features are not read."""
        total = 0.0
        for block in rows.blocks(self.block_bytes):
            weights, losses = rows.weights[block], np.empty(len(rows.weights[block]))
            self.residuals(self.shaped(np.zeros((len(losses), self.n_outputs))), rows.targets[block], losses)
            total += float(weights @ losses)
        return total

    def loss_and_gradient(self, params: Array, rows: WeightedRows, out: Array) -> float:
        """Return F(params) and compute its gradient into ``out``, in one pass over the rows.

        Parameters
        ----------
        params : ndarray of shape (n_params,)
        rows : WeightedRows
        out : ndarray of shape (n_params,)
            Overwritten.
        """
        self.penalty.gradient(params, rows.l2_weight, out)
        return rows.l2_weight * self.penalty.value(params) + GradientPass(self, params, rows, out).run()

    def gradient_blocks(self, params: Array, rows: WeightedRows, out: Array) -> Iterator[None]:
        """Compute grad F(params) into ``out``, yielding after every block of rows.

        Between blocks the caller may check for messages or the time, and may stop early. ``out`` is the gradient only
        after the iterator has ended.

        Parameters
        ----------
        params : ndarray of shape (n_params,)
        rows : WeightedRows
        out : ndarray of shape (n_params,)
            Overwritten.
        """
        self.penalty.gradient(params, rows.l2_weight, out)
        yield from GradientPass(self, params, rows, out, with_loss=False).in_steps()

    def gradient(self, params: Array, rows: WeightedRows, out: Array | None = None) -> Array:
        """Return grad F(params), shape (n_params,), in ``out`` if given."""
        result = np.empty(self.n_params) if out is None else out
        for _ in self.gradient_blocks(params, rows, result):
            pass
        return result

    def hessian_product(self, params: Array, rows: WeightedRows, direction: Array) -> Array:
        """Return the Hessian of F at ``params`` times ``direction``, shape (n_params,)."""
        matrix, result = rows.matrix, self.penalty.gradient(direction, rows.l2_weight, np.empty(self.n_params))
        changes = matrix.times(direction.reshape(self.n_features, -1)[matrix.columns])
        constant = self.quadratic or not params.any()
        outputs = (
            np.zeros_like(changes) if constant else matrix.times(params.reshape(self.n_features, -1)[matrix.columns])
        )

        def weigh(part: slice) -> None:
            own = self.shaped(changes[part])
            own[...] = self.curvature_products(self.shaped(outputs[part]), rows.targets[part], own)
            changes[part] *= rows.weights[part, None]

        threads.each(weigh, matrix.tasks())
        result.reshape(self.n_features, -1)[matrix.columns] += matrix.pull_back(changes)[0]
        return result
