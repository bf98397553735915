"""Start MPI, after checking that this process can take its place in the job.

Importing this module starts MPI, as importing ``mpi4py.MPI`` would. All other modules take ``MPI`` from here, so that
the order of their imports does not matter.
"""

import os
import shutil
import sys
import time
import warnings
from pathlib import Path

from goco_mpi.errors import InputError
from goco_mpi.mpi.process import launcher, rank_process
from goco_mpi.mpi.process.cores import cores_of

LAUNCH = launcher.inspect()
THREADS = launcher.choose_threads(LAUNCH)  # before mpi4py or anything else imports numpy

try:
    import mpi4py as mpi4py

    # MPI is initialized at the end of this module, after a check: MPICH aborts there under Open MPI's launcher.
    mpi4py.rc.initialize = False
    mpi4py.rc.finalize = not launcher.requests_fault_tolerance()
    from mpi4py import MPI as MPI
    from mpi4py.util import pkl5 as pkl5
except (ImportError, RuntimeError) as error:
    reason = str(error).splitlines()[0]
    raise InputError(
        f"No usable MPI library: {reason}. Load your site's MPI module, or install one: pip install mpich. "
        "On a Cray system load cray-mpich-abi."
    ) from None

ROOT_ERROR_GRACE_S = 4.0
"""Time that rank 0 has to print an error before other ranks end: srun ends all ranks when one has failed."""


def _start_mpi() -> str | None:
    """Initialize MPI and return the requested thread level, or None if MPI is initialized already.

    Raises
    ------
    InputError
        If the MPI library is MPICH, but the launcher is Open MPI's mpiexec or srun --mpi=pmix. If the connection to
        the launcher is closed.
    """
    if "MVAPICH" in library():
        _unbind_mvapich()
    if MPI.Is_initialized():
        return None
    rank_process.check_connection()
    if LAUNCH.launcher == launcher.OPEN_MPI and "MPICH" in library():
        raise _launcher_error(f"The launcher is Open MPI's, but the MPI library in use is {library()}.")
    build = MPI.Get_library_version().lower()  # Cray MPICH lists no options of its build, and may support PMIx
    if launcher.offers_only_pmix() and "mpich configure" in build and "pmix" not in build:
        raise _launcher_error(f"{LAUNCH.launcher} uses PMIx, but the MPI library in use does not ({library()}).")
    level, cores = _thread_level(), cores_of(0)
    with warnings.catch_warnings():
        # mpi4py warns if the launcher belongs to another MPI. `check_job_size` finds that, too, and says what to do.
        warnings.simplefilter("ignore", RuntimeWarning)
        MPI.Init_thread(_level_number(level))
    if cores_of(0) != cores:
        from goco_mpi.mpi.process import binding

        binding.return_to(cores)
    return level


def _unbind_mvapich() -> None:
    """Keep MVAPICH from binding this rank, unless the user has chosen; or undo that if the program has started MPI."""
    from goco_mpi.mpi.process import binding

    if not MPI.Is_initialized():
        if not launcher.UNBOUND_MVAPICH.keys() & os.environ.keys():
            os.environ.update(launcher.UNBOUND_MVAPICH)
    elif not launcher.UNBOUND_MVAPICH.items() & os.environ.items():
        binding.undo_since_import()
        launcher.choose_threads(LAUNCH)


def _level_number(name: str) -> int:
    return int(getattr(MPI, f"THREAD_{name.upper()}"))


def thread_advice(needed: str) -> str:
    """Return why MPI lacks a thread level, such as ``multiple``, and what to do; an empty text if it has that level."""
    if (number := MPI.Query_thread()) >= _level_number(needed):
        return ""
    provided = next(name for name in launcher.THREAD_LEVELS if _level_number(name) == number)
    return launcher.thread_level_advice(library(), provided, REQUESTED_LEVEL, needed)


def _thread_level() -> str:
    """Return the thread level that mpi4py's settings ask for; as in mpi4py, the environment comes first."""
    if str(os.environ.get("MPI4PY_RC_THREADS", mpi4py.rc.threads)).lower() in ("0", "false", "no", "off", "n"):
        return "single"
    name = (os.environ.get("MPI4PY_RC_THREAD_LEVEL") or mpi4py.rc.thread_level).lower()
    if name not in launcher.THREAD_LEVELS:
        error = InputError(f"MPI4PY_RC_THREAD_LEVEL must be single, funneled, serialized or multiple. Got {name!r}.")
        error.silent = LAUNCH.rank != 0
        raise error
    return name


def check_job_size(size: int, expected_ranks: int | None) -> None:
    """Check the number of ranks: the launcher of another MPI starts n jobs with one rank each instead of one with n."""
    if LAUNCH.n_ranks not in (None, size):
        raise _launcher_error(
            f"{LAUNCH.launcher} started {LAUNCH.n_ranks} ranks, but this process is in a job of {size}. The launcher "
            f"does not belong to the MPI library in use ({library()})."
        )
    if expected_ranks not in (None, size):
        error = InputError(
            f"--ranks asks for {expected_ranks} ranks. Got {size}. Start the job with mpiexec -n {expected_ranks}, "
            "or change --ranks."
        )
        error.silent = MPI.COMM_WORLD.Get_rank() != 0
        raise error


def _launcher_error(cause: str) -> InputError:
    """Return the error for a launcher that does not fit the MPI library; only one process prints it."""
    own = shutil.which("mpiexec", path=str(Path(sys.executable).parent))
    error = InputError(
        f"{cause} Use the mpiexec of that library{f' ({own})' if own else ''}, or under Slurm srun --mpi=pmi2 (MPICH) "
        "or --mpi=pmix (Open MPI). Cray MPICH needs --mpi=cray_shasta, and Intel MPI needs --mpi=pmi2 with "
        "I_MPI_PMI_LIBRARY set to Slurm's libpmi2.so."
    )
    if LAUNCH.rank != 0:
        error.silent = True
        if launcher.is_srun():
            time.sleep(ROOT_ERROR_GRACE_S)
    return error


def world_size() -> int:
    """Return the number of ranks of the job, which not every launcher reports."""
    return MPI.COMM_WORLD.Get_size()


def library() -> str:
    """Return the name and version of the MPI library in use."""
    return " ".join(MPI.Get_library_version().splitlines()[0].strip("\0 ").split(",")[0].split())


with launcher.outside_of_step(LAUNCH):
    REQUESTED_LEVEL = _start_mpi()  # importing mpi4py.MPI usually does this
