"""Checks of samples from any format."""

from typing import Any

import numpy as np

from goco_mpi.errors import InputError

MAX_FEATURES = 2**28
"""More features of a table or an svmlight file are an error in it: the solver's vectors would fill the memory."""


def as_finite(values: Any, dtype: np.dtype[Any], subject: str, what: str, first_row: int) -> Any:
    """Return values converted to ``dtype``, if they are finite then.

    Parameters
    ----------
    values : ndarray or csr_array
        Of consecutive rows.
    dtype : numpy.dtype
    subject : str
        Beginning of the error message, such as "data.source 'x.npy'".
    what : {'feature', 'target'}
    first_row : int
        Row number of the first value, for the error message.

    Raises
    ------
    InputError
        If a value is NaN, infinite or too large for ``dtype``.
    """
    with np.errstate(all="ignore"):
        values = values.astype(dtype, copy=False)
        numbers = values if isinstance(values, np.ndarray) else values.data
        if np.isfinite(numbers.sum()):  # quicker than a test of each value
            return values
    bad = np.argwhere(~np.isfinite(numbers))
    if bad.size:
        place = tuple(bad[0])
        row = int(place[0])
        if numbers is not values:
            row = int(np.searchsorted(values.indptr, row, side="right")) - 1
        raise InputError(
            f"{subject} must hold finite numbers. A {what} in row {first_row + row} (counted from 0) is "
            f"{numbers[place]} as {numbers.dtype}. Remove or impute such rows first."
        )
    return values


def check_shapes(subject: str, features: tuple[int, ...], targets: tuple[int, ...]) -> None:
    """Check that there are samples with features, and one target for each.

    Raises
    ------
    InputError
        If not.
    """
    if 0 in features:
        raise InputError(f"{subject} is empty: shape {features}.")
    if targets != features[:1]:
        raise InputError(
            f"{subject} must have one target per row. Got features of shape {features} and targets of shape {targets}."
        )
