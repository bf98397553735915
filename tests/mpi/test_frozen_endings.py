"""A job ends with its model although a rank never comes back, and a healthy job is left alone."""

import gzip
import inspect
import os
import shutil
import signal
import time
import zipfile
from pathlib import Path

import freezing_rank
import h5py
import numpy as np
import pytest
from experiment_tables import plain
from frozen_jobs import HOST, LIMIT_S, Job

import goco_mpi
from goco_mpi.cli.main import main

ENDLESS = "rounds = 10_000_000\nmethod = {%s}\nrecord = {every = 100_000}"


@pytest.fixture
def start(mpiexec, tmp_path):
    return lambda *arguments, name="job", **options: Job(mpiexec, tmp_path / name, *arguments, **options)


def end_file(job):
    return (job.directory / "out.ended").read_text().splitlines()


@pytest.mark.parametrize("refit", [True, False])
def test_a_run_without_rank_0_has_the_bits_of_a_calm_one(start, refit):
    options = {"test_fraction": 0.25, "keys": "" if refit else "model.refit = false"}
    calm = start("lbfgs", "none", "never", name="calm", **options)
    job = start("lbfgs", 0, "early", **options)
    assert (calm.wait(), job.wait()) == (0, 0), job.log
    np.testing.assert_array_equal(job.model(), calm.model())
    assert job.result["loss"] == pytest.approx(calm.result["loss"], rel=1e-12)
    assert job.result["absent_ranks"] == [{"rank": 0, "host": HOST}]
    if refit:  # the test rows have copies, too
        assert "unscored_test_rows" not in job.result
        assert job.result["test_score"] == calm.result["test_score"]
    else:
        assert job.result["unscored_test_rows"] == {"ranks": [0], "rows": 50, "of": 200}
        assert "The test score lacks the 50 test rows of rank 0" in job.log
    assert end_file(job) == ["0", f"0 {HOST}"]
    assert sorted(path.name for path in job.directory.glob("*out*")) == ["out", "out.ended"]
    assert not (calm.directory / "out.ended").exists()
    assert main(["report", str(job.directory / "out"), "--html", str(page := job.directory / "page.html")]) == 0
    assert f"without rank 0 on {HOST}" in page.read_text()


@pytest.mark.medium
@pytest.mark.variants(3)
@pytest.mark.parametrize(
    ("entry", "rank", "moment"),
    [("lbfgs", 0, "parsing"), ("fit_file", 1, "parsing"), ("train", 2, "loading"), ("goco", 1, "parsing")],
)
def test_a_job_ends_without_a_rank_that_froze_in_the_loading(start, entry, rank, moment):
    job = start(entry, rank, moment, n_ranks=3)
    job.check_end_without(rank)
    assert job.log.count(f"the loading begins again without rank {rank} on {HOST},") == 1


@pytest.mark.medium
@pytest.mark.variants(2)
@pytest.mark.parametrize(
    ("entry", "rank", "moment"),
    [
        ("lbfgs", 0, "writing"),
        ("lbfgs", 1, "exit"),
        ("goco", 0, "evaluation"),
        ("goco_exact", 1, "late"),
        ("minimize", 1, "evaluation"),
        ("fit_file", 0, "late"),
        ("sums", 0, "early"),
        ("means", 0, "late"),
    ],
)
def test_one_of_two_ranks_ends_alone(start, entry, rank, moment):
    start(entry, rank, moment, n_ranks=2, keys="placement = {replication = 2}").check_end_without(rank)


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.filterwarnings("ignore:.*was not evaluated")
@pytest.mark.parametrize("entry", ["lbfgs", "goco", "fit_file", "fit_goco"])
def test_the_model_is_saved_first_and_completed_if_the_rank_wakes(start, entry):
    with start(entry, 0, "early", n_ranks=3, limit_s=1000) as job:
        job.wait_until(lambda: job.has_model)
        job.check_model()
        for options in ([], ["--html", str(job.directory / "page.html")]):
            assert main(["report", str(job.directory / "out"), *options]) == 0
        job.wake()
        assert job.wait() == 0, job.log
    job.check_model()
    assert entry.startswith("fit") or not {"provisional", "absent_ranks"} & job.result.keys()


