"""Options of Slurm (sbatch).

References
----------
https://slurm.schedmd.com/sbatch.html, https://slurm.schedmd.com/srun.html
"""

import re
import shlex

from goco_mpi.cluster.batch_script.job import MARGIN_S, MAX_RESTARTS, MPIEXEC, SRUN, Job, Scheduler, clock
from goco_mpi.cluster.batch_script.supervise import WITH_RESULT

GUARD_PAUSE_S, GUARD_LOOKS = 10, 6
"""A run has ended if its claim stays the same for so many looks. A script that still runs ends the job sooner."""
_IGNORE_TERM = "trap '' TERM # Slurm sends it to a requeued job"


def directives(job: Job) -> list[str]:
    """Return the options of sbatch for ``job``."""
    array = f"1-{job.chain}%1" if job.chain > 1 else f"0-{job.members - 1}"
    return [
        f"--job-name={job.name}",
        f"--nodes={job.nodes}",
        f"--ntasks-per-node={job.ranks_per_node}",
        *([] if job.cores is None else [f"--cpus-per-task={job.rank_cores}"]),
        "--exclusive",
        "--no-kill",
        *_memory(job),
        f"--time={clock(job.time_s)}",
        f"--signal=B:USR1@{MARGIN_S}",
        *([f"--array={array}"] if job.is_array else []),
        f"--output=%x-{'%A_%a' if job.is_array else '%j'}.out",
        "--open-mode=append",
        "--requeue" if job.requeue else "--no-requeue",
    ]


def _memory(job: Job) -> list[str]:
    """Return the request for memory: ``--exclusive`` grants all cores, but only ``--mem=0`` all memory."""
    if job.requests_memory:
        return [f"--mem={job.memory}"]
    has_own = any(re.search(r"--mem(-per-.pu)?[= ]", line) for line in job.directives)  # sbatch refuses two kinds
    return [] if job.memory or has_own else ["--mem=0"]


def _own_id(job: Job) -> str:
    # One element of an array has the id of the whole array as its SLURM_JOB_ID.
    return '"${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID"' if job.is_array else '"$SLURM_JOB_ID"'


def _settings(job: Job) -> list[str]:
    lines = [
        "export SLURM_EXPORT_ENV=ALL # after sbatch --export=NONE, the ranks would get no variables",
        # It also reaches the srun that mpiexec calls. srun refuses the value 1.
        "export SLURM_NO_KILL=set # the other ranks go on if a node is marked as down",
    ]
    if job.requeue:
        restarts = shlex.quote(_restarts_file(job))
        lines += [
            "# Restarts after the scheduler has stopped the job do not count as failures.",
            f'failures=$((${{SLURM_RESTART_COUNT:-0}} - $(cat -- {restarts} 2>/dev/null | grep -cx "$SLURM_JOB_ID")))',
        ]
    return lines


def _restarts_file(job: Job) -> str:
    return f"{job.runs[-1].out}.restarts"


def _read_end(job: Job) -> list[str]:
    """Return the question to Slurm. With a grace time, a preempted job is not signalled, but only its ranks."""
    return [
        f"facts=$(SLURM_TIME_FORMAT=%s squeue -h -j {_own_id(job)} -O EndTime,PreemptTime)",
        'read -r ends_at preempted <<<"$facts"',
        "[[ $ends_at = [1-9]* ]] || ends_at=$((2 ** 62))",
        "[[ $preempted = [1-9]* ]] || preempted=''",
    ]


def _resume(job: Job) -> list[str]:
    return [
        'echo "goco: the scheduler has stopped the run. The job is requeued, and continues it."',
        f'echo "$SLURM_JOB_ID" >>{shlex.quote(_restarts_file(job))}',
        _IGNORE_TERM,
        f"scontrol requeue {_own_id(job)}",
    ]


def _requeue(job: Job) -> list[str]:
    return [_IGNORE_TERM, f'[ "$failures" -lt {MAX_RESTARTS} ] && scontrol requeue {_own_id(job)}']


