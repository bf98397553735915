"""Render the text of a batch script for a job and a scheduler.

All schedulers share one script, as separate templates would drift apart. A chain is a job array that runs one element
at a time, as a job cannot submit its successor when it is killed. Under mpiexec a signal creates the stop file, as
older launchers swallow SIGUSR1. Divergence and invalid input are not requeued, as they would recur.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from goco_mpi.cluster.batch_script.job import ALL_CORES, SRUN, Job, Run, Scheduler
from goco_mpi.cluster.batch_script.lsf import LSF
from goco_mpi.cluster.batch_script.pbs import PBS
from goco_mpi.cluster.batch_script.slurm import SLURM
from goco_mpi.cluster.batch_script.supervise import KILL_S, SUPERVISE
from goco_mpi.errors import check_one_of
from goco_mpi.mpi.thread_level import UNBOUND_MVAPICH

SCHEDULERS = {scheduler.name: scheduler for scheduler in (SLURM, PBS, LSF)}
ASK_S = 60
"""Seconds after which a script goes on with the answers that it has from the other nodes."""
_COUNT_DOMAINS = 'grep -ls "[0-9]" /sys/devices/system/node/node*/cpulist | wc -l'
_UNBOUND_OPEN_MPI = "export OMPI_MCA_hwloc_base_binding_policy=none PRTE_MCA_hwloc_default_binding_policy=none"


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
        *_member(job, scheduler),
        *_guard(job, scheduler),
        _launch(job, scheduler),
        *_other_nodes(job, scheduler),
        _job_info(scheduler),
        SUPERVISE,
        _train(job, scheduler),
        _first_launch(job),
        _runs(job, scheduler),
    ]
    return "\n".join(parts)


def _directives(job: Job, scheduler: Scheduler) -> list[str]:
    return [f"{scheduler.marker} {line}" for line in [*scheduler.directives(job), *job.directives]]


def _goco(job: Job) -> str:
    if not job.container:
        return "goco"
    return f'apptainer exec --bind "$PWD" {shlex.quote(job.container)} goco'


def _environment(job: Job, scheduler: Scheduler) -> str:
    """Render the working directory and the environment variables."""
    lines = [f'cd "${{{scheduler.directory}:?}}" || exit']
    if not scheduler.reports_end:
        lines += [
            f"GOCO_JOB_END_TIME=$(($(date +%s) + {job.time_s})) # {scheduler.name.upper()} does not report it",
            "export GOCO_JOB_END_TIME",
        ]
    lines.append(f"cores={job.rank_cores or scheduler.cores}")
    if job.cores is None and job.ranks_per_node > 1:
        lines.append(f"cores=$((cores > {job.ranks_per_node} ? cores / {job.ranks_per_node} : 1))")
    lines.append('export OMP_NUM_THREADS="$cores" # of each rank')
    unbound = " ".join(f"{name}={value}" for name, value in UNBOUND_MVAPICH.items())
    lines.append(f"export {unbound} # MVAPICH would bind each rank to one core, and allow no threads")
    if job.launcher != SRUN:
        lines += [
            "# Open MPI and Cray's PALS would bind each rank to one core. Other launchers ignore these variables.",
            _UNBOUND_OPEN_MPI,
            f"export PALS_CPU_BIND=none PALS_PPN={job.ranks_per_node}",
            *(_binding_to_domains(job) if job.ranks_per_node > 1 else ()),
        ]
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
        ]
    if scheduler.tolerance:
        lines += ["# The other ranks go on if a node is marked as down.", scheduler.tolerance]
    return "\n".join([*lines, "set -u"]) + "\n"


def _member(job: Job, scheduler: Scheduler) -> Iterator[str]:
    if job.members:
        sweep, out = shlex.quote(job.experiment), shlex.quote(job.runs[0].out)
        yield f"member=$({_goco(job)} sweep {sweep} --out {out} --member {scheduler.index}) || exit\n"


def _guard(job: Job, scheduler: Scheduler) -> list[str]:
    if scheduler.guard is None or job.nodes == 1:
        return []
    return [scheduler.guard(job, " ".join(_out(job, run) for run in job.runs))]


def _binding_to_domains(job: Job) -> list[str]:
    """Render the binding by mpiexec. With fewer ranks than NUMA domains, or a part of a node, it would waste cores."""
    return [
        "# On whole nodes with one rank per NUMA domain, each rank stays in its domain, as it does with Intel MPI.",
        f"domains=$({_COUNT_DOMAINS})",
        f'if [ "$domains" -eq {job.ranks_per_node} ] && [ "{ALL_CORES}" -eq "$(getconf _NPROCESSORS_ONLN)" ]; then',
        "    export OMPI_MCA_rmaps_base_mapping_policy=numa OMPI_MCA_hwloc_base_binding_policy=numa",
        "    export PRTE_MCA_rmaps_default_mapping_policy=numa PRTE_MCA_hwloc_default_binding_policy=numa",
        "    export HYDRA_BINDING=numa PALS_CPU_BIND=numa",
        "fi",
    ]


def _other_nodes(job: Job, scheduler: Scheduler) -> Iterator[str]:
    """Render the corrections for nodes that differ from the first. They need the mpiexec of the prologue."""
    has_all_cores = job.cores is None and scheduler.cores == ALL_CORES
    if job.launcher == SRUN or job.nodes == 1 or not (has_all_cores or job.ranks_per_node > 1):
        return
    yield f"""\
