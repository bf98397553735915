"""Carry the reports of `goco_mpi.protocol.membership.roster` over MPI. A thread answers for a rank that is busy."""

import contextlib
import os
import signal
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NoReturn, Protocol, cast

from goco_mpi.mpi.membership.own_signs import own
from goco_mpi.mpi.process import process_failures
from goco_mpi.mpi.process.mpi_abort import alarms
from goco_mpi.mpi.process.start import MPI
from goco_mpi.protocol.membership import limits
from goco_mpi.protocol.membership.roster import Missing, RankReport, Roster

TAG = 32003
N_SENT = "n_sent"
"""The note of the last report that counts the messages of the queue."""
LOOK_S = 0.1
"""Time between two looks for reports while a rank works."""
EMPTY_TESTS = 4
"""A rank stops looking for messages after so many tests in a row without one.

MPICH takes in only one or two packets per test, and some of them only confirm a message.
"""

lock = threading.RLock()
"""Held by the thread that uses the rules of any `Presence`."""
presences: list[Presence] = []
"""Those that are open, or still expect reports."""
hosts: dict[int, str] = {}
"""The known hosts, by rank in the job."""
absent: set[int] = set()
"""The ranks of the job that were excluded, in any group."""
abandoned: list[object] = []
"""Open requests to missing ranks, with their buffers. MPI uses these if such a rank wakes up."""


class MessageQueue(Protocol):
    """Other messages on the communicator of a `Presence`, and their numbers for each rank."""

    n_sent: Counter[int]
    n_received: Counter[int]

    def transfer(self, missing: Missing) -> None:
        """Start and complete messages, except those from and to missing ranks."""

    def receivers(self) -> set[int]:
        """Return the ranks that have not taken all their messages yet."""


class Presence:
    """The reports between the ranks of a communicator.

    Parameters
    ----------
    comm : MPI.Intracomm
        A duplicate on which nothing else receives `TAG`. It is freed some time after all ranks have called `close`.
    names : sequence of str
        The hosts of its ranks, if they are known.

    Attributes
    ----------
    rules : Roster
    limits : Limits
    longest_step_s : float
        Of this rank's rounds.
    stop_request : callable () -> object, or None
        Returns whether a run was asked to stop.
    job_ranks : list of int
        The number of each rank in the job.
    meets_at_exit : bool
        Whether it stays open for a last meeting, in `goco_mpi.mpi.membership.last_meeting`.
    after_look : callable () -> None
        Called in the thread that has looked for reports.
    queue : MessageQueue or None
        Its messages move whenever the reports do, so that a late rank gets them during the rounds of the others.
    """

    def __init__(self, comm: MPI.Intracomm, names: Sequence[str] = ()) -> None:
        self.comm, self.rules = comm, Roster(comm.Get_rank(), comm.Get_size())
        self.job_ranks = job_ranks_of(comm)
        hosts.update(zip(self.job_ranks, names, strict=False))
        self.limits = limits.of_program(None, answers.are_possible)
        self.longest_step_s = 0.0
        self.stop_request: Callable[[], object] | None = None
        self.meets_at_exit = False
        self.after_look: Callable[[], None] = lambda: None
        self.queue: MessageQueue | None = None
        self._sends: list[MPI.Request] = []
        self._receives: deque[tuple[int, MPI.Request]] = deque()
        self._failed = process_failures.FailedRanks(comm) if process_failures.is_fault_tolerant() else None
        if self._failed is not None:
            alarms.append(comm)
        with lock:
            presences.append(self)
        if self.rules.size > 1:
            answers.start()
            own.start(MPI.COMM_WORLD.Get_size())

    def is_stopped(self) -> bool:
        """Return whether the job was asked to stop."""
        return self.stop_request is not None and bool(self.stop_request())

    def limit(self, phase: limits.Phase) -> limits.Limit:
        """Return the limit of a phase for this rank."""
        return self.limits[phase].after_step(self.longest_step_s)

    def limit_s(self, phase: limits.Phase) -> float:
        """Return the limit that holds now."""
        return self.limit(phase).now_s(self.is_stopped())

    def hosts_of(self, ranks: Iterable[int]) -> dict[int, str]:
        """Return the hosts of some of these ranks, by their rank in the job."""
        return hosts_of(self.job_ranks[rank] for rank in ranks)

    def look(self) -> None:
        """Receive and send reports, without waiting. A rank that finds itself excluded stops here."""
        with lock:
            if self not in presences:
                return
            rules = self.rules
            rules.signs = own.signs
            if self._failed is not None:
                rules.lose(failed=self._failed.update())
            with process_failures.ignored():
                self._receive()
            if rules.rank in rules.missing.absent:
                self._send()
                _stay_out()
            own.probe_soon(rules.wanted_probe)
            absent.update(self.job_ranks[rank] for rank in rules.missing.absent)
            if absent:
                rules.lose(rank for rank in rules.reports if self.job_ranks[rank] in absent)
            self._send()
            if self.queue is not None:
                self.queue.transfer(rules.missing)
            is_sending = self._sends or (self.queue is not None and self.queue.receivers())
            if rules.is_closed and not is_sending and all(map(self._has_all_of, rules.reports)):
                self._free()
            self.after_look()

    def close(self) -> None:
        """Send the last report, without waiting for any rank."""
        with lock:
            if self.queue is not None:
                self.rules.notes = self.rules.notes | {N_SENT: dict(self.queue.n_sent)}
            self.rules.close()
            look_all()

    def _has_all_of(self, rank: int) -> bool:
        """Return whether the last report and all messages of a rank have arrived.

        MPICH keeps a message to a freed communicator, and delivers it on a later one, whose ranks have other numbers.
        """
        report, n_received = self.rules.reports[rank], 0 if self.queue is None else self.queue.n_received[rank]
        return report.is_closed and n_received >= report.notes.get(N_SENT, {}).get(self.rules.rank, 0)

    def _receive(self) -> None:
        # With ULFM a test for any source fails when one has failed.
        sources = list(self.rules.reports) if self.rules.missing.failed else [MPI.ANY_SOURCE]
        status, n_empty = MPI.Status(), 0
        while n_empty < EMPTY_TESTS:
            n_empty += 1
            for source in sources:
                if (found := self.comm.improbe(source, TAG, status)) is not None:
                    self._receives.append((status.Get_source(), found.irecv()))
                    n_empty = 0
        while self._receives:
            sender, request = self._receives.popleft()
            has_arrived, report = request.test()
            if not has_arrived:
                self._receives.appendleft((sender, request))
                return
            self.rules.receive(sender, cast("RankReport", report))

    def _send(self) -> None:
        outbox, self.rules.outbox = self.rules.outbox, []
        for rank, report in outbox:
            with process_failures.ignored():
                self._sends.append(self.comm.isend(report, rank, TAG))
        if self._sends:
            with process_failures.ignored():
                MPI.Request.Testsome(self._sends)
            self._sends = list(filter(None, self._sends))

    def _free(self) -> None:
        presences.remove(self)
        if self.comm in alarms:
            alarms.remove(self.comm)  # not freed, as another thread may be testing it
        elif not self.rules.missing.ranks:
            self.comm.Free()


