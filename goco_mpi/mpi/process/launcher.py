"""Read from the environment how this process was started, before MPI starts, and set its number of threads.

This module imports neither numpy nor mpi4py, as BLAS reads its number of threads when numpy is first imported.
"""

import contextlib
import os
import re
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from goco_mpi.compute import threads
from goco_mpi.errors import InputError
from goco_mpi.mpi.process import rank_process
from goco_mpi.mpi.process.cores import RANKS_PER_NODE
from goco_mpi.mpi.process.cores import node_cores as node_cores
from goco_mpi.mpi.process.cores import openmp_binds as openmp_binds
from goco_mpi.mpi.process.cores import usable_cores as usable_cores

OPEN_MPI = "Open MPI mpiexec"
SLURM_SHELL = "a shell of srun"
PARENT_RANK = "a rank"
THREAD_LEVELS = ("single", "funneled", "serialized", "multiple")

# The first that matches counts. In a Slurm job, mpiexec also passes on the variables of Slurm's step, which then count
# its proxies, one per node.
_LAUNCHERS = (
    (OPEN_MPI, "OMPI_COMM_WORLD_SIZE", "OMPI_COMM_WORLD_RANK", ("OMPI_COMM_WORLD_LOCAL_SIZE",)),
    ("mpirun_rsh", "MV2_COMM_WORLD_SIZE", "MV2_COMM_WORLD_RANK", ("MV2_COMM_WORLD_LOCAL_SIZE",)),
    # mpiexec of MPICH, Intel MPI or Cray's PALS; or srun --mpi=pmi2, which sets no number of ranks on a node for PMI.
    ("mpiexec (PMI)", "PMI_SIZE", "PMI_RANK", ("MPI_LOCALNRANKS", "PMI_LOCAL_SIZE", "PALS_LOCAL_SIZE")),
    ("srun", "SLURM_STEP_NUM_TASKS", "SLURM_PROCID", ()),
)
_THREAD_VARIABLES = (
    "OMP_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "BLIS_NUM_THREADS",
    "VECLIB_MAXIMUM_THREADS",
)

_own_variables: dict[str, str] = {}
"""The variables of threads that `limit_threads` has set, and not the user."""
_counted_ranks: int | None = None
"""Number of ranks on this node according to MPI, if the launcher does not report it."""
_blas_threads: int | None = None
"""The limit that `limit_loaded_blas` has yet to set."""

UNBOUND_MVAPICH = {"MV2_ENABLE_AFFINITY": "0", "MVP_ENABLE_AFFINITY": "0"}
"""Without these, MVAPICH 2 and 3 bind a rank to one core in MPI_Init, and then only provide the level single."""


@dataclass(frozen=True)
class Launch:
    """Facts about the start of this process, from the environment.

    Attributes
    ----------
    launcher : str
    n_ranks : int or None
        Number of processes that were started together; None if unknown.
    rank : int
        Number of this process among them. It only decides which process prints; MPI may number them otherwise.
    n_local : int
        Number of processes on this node.
    is_guess : bool
        Whether the launcher does not report that number.
    """

    launcher: str
    n_ranks: int | None
    rank: int
    n_local: int
    is_guess: bool = field(default=False, compare=False, repr=False)


def inspect(environment: Mapping[str, str] = os.environ) -> Launch:
    """Read the variables that the launcher sets.

    Examples
    --------
    >>> inspect({"PMI_SIZE": "8", "PMI_RANK": "3", "MPI_LOCALNRANKS": "4"})
    Launch(launcher='mpiexec (PMI)', n_ranks=8, rank=3, n_local=4)
    """
    if environment is os.environ and rank_process.is_child():
        return Launch(PARENT_RANK, 1, 0, inspect(dict(environment)).n_local)
    for launcher, size, rank, local in _LAUNCHERS:
        if size in environment:
            n_ranks = _leading_int(environment[size], 1)
            n_local = next((environment[name] for name in local if name in environment), "")
            if size == "PMI_SIZE" and "MPI_LOCALNRANKS" not in environment and "SLURM_STEP_NUM_TASKS" in environment:
                launcher = "srun"
            if launcher == "srun" and _is_in_shell(environment):
                return Launch(SLURM_SHELL, 1, 0, 1)
            n_local = n_local or _tasks_on_node(environment)
            own = _leading_int(environment.get(rank, ""), 0)
            return Launch(
                launcher, n_ranks=n_ranks, rank=own, n_local=_leading_int(n_local, n_ranks), is_guess=not n_local
            )
    if "PALS_RANKID" in environment or "PALS_LOCAL_SIZE" in environment:  # with PMIx only MPI knows the job's size
        own = _leading_int(environment.get("PALS_RANKID", ""), 0)
        n_local = environment.get("PALS_LOCAL_SIZE", "")
        return Launch("mpiexec (PALS)", n_ranks=None, rank=own, n_local=_leading_int(n_local, 1), is_guess=not n_local)
    if "PMI_ID" in environment or "PMIX_RANK" in environment:  # mpiexec -pmi-port, or another launcher with PMIx
        own = _leading_int(environment.get("PMI_ID") or environment.get("PMIX_RANK", ""), 0)
        n_local = environment.get("MPI_LOCALNRANKS", "")
        return Launch(
            "a launcher with PMI", n_ranks=None, rank=own, n_local=_leading_int(n_local, 1), is_guess=not n_local
        )
    return Launch("none", None, 0, 1, is_guess=True)


