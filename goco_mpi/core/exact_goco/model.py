"""The quadratic model of the loss of some rows: how it is sent, moved to another point, and added to others.

    m(x) = loss + g'(x - z) + (x - z)' H (x - z) / 2          z is the *anchor*
    distance(x) = sum over rows of c (X x - eta)^2             eta is the output at which a row is expanded

A model keeps its gradient at an anchor near x, and not at 0. Errors of H then change the steps, but not their limit.
Each share subtracts its own *shift* from columns with large offsets, so that no sum is needed before the rounds.
"""

import functools
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives.gram import triangle

N_NUMBERS = 8
"""Numbers before the arrays in the message of a model."""


@dataclass(frozen=True, eq=False)
class Point:
    """Coefficients for shifted columns.

    Attributes
    ----------
    table : ndarray of shape (n_columns, n_outputs)
    shift : ndarray of shape (n_columns,)
        All 0 unless the last column is an intercept.
    """

    table: Array
    shift: Array

    def for_shift(self, shift: Array) -> Point:
        """Return the point with the same outputs for columns with another shift."""
        table = self.table.copy()
        table[-1] += (shift - self.shift) @ self.table
        return Point(table, shift)

    def params(self) -> Array:
        """Return the parameters for the columns as they are."""
        return self.for_shift(np.zeros_like(self.shift)).table.reshape(-1)


@dataclass(frozen=True, order=True)
class Laggard:
    """The share that is expanded furthest from the point: its distance, number and stamp."""

    distance: float
    share: float
    stamp: float


@dataclass(frozen=True, eq=False)
class Model:
    """The model of one share, or the sum of the models of several.

    Attributes
    ----------
    stamp : float
        Rises with the round of the point at which a share was expanded. A sum has the sum of the stamps.
    n_shares, weight, loss : float
        The shares in it, the weight of their rows, and the loss at the outputs eta.
    distance : float
        At the anchor.
    laggard : Laggard
    anchor : Point
    gradient, slope : ndarray of shape (n_columns, n_outputs)
        The gradients of the model and of half the distance, at the anchor.
    renewal : ndarray of shape (n_columns, n_outputs)
        The size of the last change of the diagonal of H.
    blocks : ndarray of shape (n_pairs, n_columns * (n_columns + 1) / 2)
        H as triangles: one, or one for each pair of classes (see `class_pairs`).
    """

    stamp: float
    n_shares: float
    weight: float
    loss: float
    distance: float
    laggard: Laggard
    anchor: Point
    gradient: Array
    slope: Array
    renewal: Array
    blocks: Array

    @property
    def is_finite(self) -> bool:
        """Whether no number has overflowed."""
        return bool(np.isfinite([self.loss, np.abs(self.gradient).max(), self.diagonal().max()]).all())

    def write(self, out: Array) -> None:
        """Write the model into a message. The stamp comes first."""
        numbers = [self.stamp, self.n_shares, self.weight, self.loss, self.distance, *vars(self.laggard).values()]
        arrays = self.anchor.shift, self.anchor.table, self.gradient, self.slope, self.renewal, self.blocks
        np.concatenate([numbers, *(array.reshape(-1) for array in arrays)], out=out)

    @classmethod
    def read(cls, message: Array, n_columns: int, n_outputs: int) -> Model:
        """Return a copy of the model in a message."""
        stamp, n_shares, weight, loss, distance, *laggard = message[:N_NUMBERS].tolist()
        rest, end = message[N_NUMBERS:].copy(), n_columns * (1 + 4 * n_outputs)
        table, gradient, slope, renewal = rest[n_columns:end].reshape(4, n_columns, n_outputs)
        anchor, blocks = Point(table, rest[:n_columns]), rest[end:].reshape(len(class_pairs(n_outputs)), -1)
        return cls(stamp, n_shares, weight, loss, distance, Laggard(*laggard), anchor, gradient, slope, renewal, blocks)

    def at(self, point: Point) -> Model:
        """Return the same function with this anchor."""
        anchor = point.for_shift(self.anchor.shift)
        move = anchor.table - self.anchor.table
        if not move.any():
            return self
        change = self.hessian_times(move)
        distance = abs(self.distance + float(np.vdot(2.0 * self.slope + change, move)))
        laggard = replace(self.laggard, distance=distance) if self.n_shares == 1 else self.laggard
        gradient, slope = self.gradient + change, self.slope + change
        return replace(self, distance=distance, laggard=laggard, anchor=anchor, gradient=gradient, slope=slope)

    def hessian_times(self, table: Array) -> Array:
        """Return H times a table of shape (n_columns, n_outputs)."""
        pairs = class_pairs(table.shape[1])
        products = self.matrices() @ (pairs @ table.T)[:, :, None]
        return np.asarray(products[:, :, 0].T @ pairs)

    def matrices(self) -> Array:
        """Return the blocks as symmetric matrices, shape (n_pairs, n_columns, n_columns)."""
        return self.blocks.take(_places(len(self.gradient)), axis=1)

    def diagonal(self) -> Array:
        """Return the diagonal of H, shape (n_columns, n_outputs)."""
        return diagonal_of(self.blocks, *self.gradient.shape)


