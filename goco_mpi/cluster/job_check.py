"""Evaluate the facts about a job: is it fit for a run, and if not, what to change. Without MPI or files."""

import statistics
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Literal

from goco_mpi.mpi.job_facts import JobFacts
from goco_mpi.pieces.piece_holders import PieceHolders

Level = Literal["ok", "advice", "problem"]

MAX_TICK_S = 1e-4
"""Coarsest resolution of the clock at which deadlines work: they are fractions of a millisecond."""
MAX_CLOCK_OFFSET_S = 5.0
"""Largest difference between the clocks of two nodes: the time limit of the job is given as a time of day."""
MAX_NODE_LATENCY_S = 2e-4
"""Highest latency between nodes. An interconnect needs a few microseconds, plain Ethernet less than this."""
SLOW_LINK_RATIO = 5.0
"""A link is reported if it is this many times slower than the median link."""
MIN_THREADS_TO_DIVIDE = 32
"""Threads of a rank from which its serial work takes most of the time of a job."""


@dataclass(frozen=True)
class CheckResult:
    """One line of the table of `goco info --check`, with advice unless the level is ``ok``."""

    subject: str
    found: str
    level: Level = "ok"
    advice: str = ""


def examine(facts: JobFacts) -> list[CheckResult]:
    """Return the results of all checks.

    Examples
    --------
    >>> from goco_mpi.mpi.job_facts import RankFacts
    >>> rank = RankFacts("node1", 1, 4, 4, 4, "goco_mpi 0.1.0", "MPICH 5.0", 1e-7, 0.0)
    >>> facts = JobFacts([rank], "srun", 4, None, False, "/scratch", "", [], False, None, 120.0, [])
    >>> [result.subject for result in examine(facts) if result.level == "problem"]
    ['number of ranks']
    """
    return [result for check in CHECKS for result in check(facts)]


def _number_of_ranks(facts: JobFacts) -> Iterator[CheckResult]:
    size = len(facts.ranks)
    found = f"{size} rank{'s' * (size > 1)}, launcher: {facts.launcher}"
    if facts.launched not in (None, size):
        yield CheckResult(
            "number of ranks",
            f"{facts.launched} ranks were started, but each runs as a job of its own",
            "problem",
            f"The launcher ({facts.launcher}) does not belong to the MPI library in use ({facts.ranks[0].mpi}). Use "
            "the mpiexec of that library, or under Slurm srun --mpi=pmi2 (MPICH) or --mpi=pmix (Open MPI).",
        )
    elif facts.expected not in (None, size):
        advice = f"--ranks asks for {facts.expected}. Start {facts.expected} ranks."
        yield CheckResult("number of ranks", found, "problem", advice)
    else:
        yield CheckResult("number of ranks", found)


def _ranks_per_node(facts: JobFacts) -> Iterator[CheckResult]:
    n_nodes = round(sum(1 / rank.ranks_on_node for rank in facts.ranks))
    most = max(rank.ranks_on_node for rank in facts.ranks)
    found = f"{_range([rank.ranks_on_node for rank in facts.ranks])} ({n_nodes} node{'s' * (n_nodes > 1)})"
    hosts = [rank.host for rank in facts.ranks]
    if most > 1 and (notice := PieceHolders(len(hosts), len(hosts)).on_hosts(hosts).hosts_notice(hosts)):
        yield CheckResult("ranks per node", found, "advice", notice)
    else:
        yield CheckResult("ranks per node", found)


def _numa_domains(facts: JobFacts) -> Iterator[CheckResult]:
    if max(rank.node_domains for rank in facts.ranks) < 2:
        return
    found = f"{_range([rank.domains for rank in facts.ranks])} per rank, of "
    found += _range([rank.node_domains for rank in facts.ranks])
    in_several = [rank for rank in facts.ranks if rank.domains > 1]
    unbound = [rank for rank in in_several if rank.node_domains <= rank.ranks_on_node <= rank.node_cores]
    large = [rank for rank in in_several if rank.threads >= MIN_THREADS_TO_DIVIDE]
    if unbound:
        yield CheckResult(
            "NUMA domains",
            found,
            "advice",
            f"The ranks of {unbound[0].host} may read the memory of other domains, which is slower. Bind each to one "
            "domain (srun --cpus-per-task and --distribution=block:block, mpiexec --map-by numa --bind-to numa).",
        )
    elif large:
        yield CheckResult(
            "NUMA domains",
            found,
            "advice",
            f"A part of a job does not use the {large[0].threads} threads of a rank. One rank per domain divides that "
            f"part, too, and needs more memory: goco jobscript --ranks-per-node {large[0].node_domains}.",
        )
    else:
        yield CheckResult("NUMA domains", found)


