"""Estimate how many nodes a fit with exact sums can use, and how many cores of each.

The numbers for nodes are from ``python -m benchmarks scaling``; ``docs/performance.md`` has those for cores.
"""

import math

ENTRIES_PER_ROUND = 2e6
"""Sparse entries whose pass takes as long as the calls and short messages of a round."""
ENTRIES_PER_PARAMETER = 8.0
"""The same for the work on each parameter that does not shrink with more nodes."""
DENSE_PER_SPARSE = 5.0
"""Dense entries that take as long as a sparse one."""
GAIN_OF_LARGE_NODE = 10.0
"""Speed of a node with 16 cores or more, relative to one core. It is assumed from the projection for 128 cores."""
SERIAL_SHARE, UNPACKING_SHARE = 0.1, 0.15
"""Part of a job's work on each row that only one thread of a rank can do, and that only one for each stream can."""
ENTRIES_PER_JOB, JOB_ENTRIES_PER_PARAMETER = 8e6, 5.0
"""Sparse entries whose whole job takes as long as the start of a rank, and as its serial work on a parameter."""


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


def useful_cores(n_entries: float, n_params: int, is_sparse: bool, n_streams: float = math.inf) -> tuple[int, bool]:
    """Return the cores up to which threads take half of a rank's job, and whether more ranks would shorten the rest.

    The rank has ``n_entries``, which it reads from ``n_streams`` compressed files: under 1 if ranks share a file.

    Examples
    --------
    >>> [useful_cores(39 * n_rows, 2**20, is_sparse=True) for n_rows in (10**5, 10**8)]
    [(1, False), (10, True)]
    """
    work = n_entries / (1.0 if is_sparse else DENSE_PER_SPARSE)
    fixed = ENTRIES_PER_JOB + JOB_ENTRIES_PER_PARAMETER * n_params + UNPACKING_SHARE * work / n_streams
    return max(round(work / (fixed + SERIAL_SHARE * work)), 1), SERIAL_SHARE * work > fixed