ask() {{ # ask CODE: run shell code on each rank. The launcher of Open MPI 5 may hang if a rank ends at once.
    timeout --foreground -k {KILL_S} {ASK_S} {_mpiexec(scheduler)} -n {job.n_ranks} sh -c "$1; sleep 1" 2>/dev/null
}}
"""
    if has_all_cores:
        per_node = job.ranks_per_node
        part = "least" if per_node == 1 else f"least > {per_node} ? least / {per_node} : 1"
        yield f"""\
# Another node may have fewer cores than this one.
least=$(ask 'getconf _NPROCESSORS_ONLN' | sed -n '/^[0-9][0-9]*$/p' | sort -n | head -n1)
if [ -n "$least" ] && [ "$OMP_NUM_THREADS" = "$cores" ] && [ $(({part})) -lt "$cores" ]; then
    OMP_NUM_THREADS=$(({part}))
fi
"""
    if job.ranks_per_node > 1:
        yield f"""\
# Ranks are not bound if another node has another number of domains.
if [ "$domains" -eq {job.ranks_per_node} ] &&
    [ "$(ask '{_COUNT_DOMAINS}' | sort -u)" != "$domains" ]; then
    {_UNBOUND_OPEN_MPI}
    export HYDRA_BINDING=none PALS_CPU_BIND=none
fi
"""


def _job_info(scheduler: Scheduler) -> str:
    return f"""\
echo "date      $(date -u +%Y-%m-%dT%H:%M:%SZ)"
echo "host      $(hostname)"
echo "job       {scheduler.job}"
echo "revision  $(git describe --always --dirty 2>/dev/null || echo none)"
echo "threads   $OMP_NUM_THREADS"
"""


def _mpiexec(scheduler: Scheduler) -> str:
    return f"mpiexec {scheduler.hostfile}" if scheduler.hostfile else "mpiexec"


def _launch(job: Job, scheduler: Scheduler) -> str:
    if job.launcher == SRUN:
        protocol = f"--mpi={job.mpi}" if job.mpi else '${protocol:+"--mpi=$protocol"}'
        nodes = '"$ranks"' if job.ranks_per_node == 1 else f"$((ranks / {job.ranks_per_node}))"
        # Successive ranks share a node, and each gets successive cores: a NUMA domain, if the numbers agree.
        # Without --cpu-bind the site's CpuBind decides. Each of its values gives a single rank all its cores.
        blocks = "" if job.ranks_per_node == 1 else ' --distribution=block:block --cpu-bind="${SLURM_CPU_BIND:-cores}"'
        command = (
            f'srun {protocol} --nodes={nodes} --ntasks="$ranks" --ntasks-per-node={job.ranks_per_node} \\\n'
            f'        --cpus-per-task="$cores"{blocks} --kill-on-bad-exit=1'
        )
        ignore_signal = ""
    else:
        ignore_signal = "    trap '' USR1 # some schedulers send it to mpiexec too; goco does not ignore it\n"
        command = f'{_mpiexec(scheduler)} -n "$ranks"'
    return f"""\
