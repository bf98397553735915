"""The memory that this process has used, and the memory that its job may use."""

from __future__ import annotations

import os
import resource
import sys
from collections.abc import Iterator
from pathlib import Path

from goco_mpi.mpi import cgroups


def peak_mib() -> float:
    """Return the largest resident memory of this process since its program began."""
    try:
        for line in Path("/proc/self/status").read_text().splitlines():
            if line.startswith("VmHWM:"):
                return int(line.split()[1]) / 1024.0
    except OSError:  # not Linux
        pass
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss  # may include the program that started this one
    return peak / float(1 << 20 if sys.platform == "darwin" else 1 << 10)


def node_bytes(root: Path = Path("/")) -> int:
    """Return the memory that the processes of this job may use on this node.

    It is the memory of the node, or the limit that Linux control groups set for the job, as Slurm and containers do.
    """
    return min([os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), *_limits(root)])


def _limits(root: Path) -> Iterator[int]:
    """Yield the limits of the control groups of this process, and of those around them."""
    for group in cgroups.directories("memory", root):
        limit = cgroups.read(group / "memory.max") or cgroups.read(group / "memory.limit_in_bytes")
        if limit.isdigit():  # not "max"
            yield int(limit)
