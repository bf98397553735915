"""Estimate the inverse of a Hessian from the last steps and the changes of the gradient, as L-BFGS does.

    H: the matrix nearest to H_0 that maps each y to its s            s: a step, y: the change of the gradient

References
----------
Nocedal & Wright, "Numerical optimization", 2006, algorithm 7.4.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import numpy as np
from numpy.typing import NDArray

Array = NDArray[np.float64]
Pairs = deque[tuple[Array, Array, float]]
"""Steps s and changes y, the oldest first, with 1 / s'y."""

NO_CURVATURE = 1e-10
"""Cosine of the angle between s and y up to which they may be rounding errors."""


def add_pair(pairs: Pairs, s: Array, y: Array) -> None:
    """Add a step, unless it shows no curvature."""
    product = float(s @ y)
    if product > NO_CURVATURE * float(np.linalg.norm(s)) * float(np.linalg.norm(y)):
        pairs.append((s, y, 1.0 / product))


def times(pairs: Pairs, vector: Array, first: Callable[[Array], Array]) -> Array:
    """Return H times a vector, by two loops over the pairs.

    Parameters
    ----------
    pairs : deque
    vector : ndarray of shape (n_params,)
    first : callable (ndarray) -> ndarray
        Returns the first estimate H_0 times a vector.

    Examples
    --------
    >>> pairs: Pairs = deque()
    >>> add_pair(pairs, np.array([1.0, 0.0]), np.array([4.0, 0.0]))
    >>> times(pairs, np.array([4.0, 3.0]), lambda vector: vector).tolist()
    [1.0, 3.0]
    """
    result, used = vector.copy(), []
    for s, y, inverse in reversed(pairs):
        used.append(inverse * float(s @ result))
        result -= used[-1] * y
    result = first(result)
    for s, y, inverse in pairs:
        result += (used.pop() - inverse * float(y @ result)) * s
    return result
