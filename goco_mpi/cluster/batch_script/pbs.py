"""Options of PBS (qsub of PBS Professional and OpenPBS).

References
----------
PBS Professional 2022.1 Reference Guide, "qsub" and "Job Attributes".
"""

from goco_mpi.cluster.batch_script.job import MPIEXEC, Job, Scheduler, clock


def directives(job: Job) -> list[str]:
    """Return the options of qsub for ``job``."""
    cores = "" if job.cores is None else f"ncpus={job.cores}:"
    memory = f":mem={job.memory.lower()}b" if job.requests_memory else ""
    array = f"1-{job.chain}%1" if job.chain > 1 else f"0-{job.members - 1}"
    return [
        "-S /bin/bash",
        f"-N {job.name}",
        f"-l select={job.nodes}:{cores}mpiprocs={job.ranks_per_node}{memory}",
        "-l place=scatter:exclhost",
        f"-l walltime={clock(job.time_s)}",
        *([f"-J {array}"] if job.is_array else []),
        "-j oe",
        f"-r {'y' if job.requeue or job.is_array else 'n'}",  # PBS requires this for job arrays
    ]


def _resume(job: Job) -> list[str]:
    """Return a message instead: only an operator may requeue a job of PBS. In a chain, the next job continues."""
    message = 'echo "goco: the run is unfinished, and PBS cannot requeue it. Submit the job again, or use --chain." >&2'
    return [*([f'[ "$PBS_ARRAY_INDEX" -eq {job.chain} ] || exit 0'] if job.chain > 1 else []), message]


def _notices(job: Job) -> list[str]:
    missing = [option for option, value in (("--cores", job.cores), ("--memory", job.memory)) if not value]
    notice = (
        f"add {' and '.join(missing)} with the size of a node (see pbsnodes -a). PBS has no request for all of it, and "
        "some sites then limit a job to one core and 256 MB."
    )
    notices = [notice] if missing else []
    # qsub refuses an attribute that it does not know, and a running job cannot set this one.
    if job.nodes > 1 and not any("tolerate_node_failures" in line for line in job.directives):
        notices.append(
            "PBS ends a job that loses a node. To go on without an unresponsive node, add "
            "--directive='-W tolerate_node_failures=all' if man qsub lists this attribute."
        )
    return notices


PBS = Scheduler(
    name="pbs",
    marker="#PBS",
    launchers=(MPIEXEC,),
    directives=directives,
    directory="PBS_O_WORKDIR",
    index='"$PBS_ARRAY_INDEX"',
    place_in_chain='"$PBS_ARRAY_INDEX"',
    job="$PBS_JOBID",
    resume=_resume,
    notices=_notices,
    hostfile="PBS_NODEFILE",
)
