"""Compute the regularised loss of a linear model on weighted rows, and its derivatives.

All objectives have the form

    F(x) = sum_s c_s loss(x; row s) + c_reg penalty(x) ,

where `WeightedRows` contains the row weights c_s and the regularisation weight c_reg. The pooled objective
has c_s = 1/n and c_reg = 1. The coded objective of a worker has its encoding weights in c_s, so that a coded gradient
needs one weighted pass over the worker's rows.

The output of a row is its product with x, plus its offset if it has one. So x = 0 does not mean outputs of 0.

An intercept is the coefficient of a last column of ones, without a penalty as in scikit-learn. Values include the
whole `Penalty`, and derivatives only its L2 part.

A loss is a class derived from `Objective`. `goco_mpi.linear.objectives.passes` takes it over the rows.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

import numpy as np

from goco_mpi.compute import threads
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives.features import BLOCK_BYTES, Buffers, Features
from goco_mpi.linear.objectives.passes import GradientPass, class_groups
from goco_mpi.linear.objectives.penalties import Penalty
from goco_mpi.linear.objectives.weighted_rows import WeightedRows
from goco_mpi.linear.scores import best_constant

if TYPE_CHECKING:
    from goco_mpi.linear.objectives import LinearLoss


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
    penalty : Penalty
    """

    name: str
    is_regression = False
    """Whether the targets are numbers, and not classes."""
    quadratic = False
    """Whether the Hessian is constant."""
    deviance_power: float | None = None
    """The power of the Tweedie deviance, if the loss is half of one."""
    score_name = "accuracy"
    """The name of the mean of the `scores`."""
    test_variance: float | None = None
    """Twice the mean loss of a constant prediction on all test rows. For least squares that is the variance."""
    test_baseline: float | None = None
    """The score of that constant."""
    unit_weight = 1.0
    """The c_s of a row to which the user has given the weight 1."""
    settings: LinearLoss | None = None
    """The settings from which it was built, if they are known."""
    _has_test_weights = False

    def __init__(self, n_features: int, l2: float | Array) -> None:
        self.n_features = n_features
        self.penalty = Penalty(self.per_parameter(l2))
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
    def strengths(self) -> Array:
        """The strength of the L2 penalty for each parameter."""
        return self.penalty.l2

    def per_parameter(self, values: Any) -> Array:
        """Return a value for all features, or one for each, as one for each parameter."""
        per_feature = np.broadcast_to(np.asarray(values, dtype=np.float64), self.n_features)
        return per_feature.copy() if self.n_outputs == 1 else np.repeat(per_feature, self.n_outputs)

    def shaped(self, outputs: Array) -> Array:
        """Return a view of outputs of shape (n_rows, n_outputs) as the methods of the loss take them."""
        return outputs[..., 0] if self.n_outputs == 1 else outputs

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
        """Return the second derivatives of the rows' losses, times ``directions``, of which there may be a stack.

        The outputs may be overwritten.
        """
        return self.curvatures(outputs, targets) * directions

    def first_intercept(self, mean_target: float) -> float:
        """Return the intercept with which a solver starts. For a regression it predicts the mean target."""
        return float(self.link(np.array(mean_target))) if self.is_regression else 0.0

    def first_outputs(self, targets: Array) -> Array:
        """Return the outputs at which Newton's method first expands the losses, shape (n_rows, n_outputs)."""
        return np.zeros((len(targets), self.n_outputs))

    def nearest(self, outputs: Array, earlier: Array, reach: float | Array) -> Array:
        """Return the nearest outputs whose curvature is within a factor of about exp(reach) of that at earlier ones."""
        return np.minimum(np.maximum(outputs, earlier - reach), earlier + reach)

    def link(self, means: Array) -> Array:
        """Return the outputs with which a regression predicts these values."""
        return means

    def inverse_link(self, outputs: Array) -> Array:
        """Return the predictions of a regression."""
        return outputs

    @property
    def has_log_link(self) -> bool:
        """Whether the prediction is exp(output), so that the logarithm of an exposure can be an offset."""
        outputs = np.array([0.5, 1.0, 2.0])
        return self.is_regression and bool(np.allclose(self.inverse_link(outputs.copy()), np.exp(outputs)))

    def target_error(self, targets: Array) -> str | None:
        """Return the rule and a value if targets are out of range, such as 'must be above 0. Got -1.'."""
        return None

    def losses(self, outputs: Array, targets: Array) -> Array:
        """Return the loss of each row."""
        losses = np.empty(len(targets))
        self.residuals(np.array(outputs, dtype=np.float64), targets, losses)
        return losses

    def prepare_scores(
        self,
        targets: Array,
        gather: Callable[[Any], list[Any]],
        weights: Array | None = None,
        offsets: Array | None = None,
    ) -> None:
        """Set ``test_variance`` and ``test_baseline`` from this rank's test rows.

        ``gather`` returns the values of all ranks. Without ``weights``, each row counts once in `score_sums`.
        """
        self._has_test_weights = weights is not None
        weights = np.ones(len(targets)) if weights is None else weights
        counts = weights > 0.0
        targets, weights, offsets = targets[counts], weights[counts], None if offsets is None else offsets[counts]

        def total(own: Any) -> Any:
            return np.sum(gather(own), axis=0)

        own = weights.sum(), targets.min(initial=np.inf), targets.max(initial=-np.inf)
        sizes, lowest, highest = np.array(gather(own)).T
        if not (weight := float(sizes.sum())):
            return
        is_constant = lowest.min() == highest.max()
        if not self.is_regression and (offsets is None or is_constant):
            classes = np.maximum(targets, 0.0).astype(np.intp)
            self.test_baseline = float(total(np.bincount(classes, weights, max(self.n_outputs, 2))).max()) / weight
            return
        outputs = best_constant(self, targets, weights, offsets, total)
        if not self.is_regression:
            self.test_baseline = float(total(weights @ np.asarray(self._scores(outputs, targets)))) / weight
        elif not is_constant or (offsets is not None and highest.max()):
            self.test_variance = float(2.0 * total(weights @ self.losses(outputs, targets))) / weight
            self.test_baseline = 0.0

    def score_sums(self, params: Array, rows: WeightedRows) -> tuple[float, float] | None:
        """Return the weighted sum of the `scores` of some test rows, and their weight; None if there are no scores."""
        with np.errstate(over="ignore", invalid="ignore"):  # rows of weight 0 may have fill values
            scores = self.scores(params, rows.features, rows.targets, rows.offsets)
        if scores is None:
            return None
        if not self._has_test_weights:
            return float(scores.sum()), rows.n_rows
        counts = rows.weights > 0.0
        return float(rows.weights[counts] @ scores[counts]), float(rows.weights.sum())

    def _scores(self, outputs: Array, targets: Array) -> Array | None:
        """See `scores`. A classification has its own."""
        return 1.0 - 2.0 * self.losses(outputs, targets) / self.test_variance if self.test_variance else None

    def scores(self, params: Array, features: Features, targets: Array, offsets: Array | None = None) -> Array | None:
        """Return the score of each row; None if there is none.

        For a classification it is 1 or 0, and the mean of all test rows is the accuracy. For a regression the mean is
        the part of the loss that the features explain: R2 for least squares.
        """
        return self.row_scores(params, WeightedRows(features, targets, targets, offsets=offsets))

    def row_scores(self, params: Array, rows: WeightedRows) -> Array | None:
        """Return the `scores` of rows, whose weights are not used."""
        matrix, targets, scores = rows.matrix, rows.targets, np.empty(rows.n_rows)
        table, is_zero = params.reshape(self.n_features, -1), not params.any()
        if matrix.has_table_tiles and self.n_outputs == 1 and not is_zero:
            return self._scores(self.shaped(rows.add_offsets(matrix.times(table[matrix.columns]))), targets)

        def score(task: slice) -> bool:
            for block in matrix.blocks(task, matrix.bytes_for_outputs(self.block_bytes, self.n_outputs)):
                shape = block.stop - block.start, table.shape[1]
                outputs = np.zeros(shape) if is_zero else matrix.block_times(matrix.block(block), table)
                part = self._scores(self.shaped(rows.add_offsets(outputs, block)), targets[block])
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
        if not (params[-1:].any() or params.any()):  # the intercept mostly decides
            return self._loss_at_zero(rows)
        penalty = rows.l2_weight * self.penalty.value(params) if rows.l2_weight else 0.0
        return penalty + GradientPass(self, params, rows, None).run()

    def _loss_at_zero(self, rows: WeightedRows) -> float:
        """Return F(0), for which the features are not read."""
        total = 0.0
        for block in rows.blocks(self.block_bytes):
            weights, losses = rows.weights[block], np.empty(len(rows.weights[block]))
            if self.n_outputs > 1:  # all classes are equally probable
                total += float(weights @ np.log(np.full(len(weights), float(self.n_outputs))))
                continue
            outputs = rows.add_offsets(np.zeros((len(losses), self.n_outputs)), block)
            self.residuals(self.shaped(outputs), rows.targets[block], losses)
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
        if self.n_outputs > 1 and (groups := class_groups(params.reshape(self.n_features, -1)[matrix.columns], rows)):
            product = groups.measured().hessian_product(direction.reshape(self.n_features, -1)[matrix.columns])
            result.reshape(self.n_features, -1)[matrix.columns] += product
            return result
        changes = matrix.times(direction.reshape(self.n_features, -1)[matrix.columns])
        constant = self.quadratic or not params.any()
        outputs = (
            np.zeros_like(changes) if constant else matrix.times(params.reshape(self.n_features, -1)[matrix.columns])
        )

        def weigh(part: slice) -> None:
            own = self.shaped(changes[part])
            at = self.shaped(rows.add_offsets(outputs[part], part))
            own[...] = self.curvature_products(at, rows.targets[part], own)
            changes[part] *= rows.weights[part, None]

        threads.each(weigh, matrix.tasks())
        result.reshape(self.n_features, -1)[matrix.columns] += matrix.pull_back(changes)[0]
        return result


def offset_error(objective: Objective, has_exposure: bool, prefix: str = "") -> str | None:
    """Return a message if a loss does not take offsets, or exposures. The names of these have a ``prefix``."""
    if has_exposure and not objective.has_log_link:
        other = "" if objective.n_outputs > 1 else f", or {prefix}offset for a number that is added to the output"
        return (
            f"{prefix}exposure needs a model with a log link: Poisson, Gamma or Tweedie. Got '{objective.name}' "
            f"without one. Use such a model{other}."
        )
    if objective.n_outputs > 1:
        return (
            f"{prefix}offset needs a model with one output. Got '{objective.name}' with {objective.n_outputs} classes. "
            "Use the column as a feature, or a logistic model of two classes."
        )
    return None
