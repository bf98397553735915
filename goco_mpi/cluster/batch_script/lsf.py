"""Options of LSF (bsub).

References
----------
IBM Spectrum LSF 10.1, "bsub" and "Environment variables set for job execution".
"""

from goco_mpi.cluster.batch_script.job import MARGIN_S, MAX_RESTARTS, MPIEXEC, Job, Scheduler

REQUEUE_CODE = 99
"""The exit code with which the script asks for a restart. LSF itself sets no limit on restarts."""


def directives(job: Job) -> list[str]:
    """Return the options of bsub for ``job``."""
    minutes = -(-job.time_s // 60)  # LSF counts in minutes
    array = f"[1-{job.chain}]%1" if job.chain > 1 else f"[1-{job.members}]"
    return [
        f'-J "{job.name}{array if job.is_array else ""}"',
        f"-n {job.n_ranks}",
        f'-R "span[ptile={job.ranks_per_node}]"',
        *([] if job.cores is None else [f'-R "affinity[core({job.rank_cores})]"']),
        *([f'-R "rusage[mem={job.memory}B/host]"', f"-M {job.memory}B"] if job.requests_memory else []),
        "-x",
        f"-W {minutes // 60:02d}:{minutes % 60:02d}",
        "-wa USR1",
        f"-wt {MARGIN_S // 60}",
        f"-o {job.name}-{'%J_%I' if job.is_array else '%J'}.out",
        # -r restarts the job after the failure of a node, -Q after that of a rank or at the time limit.
        *(["-r", f'-Q "{REQUEUE_CODE}"'] if job.requeue else ["-rn"]),
    ]


def _settings(job: Job) -> list[str]:
    return [
        "# The other ranks go on if a node is marked as down.",
        'export LSB_DJOB_COMMFAIL_ACTION="${LSB_DJOB_COMMFAIL_ACTION:-IGNORE_COMMFAIL}"',
    ]


def _requeue(job: Job) -> list[str]:
    return [
        'echo "$LSB_JOBID" >>"$out.restarts" && # a restarted job keeps its id',
        f'    [ "$(grep -cx "$LSB_JOBID" "$out.restarts")" -le {MAX_RESTARTS} ] && exit {REQUEUE_CODE}',
    ]


LSF = Scheduler(
    name="lsf",
    marker="#BSUB",
    launchers=(MPIEXEC,),
    directives=directives,
    directory="LS_SUBCWD",
    index="$((LSB_JOBINDEX - 1))",
    place_in_chain='"$LSB_JOBINDEX"',
    job="$LSB_JOBID",
    requeue=_requeue,
    resume=lambda job: [f"exit {REQUEUE_CODE}"],
    settings=_settings,
    hostfile="LSB_DJOB_HOSTFILE",
    remote_shell="blaunch",
)
