"""The causes for which a result may not be the one that the user expects."""

from __future__ import annotations

import numpy as np

from goco_mpi.core.solvers.columns import MAX_WHOLE, Columns
from goco_mpi.core.solvers.preconditioner import Preconditioner

DEPENDENT = 1e12
"""Inflation of the variance of a coefficient from which a message names its column."""

SEPARABLE = "The features separate the classes, so that the coefficients grow without bound. Use a stronger L2 penalty."
NOT_SMALLEST = (
    f"With more than {MAX_WHOLE} features of different sizes and no penalty, the loss is the lowest, but the "
    "coefficients may not be the smallest with that loss. If features depend on each other, use a small L2 penalty."
)


def unbounded(column: int, columns: Columns) -> str:
    """Return the warning for a coefficient whose curvature keeps falling."""
    if columns.has_intercept and column == columns.n_all - 1:
        return "An intercept grows without bound: a class has no weight or is separable, or all counts are 0."
    return (
        f"The coefficient of feature {column} does not settle: it separates the targets of some rows, or has extreme "
        "outliers. Use a stronger L2 penalty, or remove the outliers."
    )


def stalled(columns: Columns, matrix: Preconditioner) -> str:
    """Return the warning for a loss that stops falling before the optimum."""
    variances = np.array([np.square(factor).sum(axis=0) for factor in matrix.factors]).T
    inflation = (variances.reshape(-1, matrix.diagonal.shape[1]) * matrix.diagonal[matrix.head]).max(axis=1)
    named = columns.used[matrix.head[inflation > DEPENDENT]]
    named = named[named < columns.n_all - columns.has_intercept][:8].tolist()
    cause = (
        f"features {named} depend nearly on each other" if named else "features are nearly dependent or have outliers"
    )
    return f"Rounding errors stop the loss before its optimum, as {cause}. Remove some, or use a stronger L2 penalty."
