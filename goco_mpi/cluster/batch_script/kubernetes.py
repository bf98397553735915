"""Render an MPIJob for Kubernetes, with a worker pod for each node.

References
----------
https://github.com/kubeflow/mpi-operator, version v2beta1 of its API, from release 0.5 on.
https://kubernetes.io/docs/concepts/workloads/controllers/job
"""

import json
import re
import shlex
from pathlib import PurePosixPath

from goco_mpi.cluster.batch_script.job import MAX_RESTARTS, Job, Run
from goco_mpi.cluster.batch_script.supervise import STUDY, SUPERVISE
from goco_mpi.errors import STOPPED, InputError, check_one_of
from goco_mpi.mpi.process.cores import RANKS_PER_NODE

KUBERNETES = "kubernetes"
IMPLEMENTATIONS = {"mpich": "MPICH", "openmpi": "OpenMPI"}
"""The MPI libraries of an image, with their names in an MPIJob. The first is the default."""
DIRECTORY = "/work"
"""Directory of the pods where the volume is mounted."""
START_S = 600
"""Seconds that the launcher pod may need to start: to download its image, and to reach all workers."""
MAX_TRIES = 30
"""Number of times that the launcher tries to reach all workers."""


def render_mpi_job(job: Job, volume: str) -> str:
    """Return the MPIJob of a job as YAML.

    Parameters
    ----------
    job : Job
        ``container`` is the image, ``mpi`` a name in `IMPLEMENTATIONS`, and ``cores`` None means one per rank.
    volume : str
        Name of the persistent volume claim that has the experiment and the data, and receives the run directory.

    Raises
    ------
    InputError
        If there is no image, a name is not valid, or a path is not in the volume.

    Examples
    --------
    >>> job = Job("goco jobscript ...", "a.toml", "a", 4, (Run(4, "runs/a"),), mpi="mpich", container="goco:0.1.0")
    >>> render_mpi_job(job, "goco").splitlines()[1:3]
    ['apiVersion: kubeflow.org/v2beta1', 'kind: MPIJob']
    """
    check_one_of("--mpi of kubernetes", job.mpi, IMPLEMENTATIONS)
    if not job.container:
        raise InputError("Kubernetes needs the image that has goco. Add --container IMAGE.")
    if not re.fullmatch(r"[a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?", volume):
        raise InputError(
            f"--volume must be the name of a persistent volume claim: lowercase letters, digits, '-' and '.'. "
            f"Got {volume!r}."
        )
    for parameter, path in (("EXPERIMENT", job.experiment), *(("--out", run.out) for run in job.runs)):
        if PurePosixPath(path).is_absolute() or ".." in PurePosixPath(path).parts:
            raise InputError(f"{parameter} must be a path relative to the root of the volume. Got {path!r}.")
    cores = job.cores or job.ranks_per_node
    memory = f"\n                memory: {job.memory}i" if job.requests_memory else ""
    script = "\n".join((" " * 14 + line).rstrip() for line in _script(job, job.rank_cores or 1))
    pod = f"""\
            image: {json.dumps(job.container, ensure_ascii=False)}
            workingDir: {DIRECTORY}
            volumeMounts:
            - name: work
              mountPath: {DIRECTORY}"""
    volumes = f"""\
          volumes:
          - name: work
            persistentVolumeClaim:
              claimName: {json.dumps(volume)}"""
    return f"""\
# {job.command}
apiVersion: kubeflow.org/v2beta1
kind: MPIJob
metadata:
  name: {json.dumps(_label(job.name))}
spec:
  mpiImplementation: {IMPLEMENTATIONS[job.mpi]}
  slotsPerWorker: {job.ranks_per_node}
  launcherCreationPolicy: WaitForWorkersReady
  runPolicy:
    backoffLimit: {MAX_RESTARTS if job.requeue else 0} # restarts after a failure
    cleanPodPolicy: Running
  mpiReplicaSpecs:
    Launcher:
      replicas: 1
      restartPolicy: Never # a restart is a new pod, with the whole time limit
      template:
        spec:
          activeDeadlineSeconds: {job.time_s + START_S} # the run stops by itself before; {START_S} s are for the start
          containers:
          - name: launcher
{pod}
            command:
            - /bin/sh
            - -euc
            - |
{script}
{volumes}
    Worker:
      replicas: {job.nodes}
      restartPolicy: OnFailure
      template:
        spec:
          containers:
          - name: worker
{pod}
            command: [/usr/sbin/sshd, -De]
            resources:
              limits:
                cpu: {cores}{memory}
{volumes}
"""


def _label(name: str) -> str:
    """Return the name of a job in the characters of host names."""
    return re.sub(r"[^a-z0-9]+", "-", name.lower()).strip("-")


def _script(job: Job, cores: int) -> list[str]:
    """Return the lines of the launcher's shell script. Ranks start by ssh, so their variables are in the command."""
    launch, lines = "mpiexec", []
    if job.mpi == "openmpi":
        launch = "mpiexec --hostfile /etc/mpi/hostfile --bind-to none"
        lines = [
            "export OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1",
            "export PRTE_MCA_prte_keep_fqdn_hostnames=true",
        ]
    variables = f'env PATH="$PATH" OMP_NUM_THREADS={cores} {RANKS_PER_NODE}={job.ranks_per_node}'
    start = f'{variables} GOCO_JOB_END_TIME="$end" goco'
    is_series = len(job.runs) > 1
    runs = STUDY.splitlines() if is_series else []
    for run in job.runs:
        command = f"supervise {launch} -n {run.n_ranks} {start} {_arguments(job.experiment, run)}"
        runs += [f"out={_quoted(run.out)}", f"{command} || go_on $? || leave" if is_series else f"{command} || leave"]
    if is_series:
        runs.append('(exit "$skipped") || leave')
    leave = 'leave() { exit "$?"; }'
    if job.requeue:  # any other code would start a new pod
        leave = (
            f'leave() {{ code=$?; [ "$code$unfinished" != {STOPPED} ] || code=0; exit "$code"; }} # 0 after a stop file'
        )
    return [
        *lines,
        f"tries={MAX_TRIES}",
        f"until {launch} -n {job.n_ranks} {variables} goco info; do # new pods may not be reachable yet",
        "    tries=$((tries - 1))",
        '    [ "$tries" -gt 0 ]',
        "    sleep 2",
        "done",
        f"end=$(($(date +%s) + {job.time_s})) # goco stops before and saves its result",
        *SUPERVISE.splitlines(),
        'stop() { stopped=yes; [ -z "$run" ] || kill "$run" || true; }',
        "trap stop TERM # only this shell receives it",
        leave,
        *runs,
    ]


def _arguments(experiment: str, run: Run) -> str:
    settings = "".join(f" --set {_quoted(setting)}" for setting in run.settings)
    return f'run {_quoted(experiment)} --out "$out" --ranks {run.n_ranks} --resume{settings}'


def _quoted(word: str) -> str:
    """Quote a word for the shell, with ``$$`` for ``$``: Kubernetes replaces ``$(NAME)`` also within quotes."""
    return shlex.quote(word).replace("$", "$$")
