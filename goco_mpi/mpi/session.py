"""The MPI session of a run: a private communicator, a check of its size, and errors that end the whole job."""

import contextlib
import sys
import time
import traceback
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from types import TracebackType
from typing import Any, cast, override

from goco_mpi.compute import threads
from goco_mpi.errors import DiskError, GocoError, RunError, SilenceError, as_disk_error, may_be_of_socket, out_of_memory
from goco_mpi.mpi.membership import exit_hooks, large_messages, last_meeting
from goco_mpi.mpi.membership.answering_ranks import AnsweringRanks
from goco_mpi.mpi.membership.first_call import wait_for_start
from goco_mpi.mpi.membership.members import Members
from goco_mpi.mpi.membership.polled_comm import PolledComm
from goco_mpi.mpi.membership.presence import absent, answers, hosts_of, job_ranks_of
from goco_mpi.mpi.membership.timely_ranks import TimelyRanks, Work
from goco_mpi.mpi.membership.waiting import exclusion_error, limit_of_environment
from goco_mpi.mpi.process import launcher, process_failures, rank_process
from goco_mpi.mpi.process.rank_places import RankPlaces, warn_of_placement
from goco_mpi.mpi.process.start import LAUNCH, MPI, ROOT_ERROR_GRACE_S, check_job_size, library, world_size
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.protocol.membership import limits
from goco_mpi.record.memory import node_bytes

POLL_S = 50e-6
"""Sleep between two checks for messages where up to ``USUAL_RANKS_PER_CORE`` ranks share a core."""
USUAL_RANKS_PER_CORE = 4
CHECK_S = 200e-6
"""Further sleep for each further rank of a core. Their checks then leave time for the work."""

CLOCK_TRIALS = 5
"""Number of times that a rank requests the time of rank 0; the quickest answer counts."""


