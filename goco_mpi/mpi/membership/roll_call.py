"""Find out whether a rank has ended while the others still need it, for `goco_mpi.mpi.membership.exit_hooks`."""

import contextlib
import os
import time
from array import array
from collections.abc import Callable
from typing import NoReturn

from goco_mpi.errors import InputError
from goco_mpi.mpi.membership import last_meeting
from goco_mpi.mpi.membership.first_call import limit_without_heartbeats_s, wait_for_start
from goco_mpi.mpi.membership.pings import Pings
from goco_mpi.mpi.membership.presence import Presence, absent, answers, lock, presences
from goco_mpi.mpi.membership.waiting import ADVICE, RankWait, limit_of_environment, notices
from goco_mpi.mpi.process import launcher, process_failures
from goco_mpi.mpi.process.polling import wait
from goco_mpi.mpi.process.shutdown import flush_files
from goco_mpi.mpi.process.start import LAUNCH, MPI
from goco_mpi.protocol.membership import limits
from goco_mpi.protocol.membership.limits import Phase
from goco_mpi.protocol.membership.verdicts import ERROR_DELAY_S

ANSWER_LIMIT_S = 30.0
"""Longest wait of a rank that cannot publish its end. A rank that has not imported goco_mpi never answers."""
LOOKUP_S, MAX_LOOKUPS_PER_S = 1.0, 200
"""Time between two questions to the launcher while the first call waits, and the most questions of all ranks."""
ENDED, FLUSHED = "ended", "flushed"
"""The steps that a rank publishes: the end of its calls, and then that of its `atexit` functions and its writing."""


