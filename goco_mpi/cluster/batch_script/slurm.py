"""Options of Slurm (sbatch).

References
----------
https://slurm.schedmd.com/sbatch.html, https://slurm.schedmd.com/srun.html
"""

from __future__ import annotations

import re

from goco_mpi.cluster.batch_script.job import MARGIN_S, MAX_RESTARTS, MPIEXEC, SRUN, Job, Scheduler, clock


def directives(job: Job) -> list[str]:
    """Return the options of sbatch for ``job``."""
    array = f"1-{job.chain}%1" if job.chain > 1 else f"0-{job.members - 1}"
    return [
        f"--job-name={job.name}",
        f"--nodes={job.nodes}",
        f"--ntasks-per-node={job.ranks_per_node}",
        *([] if job.cores is None else [f"--cpus-per-task={job.rank_cores}"]),
        "--exclusive",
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


def _requeue(job: Job) -> list[str]:
    # One element of an array has the id of the whole array as its SLURM_JOB_ID.
    own = "${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID" if job.is_array else "$SLURM_JOB_ID"
    return [
        "trap '' TERM # Slurm sends it to a requeued job",
        f'[ "${{SLURM_RESTART_COUNT:-0}}" -lt {MAX_RESTARTS} ] && scontrol requeue "{own}"',
    ]


def _exclude(job: Job) -> list[str]:
    """Return the code that excludes nodes. Only names that Slurm itself has printed reach scontrol."""
    whole = '"$SLURM_ARRAY_JOB_ID"' if job.is_array else '"$SLURM_JOB_ID"'
    return f"""\
# Keep the next jobs off the frozen nodes. Slurm changes only jobs that wait.
if [ -n "$absent" ] && next=$(squeue -hr -j {whole} -t PD,CG -o %i | paste -sd,) && [ -n "$next" ]; then
    frozen=$(sinfo -ahN -n "$SLURM_JOB_NODELIST" -o '%N %n' | while read -r node host; do
        cut -d. -f1 <<<"$absent" | grep -qxF -e "${{node%%.*}}" -e "${{host%%.*}}" && echo "$node"
    done)
    nodes=$(scontrol show hostnames "$(squeue -h -j {whole} -o %x | paste -sd,),$frozen" | sort -u)
    others=$(sinfo -hN -p "$SLURM_JOB_PARTITION" -o %N | grep -cvxF -e "$nodes")
    if [ -n "$frozen" ] && [ "$others" -ge "$SLURM_JOB_NUM_NODES" ]; then
        scontrol update JobId="$next" ExcNodeList="$(paste -sd, <<<"$nodes")"
    else
        echo "goco: the frozen nodes are not excluded: Slurm does not know their names, or has too few others." >&2
    fi
fi""".splitlines()


SLURM = Scheduler(
    name="slurm",
    marker="#SBATCH",
    launchers=(SRUN, MPIEXEC),
    directives=directives,
    directory="SLURM_SUBMIT_DIR",
    index='"$SLURM_ARRAY_TASK_ID"',
    job="$SLURM_JOB_ID, restarted ${SLURM_RESTART_COUNT:-0} times",
    cores="""$(tr , '\\n' <<<"$SLURM_JOB_CPUS_PER_NODE" | cut -d'(' -f1 | sort -n | head -n 1)""",  # 48,32(x3)
    reports_end=True,
    requeue=_requeue,
    exclude=_exclude,
)