def message_size(n_columns: int, n_outputs: int) -> int:
    """Return the numbers in the message of a model."""
    return N_NUMBERS + n_columns * (1 + 4 * n_outputs) + len(class_pairs(n_outputs)) * n_columns * (n_columns + 1) // 2


@functools.cache
def class_pairs(n_outputs: int) -> Array:
    """Return a row e for each block G, such that H is the sum of the Kronecker products of G and e e'.

    Examples
    --------
    >>> class_pairs(1).tolist(), class_pairs(3).tolist()
    ([[1.0]], [[-1.0, 1.0, 0.0], [-1.0, 0.0, 1.0], [0.0, -1.0, 1.0]])
    """
    units, (later, earlier) = np.eye(n_outputs), np.tril_indices(n_outputs, -1)
    return units[later] - units[earlier] if n_outputs > 1 else units


def diagonal_of(blocks: Array, n_columns: int, n_outputs: int) -> Array:
    """Return the diagonal of the Hessian with these blocks, shape (n_columns, n_outputs)."""
    return np.asarray(blocks[:, diagonal_places(n_columns)].T @ np.abs(class_pairs(n_outputs)))


def diagonal_places(size: int) -> NDArray[np.intp]:
    """Return the places of the diagonal in the triangle of a symmetric matrix."""
    return _places(size).diagonal()


@functools.lru_cache(maxsize=1)
def _places(size: int) -> NDArray[np.intp]:
    """Return the place of each entry of a symmetric matrix in its triangle."""
    lower = np.zeros((size, size), np.intp)
    lower[triangle(size)] = np.arange(size * (size + 1) // 2)
    return np.maximum(lower, lower.T)


def added(models: Sequence[Model], point: Point) -> Model:
    """Return the sum of models, anchored at a point. Shifted columns get the mean that their curvature gives."""
    models = [model.at(point) for model in models]
    if len(models) == 1:
        return models[0]
    blocks = models[0].blocks + models[1].blocks
    for model in models[2:]:
        blocks += model.blocks
    gradients, slopes = np.array([model.gradient for model in models]), np.array([model.slope for model in models])
    shifts = np.array([model.anchor.shift for model in models])
    shift = shifts[0]
    if shifts.any():
        # Columns minus the common shift are the columns of a model, plus its offset times the column of ones.
        with_ones = np.array([model.blocks[:, -len(shift) :] for model in models])
        shift = _common_shift(shifts, with_ones.sum(axis=1))
        offsets = shifts - shift
        halves = (with_ones + 0.5 * with_ones[:, :, -1:] * offsets[:, None]).transpose(1, 2, 0) @ offsets
        blocks += (halves + halves.transpose(0, 2, 1))[:, triangle(len(shift))]
        gradients += offsets[:, :, None] * gradients[:, -1:]
        slopes += offsets[:, :, None] * slopes[:, -1:]
    return Model(
        stamp=sum(model.stamp for model in models),
        n_shares=sum(model.n_shares for model in models),
        weight=sum(model.weight for model in models),
        loss=sum(model.loss for model in models),
        distance=sum(model.distance for model in models),
        laggard=max(model.laggard for model in models),
        anchor=point.for_shift(shift),
        gradient=gradients.sum(axis=0),
        slope=slopes.sum(axis=0),
        renewal=np.sum([model.renewal for model in models], axis=0),
        blocks=blocks,
    )


def _common_shift(shifts: Array, with_ones: Array) -> Array:
    """Return the means of the shifted columns, from each model's products of its columns with the column of ones.

    A column that has one value in all shares gets exactly that value, and so has no curvature.
    """
    curvatures = with_ones[:, -1]
    first = shifts[curvatures.argmax()]
    if not curvatures.sum() > 0.0:
        return np.asarray(first)
    means = first + (with_ones.sum(axis=0) + curvatures @ (shifts - first)) / curvatures.sum()
    return np.asarray(np.where(shifts.any(axis=0), means, 0.0))
