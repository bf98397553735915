"""The centre and the spread of the numbers of a table, without their outliers.

Outliers can have nearly all the curvature of a column, and lose it during a fit. The Newton decrement is then far too
small. The curvature of the *bulk*, which is the other rows, stays. A rough fit judges its gradient by that.
"""

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.objectives.categorical import CategoricalRows

N_SAMPLED = 4096


def bulk_of(rows: WeightedRows, n_numbers: int) -> Array:
    """Return the medians of the first features in some of the rows and `_usual_square`, shape (2, n_numbers)."""
    found, some = np.zeros((2, n_numbers)), slice(None, None, rows.n_rows // N_SAMPLED + 1)
    x = rows.features
    values = x.numbers[some] if isinstance(x, CategoricalRows) else x[some, :n_numbers]
    values = values if isinstance(values, np.ndarray) else values.toarray()
    for place, column in enumerate(values.T.astype(np.float64)):
        if len(known := column[~np.isnan(column)]):
            median = np.median(known)
            found[:, place] = median, _usual_square(known - median) * len(known) / len(column)
    return found


def _usual_square(deviations: Array) -> float:
    """Return the mean square that some values would have if all but the zeros had their median size."""
    squares = np.square(deviations[deviations != 0.0])
    return float(np.median(squares)) * len(squares) / len(deviations) if len(squares) else 0.0
