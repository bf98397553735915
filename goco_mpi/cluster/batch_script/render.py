"""Render the text of a batch script for a job and a scheduler.

All schedulers share one script, as separate templates would drift apart. A chain is a job array that runs one element
at a time, as a job cannot submit its successor when it is killed. Under mpiexec a signal creates the stop file, as
older launchers swallow SIGUSR1.
"""

import shlex
from collections.abc import Iterator

from goco_mpi.cluster.batch_script import restart
from goco_mpi.cluster.batch_script.job import SRUN, Job, Run, Scheduler
from goco_mpi.cluster.batch_script.launch import (
    container_binds,
    container_command,
    first_launch,
    has_trials,
    launch_function,
)
from goco_mpi.cluster.batch_script.lsf import LSF
from goco_mpi.cluster.batch_script.pbs import PBS
from goco_mpi.cluster.batch_script.slurm import SLURM
from goco_mpi.cluster.batch_script.supervise import STUDY, SUPERVISE
from goco_mpi.errors import STOPPED, check_one_of
from goco_mpi.mpi.process.cores import RANKS_PER_NODE
from goco_mpi.mpi.process.launcher import UNBOUND_MVAPICH

SCHEDULERS = {scheduler.name: scheduler for scheduler in (SLURM, PBS, LSF)}
GOCO = '"${goco[@]}"'
"""The command ``goco`` in a script."""


def render(job: Job, scheduler: Scheduler) -> str:
    """Return the batch script of a job, for bash.

    Raises
    ------
    InputError
        If the launcher of the job is not available with this scheduler.

    Examples
    --------
    >>> script = render(Job("goco jobscript ...", "digits.toml", "digits", 4, (Run(4, "runs/digits"),)), PBS)
    >>> script.splitlines()[-1]
    'train 4 digits.toml runs/digits'
    """
    check_one_of(f"--launcher of {scheduler.name}", job.launcher, scheduler.launchers)
    parts = [
        "\n".join(["#!/bin/bash", f"# {job.command}", *_directives(job, scheduler)]) + "\n",
        _environment(job, scheduler),
        *container_binds(job),
        _goco(job),
        *_member(job, scheduler),
        *_guard(job, scheduler),
        launch_function(job, scheduler),
        _job_info(scheduler),
        SUPERVISE,
        _train(job, scheduler),
        first_launch(job, GOCO),
        *([restart.before_runs(_outs(job))] if job.requeue else []),
        _runs(job, scheduler),
    ]
    return "\n".join(parts)


def _directives(job: Job, scheduler: Scheduler) -> list[str]:
    return [f"{scheduler.marker} {line}" for line in [*scheduler.directives(job), *job.directives]]


def _goco(job: Job) -> str:
    words = [
        *container_command(job),
        'env -u OMP_NUM_THREADS ${OMP_NUM_THREADS:+"OMP_NUM_THREADS=$OMP_NUM_THREADS"}',
    ]
    return f"""\
# The scheduler of another node, or a container, may set a number of threads. Only that of this script counts.
goco=({" ".join(words)} goco)
"""


def _environment(job: Job, scheduler: Scheduler) -> str:
    """Render the working directory and the environment variables."""
    lines = [f'cd "${{{scheduler.directory}:?}}" || exit']
    if not scheduler.reports_end:
        lines += [
            f"GOCO_JOB_END_TIME=$(($(date +%s) + {job.time_s})) # {scheduler.name.upper()} does not report it",
            "export GOCO_JOB_END_TIME",
        ]
    if job.cores is None:
        lines.append("unset OMP_NUM_THREADS # each rank counts the cores of its node")
    else:
        lines.append(f"export OMP_NUM_THREADS={job.rank_cores} # of each rank")
    unbound = " ".join(f"{name}={value}" for name, value in UNBOUND_MVAPICH.items())
    lines.append(f"export {unbound} # MVAPICH would bind each rank to one core, and allow no threads")
    if scheduler.remote_shell:
        shell = scheduler.remote_shell
        lines += [
            f"# Open MPI would use ssh, which may be forbidden. MPICH uses {shell} by default.",
            f"export OMPI_MCA_plm_rsh_agent={shell} PRTE_MCA_plm_ssh_agent={shell}",
        ]
    if job.prologue:
        path = shlex.quote(job.prologue if "/" in job.prologue else f"./{job.prologue}")
        lines += [
            f'[ -r {path} ] || {{ echo {path} "is missing in $PWD (modules and environment)." >&2; exit 2; }}',
            "# shellcheck source=/dev/null",
            f". {path}",
            "set +e +o pipefail # this script handles its errors itself",
        ]
    lines.append(f"export {RANKS_PER_NODE}={job.ranks_per_node} # goco reports ranks that are placed otherwise")
    return "\n".join([*lines, *scheduler.settings(job), "set -u"]) + "\n"


