"""Hessians as matrices, for what theory says of them."""

import numpy as np


def hessian(of, params, *rows):
    """Return the Hessian at ``params`` of a share, or of an objective on ``rows``, shape (n_params, n_params)."""
    return np.column_stack([of.hessian_product(params, *rows, unit) for unit in np.eye(len(params))])
