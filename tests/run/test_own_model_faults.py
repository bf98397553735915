"""A model of the user, with default keys, keeps its training through killed ranks, failed disks and failed scores."""

import json
import subprocess
import sys
from pathlib import Path

import numpy as np
import own_models
import pytest
from frozen_jobs import HOST
from own_models import goco, settings

from goco_mpi.record.run_directory import read_result_params

pytestmark = pytest.mark.medium
N_ROUNDS = 400
KEYS = f"rounds={N_ROUNDS}", "method.decay_at=[200, 300]", "method.decay_factor=0.2"
SET_UP = 'model.is_first = not os.path.exists("second")'
SHORT_TIMEOUTS = sys.executable, Path(own_models.__file__).with_name("short_timeouts.py")
DISK_ERROR = "raise OSError(5, 'Input/output error', 'images/17.npy')"
FAULTS = {
    "killed": "os.kill(os.getpid(), signal.SIGKILL)",
    "frozen": "os.kill(os.getpid(), signal.SIGSTOP)",
    "disk": DISK_ERROR,
}


@pytest.fixture
def run(tmp_path, mpiexec):
    def on_ranks(*keys, n_ranks=4, code=own_models.WITH_RESULT):
        words = "run", "e.toml", "--out", "out", "--resume", *settings(*KEYS, *keys)
        printed = goco(
            tmp_path, *words, launcher=[*mpiexec, "-n", str(n_ranks), *SHORT_TIMEOUTS], code=code, GOCO_SHUTDOWN_S=""
        )
        (tmp_path / "second").touch()
        return printed

    return on_ranks


def write(directory, condition, fault):
    """Write a model whose gradients take some time, and have a fault in the first job."""
    in_gradient = f"__import__('time').sleep(0.004)\n        if self.is_first and {condition}: {fault}"
    own_models.write(directory, SET_UP, in_gradient)


def result_in(directory):
    """Return the table ``result`` of a finished run whose model is that of scikit-learn."""
    result = json.loads((directory / "out/run.json").read_text())["result"]
    assert result["stopped_by"] == "rounds" and "provisional" not in result
    assert np.abs(read_result_params(directory / "out") - own_models.optimum()).max() < 0.2
    return result


def saved_round(directory):
    files = directory.glob("out.checkpoints/*/complete.json")
    return max((max(json.loads(file.read_text())["rounds"]) for file in files), default=0)


@pytest.mark.variants(3)
@pytest.mark.parametrize(("seed", "fault"), [(seed, fault) for seed in range(20) for fault in FAULTS])
def test_a_fault_at_a_seeded_moment_leaves_a_model_or_a_checkpoint(tmp_path, run, seed, fault):
    rank, n_calls = np.random.default_rng([seed, len(fault)]).integers([0, 1], [4, 300])
    write(tmp_path, f"RANK == {rank} and self.n_calls >= {n_calls}", FAULTS[fault])
    printed = run(code=tuple(range(-64, 256)) if fault == "killed" else own_models.WITH_RESULT)
    if fault != "killed":
        assert [one["rank"] for one in result_in(tmp_path)["absent_ranks"]] == [rank], printed
        return
    has_checkpoint = saved_round(tmp_path) > 0
    assert has_checkpoint or n_calls < 150
    run()
    assert result_in(tmp_path)["resumed_from"] or not has_checkpoint


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("key", "ranks", "n_ranks"),
    [
        ("method.kind=allreduce", [2], 3),
        ("method.kind=exact_diffusion", [1], 3),
        ("method.kind=sgc", [0], 3),
        ("method.kind=push_sum", [1], 3),
        ("placement.replication=1", [0], 3),
        ("seed=0", [0, 1, 2, 3], 4),
        ("seed=0", [0], 1),
    ],
)
def test_a_disk_error_without_replicas_saves_and_names_the_host(tmp_path, run, key, ranks, n_ranks):
    write(tmp_path, f"RANK in {ranks} and self.n_calls >= 60", DISK_ERROR)
    printed = run(key, "checkpoint.every=1000", n_ranks=n_ranks, code=1)
    assert printed.count(f"The file system has failed on {HOST}: Input/output error for 'images/17.npy'") == 1
    assert printed.count("the training is saved in 'out.checkpoints'") == 1
    code, *named = (tmp_path / "out.ended").read_text().splitlines()
    assert code == "1" and named and set(named) <= {f"{rank} {HOST}" for rank in ranks}
    assert saved_round(tmp_path) >= 50
    run(key, n_ranks=n_ranks)
    assert result_in(tmp_path)["resumed_from"]


def test_a_master_goes_on_without_the_disk_of_a_worker(tmp_path, run):
    write(tmp_path, "RANK == 2 and self.n_calls >= 60", DISK_ERROR)
    printed = run("method.kind=sgc", code=4)  # its shards have half of their weight
    assert "with the exit code 4" in printed and "sys.exit" not in printed
    assert (tmp_path / "out.ended").read_text().splitlines() == ["4", f"2 {HOST}"]
    assert [one["rank"] for one in result_in(tmp_path)["absent_ranks"]] == [2]