def _tasks_on_node(environment: Mapping[str, str]) -> str:
    """Return this node's entry in a list of Slurm: ``3,2(x2)`` is 3 tasks on the first node and 2 on the next two."""
    node = _leading_int(environment.get("SLURM_NODEID", ""), 0)
    for entry in re.finditer(r"(\d+)(?:\(x(\d+)\))?", environment.get("SLURM_STEP_TASKS_PER_NODE", "")):
        node -= int(entry[2] or 1)
        if node < 0:
            return entry[1]
    return ""


def _is_in_shell(environment: Mapping[str, str]) -> bool:
    """Return whether this command was typed into the shell of ``srun --pty bash``, and so is no task of that step.

    The tasks of another srun in that shell inherit ``SLURM_PTY_PORT``, but have no terminal. Under ``srun --pty
    python`` the process is in the task's process group, while an interactive shell gives each command a new group.
    """
    if "SLURM_PTY_PORT" not in environment or environment.get("SLURM_PROCID", "0") != "0":
        return False
    task = _leading_int(environment.get("SLURM_TASK_PID", ""), 0)
    if not task:
        return True
    try:
        return os.getpgid(task) != os.getpgrp() and Path(f"/proc/{task}/fd/0").readlink().match("/dev/pts/*")
    except OSError:  # a container hides the task
        return os.isatty(0)


@contextlib.contextmanager
def outside_of_step(launch: Launch) -> Iterator[None]:
    """Hide the step of an interactive shell or of a parent rank, as MPI would wait at its start for its other tasks."""
    prefixes: tuple[str, ...] = ("PMI_", "PMIX_", "PALS_", "SLURM_") if launch.launcher == SLURM_SHELL else ()
    if launch.launcher == PARENT_RANK:
        prefixes = rank_process.LAUNCHER_PREFIXES
    rank_process.say_alone()
    hidden = {name: os.environ.pop(name) for name in list(os.environ) if name.startswith(prefixes)}
    try:
        yield
    finally:
        os.environ.update(hidden)


def is_srun(environment: Mapping[str, str] = os.environ) -> bool:
    """Return whether srun started this process."""
    return "SLURM_STEP_ID" in environment and "SLURM_PROCID" in environment


def offers_only_pmix(environment: Mapping[str, str] = os.environ) -> bool:
    """Return whether the launcher offers PMIx but no older PMI, as ``srun --mpi=pmix`` does.

    Examples
    --------
    >>> offers_only_pmix({"PMIX_NAMESPACE": "slurm.pmix.1.0"}), offers_only_pmix({"PMI_SIZE": "8"})
    (True, False)
    """
    return "PMIX_NAMESPACE" in environment and "PMI_SIZE" not in environment


def refuse_torchrun() -> None:
    """Raise an `InputError` if another launcher has started several processes. The job has one MPI rank."""
    n_processes = _leading_int(os.environ.get("WORLD_SIZE", ""), 1)
    if n_processes > 1 and not rank_process.is_child():
        raise InputError(
            f"WORLD_SIZE is {n_processes}, as under torchrun, but MPI has one rank, so each process would work alone. "
            f"Start the program with mpiexec -n {n_processes}. For separate processes, pass comm=MPI.COMM_SELF or "
            "--ranks 1, or unset WORLD_SIZE."
        )


def _leading_int(text: str, default: int) -> int:
    """Return the first number in ``text``: ``4,2`` is nested in OpenMP."""
    digits = text[: len(text) - len(text.lstrip("0123456789"))]
    return int(digits) if digits else default


def requests_fault_tolerance(environment: Mapping[str, str] = os.environ) -> bool:
    """Return whether the job was started with Open MPI's ``mpiexec --with-ft ulfm``.

    Examples
    --------
    >>> requests_fault_tolerance({"OMPI_MCA_mpi_ft_enable": "1"}), requests_fault_tolerance({})
    (True, False)
    """
    return environment.get("OMPI_MCA_mpi_ft_enable", "0").lower() in ("1", "true", "yes", "on")