def _member(job: Job, scheduler: Scheduler) -> Iterator[str]:
    if job.members:
        sweep, out = shlex.quote(job.experiment), shlex.quote(job.runs[0].out)
        yield f"member=$({GOCO} sweep {sweep} --out {out} --member {scheduler.index}) || exit\n"


def _guard(job: Job, scheduler: Scheduler) -> list[str]:
    if scheduler.guard is None or job.nodes == 1:
        return []
    return [scheduler.guard(job, _outs(job))]


def _job_info(scheduler: Scheduler) -> str:
    return f"""\
echo "date      $(date -u +%Y-%m-%dT%H:%M:%SZ)"
echo "host      $(hostname)"
echo "job       {scheduler.job}"
echo "revision  $(git describe --always --dirty 2>/dev/null || echo none)"
echo "threads   ${{OMP_NUM_THREADS:-all cores of each node}}"
"""


def _train(job: Job, scheduler: Scheduler) -> str:
    by_srun, by_file = 'kill -USR1 "$run"', f'[ -s "$out.stop" ] || echo "{scheduler.job}" >"$out.stop"'
    cleanup = '    [ "$(wc -w 2>/dev/null <"$out.stop")" != 1 ] || rm "$out.stop" # a killed job has left its number\n'
    if has_trials(job):
        stop = f'if [ "$protocol" = mpiexec ]; then\n        {by_file}\n    else\n        {by_srun}\n    fi'
    elif job.launcher == SRUN:
        stop, cleanup = by_srun, ""
    else:
        stop = by_file
    cancel = "cancelled=''\ntrap 'cancelled=yes; stop' TERM INT" if job.requeue else "trap stop TERM INT"
    return f"""\
# A signal (before the time limit, or from a user) stops the run, which writes a checkpoint.
# srun passes it on to all ranks. Not every mpiexec does, so its ranks are stopped by a file.
# shellcheck disable=SC2317,SC2329 # the traps call it
stop() {{
    stopped=yes
    [ -n "$run" ] || return 0
    {stop}
}}
trap stop USR1
{cancel}

train() {{ # train RANKS EXPERIMENT OUT [ARGUMENT...]: start a run, or resume it
    local ranks=$1 experiment=$2
    out=$3
    shift 3
    mkdir -p "$(dirname "$out")"
{cleanup}    supervise launch "$ranks" {GOCO} run "$experiment" --out "$out" --ranks "$ranks" --resume "$@"
}}
"""


def _runs(job: Job, scheduler: Scheduler) -> str:
    """Render the runs, one after the other until one fails. The exit code of the script is that of the last run."""
    calls = [_call(job, run) for run in job.runs]
    if job.members or len(calls) > 1:
        lines = [STUDY, " &&\n    ".join([*(f"{{ {call}; go_on $?; }}" for call in calls), '(exit "$skipped")'])]
    else:
        lines = calls
    if next_jobs := _next_jobs(job, scheduler):
        lines += ["code=$?", *next_jobs, 'exit "$code"']
    return "\n".join(lines) + "\n"


def _next_jobs(job: Job, scheduler: Scheduler) -> list[str]:
    """Render the restart of the job, the exclusion of frozen nodes from the jobs that follow, and the hand-over."""
    lines = [restart.after_runs(job, scheduler)] if job.requeue else []
    if job.requeue or job.is_array:
        lines += scheduler.exclude(job)
    if job.chain > 1:
        lines += [
            "# The next job continues a stopped run. A dependency on the whole chain needs 0 from each job.",
            f'if [ "$code" -eq {STOPPED} ] && [ {scheduler.place_in_chain} -lt {job.chain} ]; then code=0; fi',
        ]
    return lines


def _call(job: Job, run: Run) -> str:
    of_member = f'{shlex.quote(job.runs[0].out)}/experiments/"$member".toml'
    experiment = of_member if job.members else shlex.quote(job.experiment)
    return f"train {run.n_ranks} {experiment} {_out(job, run)}{_settings(run)}"


def _outs(job: Job) -> str:
    return " ".join(_out(job, run) for run in job.runs)


def _out(job: Job, run: Run) -> str:
    """Render the directory of a run."""
    if not job.members:
        return shlex.quote(run.out)
    of_member = f'{shlex.quote(job.runs[0].out)}/runs/"$member"'
    return f"{of_member}/{run.n_ranks}" if len(job.runs) > 1 else of_member


def _settings(run: Run) -> str:
    return "".join(f" --set {shlex.quote(setting)}" for setting in run.settings)
