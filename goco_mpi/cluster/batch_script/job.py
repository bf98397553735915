"""Description of a batch job and of a scheduler."""

import re
from collections.abc import Callable
from dataclasses import dataclass

from goco_mpi.errors import InputError, check_range

MARGIN_S = 120
"""Seconds before the time limit at which the scheduler sends a signal. It may be 60 s early or 30 s late."""
MPIEXEC, SRUN = "mpiexec", "srun"
MAX_RESTARTS = 5
SITE = "site"
"""Value of ``--memory`` for no request: some sites refuse jobs that make one."""


@dataclass(frozen=True)
class Run:
    """One training run of a job.

    Attributes
    ----------
    n_ranks : int
    out : str
        Run directory.
    settings : tuple of str
        ``KEY=VALUE``, as ``goco run --set`` takes them.
    """

    n_ranks: int
    out: str
    settings: tuple[str, ...] = ()


@dataclass(frozen=True)
class Job:
    """A batch job on whole nodes.

    Attributes
    ----------
    command : str
        The command that renders the script, for its second line.
    experiment : str
        Experiment file, relative to the working directory of the job; with ``members`` a sweep file.
    name : str
        Name of the job for the scheduler.
    nodes : int
    runs : tuple of Run
        Runs to do one after the other. With ``members`` their ``out`` is the directory of the sweep.
    time_s : int
        Time limit in seconds.
    launcher : {'srun', 'mpiexec'}
    mpi : str
        Interface between srun and the MPI library; empty for the first that works, beginning with the site's default.
    cores : int or None
        Cores to use on each node; None for all.
    members : int
        Number of runs of a sweep, each an element of a job array; 0 without a sweep.
    chain : int
        Number of jobs that resume the same run one after the other; 1 without a chain.
    requeue : bool
        Whether the job starts again after a failure, or after the scheduler has stopped it.
    container : str
        Image, such as ``goco.sif``; empty without a container.
    prologue : str
        File that the script sources first; empty for none.
    directives : tuple of str
        Further options of the scheduler, such as ``--partition=long``.
    memory : str
        Memory of each node, such as ``64G``; `SITE` for no request; empty for all, where the scheduler offers that.
    ranks_per_node : int
    inputs : tuple of str
        Files and directories with the data of the runs. A container must see them.

    Raises
    ------
    InputError
        If a value is out of range, or is not one line of printable text.
    """

    command: str
    experiment: str
    name: str
    nodes: int
    runs: tuple[Run, ...]
    time_s: int = 3600
    launcher: str = MPIEXEC
    mpi: str = ""
    cores: int | None = None
    members: int = 0
    chain: int = 1
    requeue: bool = False
    container: str = ""
    prologue: str = ""
    directives: tuple[str, ...] = ()
    memory: str = ""
    ranks_per_node: int = 1
    inputs: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        check_range("--nodes", self.nodes, 1, 2**20)
        check_range("--chain", self.chain, 1, 1000)
        if self.cores is not None:
            check_range("--cores", self.cores, self.ranks_per_node, 2**15)
        if self.requests_memory and not re.fullmatch(r"[1-9][0-9]{0,8}[MGT]", self.memory):
            raise InputError(
                f"--memory must be a whole number with the unit M, G or T, such as 64G, or {SITE!r}. "
                f"Got {self.memory!r}."
            )
        if self.time_s < 2 * MARGIN_S:
            raise InputError(
                f"--time must be at least {2 * MARGIN_S} s, as a run is stopped {MARGIN_S} s before the time limit. "
                f"Got {self.time_s} s."
            )
        if self.members == 1:
            raise InputError("--array needs a sweep of at least two runs. Got one. Leave --array out.")
        if self.members and self.chain > 1:
            raise InputError("--chain resumes one run, but --array has many runs. Use only one of them.")
        texts = {"EXPERIMENT": [self.experiment], "--prologue": [self.prologue], "--container": [self.container]}
        texts |= {"--directive": list(self.directives), "--out": [run.out for run in self.runs]}
        texts |= {"--set": [setting for run in self.runs for setting in run.settings], "The command": [self.command]}
        for parameter, values in texts.items():
            for value in values:
                if not value.isprintable():
                    raise InputError(f"{parameter} must be one line of printable text. Got {value!r}.")
        for directive in self.directives:
            if not re.match(r"-{1,2}[A-Za-z]", directive):
                raise InputError(
                    f"--directive must be an option of the scheduler, such as --directive=--partition=long. "
                    f"Got {directive!r}."
                )

    @property
    def n_ranks(self) -> int:
        """Number of ranks on all nodes."""
        return self.nodes * self.ranks_per_node

    @property
    def rank_cores(self) -> int | None:
        """Cores of each rank; None for its part of all cores."""
        return None if self.cores is None else self.cores // self.ranks_per_node

    @property
    def requests_memory(self) -> bool:
        """Whether ``memory`` is a size."""
        return self.memory not in ("", SITE)

    @property
    def is_array(self) -> bool:
        """Whether the job is a job array."""
        return self.members > 0 or self.chain > 1


