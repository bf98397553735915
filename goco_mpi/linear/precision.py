"""The tolerance at which the solver's error is far below the statistical error of a model.

The search for the penalty of a large classifier is *approximate*, which saves most passes over its rows:

- The columns are not counted, as a table knows its categories.
- The preconditioner has the smallest head, and the fits of the search share it and their slices.
- Each of these fits begins at a guess, is very rough, and gets no last check. The penalty may lie between theirs.
- All fits judge the coefficients of numbers by `goco_mpi.linear.bulk`, so that no outlier ends them early.

Its last fit has the tolerance of any other model. A rough one would leave coefficients off by two standard errors.
"""

import math
from collections.abc import Sequence

from goco_mpi.linear.problem import MAX_WHOLE

FINEST = 1e-7
MANY_ROWS = 100_000
"""Rows from which data count as large: fewer digits then save much time, and so many give a precise score."""
MAX_NUMBERS = 256
"""Features of an approximate problem that are no categories. They must all fit into the head of its preconditioner."""


def of_coefficients(n_rows: float) -> float:
    """Return a tolerance with which no coefficient is off by more than a tenth of its standard error.

    One standard error raises the summed loss by 1/2, and that loss is about the number of rows or less.

    Examples
    --------
    >>> of_coefficients(1000), of_coefficients(10**6)
    (1e-07, 4e-05)
    """
    return max(float(f"{0.04 / math.sqrt(n_rows):.0e}"), FINEST) if n_rows >= MANY_ROWS else FINEST


def searches_roughly(n_rows: float, starts: Sequence[int], classifies: bool, searches: bool) -> bool:
    """Return whether a model is a classifier of a large table with many categories, whose search is approximate.

    ``starts`` has the first feature of each categorical column and the end of the last; it is empty for other data,
    and for standardized ones.
    """
    has_many_categories = len(starts) > 1 and starts[0] <= MAX_NUMBERS and starts[-1] > MAX_WHOLE
    return searches and classifies and n_rows >= MANY_ROWS and has_many_categories
