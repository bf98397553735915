"""Find out whether this code runs as a rank, or in a thread, a child process or a pool that a rank has started.

A child process inherits the variables of the launcher, but only one process can start MPI with them. A process
runs alone only on evidence that it is not the rank (`why_alone`). Any other one joins the job, or fails. This module
imports neither numpy nor MPI.
"""

import contextlib
import functools
import os
import select
import stat
import sys
import threading
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from goco_mpi.errors import InputError

ALONE = "GOCO_ALONE"
"""With the value 1, this variable states that a process is not the rank whose variables it has."""
LAUNCHER_PREFIXES = "PMI_", "PMIX_", "PALS_", "SLURM_", "OMPI_", "MV2_COMM_", "MPIRUN_", "MPISPAWN_", "MPI_LOCAL"
"""Variables without which MPI starts a job of one process."""

_RANK_IDENTITY = (
    *("PMI_RANK", "PMI_SIZE", "PMI_FD", "PMIX_NAMESPACE", "PMIX_RANK", "OMPI_COMM_WORLD_RANK", "MV2_COMM_WORLD_RANK"),
    *("PALS_APID", "PALS_RANKID", "SLURM_STEP_ID", "SLURM_PROCID", "PMI_ID", "PMI_PORT"),
)
_OTHER_CONNECTIONS = "PMI_PORT", "PMIX_RANK", "OMPI_COMM_WORLD_RANK", "MV2_COMM_WORLD_RANK", "PALS_RANKID"
_LAUNCHER_PROGRAMS = "hydra_", "pmi_proxy", "mpiexec", "mpirun", "mpispawn", "orte", "prte", "palsd", "slurmstepd"
_FORKED_WITHOUT_EXEC = 0x40
"""A flag of a process in ``/proc/PID/stat``; see proc(5)."""


def loaded_mpi() -> Any:
    """Return the module ``mpi4py.MPI`` if it is imported, and otherwise None."""
    return sys.modules.get("mpi4py.MPI")


def running_mpi() -> Any:
    """Return that module if MPI runs in this process, and otherwise None."""
    mpi = loaded_mpi()
    return mpi if mpi is not None and mpi.Is_initialized() and not mpi.Is_finalized() else None


def sees_other_ranks() -> bool:
    """Return whether MPI runs with several ranks."""
    return (mpi := running_mpi()) is not None and bool(mpi.COMM_WORLD.Get_size() > 1)


def has_pmi_socket() -> bool:
    """Return whether the connection to a launcher such as that of MPICH is open at both ends."""
    if (descriptor := _pmi_descriptor()) is None:
        return False
    poll = select.poll()
    poll.register(descriptor, select.POLLHUP)
    return not poll.poll(0)


def _pmi_descriptor() -> int | None:
    with contextlib.suppress(KeyError, ValueError, OSError):
        if stat.S_ISSOCK(os.fstat(descriptor := int(os.environ["PMI_FD"])).st_mode):
            return descriptor
    return None


def _is_cut_off() -> bool:
    return "PMI_FD" in os.environ and not has_pmi_socket() and not any(map(os.environ.get, _OTHER_CONNECTIONS))


def check_connection() -> None:
    """Raise an `InputError` if MPI cannot reach the launcher at its start. MPI's own message names no cause."""
    if not _is_cut_off():
        return
    cause = "An earlier program of this rank has used it, and MPI starts only once. Give each program its own launch."
    if _pmi_descriptor() is None:
        cause = (
            f"A wrapper{_described(_last_with_socket())} has not passed it on. Put the wrapper before the launcher, as "
            "in 'micromamba run mpiexec ...'. In a Python wrapper, use os.execvp or close_fds=False."
        )
    error = InputError(
        f"Rank {os.environ.get('PMI_RANK', 0)} cannot join its job, as the connection to the launcher (PMI_FD) is "
        f"closed. {cause} If this process is meant to run alone, set {ALONE}=1 for it."
    )
    error.agreed = True  # MPI cannot end the other ranks
    raise error