class RollCall:
    """Counts the calls that need all ranks.

    The first call is one reduction. After that a rank that ends reports the number of its calls to all others, and a
    rank with more calls aborts the job.

    A rank that ends without such a call must not involve the others, which may run another program. It publishes its
    end with MPI's name service, where the next rank looks while it waits. It answers the reduction instead if it
    fails, or if the launcher keeps no names.

    Parameters
    ----------
    before_finalize : callable () -> None
        Called if the program itself finalizes MPI.
    """

    def __init__(self, before_finalize: Callable[[], None]) -> None:
        self._rank, self._size = MPI.COMM_WORLD.Get_rank(), MPI.COMM_WORLD.Get_size()
        self._presence: Presence | None = None
        self._ended_rank = array("i", [-1])
        self._has_published_end = False
        MPI.COMM_SELF.Set_attr(MPI.Comm.Create_keyval(delete_fn=lambda *_: before_finalize()), True)

    def abort(self, message: str, code: int = 1) -> NoReturn:
        """Print a message about this rank, and end the job."""
        last_meeting.abort(f"[rank {self._rank}/{self._size} on {MPI.Get_processor_name()}] {message}", code)

    def abort_if_ranks_failed(self, error: BaseException) -> None:
        """End the job with a message if an error of MPI comes from the failure of other ranks."""
        if message := process_failures.failure_message(MPI.COMM_WORLD, error, process_failures.IN_PROGRAM):
            self.abort(message)

    def begin_call(self, waits: bool) -> None:
        """Count a call. The first one always ``waits`` for all ranks."""
        if self._presence is None:
            self._meet()
            return
        self._presence.rules.n_calls += 1
        if waits:
            notices.is_joining = True
            RankWait(self._presence, Phase.SET_UP, last_meeting.fail).until(self._presence.comm.Ibarrier().Test)
            notices.is_joining = False

    def end(self, code: object, grace_s: float, last_actions: Callable[[], None]) -> None:
        """End this rank with the argument of ``sys.exit``; abort the job if other ranks would wait for it."""
        answer = None
        if self._presence is not None:
            with lock:
                self._presence.rules.end_calls()
                self._presence.look()
        elif not code and _publish(ENDED, self._rank):
            self._has_published_end = True
        else:
            answer = self._answer(self._rank)
        if code and not self._have_all_ended(answer, grace_s):
            self.abort(f"called sys.exit({code!r}), which ends the job.", code if isinstance(code, int) else 1)
        try:
            last_actions()
        except Exception as error:
            self.abort(f"{type(error).__name__}: {error}")
        if answer is not None and not absent:
            self._have_all_ended(answer, ANSWER_LIMIT_S)

    def meet_other_groups(self) -> None:
        """Publish that an abort can no longer harm this rank or the excluded ones, if the launcher keeps names.

        If ranks were excluded, wait until the ranks of all other groups have done the same, or are unresponsive.
        """
        if not self._has_published_end:
            return
        flush_files()
        for rank in (self._rank, *absent):
            _publish(FLUSHED, rank)
        known = absent.union(*(one.job_ranks for one in presences if one.meets_at_exit))
        for rank in set(range(self._size)) - known if absent else ():
            pings = Pings([rank], limit_without_heartbeats_s())
            while not (_has_published(FLUSHED, rank) or rank in process_failures.failed_in_job() or pings.unanswered()):
                time.sleep(max(LOOKUP_S, self._size / MAX_LOOKUPS_PER_S))

    def _have_all_ended(self, answer: MPI.Request | None, limit_s: float) -> bool:
        if answer is not None:
            with process_failures.ignored():
                return wait(answer, time.perf_counter() + limit_s)
            return False
        assert self._presence is not None
        rules, waiting = self._presence.rules, RankWait(self._presence, Phase.EXIT, last_meeting.fail)
        waiting.until(
            lambda: len(rules.ended()) == len(rules.reports) or waiting.waited_s >= limit_s, needs=lambda ranks: False
        )
        return waiting.waited_s < limit_s

    def _check_ended(self) -> None:
        assert self._presence is not None
        if ended := self._presence.rules.ended_early():
            self._abort_for(ended[0], is_first=self._rank == min(set(range(self._size)).difference(ended)))

    def _abort_for(self, ended: int, is_first: bool) -> None:
        time.sleep(0.0 if is_first else ERROR_DELAY_S)  # one message is enough
        self.abort(f"needs rank {ended}, which has ended. {ADVICE}")

    def _answer(self, ended_rank: int) -> MPI.Request:
        self._ended_rank[0] = ended_rank
        return MPI.COMM_WORLD.Iallreduce(MPI.IN_PLACE, self._ended_rank, MPI.MAX)

    def _meet(self) -> None:
        def check_previous() -> None:
            if _has_published(ENDED, previous := (self._rank - 1) % self._size):
                self._abort_for(previous, is_first=True)

        wait_for_start(MPI.COMM_WORLD, self._answer(-1), check_previous, max(LOOKUP_S, self._size / MAX_LOOKUPS_PER_S))
        if (ended := self._ended_rank[0]) >= 0:
            self._abort_for(ended, is_first=self._rank == (ended + 1) % self._size)
        with last_meeting.making_communicator(lambda: limits.NEEDED_S):
            self._presence = Presence(MPI.COMM_WORLD.Dup())
        self._presence.meets_at_exit, self._presence.after_look = True, self._check_ended
        with contextlib.suppress(InputError):  # the first session raises it
            self._presence.limits = limits.of_program(limit_of_environment(), answers.are_possible)


def _name_of(step: str, rank: int) -> str | None:
    """Return the name under which a rank publishes a step; None unless the launcher keeps names for one job.

    That holds for the mpiexec of Open MPI, MPICH and Intel MPI. srun refuses names with PMIx, and with PMI-2 it answers
    the question for an unknown name with random bytes.
    """
    if LAUNCH.launcher == launcher.OPEN_MPI:  # several jobs may share its daemons
        return f"goco_mpi.{step}.{os.environ.get('PMIX_NAMESPACE')}.{rank}"
    may_use_files = MPI.get_vendor()[0] not in ("MPICH", "Intel MPI") or "publisher" in MPI.Get_library_version()
    return f"goco_mpi.{step}.{rank}" if "MPI_LOCALNRANKS" in os.environ and not may_use_files else None


def _publish(step: str, rank: int) -> bool:
    with contextlib.suppress(MPI.Exception, NotImplementedError):
        if name := _name_of(step, rank):
            MPI.Publish_name(name, "yes")
            return True
    return False


def _has_published(step: str, rank: int) -> bool:
    with contextlib.suppress(MPI.Exception, NotImplementedError):
        return (name := _name_of(step, rank)) is not None and MPI.Lookup_name(name) == "yes"
    return False