def rank_threads(launch: Launch | None = None) -> int:
    """Return the number of threads that this process should compute with, with or without a launcher.

    It is the number that the user has chosen, or else this rank's part of the node's cores.
    """
    if chosen := chosen_threads():
        return chosen
    launch = launch or inspect()
    n_local = _counted_ranks if launch.is_guess and _counted_ranks else launch.n_local
    return max(1, min(usable_cores(), node_cores() // max(1, n_local)))


def chosen_threads() -> int:
    """Return the number of threads that the user has set for OpenMP or for a BLAS, or 0.

    In our batch scripts that of a BLAS does not count, as many sites set it to 1 for all programs.
    """
    variables = ("OMP_NUM_THREADS",) if RANKS_PER_NODE in os.environ else _THREAD_VARIABLES
    return next(filter(None, map(_threads_in, variables)), 0)


def _threads_in(variable: str) -> int:
    value = os.environ.get(variable, "")
    return 0 if value == _own_variables.get(variable) else _leading_int(value, 0)


def undo_openmp_binding() -> None:
    """Give this rank its cores back, if OpenMP has bound it to some of them."""
    if openmp_binds():
        from goco_mpi.mpi.process import binding

        binding.undo_openmp()


def use_cores() -> None:
    """Compute with `rank_threads` threads on all cores of this rank, also if OpenMP has bound it to one of them."""
    undo_openmp_binding()
    threads.use(rank_threads())


def count_ranks(launch: Launch, n_on_node: int) -> None:
    """Divide the cores among the ranks that MPI has found on this node, unless the launcher has reported them."""
    global _counted_ranks
    if launch.is_guess and n_on_node != (_counted_ranks or launch.n_local):
        _counted_ranks = n_on_node
        choose_threads(launch)


def limit_threads(launch: Launch) -> int:
    """Limit the threads of this process to `rank_threads`, and return that number.

    By default BLAS starts as many threads in each rank as the node has cores. With several ranks on a node that was 7
    times slower.
    """
    n_threads = choose_threads(launch)
    limit_loaded_blas()
    return n_threads


def choose_threads(launch: Launch) -> int:
    """Do as `limit_threads`, but leave a BLAS that has already read the environment to `limit_loaded_blas`."""
    global _blas_threads
    undo_openmp_binding()
    n_threads = rank_threads(launch)
    threads.use(n_threads)
    if _threads_in("OMP_NUM_THREADS"):  # every BLAS reads it
        return n_threads
    names = [name for name in _THREAD_VARIABLES if not _threads_in(name)]
    own = {name: str(n_threads) for name in names if "numpy" not in sys.modules or name in _own_variables}
    _own_variables.update(own)
    os.environ.update(own)
    if "numpy" in sys.modules:
        _blas_threads = n_threads
    return n_threads


def limit_loaded_blas() -> None:
    """Complete `choose_threads`. The search for the libraries is slow, so that no rank should wait for it."""
    global _blas_threads
    n_threads, _blas_threads = _blas_threads, None
    if n_threads is not None:
        import threadpoolctl

        threadpoolctl.threadpool_limits(n_threads, user_api="blas")


# --- advice for an MPI library that allows too few calls from threads ---


def thread_level_advice(library: str, provided: str, requested: str | None, needed: str) -> str:
    """Return why MPI has too low a level, and what to do. ``requested`` is None if the program has initialized MPI.

    Examples
    --------
    >>> thread_level_advice("MPICH 5", "serialized", "multiple", "multiple")
    'MPICH 5 only provides the level serialized. Load an MPI library that was built for threads.'
    """
    if requested is not None and THREAD_LEVELS.index(requested) < THREAD_LEVELS.index(needed):
        return f"The settings of mpi4py ask for the level {requested}. Set MPI4PY_RC_THREAD_LEVEL={needed}."
    if "MVAPICH" in library:
        prefix = "MV2" if "MVAPICH2" in library else "MVP"
        if provided == "single" and os.environ.get(f"{prefix}_ENABLE_AFFINITY") != "0":
            return f"MVAPICH provides no threads while it binds ranks to cores. Export {prefix}_ENABLE_AFFINITY=0."
        if provided == "serialized" and os.environ.get(f"{prefix}_USE_BLOCKING", "0") != "0":
            return f"MVAPICH does not provide it in its blocking mode. Unset {prefix}_USE_BLOCKING."
    if requested is None:
        return (
            "The program has initialized MPI with a lower one. Use that level, or leave the initialization to goco_mpi."
        )
    return f"{library} only provides the level {provided}. Load an MPI library that was built for threads."
