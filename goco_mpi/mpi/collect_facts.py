"""Collect facts about a job on all ranks: nodes, cores, versions, clocks, run directory and network."""

import importlib
import math
import os
import platform
import statistics
import time
import uuid
from collections.abc import Callable
from pathlib import Path

import numpy as np

from goco_mpi import __version__
from goco_mpi.compute import kernels, threads
from goco_mpi.data import missing_kernels
from goco_mpi.errors import RunError
from goco_mpi.mpi.job_facts import JobFacts, LinkFacts, RankFacts
from goco_mpi.mpi.process import launcher
from goco_mpi.mpi.process.cores import cores_of, numa_domains
from goco_mpi.mpi.process.polling import waitsome_until
from goco_mpi.mpi.process.start import LAUNCH, MPI, library, mpi4py, thread_advice
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.stop import stop_requests

TAG = 2
ANSWER_TIMEOUT_S = 60.0
"""Time that a neighbour has to answer. Then the job ends with an error that names it."""
FILE_TIMEOUT_S = 5.0
"""Time until a file that rank 0 wrote must be visible on the other nodes."""
LATENCY = (1, 0.2, 50)
"""Doubles in a message, seconds to spend, and highest number of messages, to measure the latency."""
BANDWIDTH = ((1 << 20) // 8, 0.4, 8)
"""The same to measure the bandwidth."""


def collect(session: Session, out: Path, expected_ranks: int | None, margin_s: float) -> JobFacts | None:
    """Collect the facts about this job. Collective.

    Parameters
    ----------
    session : Session
    out : Path
        Run directory that a run would write.
    expected_ranks : int or None
        Number of ranks that the user asked for.
    margin_s : float
        Seconds before the time limit at which a run stops.

    Returns
    -------
    JobFacts or None
        On rank 0; None on the others.

    Raises
    ------
    RunError
        If a rank does not answer its neighbour.
    """
    now = time.time()
    end = stop_requests.job_end(os.environ, now)
    if launcher.openmp_binds():  # as in a fit; the import takes a second
        importlib.import_module("sklearn")
    launcher.use_cores()
    session.barrier()  # without using the processor: some ranks may start late
    hosts = session.comm.allgather(session.host)
    parent, write_error, hosts_without_access = _check_directory(session, hosts, out)
    rank_facts = RankFacts(
        host=session.host,
        ranks_on_node=session.ranks_on_node,
        threads=threads.count(),
        cores=launcher.usable_cores(),
        node_cores=launcher.node_cores(),
        software=f"goco_mpi {__version__}, Python {platform.python_version()}, numpy {np.__version__}",
        mpi=_mpi(),
        tick_s=_tick(time.perf_counter),
        wall_offset_s=session.clock_offset(clock=time.time),
        kernels=kernels.name(),
        missing_kernels=missing_kernels.description(),
        thread_advice=thread_advice("multiple") if session.size > 1 else "",
        domains=sum(bool(domain & cores_of(0)) for domain in numa_domains()),
        node_domains=len(numa_domains()),
    )
    links = _links(session)
    session.barrier()
    ranks = session.comm.gather(rank_facts)
    all_links = session.comm.gather(links)
    if ranks is None or all_links is None:
        return None
    return JobFacts(
        ranks=ranks,
        launcher=LAUNCH.launcher,
        launched=LAUNCH.n_ranks,
        expected=expected_ranks,
        fault_tolerant=_fault_tolerant(session),
        parent=str(parent),
        write_error=write_error,
        hosts_without_access=hosts_without_access,
        batch=any(name in os.environ for name in stop_requests.JOB_VARIABLES),
        left_s=None if end is None else end - now,
        margin_s=margin_s,
        links=[link for measured in all_links for link in measured],
    )


def _mpi() -> str:
    """Return the MPI library, its standard, and the MPI for which mpi4py was built."""
    built = Path(MPI.__file__ or "").name.split(".")[1:-1]
    abi = built[0] if len(built) > 1 else "this library"
    standard = ".".join(map(str, MPI.Get_version()))
    return f"{library()}, MPI {standard}, mpi4py {mpi4py.__version__} for {abi}"


def _fault_tolerant(session: Session) -> bool | None:
    """Return whether the job continues after a rank fails; None if MPI supports it but was started without it."""
    vendor, version = MPI.get_vendor()
    return session.fault_tolerant or (None if vendor == "Open MPI" and version >= (5, 0, 0) else False)


def _tick(clock: Callable[[], float]) -> float:
    """Measure the resolution of a clock, in seconds."""
    readings = np.array([clock() for _ in range(2000)])
    steps = np.diff(readings)
    return float(steps[steps > 0.0].min(initial=math.inf))


def _check_directory(session: Session, hosts: list[str], out: Path) -> tuple[Path, str, list[str]]:
    """Return `JobFacts.parent`, `JobFacts.write_error` and `JobFacts.hosts_without_access`. Collective."""
    token = uuid.uuid4().hex

    def write_file() -> tuple[Path, str, str]:
        """Write a file in the nearest existing parent directory of the run directory."""
        parent = out.absolute().parent
        try:
            parent = next(parent for parent in out.absolute().parents if parent.exists())
            (parent / f".goco-check-{token}").write_text(token)
        except OSError as error:
            return parent, error.strerror or str(error), token
        return parent, "", token

    parent, write_error, token = session.from_root(write_file)
    file = parent / f".goco-check-{token}"
    has_access = True
    if not write_error and session.rank == hosts.index(session.host):  # one rank per node
        has_access = _is_visible(file, token) and os.access(parent, os.W_OK)
    session.barrier()
    access = session.comm.allgather(has_access)
    if session.rank == 0 and not write_error:
        file.unlink(missing_ok=True)
    return parent, write_error, [host for host, has_access in zip(hosts, access, strict=True) if not has_access]


def _is_visible(file: Path, token: str) -> bool:
    """Wait until a file of another node is visible here; a network file system may cache the directory."""
    end = time.perf_counter() + FILE_TIMEOUT_S
    while True:
        try:
            if file.read_text() == token:
                return True
        except OSError:
            pass
        if time.perf_counter() >= end:
            return False
        time.sleep(0.05)


def _links(session: Session) -> list[LinkFacts]:
    """Measure the links of a ring of all ranks. Disjoint pairs measure at once, in two or three turns. Collective."""
    size, links = session.size, []
    edges = [(first, (first + 1) % size) for first in range(size if size > 2 else size - 1)]
    for turn in range(3):
        session.barrier()
        for index, (first, second) in enumerate(edges):
            # Every other edge; the last one of an odd ring shares ranks with both turns.
            own_turn = 2 if index == size - 1 and size % 2 else index % 2
            if own_turn == turn and session.rank in (first, second):
                partner = second if session.rank == first else first
                latency = _exchange(session, partner, session.rank == first, *LATENCY)
                seconds = _exchange(session, partner, session.rank == first, *BANDWIDTH)
                if session.rank == first:
                    links.append(LinkFacts((first, second), latency, 8 * BANDWIDTH[0] / seconds))
    return links


def _exchange(session: Session, partner: int, leads: bool, n_numbers: int, time_s: float, max_messages: int) -> float:
    """Measure the median time of a message, one way. The message has a flag by which the leading rank ends."""
    buffer = np.zeros(n_numbers)
    times: list[float] = []
    begin = time.perf_counter()
    going_on = True
    while going_on:
        start = time.perf_counter()
        if leads:
            going_on = len(times) < max_messages and start - begin < time_s
            buffer[0] = going_on
            _finish(session, session.comm.plain.Isend(buffer, partner, TAG), partner)
        _finish(session, session.comm.plain.Irecv(buffer, partner, TAG), partner)
        if not leads:
            going_on = bool(buffer[0])
            _finish(session, session.comm.plain.Isend(buffer, partner, TAG), partner)
        times.append(0.5 * (time.perf_counter() - start))
    return statistics.median(times[1:] or times)  # the first message sets up the connection


def _finish(session: Session, request: MPI.Request, partner: int) -> None:
    if not waitsome_until([request], time.perf_counter() + ANSWER_TIMEOUT_S, session.poll_s):
        raise RunError(f"Rank {partner} did not answer within {ANSWER_TIMEOUT_S:g} s. Check its node and the network.")