@pytest.mark.medium
def test_a_rank_that_wakes_late_writes_nothing(start):
    program = """
import glob, os, signal, time, goco_mpi
from goco_mpi.protocol.observer import Observer
from mpi4py import MPI
rank, pid = MPI.COMM_WORLD.rank, MPI.COMM_WORLD.bcast(os.getpid())
class Freeze(Observer):
    def start(self, rounds):
        if rank == 0:
            os.kill(pid, signal.SIGSTOP)
result = goco_mpi.train("experiment.toml", out="out", observers=[Freeze()])
files = lambda: {name: os.stat(name).st_mtime_ns for name in glob.glob("out*/**/*.*", recursive=True)}
if rank == 1:
    before = files()
    os.kill(pid, signal.SIGCONT)
    while open(f"/proc/{pid}/stat").read().split()[2] != "T":
        time.sleep(0.01)
    assert files() == before
unclosed = open(f"returned-{rank}", "w")
print(*result.absent, file=unclosed)
"""
    (job := start(program, n_ranks=3, keys="checkpoint = {every = 1}")).check_end_without(0)
    assert {path.name[-1]: path.read_text() for path in job.directory.glob("returned-*")} == {"1": "0\n", "2": "0\n"}


@pytest.mark.medium
def test_a_suspended_job_leaves_nobody_out(start):
    with start("lbfgs", 1, "end", n_ranks=3, limit_s=LIMIT_S + 2) as job:
        job.wait_until(lambda: "provisional" in job.log)
        job.signal(signal.SIGSTOP, job.ranks)
        time.sleep(LIMIT_S + 2)
        job.signal(signal.SIGCONT, set(job.ranks) - set(job.frozen))
        time.sleep(0.3)
        job.signal(signal.SIGCONT, job.frozen)
        assert job.wait() == 0
    assert "absent_ranks" not in job.result


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize(("library", "limit_s"), [("PyDLL", None), ("CDLL", LIMIT_S)], ids=["in the lock", "answering"])
def test_a_busy_rank_is_not_ended(start, library, limit_s):
    program = f"""
import ctypes, goco_mpi
from goco_mpi.mpi.membership import waiting
from mpi4py import MPI
waiting.NOTICE_S = 2.0
goco_mpi.train("experiment.toml")
if MPI.COMM_WORLD.rank == 0:
    ctypes.{library}(None).sleep(5)
    print("done")
"""
    job = start(program, n_ranks=3, limit_s=limit_s, keys="stop = {shutdown_s = 3}")
    assert job.wait() == 0, job.log
    assert "done" in job.log
    assert job.log.count(f"rank 0 on {HOST} did not answer") == (limit_s is None), job.log


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("cause", ["limit", "signal", "stop file", "scheduler"])
def test_loading_names_the_host_and_obeys_limits_and_requests(start, cause, monkeypatch):
    if cause == "scheduler":
        monkeypatch.setenv("SLURM_JOB_END_TIME", str(int(time.time()) + 8))
    keys = "placement = {replication = 1}\n" + "stop = {sum_wait_s = 3}" * (cause == "limit")
    with start("lbfgs", 0, "loading", n_ranks=3, limit_s=None, keys=keys) as job:
        job.wait_until(lambda: job.frozen)
        job.signal(signal.SIGTERM, job.ranks if cause == "signal" else ())
        if cause == "stop file":
            (job.directory / "out.stop").touch()
        assert job.wait() == 1
    assert f"rank 0 on {HOST} did not answer" in job.log
    assert end_file(job) == ["1", f"0 {HOST}"]