class _Answers:
    """The thread that looks for reports while the rank works.

    Attributes
    ----------
    is_command : bool
        Whether only the package calls MPI in this process.
    has_turn : bool
        Whether no other thread calls MPI now. Only then may this one do so at the thread level serialized.
    """

    def __init__(self) -> None:
        self.is_command = self.has_turn = self._has_begun = self._has_ended = False
        self._level = MPI.Query_thread()

    @property
    def are_possible(self) -> bool:
        """Whether MPI allows the thread. Otherwise a busy rank cannot be told from a frozen one.

        A program needs the highest level, as its own functions may call MPI at any time.
        """
        return self._level >= (MPI.THREAD_SERIALIZED if self.is_command else MPI.THREAD_MULTIPLE)

    def start(self) -> None:
        """Start the thread, once."""
        if self.are_possible and not self._has_begun:
            self._has_begun = True
            with contextlib.suppress(RuntimeError):  # Python starts no thread at its exit
                threading.Thread(target=self._run, name="goco_mpi.presence", daemon=True).start()

    def set_turn(self, has_turn: bool) -> bool:
        """Give MPI to the thread, or wait until it has left MPI; return the earlier value."""
        with lock:
            before, self.has_turn = self.has_turn, has_turn
        return before

    @contextlib.contextmanager
    def turn(self, has_turn: bool) -> Iterator[None]:
        """Do `set_turn` for a block."""
        before = self.set_turn(has_turn)
        try:
            yield
        finally:
            self.set_turn(before)

    def end(self) -> None:
        """Keep the thread out of MPI for good."""
        with lock:
            self._has_ended = True

    def _run(self) -> None:
        while not self._has_ended:
            time.sleep(LOOK_S)
            with lock:
                if not self._has_ended and (self.has_turn or self._level == MPI.THREAD_MULTIPLE):
                    look_all()


answers = _Answers()


class _Looks:
    due_s = 0.0


def look_all() -> None:
    """Look for the reports of all groups of this rank."""
    _Looks.due_s = time.perf_counter() + LOOK_S
    for presence in tuple(presences):
        presence.look()


def attend() -> None:
    """Do `look_all` if it is due. This is cheap enough for the rounds."""
    if time.perf_counter() >= _Looks.due_s:
        look_all()


def job_ranks_of(comm: MPI.Intracomm) -> list[int]:
    """Return the number in the job of each rank of a communicator."""
    group, world = comm.Get_group(), MPI.COMM_WORLD.Get_group()
    ranks = MPI.Group.Translate_ranks(group, range(comm.Get_size()), world)
    group.Free()
    world.Free()
    return ranks


def hosts_of(job_ranks: Iterable[int]) -> dict[int, str]:
    """Return the hosts of some ranks of the job."""
    return {rank: hosts.get(rank, "?") for rank in sorted(job_ranks)}


def _stay_out() -> NoReturn:
    """Stop all threads of a rank that was excluded, so that it writes nothing. Without ULFM an exit ends the job."""
    while not process_failures.is_fault_tolerant():
        os.kill(os.getpid(), signal.SIGSTOP)
    os._exit(0)
