"""Without any key or variable, a job beside an unresponsive rank ends, and one with long work of its own does not."""

from pathlib import Path

import freezing_rank
import pytest
from frozen_jobs import HOST, Job

pytestmark = pytest.mark.medium
SUPPORT = str(Path(freezing_rank.__file__).parent)
SHORT = f"import os, signal, sys, time\nsys.path.insert(0, {SUPPORT!r})\nimport goco_mpi, short_timeouts\n"
RANK = "from mpi4py import MPI\nrank = MPI.COMM_WORLD.rank\n"
FREEZE = "os.kill(os.getpid(), signal.SIGSTOP)"
# A rank works until another one has waited for it beyond all default timeouts, and has decided to go on waiting.
WORK = "while not os.path.exists('waited'): time.sleep(0.05)"
WORK_WITH_GIL = "__import__('ctypes').PyDLL(None).system(b'until [ -e waited ]; do sleep 0.05; done')"
NOTE_LONG_WAITS = """
from goco_mpi.mpi.membership import waiting
def note_wait(seconds, note=waiting.notices.note_wait):
    note(seconds)
    if seconds > short_timeouts.limits.NEEDED_S + 3.0:
        open("waited", "w").close()
def check(wait, *arguments, check=waiting.RankWait.check, **named):
    check(wait, *arguments, **named)
    note_wait(wait.waited_s, note=lambda seconds: None)
waiting.notices.note_wait, waiting.RankWait.check = note_wait, check
"""
FIRST_CALLS = {
    "world": "goco_mpi.train('experiment.toml', out='out')",
    "group": "goco_mpi.train('experiment.toml', out='out', comm=group)",
    "fit of a group": "goco_mpi.LogisticRegression(fit_intercept=False, out='out', comm=group).fit('rows.csv', 'y')",
}


@pytest.fixture
def start(mpiexec, tmp_path):
    return lambda program, **options: Job(mpiexec, tmp_path, SHORT + program, n_ranks=3, limit_s=None, **options)


@pytest.mark.variants("all")
@pytest.mark.parametrize(("entry", "rank"), [("fit", 0), ("minimize", 1), ("means", 2), ("sums", 0)])
def test_a_program_ends_with_its_model_beside_a_frozen_rank(mpiexec, tmp_path, entry, rank):
    job = Job(["env", "SHORT_TIMEOUTS=1", *mpiexec], tmp_path, entry, rank, "early", n_ranks=3, limit_s=None)
    job.check_end_without(rank)


@pytest.mark.variants("all")
@pytest.mark.parametrize("call", FIRST_CALLS)
@pytest.mark.parametrize("is_frozen", [True, False])
def test_the_first_call_tells_a_frozen_rank_from_a_busy_one(start, call, is_frozen):
    size = 2 if call == "fit of a group" else 3
    job = start(
        f"{RANK}{NOTE_LONG_WAITS}goco_mpi.LogisticRegression\n"  # after these imports, the ranks begin together
        f"group = MPI.COMM_WORLD.Split(rank < {size})\nif rank == 1:\n    {FREEZE if is_frozen else WORK}\n"
        f"if rank < {size}: {FIRST_CALLS[call]}"
    )
    assert job.wait() == is_frozen, job.log
    if is_frozen:
        assert job.log.count("rank 1 did not join this call within 7 s") == 1
    else:
        job.check_model()


def test_a_rank_that_has_ended_answers_no_first_fit_of_its_group(start):
    fit = "goco_mpi.Ridge(comm={}).fit('rows.csv', 'y')"
    job = start(
        f"{RANK}group = MPI.COMM_WORLD.Split(rank // 2)\n{fit.format(None)}\nif rank != 1: {fit.format('group')}"
    )
    assert job.wait() == 1, job.log
    assert "rank 1 did not join this call" in job.log


def test_the_variable_lengthens_the_first_wait(mpiexec, tmp_path):
    program = f"{SHORT}{RANK}{NOTE_LONG_WAITS}if rank: {WORK_WITH_GIL}\n{FIRST_CALLS['world']}"
    job = Job(mpiexec, tmp_path, program, n_ranks=2, limit_s=600)
    assert job.wait() == 0, job.log


def test_long_work_after_a_call_ends_no_job(start):
    job = start(
        f"{RANK}{NOTE_LONG_WAITS}goco_mpi.train('experiment.toml')\nif rank == 0:\n    {WORK}\n    print('done')"
    )
    assert (job.wait(), job.log.count("done")) == (0, 1), job.log


def test_long_gradients_exclude_no_rank_at_the_end(start):
    program = """
import numpy as np
class Slow:
    def loss(self, x, shard):
        return x @ x
    def gradient(self, x, shard, out):
        time.sleep(1.0 if rank == 0 else 5.0)
        return 2 * x
method = {"learning_rate": 0.1, "gradient_deadline_s": "inf", "message_deadline_s": 0.01}
result = goco_mpi.minimize(Slow(), np.ones(2), shards=range(3), rounds=1, method=method, placement="uncoded")
assert not result.absent
"""
    job = start(RANK + program)
    assert job.wait() == 0, job.log


def test_a_minority_without_a_directory_names_the_others(start):
    job = start(f"{RANK}goco_mpi.train('experiment.toml')\nMPI.COMM_WORLD.Barrier()\nif rank: {FREEZE}")
    assert job.wait() == 1, job.log
    assert f"rank 1 on {HOST} and rank 2 on {HOST} did not answer for 3 s" in job.log


def test_a_run_ends_if_a_rank_never_starts_mpi(start):
    program = f"""
from goco_mpi.cli.main import main
if os.environ.get("PMI_RANK", os.environ.get("PMIX_RANK")) == "1": {FREEZE}
sys.argv[1:] = ["run", "experiment.toml"]
main()
"""
    job = start(program)
    assert job.wait() != 0
    assert "MPI has not started within 7 s" in job.log


def test_a_save_that_hangs_ends_the_job_after_its_checkpoint(mpiexec, tmp_path):
    hang = "from goco_mpi.record import run_directory\nrun_directory._write_csv = lambda *_: time.sleep(1000)\n"
    call = "goco_mpi.train('experiment.toml', out='out', resume=True)"
    job = Job(mpiexec, tmp_path, SHORT + hang + call, n_ranks=2, limit_s=None)
    assert job.wait() != 0
    assert "the file system has not finished writing 'out'" in job.log
    job = Job(mpiexec, tmp_path, SHORT + call, n_ranks=2, limit_s=None)
    assert job.wait() == 0, job.log
    assert job.result["resumed_from"]
    job.check_model()


@pytest.mark.variants("all")
@pytest.mark.parametrize(("entry", "rank"), [("goco", 2), ("lbfgs", 0)])
def test_a_rank_that_freezes_before_the_loading_holds_up_no_other(mpiexec, tmp_path, entry, rank):
    Job(mpiexec, tmp_path, entry, rank, "before loading").check_end_without(rank)
