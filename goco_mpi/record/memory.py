"""The memory that this process has used, the memory that its job may use, and the caches of the processor."""

import gc
import os
import resource
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from goco_mpi.errors import ArgumentError
from goco_mpi.record import cgroups

VECTORS_OF_RUN, VECTORS_OF_FIT = 8, 4
"""Copies of the parameters that any method needs on a rank. The solver's own vectors come on top."""
COLUMN_BYTES = 1600
"""Memory that the reader of text needs for each column, even without rows."""
MIN_CHECKED_PARAMS, MIN_CHECKED_BYTES = 1 << 20, 1 << 28

CACHE_INFO = Path("/sys/devices/system/cpu/cpu0/cache")
MIN_BLOCK_BYTES, MAX_BLOCK_BYTES = 1 << 18, 1 << 21
CACHE_UNITS = {"K": 1 << 10, "M": 1 << 20, "G": 1 << 30}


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
    return min([os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), *(limit for limit, _ in _limits(root))])


def _limits(root: Path) -> Iterator[tuple[int, int]]:
    """Yield the limits of the control groups of this process, and of those around them, each with its inode."""
    for group in cgroups.directories("memory", root):
        limit = cgroups.read(group / "memory.max") or cgroups.read(group / "memory.limit_in_bytes")
        if limit.isdigit():  # not "max"
            yield int(limit), group.stat().st_ino


def process_bytes(is_further: bool = False) -> int:
    """Return the most that this process may use: `node_bytes`, ``ulimit -v`` or ``ulimit -d``.

    If the memory ``is_further`` to that in use, the last two count with the part that is left.
    """
    lines = cgroups.read(Path("/proc/self/status")).splitlines() if is_further else []
    used = {line.split()[0]: 1024 * int(line.split()[1]) for line in lines if line.startswith("Vm")}
    kinds = {"VmSize:": resource.RLIMIT_AS, "VmData:": resource.RLIMIT_DATA}
    limits = {name: resource.getrlimit(kind)[0] for name, kind in kinds.items()}
    left = [most - used.get(name, 0) for name, most in limits.items() if most != resource.RLIM_INFINITY]
    return max(0, min([node_bytes(), *left]))


def rank_bytes(gather: Callable[[Any], list[Any]], is_further: bool = False) -> list[int]:
    """Return `process_bytes` of each rank, if ranks divide the memory of their node or control group. Collective."""
    shared = node_bytes()
    groups = [group for limit, group in _limits(Path("/")) if limit == shared]
    parts = gather(((os.uname().nodename, *groups[-1:]), shared, process_bytes(is_further)))
    n_ranks = Counter(place for place, _, _ in parts)
    return [min(own, of_place // n_ranks[place]) for place, of_place, own in parts]


def check_model(n_features: int, n_outputs: int, n_vectors: int, gather: Callable[[Any], list[Any]]) -> None:
    """Raise an `ArgumentError` on all ranks if one has no memory for so many copies of a model. Collective."""
    if n_features * n_outputs >= MIN_CHECKED_PARAMS:
        subject = f"A model of {f'{n_outputs} classes and ' * (n_outputs > 1)}{n_features} features"
        needed, available = 8 * n_vectors * n_features * n_outputs, min(rank_bytes(gather, is_further=True))
        _check(subject, needed, available, "on each rank", f"Use fewer features{' or classes' * (n_outputs > 1)}")


def check_rows(source: str, n_bytes: int, gather: Callable[[Any], list[Any]]) -> None:
    """Raise an `ArgumentError` on all ranks if one copy of the features exceeds the memory of all. Collective."""
    if n_bytes >= MIN_CHECKED_BYTES:
        _check(f"data.source {source!r}", n_bytes, sum(rank_bytes(gather)), "in the job", "Use fewer rows")


def check_columns(subject: str, n_columns: int, gather: Callable[[Any], list[Any]] = lambda own: [own]) -> None:
    """Raise an `ArgumentError` on all ranks if one has no memory to describe so many columns of text. Collective."""
    if (needed := COLUMN_BYTES * n_columns) >= MIN_CHECKED_BYTES:
        advice = "Store so many features as svmlight or arrays"
        _check(f"{subject} with {n_columns} columns", needed, min(rank_bytes(gather)), "on each rank", advice)


def _check(subject: str, needed: int, available: int, place: str, advice: str) -> None:
    if needed > available:
        raise ArgumentError(
            f"{subject} needs at least {needed / 2**30:.3g} GiB of memory {place}. Got {available / 2**30:.3g} GiB. "
            f"{advice}, or give the job more memory."
        )


# --- caches ---


def cache_bytes(level: int, folder: Path = CACHE_INFO) -> int | None:
    """Return the size of a core's data cache; None if the system does not report it.

    Parameters
    ----------
    level : int
        1 is the innermost.
    folder : Path
        Directory in which Linux describes the caches of a core.
    """
    for cache in sorted(folder.glob("index*")):
        try:
            kind, its_level, size = ((cache / name).read_text().strip() for name in ("type", "level", "size"))
        except OSError:
            continue
        digits = size.rstrip("KMG")
        if kind != "Instruction" and its_level == str(level) and digits.isdigit() and int(digits):
            return int(digits) * CACHE_UNITS.get(size[len(digits) :], 1)
    try:
        found = os.sysconf(f"SC_LEVEL{level}_{'DCACHE' if level == 1 else 'CACHE'}_SIZE")
    except ValueError, OSError:  # unknown on this system
        return None
    return found if found > 0 else None


def block_bytes(second_level: int | None) -> int | None:
    """Return the size of the blocks of features in a gradient, which reads each block twice.

    It is the size of the second-level cache; half or twice that size was measured to be as fast. The minimum keeps the
    overhead of the calls small. The maximum limits the time between two polls for messages.

    Examples
    --------
    >>> block_bytes(1 << 20), block_bytes(1 << 26), block_bytes(None)
    (1048576, 2097152, None)
    """
    return None if second_level is None else min(max(second_level, MIN_BLOCK_BYTES), MAX_BLOCK_BYTES)


def free_earlier_runs(params_bytes: int) -> None:
    """Collect garbage before a run with large parameters. Python counts objects, so it leaves cycles with arrays."""
    if params_bytes >= 1 << 20:
        gc.collect()
