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
    return [f'[ "${{SLURM_RESTART_COUNT:-0}}" -lt {MAX_RESTARTS} ] && scontrol requeue "{own}"']


SLURM = Scheduler(
    name="slurm",
    marker="#SBATCH",
    launchers=(SRUN, MPIEXEC),
    directives=directives,
    directory="SLURM_SUBMIT_DIR",
    index='"$SLURM_ARRAY_TASK_ID"',
    job="$SLURM_JOB_ID, restarted ${SLURM_RESTART_COUNT:-0} times",
    cores="$SLURM_CPUS_ON_NODE",
    reports_end=True,
    requeue=_requeue,
)
