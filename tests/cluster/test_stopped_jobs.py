"""Jobs with --requeue that a real Slurm, a stand-in of LSF, or their user stops."""

import signal

import jobs
import libraries
import pytest
from sites import LIMIT_S

pytestmark = pytest.mark.cluster

ENDLESS = """\
rounds = 1000000
method = {kind = "goco", preconditioned = false, late_gradients = "wait"}
data.source = "breast_cancer"
model.search = false
inject = {kind = "delays", work_s = 0.02}
checkpoint.every = 5
"""
PREEMPTION = """\
PreemptType=preempt/partition_prio
PreemptMode=REQUEUE
PartitionName=low Nodes=ALL PriorityTier=1 GraceTime=60
PartitionName=urgent Nodes=ALL PriorityTier=5 PreemptMode=OFF
"""
NEARLY_OVER = "--time=3", "--signal=B:USR1@1"  # the test sends the signal, once the rounds have begun


def checkpoints(site):
    return list(site.place.glob("runs/e.checkpoints/*/complete.json"))


def begin(site, options, *of_sbatch):
    job = site.slurm.submit(*of_sbatch, site.write_script(f"--nodes 2 --requeue {options}", ENDLESS), cwd=site.place)
    site.wait_for(lambda: checkpoints(site))
    return job


def next_state(site, job):
    site.wait_for(lambda: site.slurm.states(job)[job] not in ("RUNNING", "SIGNALING", "COMPLETING"))
    return site.slurm.states(job)[job]


def test_a_job_at_its_time_limit_starts_again_before_its_successor(open_site):
    site = open_site("slurm", "MPICH", [1, 1])
    job = begin(site, "--mpi pmi2", *NEARLY_OVER)
    successor = site.slurm.submit(f"--dependency=afterok:{job}", "--wrap=cp runs/e/run.json seen", cwd=site.place)
    site.slurm.signal_batch(job, "USR1")
    assert next_state(site, job) == "PENDING", site.output()
    jobs.change(site.place / "e.toml", ("1000000", str(max(site.record()["result"]["rounds"]) + 20)))
    assert site.slurm.wait(job, hurries=True) == {job: "COMPLETED"}, site.output()
    assert site.slurm.wait(successor) == {successor: "COMPLETED"}
    assert '"stopped_by": "rounds"' in (site.place / "seen").read_text()
    assert "the run continues from round" in site.output()


@pytest.mark.parametrize(
    ("library", "options"),
    [("MPICH", "--mpi pmi2"), ("MPICH", "--launcher mpiexec"), ("Open MPI 5", "--launcher mpiexec")],
)
def test_a_preempted_job_is_requeued(open_site, library, options):
    site = open_site("slurm", library, [1, 1], partitions=PREEMPTION)
    job = begin(site, options, "--partition=low")
    site.slurm.submit("--partition=urgent", "--output=/dev/null", "--wrap=true", cwd=site.place)
    assert next_state(site, job) == "PENDING", site.output()


@pytest.mark.parametrize(("request_", "state"), [("scancel", "CANCELLED"), ("file", "FAILED"), ("USR1", "FAILED")])
def test_a_user_can_end_the_job(open_site, request_, state):
    site = open_site("slurm", "MPICH", [1, 1])
    job = begin(site, "--mpi pmi2", *(() if request_ == "USR1" else NEARLY_OVER))
    if request_ == "scancel":
        site.slurm.run("scancel", job, cwd=site.place)
    elif request_ == "file":
        (site.place / "runs" / "e.stop").touch()
    else:
        site.slurm.signal_batch(job, request_)
    assert next_state(site, job) == state, site.output()


@pytest.mark.parametrize("library", libraries.NAMES)
def test_bkill_leaves_a_checkpoint(open_site, library):
    site = open_site("lsf", library, [2, 2])
    with site.start(site.write_script("--nodes 2 --requeue", ENDLESS.replace("every = 5", "every_s = 3600"))) as bsub:
        site.wait_for((site.place / "runs" / "e.status" / "rank1").exists)
        bsub.send_signal(signal.SIGINT)
        bsub.communicate(timeout=LIMIT_S)
    assert checkpoints(site), site.output()
    assert site.output().count("all cores of each node") == 1  # it has not started again