@pytest.mark.medium
def test_the_key_limits_a_round_without_a_deadline(mpiexec, tmp_path):
    keys = 'method = {kind = "allreduce"}\nstop = {sum_wait_s = 3}'
    job = Job(mpiexec, tmp_path, "lbfgs", 1, "early", n_ranks=3, limit_s=None, keys=keys)
    assert job.wait() == 1, job.log
    assert "stop.sum_wait_s" in job.log
    assert end_file(job) == ["1", f"1 {HOST}"]


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("kind", ["lbfgs", "goco_exact", "goco"])
def test_a_shard_without_a_holder_leaves_a_checkpoint_and_no_success(start, kind):
    keys = f'placement = {{replication = 1}}\nmethod = {{kind = "{kind}"}}'
    job = start("lbfgs", 1, "early", n_ranks=3, keys=keys)
    assert job.wait() == 1, job.log
    assert end_file(job) == ["1", f"1 {HOST}"]
    job = start("lbfgs", "none", "never", n_ranks=3, keys=keys)
    code = job.wait()
    is_poor = kind == "goco" and (job.result.get("biased") or job.result["far_from_converged"])
    assert code == (4 if is_poor else 0), job.log
    assert job.result["resumed_from"] is not None
    assert not (job.directory / "out.ended").exists()
    if kind != "goco":  # which has used up its rounds
        job.check_model()


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("reason", ["signal", "stop_file", "time_limit_s"])
def test_a_request_stops_a_run_beside_a_frozen_rank(start, reason):
    keys = ENDLESS % "preconditioned = false" + "\nstop = {time_limit_s = 2}" * (reason == "time_limit_s")
    with start("lbfgs", 0, "early", n_ranks=3, keys=keys) as job:
        job.wait_until(lambda: job.frozen)
        job.signal(signal.SIGTERM, job.ranks if reason == "signal" else ())
        if reason == "stop_file":
            (job.directory / "out.stop").touch()
        assert job.wait() == (0 if reason == "time_limit_s" else 3), job.log
    assert job.result["stopped_by"] == reason
    assert list(job.directory.glob("out.checkpoints/*/complete.json"))


@pytest.mark.medium
def test_a_method_that_needs_all_ranks_names_the_frozen_one(start):
    job = start("lbfgs", 1, "early", n_ranks=3, keys=ENDLESS % 'kind = "allreduce"')
    assert job.wait() == 1
    assert end_file(job) == ["1", f"1 {HOST}"]


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("moment", ["early", "end"])
def test_one_of_three_ranks_names_both_others(start, moment):
    job = start("lbfgs", "0,2", moment, n_ranks=3)
    assert job.wait() == 1
    assert end_file(job) == ["1", f"0 {HOST}", f"2 {HOST}"]
    assert list(job.directory.glob("out.checkpoints/*/complete.json"))


@pytest.mark.medium
def test_a_group_that_ends_alone_lets_the_others_finish(start):
    program = """
import os, signal, time, goco_mpi
from mpi4py import MPI
rank = MPI.COMM_WORLD.rank
group = MPI.COMM_WORLD.Split(rank > 0)
if rank:
    with goco_mpi.standby_sum(float, range(4), comm=group) as total:
        if rank == 1:
            os.kill(os.getpid(), signal.SIGSTOP)
        assert total() == 6
    open("summed", "w").close()
else:
    while not os.path.exists("summed"):
        time.sleep(0.1)
    time.sleep(1.5)
    print("done")
"""
    job = start(program, n_ranks=3)
    assert job.wait() == 75, job.log
    assert job.log.index("done") < job.log.index(f"ends without rank 1 on {HOST}")


