"""Softmax (multinomial logistic) regression."""

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives.base import Objective
from goco_mpi.linear.scores import predicted_classes


class Softmax(Objective):
    """Softmax regression: loss = logsumexp(row X) - (row X)[target].

    X is the parameter vector as a matrix of shape (n_features, n_classes).
    """

    name = "softmax"

    def __init__(self, n_features: int, l2: float | Array, n_classes: int) -> None:
        self.n_classes = n_classes
        super().__init__(n_features, l2)
        self._classes = np.arange(n_classes, dtype=np.float64)

    @property
    def n_params(self) -> int:
        """Length of the parameter vector, n_features * n_classes."""
        return self.n_features * self.n_classes

    def residuals(self, outputs: Array, targets: Array, losses: Array | None) -> None:
        """See `Objective`."""
        shape = outputs.shape
        chosen: NDArray[np.bool_] = self._buffers("chosen", *shape, dtype=np.bool_)
        np.equal(targets[:, None], self._classes, out=chosen)
        sums = self._probabilities(outputs, chosen, losses)
        if losses is not None:
            np.log(sums, out=sums)
            losses += sums
        np.subtract(outputs, 1.0, out=outputs, where=chosen)

    def _probabilities(
        self, outputs: Array, chosen: NDArray[np.bool_] | None = None, negated: Array | None = None
    ) -> Array:
        """Replace the outputs by the softmax of each row, and return the row sums of exp(output - largest output).

        If ``negated`` is given, it is overwritten with (largest output - ``chosen`` output) of each row.
        """
        row = self._buffers("row", len(outputs))
        np.max(outputs, axis=1, out=row)
        outputs -= row[:, None]
        if negated is not None and chosen is not None:
            np.sum(outputs, axis=1, where=chosen, out=negated)
            np.negative(negated, out=negated)
        np.exp(outputs, out=outputs)
        np.sum(outputs, axis=1, out=row)
        outputs /= row[:, None]
        return row

    def curvatures(self, outputs: Array, targets: Array) -> Array:
        """See `Objective`."""
        self._probabilities(outputs)
        return outputs * (1.0 - outputs)

    def curvature_products(self, outputs: Array, targets: Array, directions: Array) -> Array:
        """See `Objective`."""
        self._probabilities(outputs)
        mean = np.sum(outputs * directions, axis=-1, keepdims=True)
        return np.asarray(outputs * (directions - mean))

    def nearest(self, outputs: Array, earlier: Array, reach: float | Array) -> Array:
        """See `Objective`. Only the differences from the earlier most probable class count."""
        common = np.take_along_axis(outputs - earlier, earlier.argmax(axis=1)[:, None], axis=1)
        return super().nearest(outputs, earlier + common, reach)

    def _scores(self, outputs: Array, targets: Array) -> Array | None:
        return np.asarray(predicted_classes(outputs) == targets, dtype=np.float64)
