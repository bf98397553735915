"""Compute the optimum of an objective with scipy, as an oracle for the package's solvers."""

from collections.abc import Callable

import numpy as np
from numpy.typing import NDArray

from goco_mpi.linear.objectives import Objective, WeightedRows
from goco_mpi.linear.objectives.penalties import Penalty

Array = NDArray[np.float64]


def minimize(objective: Objective, rows: WeightedRows) -> tuple[Array, float]:
    """Return the optimal parameters and the loss F* of an objective on the given rows; see `minimize_sum`."""

    def pooled(x: Array) -> tuple[float, Array]:
        out = np.empty(objective.n_params)
        return objective.loss_and_gradient(x, rows, out), out

    return minimize_sum(pooled, objective.n_params, objective.penalty)


def minimize_sum(
    loss_and_gradient: Callable[[Array], tuple[float, Array]], n_params: int, penalty: Penalty | None = None
) -> tuple[Array, float]:
    """Minimise F with scipy's L-BFGS until float64 allows no further progress.

    Parameters
    ----------
    loss_and_gradient : callable (ndarray of shape (n_params,)) -> (float, ndarray of shape (n_params,))
        Returns F and its gradient.
    n_params : int
    penalty : Penalty, optional
        That of F. If it is not smooth, each parameter is the difference of two that are at least 0.

    Returns
    -------
    params : ndarray of shape (n_params,)
    loss : float
        F at ``params``.

    References
    ----------
    Zhu, Byrd, Lu & Nocedal, "Algorithm 778: L-BFGS-B", ACM TOMS 23 (1997).
    """
    if penalty is None or penalty.l1 is None or penalty.positive is None:
        return _minimize(loss_and_gradient, n_params)
    l1 = penalty.l1

    def of_parts(parts: Array) -> tuple[float, Array]:
        above, below = np.split(parts, 2)
        value, gradient = loss_and_gradient(above - below)
        return value + 2.0 * float(l1 @ np.minimum(above, below)), np.append(l1 + gradient, l1 - gradient)

    highest = np.append(np.full(n_params, np.inf), np.where(penalty.positive, 0.0, np.inf))
    parts, value = _minimize(of_parts, 2 * n_params, highest)
    return parts[:n_params] - parts[n_params:], value


def _minimize(
    loss_and_gradient: Callable[[Array], tuple[float, Array]], n_params: int, highest: Array | None = None
) -> tuple[Array, float]:
    import scipy.optimize

    found = scipy.optimize.minimize(
        loss_and_gradient,
        np.zeros(n_params),
        jac=True,
        method="L-BFGS-B",
        bounds=None if highest is None else scipy.optimize.Bounds(0.0, highest),
        options={"maxiter": 20000, "maxfun": 40000, "maxcor": 30, "ftol": 1e-15, "gtol": 1e-10},
    )
    return found.x, float(found.fun)