@pytest.mark.medium
def test_an_abort_awaits_the_exit_functions_of_another_group(start):
    program = """
import atexit, os, signal, time, goco_mpi
from mpi4py import MPI
rank = MPI.COMM_WORLD.rank
group = MPI.COMM_WORLD.Split(rank > 1)

def write_late():
    while not os.path.exists("summed"):
        time.sleep(0.1)
    time.sleep(3.0)
    file.write("done")

if rank > 1:
    file = open(f"late{rank}", "w")
    atexit.register(write_late)
    goco_mpi.Ridge(comm=group).fit([[0.0], [1.0], [2.0], [3.0]], [0.0, 1.0, 2.0, 3.0])
else:
    with goco_mpi.standby_sum(float, range(4), comm=group) as total:
        if rank == 1:
            os.kill(os.getpid(), signal.SIGSTOP)
        total()
    open("summed", "w").close()
"""
    job = start(program, n_ranks=4)
    assert job.wait() == 75, job.log
    assert [(job.directory / f"late{rank}").read_text() for rank in (2, 3)] == ["done", "done"]


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize("last_line", ["", "log.write('last'); MPI.Finalize()"])
def test_an_abort_follows_all_exit_functions_and_the_closing_of_files(start, tmp_path, last_line):
    os.mkfifo(tmp_path / "pipe")
    program = """
import atexit, gzip, multiprocessing, os, signal, threading, zipfile

def watch():
    while rank >= 0:
        os.sched_yield()

def write_last():
    (child := multiprocessing.get_context("fork").Process()).start()
    child.join()
    if rank == 2:
        pipe.read()  # until rank 0 closes its files
    log.write("last")

atexit.register(write_last)
import goco_mpi, h5py
from mpi4py import MPI
rank = MPI.COMM_WORLD.rank
threading.Thread(target=watch, daemon=True).start()
pipe = None if rank == 1 else open("../pipe", "r" if rank else "w")
log = gzip.open(f"{rank}.gz", "wt")
archive, arrays = zipfile.ZipFile(f"{rank}.zip", "w"), h5py.File(f"{rank}.h5", "w")
with goco_mpi.standby_sum(float, range(4)) as total:
    if rank == 1:
        os.kill(os.getpid(), signal.SIGSTOP)
    arrays["total"] = total()
archive.writestr("name", "content")
"""
    job = start(program + last_line, n_ranks=3)
    assert job.wait() == 75, job.log
    assert "Traceback" not in job.log
    for rank in 0, 2:
        assert gzip.decompress((job.directory / f"{rank}.gz").read_bytes()) == b"last"
        assert zipfile.Path(job.directory / f"{rank}.zip", "name").read_text() == "content"
        with h5py.File(job.directory / f"{rank}.h5") as arrays:
            assert arrays["total"][()] == 6


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize(("call", "ending"), [("COMM_WORLD.Barrier", "SIGALRM ends"), ("Finalize", "exit code 75")])
def test_an_exit_function_that_needs_an_excluded_rank_does_not_hang_the_job(start, call, ending):
    program = f"""
import atexit, os, signal
from mpi4py import MPI
atexit.register(MPI.{call})
import goco_mpi
with goco_mpi.standby_sum(float, range(4)) as total:
    if MPI.COMM_WORLD.rank == 1:
        os.kill(os.getpid(), signal.SIGSTOP)
    total()
"""
    job = start(program, n_ranks=3)
    assert job.wait() != 0, job.log
    assert ending in job.log


@pytest.mark.medium
def test_two_groups_end_although_each_has_a_frozen_rank(start):
    program = """
import os, signal, goco_mpi
from mpi4py import MPI
rank = MPI.COMM_WORLD.rank
with goco_mpi.standby_sum(float, range(4), comm=MPI.COMM_WORLD.Split(rank % 2)) as total:
    if rank > 1:
        os.kill(os.getpid(), signal.SIGSTOP)
    os.write(1, f"total {total():g}\\n".encode())
"""
    job = start(program, n_ranks=4)
    assert (job.wait(), job.log.count("total 6")) == (75, 2), job.log


@pytest.mark.medium
@pytest.mark.mpi
def test_the_result_is_saved_if_the_first_checkpoint_was_deleted(session, tmp_path):
    out, experiment = session.broadcast(tmp_path) / "out", plain({"checkpoint": {"every_s": 300}})
    goco_mpi.train(experiment | {"rounds": 2}, out=out)
    old = list(out.parent.glob("out.checkpoints/checkpoint-*"))

    def free_space(round_, x):
        for path in old:
            shutil.rmtree(path, ignore_errors=True)

    result = goco_mpi.train(experiment, out=out, resume=True, callback=free_space)
    assert old and result.success
    np.testing.assert_allclose(np.load(out / "params.npy")[0], result.x, rtol=1e-14)
    assert not (out / "start").exists()


@pytest.mark.mpi
@pytest.mark.variants("all")
@pytest.mark.parametrize("text", ["soon", "0", "nan"])
def test_the_limit_must_be_a_positive_number(monkeypatch, text):
    monkeypatch.setitem(os.environ, "GOCO_SHUTDOWN_S", text)
    with pytest.raises(goco_mpi.InputError, match="GOCO_SHUTDOWN_S must be a number of seconds above 0"):
        goco_mpi.train(plain())


def test_the_functions_in_which_these_ranks_freeze_exist():
    def names_in(code):
        yield code.co_qualname
        for inner in filter(inspect.iscode, code.co_consts):
            yield from names_in(inner)

    files = Path(freezing_rank.PACKAGE).rglob("*.py")
    known = {name for file in files for name in names_in(compile(file.read_text(), file, "exec"))}
    assert {name for names, _ in freezing_rank.MOMENTS.values() for name in names} - known == set()
