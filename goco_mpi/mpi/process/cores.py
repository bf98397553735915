"""Count the cores that this process, and its job on this node, may use."""

import contextlib
import functools
import math
import os
import re
from collections.abc import Iterator
from pathlib import Path

from goco_mpi.record import cgroups

RANKS_PER_NODE = "GOCO_RANKS_PER_NODE"
"""Variable with which a batch script states that so many ranks divide each of its nodes."""
# The processes that start the ranks of a node, as Linux names them.
_LAUNCHER_NAMES = ("hydra_pmi_proxy", "mpiexec", "mpirun", "orted", "orterun", "prte")
_BINDING_VARIABLES = ("OMP_PROC_BIND", "OMP_PLACES", "GOMP_CPU_AFFINITY", "KMP_AFFINITY")


def usable_cores(root: Path = Path("/")) -> int:
    """Return the number of cores that this process may use."""
    return min([len(cores_of(0)) or os.cpu_count() or 1, *_job_limits(root)])


def node_cores(root: Path = Path("/")) -> int:
    """Return the number of cores that the ranks on this node share: all cores, or the part that the job was given."""
    allocated = os.environ.get("SLURM_CPUS_ON_NODE", "")
    limits = [os.cpu_count() or 1, *_job_limits(root)]
    return max(1, min([*limits, int(allocated)] if allocated.isdecimal() else limits))


def cores_of(thread: int) -> frozenset[int]:
    """Return the cores of a thread or process, with 0 of the calling thread; none if they are unknown."""
    try:
        return frozenset(os.sched_getaffinity(thread))
    except AttributeError, OSError:  # macOS, or the thread has ended
        return frozenset()


def openmp_binds() -> bool:
    """Return whether the environment asks OpenMP to bind threads, on a system where it can."""
    return hasattr(os, "sched_setaffinity") and any(map(os.environ.get, _BINDING_VARIABLES))


def listed_cores(text: str) -> frozenset[int]:
    """Return the cores in a list such as ``0-3,8``."""
    ranges = re.findall(r"(\d+)(?:-(\d+))?", text)
    return frozenset(core for first, last in ranges for core in range(int(first), int(last or first) + 1))


def numa_domains(root: Path = Path("/")) -> list[frozenset[int]]:
    """Return the cores of each NUMA domain of this node that has some; none if they are unknown."""
    lists = sorted(root.glob("sys/devices/system/node/node*/cpulist"))
    return [cores for path in lists if (cores := listed_cores(cgroups.read(path)))]


@functools.cache
def _job_limits(root: Path) -> tuple[int, ...]:
    return (*_quotas(root), *_cpu_sets(root), *_launcher_cores(root))


def _quotas(root: Path) -> Iterator[int]:
    """Yield the limits on processor time, in cores, as Docker and Kubernetes set them."""
    for group in cgroups.directories("cpu", root):
        quota, _, period = cgroups.read(group / "cpu.max").partition(" ")
        if not quota:
            quota, period = cgroups.read(group / "cpu.cfs_quota_us"), cgroups.read(group / "cpu.cfs_period_us")
        if quota.isdecimal() and period.isdecimal():  # neither "max" nor -1
            yield math.ceil(int(quota) / int(period))


def _cpu_sets(root: Path) -> Iterator[int]:
    """Yield the sizes of the sets of cores to which a scheduler confines the job."""
    for group in cgroups.directories("cpuset", root):
        if listed := cgroups.read(group / "cpuset.cpus.effective") or cgroups.read(group / "cpuset.cpus"):
            yield len(listed_cores(listed))


def _launcher_cores(root: Path) -> Iterator[int]:
    """Yield the cores of the mpiexec that started this process, unless it gave the process other ones.

    The cores of a rank alone do not show whether they are its own, or shared with the other ranks.
    """
    process = os.getppid()
    while status := cgroups.read(root / f"proc/{process}/stat"):
        name, _, fields = status.partition("(")[2].rpartition(")")
        if name.startswith(_LAUNCHER_NAMES):
            with contextlib.suppress(OSError):
                if (cores := os.sched_getaffinity(process)) >= os.sched_getaffinity(0):
                    yield len(cores)
            return
        process = int(fields.split()[1])