def _threads(facts: JobFacts) -> Iterator[CheckResult]:
    found = (
        f"{_range([rank.threads for rank in facts.ranks])} per rank, on {_range([rank.cores for rank in facts.ranks])} "
        f"of {_range([rank.node_cores for rank in facts.ranks])} cores"
    )
    crowded = [rank for rank in facts.ranks if rank.ranks_on_node > rank.node_cores]
    too_many = [
        rank
        for rank in facts.ranks
        if rank.threads > 1 and rank.threads > min(rank.cores, rank.node_cores // rank.ranks_on_node)
    ]
    idle = [rank for rank in facts.ranks if 2 * rank.ranks_on_node * rank.threads <= rank.node_cores]
    if too_many:
        yield CheckResult(
            "threads",
            found,
            "problem",
            f"{too_many[0].host} has more threads than cores, which can make a run several times slower. Unset "
            "OMP_NUM_THREADS, or lower it.",
        )
    elif crowded:
        yield CheckResult(
            "threads",
            found,
            "advice",
            f"{crowded[0].ranks_on_node} ranks share the {crowded[0].node_cores} cores of {crowded[0].host}. This is "
            "fine for a trial, but its times say little.",
        )
    elif idle:
        yield CheckResult(
            "threads",
            found,
            "advice",
            f"At least half of the cores of {idle[0].host} are idle. Give each rank more of them (srun "
            "--cpus-per-task, mpiexec --bind-to none) and unset OMP_NUM_THREADS.",
        )
    else:
        yield CheckResult("threads", found)


def _thread_level(facts: JobFacts) -> Iterator[CheckResult]:
    if advice := next((rank.thread_advice for rank in facts.ranks if rank.thread_advice), ""):
        yield CheckResult("thread level", "too low: fit and standby_sum refuse to start", "advice", advice)


def _kernels(facts: JobFacts) -> Iterator[CheckResult]:
    if lacking := [rank for rank in facts.ranks if rank.missing_kernels]:
        found = f"missing on {len(lacking)} of {len(facts.ranks)} ranks, such as on {lacking[0].host}"
        yield CheckResult("kernels", found, "advice", lacking[0].missing_kernels)
    else:
        yield CheckResult("kernels", ", ".join(sorted({rank.kernels for rank in facts.ranks})))


def _versions(facts: JobFacts) -> Iterator[CheckResult]:
    for subject, versions in (
        ("MPI", {rank.mpi: rank.host for rank in facts.ranks}),
        ("software", {rank.software: rank.host for rank in facts.ranks}),
    ):
        if len(versions) > 1:
            found = "; ".join(f"{version} (on {host})" for version, host in versions.items())
            advice = "The nodes have different versions. Use one environment for all nodes."
            yield CheckResult(subject, found, "problem", advice)
        else:
            yield CheckResult(subject, next(iter(versions)))


def _fault_tolerance(facts: JobFacts) -> Iterator[CheckResult]:
    if facts.fault_tolerant is None:
        yield CheckResult(
            "failure of a rank",
            "ends the job, although this MPI supports fault tolerance",
            "advice",
            "Start with mpiexec --with-ft ulfm, and the other ranks continue.",
        )
    elif facts.fault_tolerant:
        yield CheckResult("failure of a rank", "the other ranks continue (ULFM)")
    else:
        yield CheckResult("failure of a rank", "ends the job (no ULFM)")


def _run_directory(facts: JobFacts) -> Iterator[CheckResult]:
    if facts.write_error:
        advice = "Choose another directory with --out."
        yield CheckResult("run directory", f"{facts.parent}: {facts.write_error}", "problem", advice)
    elif facts.hosts_without_access:
        n_nodes = len({rank.host for rank in facts.ranks})
        yield CheckResult(
            "run directory",
            f"{facts.parent}: {len(facts.hosts_without_access)} of {n_nodes} nodes do not see it or cannot write to "
            f"it: {', '.join(facts.hosts_without_access)}",
            "problem",
            "Checkpoints need a directory that all nodes can write to. Choose a shared file system with --out.",
        )
    else:
        yield CheckResult("run directory", f"{facts.parent}: all nodes can write to it")


def _clocks(facts: JobFacts) -> Iterator[CheckResult]:
    tick = max(rank.tick_s for rank in facts.ranks)
    if tick > MAX_TICK_S:
        advice = "Deadlines are shorter than that: set method.message_deadline_s and method.gradient_deadline_s."
        yield CheckResult("clock", f"resolution {_seconds(tick)}", "problem", advice)
    else:
        yield CheckResult("clock", f"resolution {_seconds(tick)}")
    worst = max(facts.ranks, key=lambda rank: abs(rank.wall_offset_s))
    if abs(worst.wall_offset_s) > MAX_CLOCK_OFFSET_S:
        yield CheckResult(
            "time of day",
            f"{worst.host} differs by {worst.wall_offset_s:+.1f} s from the node of rank 0",
            "advice",
            "The scheduler gives the time limit as a time of day. Synchronize the clocks, or raise stop.margin_s.",
        )
    elif len({rank.host for rank in facts.ranks}) > 1:
        yield CheckResult("time of day", f"the same within {_seconds(abs(worst.wall_offset_s))}")


def _time_limit(facts: JobFacts) -> Iterator[CheckResult]:
    if facts.left_s is None and facts.batch:
        advice = "Let the job script export GOCO_JOB_END_TIME in Unix seconds, or request a signal before the limit."
        yield CheckResult("time limit", "not reported by the scheduler", "advice", advice)
    elif facts.left_s is None:
        yield CheckResult("time limit", "none")
    elif facts.left_s < 2 * facts.margin_s:
        advice = "Request more time, or lower stop.margin_s."
        yield CheckResult("time limit", f"the job ends in {facts.left_s:.0f} s", "advice", advice)
    else:
        found = f"the job ends in {facts.left_s:.0f} s; a run stops {facts.margin_s:g} s earlier"
        yield CheckResult("time limit", found)


def _network(facts: JobFacts) -> Iterator[CheckResult]:
    hosts = [rank.host for rank in facts.ranks]
    crowded = any(rank.ranks_on_node > rank.node_cores for rank in facts.ranks)
    for subject, between in (("link within a node", False), ("link between nodes", True)):
        links = [link for link in facts.links if (hosts[link.ranks[0]] != hosts[link.ranks[1]]) == between]
        if not links:
            continue
        latency = statistics.median(link.latency_s for link in links)
        rate = statistics.median(link.bytes_per_s for link in links)
        found = f"{_seconds(latency)}, {rate / 1e6:.3g} MB/s (medians of {len(links)})"
        if between and latency > MAX_NODE_LATENCY_S and not crowded:
            yield CheckResult(
                subject,
                found,
                "advice",
                "This is slower than plain Ethernet. If the cluster has a faster interconnect, its MPI module uses it: "
                "install mpi4py against that module.",
            )
        else:
            yield CheckResult(subject, found)
        worst = max(links, key=lambda link: max(link.latency_s / latency, rate / link.bytes_per_s))
        first, second = worst.ranks
        found = (
            f"{_seconds(worst.latency_s)}, {worst.bytes_per_s / 1e6:.3g} MB/s: ranks {first} ({hosts[first]}) and "
            f"{second} ({hosts[second]})"
        )
        if max(worst.latency_s / latency, rate / worst.bytes_per_s) > SLOW_LINK_RATIO and not crowded:
            advice = "A run does not wait for a slow node, but the link should be repaired."
            yield CheckResult(f"slowest {subject}", found, "advice", advice)
        elif between and len(links) > 1:
            yield CheckResult(f"slowest {subject}", found)


CHECKS: Sequence[Callable[[JobFacts], Iterator[CheckResult]]] = (
    _number_of_ranks,
    _ranks_per_node,
    _numa_domains,
    _threads,
    _thread_level,
    _kernels,
    _versions,
    _fault_tolerance,
    _run_directory,
    _clocks,
    _time_limit,
    _network,
)


def _range(values: Sequence[int]) -> str:
    """Return the range of some numbers as text.

    Examples
    --------
    >>> _range([4, 4, 4]), _range([1, 4, 2])
    ('4', '1 to 4')
    """
    low, high = min(values), max(values)
    return str(low) if low == high else f"{low} to {high}"


def _seconds(value: float) -> str:
    """Return a duration as text with a suitable unit.

    Examples
    --------
    >>> _seconds(3.2e-6), _seconds(0.0041), _seconds(2e-7), _seconds(1.5)
    ('3.2 us', '4.1 ms', '200 ns', '1.5 s')
    """
    for factor, unit in ((1.0, "s"), (1e3, "ms"), (1e6, "us")):
        if value * factor >= 1.0:
            return f"{value * factor:.3g} {unit}"
    return f"{value * 1e9:.3g} ns"