def is_child() -> bool:
    """Return whether this process has the variables of a rank, and is not that rank."""
    return why_alone(os.getpid()) is not None


@functools.cache
def why_alone(pid: int) -> str | None:
    """Return the evidence that this process is not the rank of its variables, if any. A fork has another ``pid``."""
    has_started = (mpi := loaded_mpi()) is not None and mpi.Is_initialized()
    if not _identity(os.environ) or (has_started and not _is_fork(pid)):  # MPI itself has given it its place
        return None
    if holder := next(filter(_has_loaded_mpi, _earlier_processes()), None):
        return f"it is the child of a rank{_described(holder)}"
    if has_started:
        return None
    if os.environ.get(ALONE) == "1":
        return f"{ALONE} is 1"
    if any(word.endswith("loky.backend.popen_loky_posix") for word in sys.orig_argv):
        return "it is a worker of joblib"
    return "its job has no other rank" if os.environ.get("PMI_SIZE") == "1" and _is_cut_off() else None


def place_without_ranks(has_comm: bool, needs_others: bool) -> str | None:
    """Return the place of a call that cannot meet the other ranks, such as "a thread"; None in a rank.

    The workers of a pool can meet if the call ``has_comm``. Spawned ones are a job, and meet if it ``needs_others``.
    """
    if is_worker_process() or is_child():
        return "a child process"
    if threading.current_thread() is not threading.main_thread():
        return "a thread"
    workers = _pool_workers()
    if has_comm or (needs_others and workers is not None and workers == loaded_mpi().COMM_WORLD):
        return None
    return "mpi4py.futures" if _is_pool_master() or workers is not None else None


def is_worker_process() -> bool:
    """Return whether multiprocessing has started this process. It knows its parent after importing the program."""
    processes = sys.modules.get("multiprocessing")
    return processes is not None and (
        processes.parent_process() is not None or hasattr(processes.current_process(), "_inheriting")
    )


def is_pool_job() -> bool:
    """Return whether the job was started with ``python -m mpi4py.futures``, so that one rank runs the program."""
    return getattr(sys.modules.get("mpi4py.futures._core"), "SharedPool", None) is not None


def _is_pool_master() -> bool:
    """Return whether other ranks of the job wait for this one's tasks. mpi4py has no public function for that."""
    managers = list(getattr(sys.modules.get("mpi4py.futures._core"), "THREADS_QUEUES", ()))
    return is_pool_job() or any("_comm_executor_helper" in repr(getattr(one, "_target", None)) for one in managers)


def _pool_workers() -> Any:
    """Return the communicator of the workers of mpi4py.futures, if this is one of them."""
    with contextlib.suppress(AttributeError, KeyError, RuntimeError):
        return sys.modules["mpi4py.futures"].get_comm_workers()
    return None


def check_ranks_can_meet(comm: Any, is_default: bool) -> None:
    """Check that a collective call on a communicator can end.

    Raises
    ------
    InputError
        In a fork of a rank, and in a pool if the communicator is the default one and includes the master.
    """
    if comm.Get_size() == 1:
        return
    if is_child():
        raise InputError(
            "This process is a fork of a rank, and cannot use its MPI. Make the call in the rank itself, with "
            "comm=MPI.COMM_SELF for that rank alone. Or start the process with the method 'spawn'."
        )
    if is_default and (_is_pool_master() or _pool_workers() not in (None, comm)):
        raise InputError(
            "In mpi4py.futures the ranks do not make the same calls. Pass comm=MPI.COMM_SELF for one process, or "
            "comm=get_comm_workers() in a task that all workers run."
        )


@functools.cache
def say_alone() -> None:
    """Print once that a process of a job does without the other ranks. That is expected of a worker of a pool."""
    if not is_worker_process() and (reason := why_alone(os.getpid()) or lost_variables()):
        print(f"goco: this process runs alone, as {reason}.", file=sys.stderr, flush=True)


