"""Detect failed ranks, where MPI continues without them: Open MPI, started with ``mpiexec --with-ft ulfm``.

With any other MPI the failure of a rank ends the job, and nothing here is used.
"""

import contextlib
from collections.abc import Collection, Iterator

from goco_mpi.errors import ranks_text
from goco_mpi.mpi.process import launcher
from goco_mpi.mpi.process.mpi_abort import exit_delay_s, exit_if_aborted, pass_on_alarms
from goco_mpi.mpi.process.start import MPI

ABORT_DELAY_S = 1.5
"""Time that the first remaining rank has to print its message and end the job, before others do the same."""
NOTICE_LIMIT_S = 10.0
"""Longest wait for news of a failed rank after an error in a collective call. Without any, the error is raised."""
IN_RUN = (
    "while the run needed all ranks: during its setup, or because method.kind does not support failed ranks. Start it "
    "again. method.kind = 'push_pull' or 'goco' continues when ranks fail."
)
IN_PROGRAM = (
    "while this program needed all ranks, such as to set up a fit. Start it again. A fit with out= then continues "
    "from its checkpoint."
)


def is_fault_tolerant() -> bool:
    """Return whether the job continues when one of its ranks fails (ULFM).

    MPICH has the same functions, but its launcher always ends the job.

    References
    ----------
    Bland, Bouteiller, Herault, Bosilca & Dongarra, "Post-failure recovery of MPI communication capability", IJHPCA
    2013; the interface is in MPI 5 (User-Level Failure Mitigation).
    """
    return launcher.requests_fault_tolerance() and MPI.Get_library_version().startswith("Open MPI")


def finalize_without_barrier() -> None:
    """After a failure, let no finalize wait for the failed ranks: also not one that the program or mpi4py calls.

    mpi4py finalizes MPI in a program that has imported it before goco_mpi. It is then too late to set Open MPI's
    parameter ``async_mpi_finalize`` in the environment, so this sets its variable.
    """
    import ctypes

    with contextlib.suppress(OSError, ValueError):  # another MPI, or a build that hides the variable
        ctypes.c_bool.in_dll(ctypes.CDLL(MPI.__file__), "ompi_async_mpi_finalize").value = True


def failed_in_job() -> list[int]:
    """Return the ranks of the job that this one knows as failed; none without ULFM."""
    return FailedRanks(MPI.COMM_WORLD).update() if is_fault_tolerant() else []


def is_process_failure(error: MPI.Exception) -> bool:
    """Return whether an error reports that a rank has failed, or that another rank has noticed a failure.

    Over TCP, Open MPI gives only a general error for a send whose connection is closed. That counts once a rank
    has failed.
    """
    kind = error.Get_error_class()
    if kind in (MPI.ERR_INTERN, MPI.ERR_OTHER, MPI.ERR_IN_STATUS):
        return bool(failed_in_job())
    return kind in (MPI.ERR_PROC_FAILED, MPI.ERR_PROC_FAILED_PENDING, MPI.ERR_REVOKED)


@contextlib.contextmanager
def ignored() -> Iterator[None]:
    """Leave a block without an error if MPI reports the failure of a rank in it."""
    try:
        yield
    except MPI.Exception as error:
        if not is_process_failure(error):
            raise


def stagger_abort_messages(comm: MPI.Intracomm) -> bool:
    """Return at once on the first remaining rank, and later on the others, so that mostly one reports the failure.

    A later rank exits here if the first one has ended the job. Otherwise return whether this rank may abort. After a
    failure the others only exit, one after another.
    """
    failed = FailedRanks(comm).update()
    if comm.Get_rank() == next(rank for rank in range(comm.Get_size()) if rank not in failed):
        return True
    pass_on_alarms(ABORT_DELAY_S + exit_delay_s(comm.Get_rank()))
    return not failed


def needs_abort(code: int, staying: Collection[int]) -> bool:
    """Return whether a job must end by an abort, if the ``staying`` ranks may never exit. Otherwise each rank exits.

    With ULFM, the mpiexec of Open MPI 5.0 counts a rank that aborts as ended, but only takes the codes of exits. So
    it returns 0 if the last ranks abort. An exit with an error ``code`` counts twice (errmgr_dvm.c of PRRTE), so that
    one rank that stays does not hold up the job.
    """
    if not is_fault_tolerant():
        return True
    alive = set(staying).difference(failed_in_job())
    return len(alive) > (1 if code else 0)


def failure_message(comm: MPI.Intracomm, error: BaseException, when: str) -> str | None:
    """Return the message for an error of MPI after the failure of ranks, and None for any other error."""
    if not (isinstance(error, MPI.Exception) and is_fault_tolerant()):
        return None
    failed = FailedRanks(comm).update()
    if failed:
        return f"{ranks_text(failed).capitalize()} failed {when}"
    return "Another rank has ended the job." if MPI.COMM_WORLD.Is_revoked() else None


class FailedRanks:
    """The failed ranks of a communicator, as far as this process knows.

    Parameters
    ----------
    comm : MPI.Intracomm

    Attributes
    ----------
    ranks : set of int
    """

    def __init__(self, comm: MPI.Intracomm) -> None:
        self._comm = comm
        self._group = comm.Get_group()
        self.ranks: set[int] = set()

    def update(self) -> list[int]:
        """Return the ranks that have failed since the last call, ascending. Local, and takes a microsecond.

        If another rank has aborted the job, this one ends here.
        """
        exit_if_aborted()
        failed = self._comm.Get_failed()
        count = failed.Get_size()
        if count == 0:
            return []
        new: list[int] = []
        if count > len(self.ranks):
            ranks = failed.Translate_ranks(list(range(count)), self._group)
            new = sorted(set(ranks) - self.ranks)
            self.ranks.update(new)
            finalize_without_barrier()
        failed.Free()
        return new