@dataclass(frozen=True)
class Scheduler:
    """The options and variables of a scheduler that a batch script needs.

    Attributes
    ----------
    name : str
    marker : str
        Beginning of the lines with options of the scheduler, such as ``#SBATCH``.
    launchers : tuple of str
        The first one is the default.
    directives : callable (Job) -> list of str
    directory : str
        Variable with the directory in which the job was submitted.
    index : str
        Shell expression for the index in the job array, from 0.
    place_in_chain : str
        Shell expression for the number of this job in a chain, from 1.
    job : str
        Shell string with the id of the job and, if the scheduler reports it, the number of restarts.
    resume : callable (Job) -> list of str
        Shell code that puts a job back into the queue, after the scheduler has stopped it.
    settings : callable (Job) -> list of str
        Shell code with the scheduler's settings for the ranks. It follows the prologue.
    hostfile : str
        Variable with the name of the file that lists the nodes of the job; empty if every MPI finds them itself.
    remote_shell : str
        Command that starts a process on another node of the job, if ssh may be forbidden; empty for ssh.
    reports_end : bool
        Whether a job can ask the scheduler for its time limit.
    read_end : callable (Job) -> list of str
        Shell code that sets ``ends_at`` to the end of the job in Unix seconds, and ``preempted`` if it is preempted.
    requeue : callable (Job) -> list of str
        Shell code that puts a failed job back into the queue, at most `MAX_RESTARTS` times; None if there is none.
    exclude : callable (Job) -> list of str
        Shell code that keeps the requeued job, and the rest of its array, off the hosts in ``$absent``.
    guard : callable (Job, str) -> str
        Shell code that ends such a job if the script cannot, given the run directories; None if the scheduler does.
        It defines ``has_lost_node``.
    notices : callable (Job) -> list of str
        Requests that the job lacks, and that only the user can make.
    """

    name: str
    marker: str
    launchers: tuple[str, ...]
    directives: Callable[[Job], list[str]]
    directory: str
    index: str
    place_in_chain: str
    job: str
    resume: Callable[[Job], list[str]]
    settings: Callable[[Job], list[str]] = lambda job: []
    hostfile: str = ""
    remote_shell: str = ""
    reports_end: bool = False
    read_end: Callable[[Job], list[str]] = lambda job: ["ends_at=$GOCO_JOB_END_TIME"]
    requeue: Callable[[Job], list[str]] | None = None
    exclude: Callable[[Job], list[str]] = lambda job: []
    guard: Callable[[Job, str], str] | None = None
    notices: Callable[[Job], list[str]] = lambda job: []


def job_name(stem: str) -> str:
    """Return a name that every scheduler accepts: at most 15 letters, digits, ``_`` and ``-``, the first a letter.

    Examples
    --------
    >>> job_name("my run.v2"), job_name("2nd")
    ('my_run_v2', 'goco_2nd')
    """
    name = re.sub(r"[^A-Za-z0-9_-]", "_", stem)
    return (name if name[:1].isascii() and name[:1].isalpha() else f"goco_{name}")[:15]


def parse_time(text: str) -> int:
    """Return the seconds of a time as ``HH:MM:SS`` or ``D-HH:MM:SS``.

    Raises
    ------
    InputError
        For any other form. Some schedulers read ``30:00`` as minutes, others as hours.

    Examples
    --------
    >>> parse_time("01:30:00"), parse_time("2-00:00:10")
    (5400, 172810)
    """
    found = re.fullmatch(r"(?:(\d{1,3})-)?(\d{1,3}):([0-5]\d):([0-5]\d)", text, re.ASCII)
    if not found:
        raise InputError(f"--time must be HH:MM:SS or D-HH:MM:SS. Got {text!r}.")
    days, hours, minutes, seconds = (int(part or 0) for part in found.groups())
    return ((days * 24 + hours) * 60 + minutes) * 60 + seconds


def clock(time_s: int) -> str:
    """Return a number of seconds as ``HH:MM:SS``, with more than 24 hours if necessary.

    Examples
    --------
    >>> clock(5400), clock(172810)
    ('01:30:00', '48:00:10')
    """
    minutes, seconds = divmod(time_s, 60)
    return f"{minutes // 60:02d}:{minutes % 60:02d}:{seconds:02d}"