os.register_at_fork(after_in_child=say_alone.cache_clear)


@functools.cache
def lost_variables() -> str | None:
    """Return a reason if mpiexec has started this process through a wrapper such as ``env -i``, which is no rank."""
    if _identity(os.environ) or sees_other_ranks() or os.environ.get(ALONE) == "1":
        return None
    wrappers, pid = [], os.getppid()
    while pid and not _is_launcher(pid):
        wrappers.append(pid)
        pid = _parent(pid)
    is_in_batch_script = _read(pid, "comm").startswith("slurmstepd")
    if not pid or is_in_batch_script or any(map(_has_loaded_mpi, wrappers)):
        return None
    return f"a wrapper has removed the variables of the launcher{_described(pid)}. Pass them on, or set {ALONE}=1"


def _last_with_socket() -> int | None:
    """Return the nearest ancestor that has the connection to the launcher."""
    for pid in _earlier_processes():
        with contextlib.suppress(OSError):
            if Path(f"/proc/{pid}/fd/{os.environ['PMI_FD']}").is_socket():
                return pid
    return None


def _described(pid: int | None) -> str:
    """Return the number and the first words of a process, in brackets."""
    words = _read(pid, "cmdline").replace("\0", " ").split()[:2] if pid else []
    return f" (process {pid}: {' '.join(Path(word).name for word in words)})" if words else ""


def _identity(environment: Mapping[str, str]) -> dict[str, str]:
    found = {name: environment[name] for name in _RANK_IDENTITY if name in environment}
    return {} if found.keys() == {"SLURM_PROCID"} else found  # a batch script is no rank


def _earlier_processes() -> Iterator[int]:
    """Yield the ancestors of this process that have the variables of the same rank. It needs Linux."""
    own, pid = _identity(os.environ), os.getppid()
    while own and _belongs_to_rank(pid, own):
        yield pid
        pid = _parent(pid)
    # The parent of a command in the background may have ended. Launchers give each rank a process group.
    if own and pid <= 1 and os.getpgrp() != os.getpid() and _belongs_to_rank(os.getpgrp(), own):
        yield os.getpgrp()


def _belongs_to_rank(pid: int, identity: dict[str, str]) -> bool:
    """Return False for a launcher, too: one that a rank has started may give its own ranks the same variables."""
    is_erased = _read(pid, "environ").endswith("\0\0")  # setproctitle takes that memory
    return (is_erased or _identity(_environment(pid)) == identity) and not _is_launcher(pid)


def _is_launcher(pid: int) -> bool:
    return _read(pid, "comm").startswith(_LAUNCHER_PROGRAMS)


def _parent(pid: int) -> int:
    return int(status[1]) if (status := _status(pid)) else 0


def _has_loaded_mpi(pid: int) -> bool:
    """Return whether a process uses MPI. Python's packages and preloaded profilers load the library without that."""
    files = _read(pid, "maps")
    is_compiled_program = "python" not in files and not _environment(pid).get("LD_PRELOAD")
    return "/mpi4py/MPI." in files or (is_compiled_program and "/libmpi" in files)


def _is_fork(pid: int) -> bool:
    return bool((status := _status(pid)) and int(status[6]) & _FORKED_WITHOUT_EXEC)


def _status(pid: int) -> list[str]:
    """Return the fields after the name of a process: state, parent, group, session, terminal, its group, flags."""
    return _read(pid, "stat").rpartition(")")[2].split()


def _environment(pid: int) -> dict[str, str]:
    return dict(entry.partition("=")[::2] for entry in _read(pid, "environ").split("\0"))


def _read(pid: int, name: str) -> str:
    try:
        return os.fsdecode(Path(f"/proc/{pid}/{name}").read_bytes())
    except OSError:
        return ""
