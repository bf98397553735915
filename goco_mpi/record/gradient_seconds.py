"""The mean time of a rank's gradients in a recorded run."""

import math
from collections.abc import Mapping


def mean_gradient_s(row: Mapping[str, float], n_pieces: int | None = None) -> float:
    """Return the mean seconds of a rank's gradient; NaN if it has finished none.

    Parameters
    ----------
    row : mapping
        The rank's row of ``ranks.csv``.
    n_pieces : int, optional
        Shards of a whole gradient, for methods whose ranks also compute shards of others.

    Examples
    --------
    >>> row = {"compute_s": 6.0, "gradients": 2.0, "late_gradients": 1.0, "shard_gradients": 12.0}
    >>> mean_gradient_s(row), mean_gradient_s(row, n_pieces=7)
    (2.0, 3.5)
    """
    n_finished = row.get("gradients", 0.0) + row.get("partial_gradients", 0.0)
    if n_pieces is not None:
        n_gradients = row.get("shard_passes", row.get("shard_gradients", 0.0)) / n_pieces
    else:
        n_gradients = n_finished + row.get("late_gradients", 0.0) if n_finished else 0.0
    return row["compute_s"] / n_gradients if n_gradients else math.nan
