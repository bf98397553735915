"""The memory that this process has used, and the memory that its job may use."""

from __future__ import annotations

import os
import resource
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from goco_mpi.errors import ArgumentError
from goco_mpi.record import cgroups

VECTORS_OF_RUN, VECTORS_OF_FIT = 8, 4
"""Copies of the parameters that any method needs on a rank. The solver's own vectors come on top."""
MIN_CHECKED_PARAMS = 1 << 20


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


def process_bytes() -> int:
    """Return the most that this process can allocate: `node_bytes`, or the rest of ``ulimit -v`` or ``ulimit -d``."""
    status = dict(line.split()[:2] for line in cgroups.read(Path("/proc/self/status")).splitlines() if line[:2] == "Vm")
    limits = {
        "VmSize:": resource.getrlimit(resource.RLIMIT_AS)[0],
        "VmData:": resource.getrlimit(resource.RLIMIT_DATA)[0],
    }
    left = [most - 1024 * int(status.get(used, 0)) for used, most in limits.items() if most != resource.RLIM_INFINITY]
    return max(0, min([node_bytes(), *left]))


def check_model(n_features: int, n_outputs: int, n_vectors: int, gather: Callable[[Any], list[Any]]) -> None:
    """Raise an `ArgumentError` on all ranks if one has no memory for so many copies of a model. Collective."""
    if n_features * n_outputs < MIN_CHECKED_PARAMS:
        return
    needed, available = 8 * n_vectors * n_features * n_outputs, min(gather(process_bytes()))
    if needed > available:
        outputs = f"{n_outputs} classes and " * (n_outputs > 1)
        raise ArgumentError(
            f"A model of {outputs}{n_features} features needs at least {needed / 2**30:.3g} GiB of memory on each "
            f"rank. Got {available / 2**30:.3g} GiB here. Use fewer features{' or classes' * (n_outputs > 1)}, or give "
            "the job more memory."
        )
