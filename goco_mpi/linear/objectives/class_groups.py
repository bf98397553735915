"""The derivatives of a softmax for a few classes at a time, if an array of rows times classes would be too large.

A first pass finds the denominator of each row's probabilities. The classes are then independent of each other.
"""

from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives.weighted_rows import WeightedRows

if TYPE_CHECKING:
    from goco_mpi.linear.objectives.tiles import Wave


class ClassGroups:
    """The probabilities of some rows, in groups of ``width`` classes.

    ``table`` has the parameters of ``rows.matrix.columns``. Call `measured` first, or run the tasks of `measuring`.
    """

    def __init__(self, table: Array, rows: WeightedRows, width: int) -> None:
        n_classes = table.shape[1]
        self.groups = [slice(start, min(start + width, n_classes)) for start in range(0, n_classes, width)]
        self._table, self._rows, self._is_uniform = table, rows, not table.any()
        self._weightless = np.flatnonzero(rows.weights == 0.0)  # their features may be fill values
        self._largest = np.zeros(rows.n_rows) if self._is_uniform else np.full(rows.n_rows, -np.inf)
        self._sums = np.full(rows.n_rows, float(n_classes * self._is_uniform))

    def measuring(self) -> Iterator[Wave]:
        """Yield the tasks of the first pass, one at a time."""
        for group in () if self._is_uniform else self.groups:
            yield [partial(self._measure, group)]

    def measured(self) -> ClassGroups:
        """Make the first pass."""
        for (task,) in self.measuring():
            task()
        return self

    def _measure(self, group: slice) -> None:
        outputs = self._times(self._table, group)
        largest = np.maximum(self._largest, outputs.max(axis=1))
        outputs -= largest[:, None]
        self._sums = self._sums * np.exp(self._largest - largest) + np.exp(outputs, out=outputs).sum(axis=1)
        self._largest = largest

    def _times(self, table: Array, group: slice) -> Array:
        outputs = self._rows.matrix.times(table[:, group])
        outputs[self._weightless] = 0.0
        return outputs

    def _shifted(self, group: slice) -> Array:
        """Return the outputs minus the largest one of each row."""
        if self._is_uniform:
            return np.zeros((self._rows.n_rows, group.stop - group.start))
        outputs = self._times(self._table, group)
        outputs -= self._largest[:, None]
        return outputs

    def _probabilities(self, shifted: Array) -> Array:
        np.exp(shifted, out=shifted)
        shifted /= self._sums[:, None]
        return shifted

    def add_gradient(self, group: slice, out: Array) -> float:
        """Add the gradient of a group to a table. Return the weighted losses of the rows of its classes."""
        rows, shifted = self._rows, self._shifted(group)
        own = np.flatnonzero((rows.targets >= group.start) & (rows.targets < group.stop))
        classes = rows.targets[own].astype(np.intp) - group.start
        loss = float(rows.weights[own] @ (np.log(self._sums[own]) - shifted[own, classes]))
        residuals = self._probabilities(shifted)
        residuals[own, classes] -= 1.0
        residuals *= rows.weights[:, None]
        out[:, group] += rows.matrix.pull_back(residuals)[0]
        return loss

    def curvatures(self, group: slice, column: int | None, damping: float) -> Array:
        """Return the columns of `goco_mpi.linear.objectives.passes.row_curvatures` for a group."""
        found = self._probabilities(self._shifted(group))
        unit = 1.0 if column is None else np.arange(group.start, group.stop) == column
        found *= unit - (found if column is None else self._probabilities(self._shifted(slice(column, column + 1))))
        if damping:
            found += damping * (unit - 1.0 / self._table.shape[1])
        found *= self._rows.weights[:, None]
        return found

    def hessian_product(self, direction: Array) -> Array:
        """Return the Hessian of the weighted losses times a table."""
        means, out = np.zeros(self._rows.n_rows), np.empty(direction.shape)
        for group in self.groups:
            means += np.einsum("ij,ij->i", self._probabilities(self._shifted(group)), self._times(direction, group))
        for group in self.groups:
            changes = self._times(direction, group)
            changes -= means[:, None]
            changes *= self._probabilities(self._shifted(group))
            changes *= self._rows.weights[:, None]
            out[:, group] = self._rows.matrix.pull_back(changes)[0]
        return out
