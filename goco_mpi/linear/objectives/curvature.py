"""Estimate the smallest and largest eigenvalues of Hessians."""

from collections.abc import Callable

import numpy as np

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.compute.vectors import Array

MAX_LANCZOS_STEPS = 100
"""Largest number of Hessian products in the Lanczos method. It never needs more than there are parameters."""


def curvature(hessian_product: Callable[[Array], Array], n_params: int, iterations: int = 50) -> float:
    """Return the largest eigenvalue of a Hessian by power iteration.

    Parameters
    ----------
    hessian_product : callable (ndarray of shape (n_params,)) -> ndarray of shape (n_params,)
        For example `Objective.hessian_product` at a fixed point, or its mean over all workers.
    n_params : int
    iterations : int
        Number of Hessian products. 50 give two correct digits even if eigenvalues are close.

    Returns
    -------
    float
        A lower bound of the true value.

    Examples
    --------
    >>> round(curvature(lambda v: np.array([3.0, 1.0]) * v, 2), 6)
    3.0
    """
    direction = stream(0, Purpose.CURVATURE).standard_normal(n_params)
    value = 0.0
    for _ in range(iterations):
        norm = float(np.linalg.norm(direction))
        if norm == 0.0:
            return 0.0
        direction = hessian_product(direction / norm)
        value = float(np.linalg.norm(direction))
    return value


def extreme_curvatures(
    hessian_product: Callable[[Array], Array], n_params: int, agreed: Callable[[bool], bool] = bool
) -> tuple[float, float]:
    """Return the smallest and the largest eigenvalue of a Hessian with the Lanczos method.

    Parameters
    ----------
    hessian_product, n_params
        As for `curvature`.
    agreed : callable (bool) -> bool
        If all ranks compute each product together: returns the decision of one of them.

    Returns
    -------
    smallest, largest : float
        Rounded to six significant digits, for the reason given in `goco_mpi.core.step_size.from_curvature`. A smallest
        eigenvalue that is zero up to rounding is returned as 0. With more than ``MAX_LANCZOS_STEPS`` parameters both
        are estimates, and lie between the true values.

    References
    ----------
    Golub & Van Loan, "Matrix computations", 2013, section 10.1.

    Examples
    --------
    >>> extreme_curvatures(lambda v: np.array([3.0, 1.0, 2.0]) * v, 3)
    (1.0, 3.0)
    """
    basis = np.zeros((min(MAX_LANCZOS_STEPS, n_params) + 1, n_params))
    vector = stream(0, Purpose.CURVATURE).standard_normal(n_params)
    diagonal: list[float] = []
    off: list[float] = []
    norm, largest = float(np.linalg.norm(vector)), 0.0
    for k in range(len(basis) - 1):
        basis[k] = vector / norm
        product = hessian_product(basis[k])
        largest = max(largest, float(np.linalg.norm(product)))
        diagonal.append(float(basis[k] @ product))
        vector = product
        for _ in range(2):  # the second pass removes the rounding errors of the first
            vector = vector - basis[: k + 1].T @ (basis[: k + 1] @ vector)
        norm = float(np.linalg.norm(vector))
        if agreed(norm <= 1e-12 * largest):
            break
        off.append(norm)
    values = np.linalg.eigvalsh(
        np.diag(diagonal) + np.diag(off[: len(diagonal) - 1], -1)
    )  # reads only the lower triangle
    smallest = float(f"{values[0]:.6g}") if values[0] > 1e-12 * values[-1] else 0.0
    return smallest, float(f"{values[-1]:.6g}")