launch() {{ # launch RANKS COMMAND...: start the ranks; replaces this shell
    local ranks=$1
    shift
{ignore_signal}    exec {command} "$@"
}}
"""


def _first_launch(job: Job) -> str:
    """Render the call of ``goco info``, which also finds the protocol of srun."""
    info = f"launch {job.n_ranks} {_goco(job)} info"
    if job.launcher != SRUN or job.mpi:
        return f"({info})\n"
    return f"""\
# srun uses the protocol that the site has chosen, unless the MPI library only starts with another one.
for protocol in '' pmi2 pmix; do
    if info=$({info} 2>&1); then
        printf '%s\\n' "$info" "     srun --mpi  ${{protocol:-default}}"
        break
    fi
    protocol='' # if none works, the run prints the reason
done
"""


def _train(job: Job, scheduler: Scheduler) -> str:
    if job.launcher == SRUN:
        comment, stop, cleanup = "Only this shell receives it; srun passes it on to all ranks.", 'kill -USR1 "$run"', ""
    else:
        comment = "Not every mpiexec passes it on to its ranks, so they are stopped by a file."
        stop = f'echo "{scheduler.job}" >"$out.stop"'
        cleanup = (
            '    [ ! -s "$out.stop" ] || rm "$out.stop" # left by a job that was killed; the file of a user is empty\n'
        )
    return f"""\
# A signal (before the time limit, or from a user) stops the run, which writes a checkpoint.
# {comment}
trap 'stopped=yes; [ -z "$run" ] || {stop}' USR1 TERM

train() {{ # train RANKS EXPERIMENT OUT [ARGUMENT...]: start a run, or resume it
    local ranks=$1 experiment=$2
    out=$3
    shift 3
    mkdir -p "$(dirname "$out")"
{cleanup}    supervise launch "$ranks" {_goco(job)} run "$experiment" --out "$out" --ranks "$ranks" --resume "$@"
}}
"""


def _runs(job: Job, scheduler: Scheduler) -> str:
    """Render the runs, one after the other until one fails. The exit code of the script is that of the last run."""
    lines = [" &&\n    ".join(_call(job, run) for run in job.runs)]
    if next_jobs := _next_jobs(job, scheduler):
        lines += ["code=$?", *next_jobs, 'exit "$code"']
    return "\n".join(lines) + "\n"


def _next_jobs(job: Job, scheduler: Scheduler) -> list[str]:
    """Render the restart of a failed job, and the exclusion of frozen nodes from the jobs that follow."""
    lines = []
    if job.requeue and scheduler.requeue:
        lost = "$absent$(has_lost_node && echo yes)" if _guard(job, scheduler) else "$absent"
        lines += [
            "# Requeue an unfinished run if a node was lost, or if a rank failed (code above 2) after a checkpoint.",
            'saved=$(ls -- "$out"{,/}.checkpoints/*/complete.json 2>/dev/null)',
            f"if [[ -z $stopped && (($code -ne 0 && -n {lost}) || ($code -gt 2 && -n $saved)) ]]; then",
            *(f"    {line}" for line in scheduler.requeue(job)),
            "fi",
        ]
    return lines + (scheduler.exclude(job) if job.requeue or job.is_array else [])


def _call(job: Job, run: Run) -> str:
    of_member = f'{shlex.quote(job.runs[0].out)}/experiments/"$member".toml'
    experiment = of_member if job.members else shlex.quote(job.experiment)
    return f"train {run.n_ranks} {experiment} {_out(job, run)}{_settings(run)}"


def _out(job: Job, run: Run) -> str:
    """Render the directory of a run."""
    if not job.members:
        return shlex.quote(run.out)
    of_member = f'{shlex.quote(job.runs[0].out)}/runs/"$member"'
    return f"{of_member}/{run.n_ranks}" if len(job.runs) > 1 else of_member


def _settings(run: Run) -> str:
    return "".join(f" --set {shlex.quote(setting)}" for setting in run.settings)