class Session(Ranks):
    """The ranks of a communicator, of which it has a private duplicate. Collective.

    Use it as a context manager: an exception on only some of the ranks then aborts the whole job, so that no other rank
    hangs.

    Parameters
    ----------
    comm : MPI.Intracomm, optional
        Default: all ranks of the job.
    expected_ranks : int, optional
        Number of ranks that the user asked for.
    check_size : bool
        Whether to check the number of ranks against ``expected_ranks`` and the launcher.
    is_hurried : bool
        Whether all ranks have just met, and the caller has further collective calls to make before it calls
        `launcher.limit_loaded_blas`.

    Attributes
    ----------
    members : Members
    rank, size : int
        They stay the same when ``comm`` shrinks.
    host : str
    hosts : list of str
        Those of all ranks.
    ranks_on_node : int

    Raises
    ------
    InputError
        If the job has another number of ranks than was asked for.
    """

    _has_warned_of_hosts = False

    def __init__(
        self,
        comm: MPI.Intracomm | None = None,
        expected_ranks: int | None = None,
        check_size: bool = True,
        is_hurried: bool = False,
    ) -> None:
        parent: MPI.Intracomm = MPI.COMM_WORLD if comm is None else comm
        rank_process.check_ranks_can_meet(parent, is_default=comm is None)
        if comm is None and check_size:
            check_job_size(parent.Get_size(), expected_ranks)
        if check_size and expected_ranks is None and parent == MPI.COMM_WORLD and world_size() == 1:
            launcher.refuse_torchrun()
        exit_hooks.register()
        if absent and (needed := absent.intersection(job_ranks_of(parent))):
            last_meeting.fail(exclusion_error(hosts_of(needed)))
        has_met = is_hurried or (parent == MPI.COMM_WORLD and exit_hooks.needs_all_ranks(waits=True))
        if not has_met:
            wait_for_start(parent, parent.Ibarrier())
        with last_meeting.making_communicator(lambda: limits.NEEDED_S):
            places = RankPlaces(parent)  # at the same time as the next call
            private = parent.Dup()
            self.hosts, self.ranks_on_node = places.result(private)
        private.Set_name("goco_mpi")
        self.fault_tolerant = process_failures.is_fault_tolerant()
        self.rank, self.size = private.Get_rank(), private.Get_size()
        self._node_cores = launcher.node_cores()  # reads files, which is too slow for each check for messages
        self.members = Members(private, self.hosts, self.poll_s)
        self.members.have_just_met = is_hurried
        try:
            self.members.presence.limits = limits.of_program(limit_of_environment(), answers.are_possible)
        except GocoError as error:
            raise self.agreed(error) from None
        self.host = self.hosts[self.rank]
        if self.size == world_size():
            launcher.count_ranks(LAUNCH, self.ranks_on_node)
            if self.rank == 0:
                warn_of_placement(tuple(self.hosts))
        if not is_hurried:
            launcher.limit_loaded_blas()

    @property
    def comm(self) -> PolledComm:
        """The private communicator, without the ranks that were missing at the last meeting."""
        return self.members.comm

    @property
    @override
    def absent(self) -> dict[int, str]:
        return {rank: self.hosts[rank] for rank in sorted(self.members.missing.absent)}

    @property
    def root(self) -> bool:
        """Whether this rank prints and writes files for all: rank 0, or the first rank that remains."""
        return self.comm.Get_rank() == 0

    @property
    def prefix(self) -> str:
        """The rank and its host, for messages that only this rank prints."""
        return self._prefix_of(self.rank)

    def _prefix_of(self, rank: int) -> str:
        return f"[rank {rank}/{self.size} on {self.hosts[rank]}]"

    @property
    @override
    def share_cores(self) -> bool:
        return self.ranks_on_node > self._node_cores

    @property
    def poll_s(self) -> float:
        """Seconds to sleep between two checks for messages: 0 if each rank has a core of its own.

        If many ranks share a core, they sleep longer, as their checks alone would take all of its time.
        """
        further_ranks = max(0.0, self.ranks_on_node / self._node_cores - USUAL_RANKS_PER_CORE)
        return POLL_S + further_ranks * CHECK_S if self.share_cores else 0.0

    def __enter__(self) -> Session:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        agreed = isinstance(error, GocoError) and (error.agreed or self.size == 1)
        if error is None or isinstance(error, SystemExit) or agreed:
            self.close()
        elif (fault := as_disk_error(error)) is not None and not may_be_of_socket(error):
            self.abort(f"{self.prefix} {fault}", fault)
        elif isinstance(error, GocoError):
            self.abort(f"{self.prefix} {error}", error)
        elif isinstance(error, MemoryError) and self.size == 1:
            self.close()
        elif isinstance(error, MemoryError):
            if not self.root:  # often all ranks have this error, and one prints it
                time.sleep(ROOT_ERROR_GRACE_S)
            self.abort(f"{self.prefix} {out_of_memory(error)}")
        elif isinstance(error, KeyboardInterrupt):
            self.abort(f"{self.prefix} interrupted")
        elif message := process_failures.failure_message(self.members.presence.comm, error, process_failures.IN_RUN):
            self.abort(f"{self.prefix} {message}")
        else:
            text = "".join(traceback.format_exception(kind, error, trace))
            self.abort(f"{self.prefix} unexpected error; please report it, unless it comes from your own code:\n{text}")

    def close(self) -> None:
        """Give up the private communicator, unless that is done already. Collective, but it waits for no rank."""
        if self.comm.plain != MPI.COMM_NULL:
            self.members.close()

    def abort(self, message: str, cause: BaseException | None = None) -> None:
        """Print ``message`` and end the whole job, unless this is a session of one rank."""
        if self.size > 1:
            faulty = cause.hosts if isinstance(cause, SilenceError) else None
            if isinstance(cause, DiskError):
                faulty = self.members.presence.hosts_of([self.rank])
            last_meeting.abort(message, silent=faulty)
        print(message, file=sys.stderr, flush=True)

    @override
    def end_job(self, error: BaseException) -> None:
        message = process_failures.failure_message(self.members.presence.comm, error, process_failures.IN_PROGRAM)
        self.abort(f"{self.prefix} {message or f'{type(error).__name__}: {error}'}", error)

    @override
    def give_way(self, error: BaseException) -> None:
        self.members.give_way(error)

    @override
    def stop_if_excluded(self) -> None:
        self.members.presence.look()

    @override
    def agreed(self, error: GocoError) -> GocoError:
        error.agreed = True
        error.silent = not self.root
        return error

    def check_identical(self, name: str, fingerprint: int) -> None:
        """Check that all ranks have the same ``fingerprint`` of an object, which ``name`` describes. Collective.

        Raises
        ------
        RunError
            On every rank, if one of them has another fingerprint than rank 0.
        """
        first, *others = self.gather(fingerprint)
        if rank := next((rank for rank, other in enumerate(others, 1) if other != first), None):
            raise self.agreed(
                RunError(
                    f"{self._prefix_of(rank)} {name} differs from rank 0's. Check that all nodes have the same version "
                    "of goco_mpi and see the same files."
                )
            )

    @override
    def barrier(self) -> None:
        with self._needing_all():
            self.members.barrier()

    @override
    def together[T](self, action: Callable[[], T], save: Callable[[], None] | None = None) -> T:
        with self.saving_first(save):
            return self.members.together(action)

    def saving_first(self, save: Callable[[], None] | None) -> AbstractContextManager[None]:
        """Let the lowest waiting rank call a function once, if a rank is silent at a meeting in this block."""
        unsaved = [save] if save else []

        def save_on_first(silent: list[int]) -> None:
            if unsaved and self.members.is_first_waiting:
                unsaved.pop()()

        return self.members.saving(save_on_first if save else None)

    def in_call(self) -> AbstractContextManager[None]:
        """Mark a collective call that a rank may miss by its end. Only the session of fits outlasts their calls."""
        return contextlib.nullcontext()

    def _needing_all(self) -> AbstractContextManager[None]:
        """Guard a collective call at which ranks may arrive far apart."""
        return contextlib.nullcontext()

    @override
    def from_root[T](self, action: Callable[[], T], any_error: bool = False) -> T:
        with self._needing_all():
            return super().from_root(action, any_error)

    @override
    def gather[T](self, part: T) -> list[T]:
        with self._needing_all():
            parts = large_messages.all_values(self.comm, part)
        self.members.unseen.clear()
        return parts

    @override
    def gather_on_root[T](self, part: T) -> list[T]:
        with self._needing_all():
            return list(large_messages.one_by_one(self.comm, part))

    @override
    def broadcast[T](self, value: T, root: int = 0) -> T:
        return cast("T", large_messages.broadcast(self.comm, value, root))

    @override
    def exchange[T](self, parts: Mapping[int, T]) -> dict[int, T]:
        with self._needing_all(), answers.turn(False):
            return large_messages.exchange(self.comm, parts)

    @override
    def scatter[T](self, part: Callable[[int], T]) -> T:
        if not self.root:
            return cast("T", large_messages.receive(self.comm, 0))
        for other in range(1, self.size):
            large_messages.send(self.comm, part(other), other)
        return part(0)

    @override
    def without_late[T](
        self,
        action: Callable[[Ranks], T],
        can_spare: Callable[[Collection[int]], bool],
        root_reads: bool = False,
        ends_in_gather: bool = False,
    ) -> tuple[Ranks, T | None]:
        timely = TimelyRanks(self, can_spare, work=Work.LOADING_BY_ROOT if root_reads else Work.LOADING)
        with self.members.in_rounds():  # a late rank may hang in a file, while its thread answers
            result = timely.attempt(action, ends_in_gather)
        return AnsweringRanks(self, can_spare, timely.late), result

    @override
    def share_tasks[T](self, holders: Sequence[Sequence[int]], do: Callable[[int], T]) -> dict[int, T]:
        """Divide tasks among their holders, so that fast ranks do the tasks of slow ones."""
        return TimelyRanks(self).share_tasks(holders, do)

    def clock_offset(self, clock: Callable[[], float] | None = None) -> float:
        """Return how far this rank's clock is ahead of rank 0's, in seconds. Collective.

        Rank 0 answers the ranks on other nodes one after the other. The quickest of several answers is the most
        accurate. Ranks on the node of rank 0 share its clock.

        Parameters
        ----------
        clock : callable () -> float, optional
            Default: `time.perf_counter`.

        References
        ----------
        Cristian, "Probabilistic clock synchronization", Distributed Computing 3, 1989.
        """
        clock = clock or time.perf_counter
        offset, quickest = 0.0, float("inf")
        hosts = self.comm.allgather(self.host)
        for rank in (rank for rank in range(1, self.size) if hosts[rank] != hosts[0]):
            for _ in range(CLOCK_TRIALS):
                if self.rank == 0:
                    self.comm.recv(source=rank)
                    self.comm.send(clock(), rank)
                elif self.rank == rank:
                    start = clock()
                    self.comm.send(None, 0)
                    time_on_root = self.comm.recv(source=0)
                    end = clock()
                    if end - start < quickest:
                        quickest = end - start
                        offset = (start + end) / 2.0 - time_on_root
        return offset

    def warn_of_hosts(self, notice_for: Callable[[Sequence[str]], str | None]) -> None:
        """Print the notice about hosts that the job cannot spare, if there is one: on the root, and only once."""
        if self.root and not Session._has_warned_of_hosts and (notice := notice_for(self.hosts)):
            from goco_mpi.data.tasks import notify

            Session._has_warned_of_hosts = True
            notify(notice)

    def rank_memory(self) -> int:
        """Return the bytes that each rank may use: its equal part of the node with the least memory. Collective."""
        parts: list[int] = self.comm.allgather(node_bytes() // self.ranks_on_node)
        return min(parts)

    def environment(self, is_alone: bool = False) -> dict[str, Any]:
        """Return MPI, hosts, ranks, threads and cores for the record. Collective, unless this rank ``is_alone``."""
        own = self.host, self.ranks_on_node, launcher.usable_cores(), threads.count()
        of_ranks = [own] if is_alone else self.comm.allgather(own)
        hosts, ranks_on_node, cores, n_threads = map(list, zip(*of_ranks, strict=True))
        return {
            "mpi_library": library(),
            "mpi_standard": ".".join(str(part) for part in MPI.Get_version()),
            "launcher": LAUNCH.launcher,
            "n_ranks": self.size,
            "hosts": hosts,
            "ranks_on_node": ranks_on_node,
            "cores": cores,
            "threads": n_threads,
        }
