"""The tolerance at which the solver's error is far below the statistical error of a model."""

from __future__ import annotations

import math

from goco_mpi.linear.problem import MAX_WHOLE

FINEST = 1e-7
MANY_ROWS = 100_000
"""Rows from which fewer digits save much time."""
OF_PREDICTIONS = 1e-2
"""The tolerance of a model that `only_predicts`. Its remaining error is about 1e-4 of its loss."""


def of_coefficients(n_rows: float) -> float:
    """Return a tolerance with which no coefficient is off by more than a tenth of its standard error.

    One standard error raises the summed loss by 1/2, and that loss is about the number of rows or less.

    Examples
    --------
    >>> of_coefficients(1000), of_coefficients(10**6)
    (1e-07, 4e-05)
    """
    return max(float(f"{0.04 / math.sqrt(n_rows):.0e}"), FINEST) if n_rows >= MANY_ROWS else FINEST


def only_predicts(n_rows: float, n_features: float, classifies: bool, searches: bool) -> bool:
    """Return whether a model is a large classifier whose coefficients are too many to read.

    The noise in the choice of its penalty moves them by more than a rough fit does.
    """
    return searches and classifies and n_rows >= MANY_ROWS and n_features > MAX_WHOLE
