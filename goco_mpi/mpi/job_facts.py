"""Facts about a job, which its ranks collect for ``goco info --check`` and `goco_mpi.cluster.job_check` evaluates."""

from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True)
class RankFacts:
    """Facts about one rank.

    Attributes
    ----------
    host : str
    ranks_on_node : int
        Number of ranks that share the memory of its node, according to MPI.
    threads : int
        Threads with which it would compute a fit.
    cores, node_cores : int
        Cores that the rank may use, and cores of its node.
    software, mpi : str
        Versions.
    tick_s : float
        Resolution of its clock.
    wall_offset_s : float
        Time of day on its node minus that on rank 0's node.
    kernels, missing_kernels : str
        The code that computes its gradients, and why compiled kernels are missing; empty if they are not.
    thread_advice : str
        Why MPI lacks the thread level that ``fit`` needs; empty if it has that level.
    domains, node_domains : int
        NUMA domains in which the rank may run, and those of its node; 0 if they are unknown.
    """

    host: str
    ranks_on_node: int
    threads: int
    cores: int
    node_cores: int
    software: str
    mpi: str
    tick_s: float
    wall_offset_s: float
    kernels: str = "compiled"
    missing_kernels: str = ""
    thread_advice: str = ""
    domains: int = 0
    node_domains: int = 0


@dataclass(frozen=True)
class LinkFacts:
    """Latency and bandwidth between two ranks, one way, measured while the other ranks measure too.

    Attributes
    ----------
    ranks : tuple of int
    latency_s : float
        Time of a message of 8 bytes.
    bytes_per_s : float
        Bandwidth of a message of 1 MiB.
    """

    ranks: tuple[int, int]
    latency_s: float
    bytes_per_s: float


@dataclass(frozen=True)
class JobFacts:
    """Facts about a whole job.

    Attributes
    ----------
    ranks : sequence of RankFacts
    launcher : str
    launched : int or None
        Number of ranks that the launcher reports.
    expected : int or None
        Number of ranks that the user asked for.
    fault_tolerant : bool or None
        Whether the job continues after a rank fails; None if this MPI supports it but was started without it.
    parent : str
        Existing directory in which the run directory would be created.
    write_error : str
        Error when rank 0 writes there; empty if there is none.
    hosts_without_access : sequence of str
        Hosts that do not see the file that rank 0 wrote there, or cannot write there.
    batch : bool
        Whether the job was started by a scheduler.
    left_s : float or None
        Seconds until the time limit of the job, if the scheduler reports it.
    margin_s : float
        Seconds before the time limit at which a run stops.
    links : sequence of LinkFacts
        Links along a ring of all ranks.
    """

    ranks: Sequence[RankFacts]
    launcher: str
    launched: int | None
    expected: int | None
    fault_tolerant: bool | None
    parent: str
    write_error: str
    hosts_without_access: Sequence[str]
    batch: bool
    left_s: float | None
    margin_s: float
    links: Sequence[LinkFacts]