def _guard(job: Job, outs: str) -> str:
    """Return the code that starts the guards. They are a step of their own, as an abort kills that of the ranks."""
    restart = f'grep -qsx "{WITH_RESULT}" -- "${{!#}}.ended" || {{ {_requeue(job)[-1]}; }}\n    ' if job.requeue else ""
    variables = "n_nodes=$n_nodes failures=$failures" if job.requeue else "n_nodes=$n_nodes"
    return f"""\
# shellcheck disable=SC2317,SC2329 # it is called on other nodes
has_lost_node() {{ [ "$(squeue -h -j {_own_id(job)} -o %D)" -lt "$n_nodes" ]; }} 2>/dev/null

# With --no-kill, a job stays until its time limit if it loses the node of this script, or a node while MPI starts.
# shellcheck disable=SC2317,SC2329 # it is called on other nodes
guard() {{ # guard OUT...: end a job that has lost a node, once no run renews its claim
    trap '' USR1
    local last='' now looks=1
    until [ $((looks % {GUARD_LOOKS + 1})) -eq 0 ] && has_lost_node; do
        sleep {GUARD_PAUSE_S}
        now=$(for dir; do [ -e "$dir.ended" ] || cat "$(realpath -m -- "$dir")"{{,/}}.status/claim; done 2>/dev/null)
        if [ "$now" = "$last" ]; then looks=$((looks + 1)); else last=$now looks=1; fi
    done
    {restart}scancel --state=RUNNING {_own_id(job)}
}}
n_nodes=${{SLURM_JOB_NUM_NODES:-{job.nodes}}}
export SLURM_OVERLAP=1 # the guards share their cores with the ranks
srun --job-name=guard --mpi=none --nodes=2 --ntasks=2 --ntasks-per-node=1 --mem=0 --gres=none --kill-on-bad-exit=0 \\
    bash -c "{variables}; $(declare -f has_lost_node guard)"'; guard "$@"' - {outs} &>/dev/null &
"""


def _exclude(job: Job) -> list[str]:
    """Return the code that excludes nodes. Only names that Slurm itself has printed reach scontrol."""
    whole = '"$SLURM_ARRAY_JOB_ID"' if job.is_array else '"$SLURM_JOB_ID"'
    return f"""\
# Keep the next jobs off the unresponsive nodes. Slurm changes only jobs that wait.
if [ -n "$absent" ] && next=$(squeue -hr -j {whole} -t PD,CG -o %i | paste -sd,) && [ -n "$next" ]; then
    avoided=$(sinfo -ahN -n "$SLURM_JOB_NODELIST" -o '%N %n' | while read -r node host; do
        cut -d. -f1 <<<"$absent" | grep -qxF -e "${{node%%.*}}" -e "${{host%%.*}}" && echo "$node"
    done)
    nodes=$(scontrol show hostnames "$(squeue -h -j {whole} -o %x | paste -sd,),$avoided" | sort -u)
    others=$(sinfo -hN -p "$SLURM_JOB_PARTITION" -o %N | grep -cvxF -e "$nodes")
    if [ -n "$avoided" ] && [ "$others" -ge "$SLURM_JOB_NUM_NODES" ]; then
        scontrol update JobId="$next" ExcNodeList="$(paste -sd, <<<"$nodes")"
    else
        echo "goco: the unresponsive nodes are not excluded: Slurm lacks their names, or has too few others." >&2
    fi
fi""".splitlines()


SLURM = Scheduler(
    name="slurm",
    marker="#SBATCH",
    launchers=(SRUN, MPIEXEC),
    directives=directives,
    directory="SLURM_SUBMIT_DIR",
    index='"$SLURM_ARRAY_TASK_ID"',
    place_in_chain='"$SLURM_ARRAY_TASK_ID"',
    job="$SLURM_JOB_ID, restarted ${SLURM_RESTART_COUNT:-0} times",
    resume=_resume,
    settings=_settings,
    reports_end=True,
    read_end=_read_end,
    requeue=_requeue,
    exclude=_exclude,
    guard=_guard,
)
