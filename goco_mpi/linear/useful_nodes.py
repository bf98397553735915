"""Estimate how many nodes a fit with exact sums can use. The numbers are from ``python -m benchmarks scaling``."""

from __future__ import annotations

import math

ENTRIES_PER_ROUND = 2e6
"""Sparse entries whose pass takes as long as the calls and short messages of a round."""
ENTRIES_PER_PARAMETER = 8.0
"""The same for the work on each parameter that does not shrink with more nodes."""
DENSE_PER_SPARSE = 5.0
"""Dense entries that take as long as a sparse one."""
GAIN_OF_LARGE_NODE = 10.0
"""Speed of a node with 16 cores or more, relative to one core. It is assumed from the projection for 128 cores."""


def useful_nodes(n_entries: float, n_features: int, n_outputs: int, is_sparse: bool, speed: float = 1.0) -> int:
    """Return the number of nodes up to which the rows take at least half of a round.

    Doubling them gains less than a third from there on. ``speed`` is that of a node's pass, relative to one core.

    Examples
    --------
    >>> [useful_nodes(26 * n_rows, 2**20, 1, is_sparse=True) for n_rows in (10**4, 10**7, 10**9)]
    [1, 25, 2500]
    """
    of_rows = n_entries * math.sqrt(n_outputs) / (1.0 if is_sparse else DENSE_PER_SPARSE)
    fixed = ENTRIES_PER_ROUND + ENTRIES_PER_PARAMETER * min(n_features, n_entries) * n_outputs
    return max(int(float(f"{of_rows / speed / fixed:.2g}")), 1)
