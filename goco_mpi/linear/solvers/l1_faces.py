"""Minimise a quadratic plus an L1 penalty.

On a *face* some coefficients are 0 and the others keep their signs, so that the penalty is linear. A step goes towards
the minimum of a face. A coefficient that reaches 0 on the way stays there, and the others make up for it.
"""

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives.penalties import Penalty
from goco_mpi.linear.solvers.inverse_factor import inverse_factor, inverse_of

Mask = NDArray[np.bool_]

FIRST_RIDGE, MIN_RIDGE = 1e-8, 1e-14
"""Added to a diagonal of ones, as columns may depend on each other. It shortens steps, and moves no minimum."""
MAX_FACES = 60
TIE = 1e-10
"""Relative excess of a slope over the L1 penalty that may be a rounding error."""


def would_leave_zero(gradient: Array, penalty: Penalty) -> Mask:
    """Return for each coefficient whether this gradient of the loss would move it away from 0."""
    assert penalty.l1 is not None and penalty.positive is not None
    limit = (1.0 + TIE) * penalty.l1
    return (gradient < -limit) | ((gradient > limit) & ~penalty.positive)


def steepest(point: Array, gradient: Array, penalty: Penalty) -> tuple[Array, Array, Mask]:
    """Return the face on which F falls fastest, given the gradient of its smooth part.

    Returns
    -------
    slopes : ndarray
        The gradient of F on the face. It is 0 at the optimum.
    signs : ndarray
        The sign that each coefficient must keep; 0 if it may change.
    moves : ndarray of bool
        False for the coefficients that stay at 0.
    """
    l1, positive = penalty.l1, penalty.positive
    assert l1 is not None and positive is not None
    is_zero, has_kink = point == 0.0, (l1 > 0.0) | positive
    signs = np.copysign(has_kink, point - gradient * is_zero)
    moves = ~(is_zero & has_kink) | would_leave_zero(gradient, penalty)
    return (gradient + l1 * signs) * moves, signs, moves


def linear_change(point: Array, trial: Array, gradient: Array, penalty: Penalty) -> float:
    """Return the change of F from a point to a trial if its smooth part were linear."""
    assert penalty.l1 is not None
    return float(np.sum(gradient * (trial - point) + penalty.l1 * (np.abs(trial) - np.abs(point))))


class Face:
    """The inverse of a Hessian for the coefficients that move, as ``inverse`` minus a matrix of low rank."""

    def __init__(self, inverse: Array, moves: Mask) -> None:
        self._inverse, self.moves = inverse, moves.copy()
        fixed = np.flatnonzero(~moves)
        self._rows, self._n = np.empty_like(inverse), len(fixed)
        if self._n:
            self._rows[: self._n] = inverse_factor(inverse[np.ix_(fixed, fixed)]) @ inverse[fixed]

    def solve(self, vector: Array) -> Array:
        """Return the inverse times a vector."""
        rows, vector = self._rows[: self._n], vector * self.moves
        return np.asarray((self._inverse @ vector - (rows @ vector) @ rows) * self.moves)

    def walk(self, start: Array, step: Array, signs: Array) -> Array:
        """Return the end of a step that changes no sign. Coefficients that reach 0 leave the face."""
        aim = start + step
        while len(crossing := np.flatnonzero(aim * signs < 0.0)):
            parts = np.maximum(start[crossing] / (start[crossing] - aim[crossing]), 0.0)
            first = crossing[parts == parts.min()]
            place = first[np.argmax(aim[first] ** 2 / self._inverse.diagonal()[first])]
            start = start + parts.min() * (aim - start)
            rows = self._rows[: self._n]
            column = (self._inverse[place] - rows[:, place] @ rows) * self.moves
            start[place], self.moves[place] = 0.0, False
            if not column[place] > 0.0:  # rounding errors
                return np.where(start * signs < 0.0, 0.0, start)
            aim -= aim[place] / column[place] * column
            aim[place] = 0.0
            self._rows[self._n] = column / np.sqrt(column[place])
            self._n += 1
        return aim


def minimize_quadratic(hessian: Array, start: Array, gradient: Array, penalty: Penalty, accuracy: float) -> Array:
    """Return the minimum of a quadratic with this gradient at ``start``, plus the L1 part of a penalty.

    It ends when a face adds less than ``accuracy`` times the fall so far.

    Examples
    --------
    >>> penalty = Penalty(np.zeros(2), np.ones(2), np.zeros(2, bool))
    >>> minimize_quadratic(np.eye(2), np.zeros(2), np.array([-3.0, 0.5]), penalty, 1e-9).round(9).tolist()
    [2.0, 0.0]
    """
    point, norms = start, np.sqrt(hessian.diagonal())
    ridge, min_ridge, fall = FIRST_RIDGE, MIN_RIDGE, 0.0
    free, inverse, inverted_ridge = np.empty(0, np.intp), np.empty((0, 0)), 0.0
    for _ in range(MAX_FACES):
        slopes, signs, moves = steepest(point, gradient, penalty)
        if not slopes.any() or ridge > 1.0:
            break
        try:
            if ridge != inverted_ridge or moves[free].sum() < max(int(moves.sum()), 0.7 * len(free)):
                free, inverted_ridge = np.flatnonzero(moves), ridge
                block = hessian[free].take(free, axis=1)
                block /= norms[free]
                block /= norms[free, None]
                np.fill_diagonal(block, 1.0 + ridge)
                inverse = inverse_of(inverse_factor(block))
            face = Face(inverse, moves[free])
        except np.linalg.LinAlgError:
            ridge = min_ridge = 100.0 * ridge
            continue
        trial, own = point.copy(), norms[free]
        trial[free] = face.walk(point[free] * own, -face.solve(slopes[free] / own), signs[free]) / own
        change = hessian @ (trial - point)
        gain = -linear_change(point, trial, gradient + 0.5 * change, penalty)
        if not gain > 0.0:
            if np.square(slopes / norms).sum() <= accuracy * fall:
                break
            ridge = min_ridge = 100.0 * ridge
            continue
        is_damped = ridge * np.square((trial - point) * norms).sum() > 0.1 * gain
        point, gradient, fall = trial, gradient + change, fall + gain
        if is_damped and ridge > 2.0 * min_ridge and gain > accuracy * fall * MIN_RIDGE / ridge:
            ridge /= 100.0
        elif gain <= accuracy * fall:
            break
    return point
