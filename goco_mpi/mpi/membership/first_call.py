"""Wait at the beginning of a call for ranks that send no heartbeats yet."""

import contextlib
import time
from collections.abc import Callable

from goco_mpi.errors import InputError, SilenceError, ranks_text
from goco_mpi.mpi.membership import last_meeting
from goco_mpi.mpi.membership.pings import Pings
from goco_mpi.mpi.membership.presence import hosts, job_ranks_of
from goco_mpi.mpi.membership.waiting import ADVICE, limit_of_environment, notices
from goco_mpi.mpi.process import polling
from goco_mpi.mpi.process.start import MPI
from goco_mpi.protocol.membership import limits
from goco_mpi.protocol.membership.verdicts import ERROR_DELAY_S


def limit_without_heartbeats_s() -> float:
    """Return the timeout of these waits. The variable only raises it, as a rank may be in its imports."""
    with contextlib.suppress(InputError):  # the first session raises it
        if (variable := limit_of_environment()) is not None:
            return max(variable.seconds, limits.NEEDED_S)
    return limits.NEEDED_S


def wait_for_start(
    comm: MPI.Intracomm, request: MPI.Request, check: Callable[[], None] = lambda: None, period_s: float = 1.0
) -> None:
    """Complete a collective call of ``comm``, and call ``check`` in each period. An unresponsive rank ends the job."""
    began_s, pings = time.perf_counter(), None
    notices.is_joining = True
    while not polling.wait(request, time.perf_counter() + period_s):
        notices.note_wait(time.perf_counter() - began_s)
        check()
        pings = pings or Pings(job_ranks_of(comm), limit_without_heartbeats_s())
        if silent := pings.unanswered():
            if MPI.COMM_WORLD.Get_rank() != min(set(job_ranks_of(comm)).difference(silent)):
                time.sleep(period_s + ERROR_DELAY_S)  # one message is enough, and the first rank may look later
            limit_s = limit_without_heartbeats_s()
            fact = f"{ranks_text(silent)} did not join this call within {limit_s:g} s, and did not answer."
            remedy = f"Raise {limits.VARIABLE} if that is expected. {ADVICE}"
            last_meeting.fail(SilenceError(f"{fact} {remedy}", {rank: hosts.get(rank, "?") for rank in silent}))
    notices.is_joining = False