@pytest.mark.variants("all")
@pytest.mark.parametrize("kind", ["allreduce", "exact_diffusion"])
def test_a_round_that_needs_a_frozen_rank_is_saved_at_its_timeout(tmp_path, run, kind):
    write(tmp_path, "RANK == 1 and self.n_calls == 60", FAULTS["frozen"])
    run(f"method.kind={kind}", "checkpoint.every=1000", n_ranks=3, code=1)
    assert saved_round(tmp_path) >= 50
    run(f"method.kind={kind}", n_ranks=3)
    assert result_in(tmp_path)["resumed_from"]


def test_ranks_that_need_one_round_are_saved_by_time_too(tmp_path, run):
    write(tmp_path, "RANK == 1 and self.n_calls == 190", FAULTS["killed"])
    run("method.kind=exact_diffusion", n_ranks=3, code=tuple(range(-64, 256)))
    run("method.kind=exact_diffusion", n_ranks=3)
    assert result_in(tmp_path)["resumed_from"]


def failing_score(statement):
    old = "        test = self.test[part]\n"
    return old, f"        if self.is_first and self.n_calls > 100: {statement}\n{old}"


@pytest.mark.variants("all")
@pytest.mark.parametrize(("kind", "statement"), [("goco", "1 / 0"), ("allreduce", "RANK == 2 and bytes(1 << 60)")])
def test_a_failed_evaluation_leaves_all_rounds(tmp_path, run, kind, statement):
    own_models.write(tmp_path, SET_UP, replaced=failing_score(statement))
    assert "the training is saved in 'out.checkpoints'" in run(f"method.kind={kind}", code=1)
    assert saved_round(tmp_path) == N_ROUNDS
    assert "continues from round" in run(f"method.kind={kind}")
    result_in(tmp_path)


def test_replicas_evaluate_the_rows_of_a_failed_disk(tmp_path, run):
    own_models.write(tmp_path, SET_UP, "__import__('time').sleep(0.002)", failing_score("RANK == 0 and fail()"))
    with (tmp_path / "net.py").open("a") as file:
        file.write(f"def fail():\n    {DISK_ERROR}\n")
    run()
    result = result_in(tmp_path)
    assert [one["rank"] for one in result["absent_ranks"]] == [0]
    assert result["test_score"] == pytest.approx(own_models.accuracy(read_result_params(tmp_path / "out")))


def test_a_gradient_that_a_signal_has_broken_leaves_a_stopped_run(tmp_path, run):
    write(tmp_path, "self.n_calls == 60", "os.kill(os.getpid(), signal.SIGTERM); raise BrokenPipeError")
    run("checkpoint.every=1000", code=3)
    assert json.loads((tmp_path / "out/run.json").read_text())["result"]["stopped_by"] == "signal"
    assert saved_round(tmp_path) >= 50


def test_a_signal_interrupts_a_gradient_that_waits_for_a_dead_worker(tmp_path, run):
    write(tmp_path, "self.n_calls == 60", "os.kill(os.getpid(), signal.SIGUSR1); os.read(os.pipe()[0], 1)")
    run("checkpoint.every=1000", n_ranks=1, code=3)
    assert json.loads((tmp_path / "out/run.json").read_text())["result"]["stopped_by"] == "signal"
    assert saved_round(tmp_path) >= 50


def test_two_disks_that_fail_in_turn_are_both_named(tmp_path, run):
    second = "RANK == 1 and Path('/proc', Path('pid').read_text(), 'stat').read_text().split()[2] == 'T'"
    first = "RANK == 0 and Path('pid').write_text(str(os.getpid()))"
    write(
        tmp_path,
        f"self.n_calls > 9 and ({first} or Path('pid').exists() and Path('pid').read_text() and {second})",
        DISK_ERROR,
    )
    run("rounds=1000000", n_ranks=3, code=1)
    assert (tmp_path / "out.ended").read_text().splitlines() == ["1", f"0 {HOST}", f"1 {HOST}"]


def test_an_exit_that_hangs_after_a_signal_ends_the_job(tmp_path, run):
    hang = "__import__('atexit').register(os.read, os.pipe()[0], 1)"
    write(tmp_path, "self.n_calls == 60", f"os.kill(os.getpid(), signal.SIGTERM); {hang}")
    assert "the exit of its model hangs" in run(n_ranks=1, code=3)


def test_a_signal_interrupts_no_gradient_of_a_later_run(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    first = "self.is_first and self.n_calls == 9 and os.kill(os.getpid(), signal.SIGUSR1)"
    own_models.write(tmp_path, SET_UP, f"{first}; self.is_first or __import__('time').sleep(0.1)")
    program = (
        "import goco_mpi; goco_mpi.train('e.toml', out='out'); open('second', 'w').close()\n"
        "assert goco_mpi.train('e.toml', out='out', resume=True, overrides=['rounds=70']).nit == 70"
    )
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=own_models.LIMIT_S)
    assert ended.returncode == 0, ended.stderr
