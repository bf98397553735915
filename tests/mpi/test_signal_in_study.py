"""A signal ends a program that trains several times."""

import signal
import subprocess
import sys

import numpy as np
import pytest
from experiment_tables import plain
from mpi4py import MPI

import goco_mpi
from goco_mpi.mpi.membership import exit_hooks
from goco_mpi.mpi.stop import signals

EXPERIMENT = plain({"rounds": 20, "method": {"kind": "allreduce"}})
STUDY = """
import os, signal, sys
import numpy as np
import goco_mpi
from mpi4py import MPI

case, rank = sys.argv[1], MPI.COMM_WORLD.rank
if case == "handler" and rank == 0:
    signal.signal(signal.SIGTERM, lambda *_: None)

def send(round_, x):
    if round_ == 1 and (rank == 1 or case == "handler"):
        signal.raise_signal(signal.SIGTERM)

experiment = {"rounds": 20, "data": {"source": "synthetic"}, "method": {"kind": "allreduce"}}
os.write(1, f"status {goco_mpi.train(experiment, callback=send).status}\\n".encode())
if case == "saving":  # rank 0 saves until rank 1 waits for it at the exit
    from goco_mpi.mpi.membership import exit_hooks, roll_call

    def wait_after_a_message(*arguments, wait=roll_call.RollCall._have_all_ended):
        if rank == 1 and arguments[-1] > 0:
            MPI.COMM_WORLD.send(None, 0)
        return wait(*arguments)

    exit_hooks.EXIT_GRACE_S, roll_call.RollCall._have_all_ended = 0, wait_after_a_message
    if rank == 0:
        MPI.COMM_WORLD.recv(source=1)
try:
    goco_mpi.Ridge().fit(np.eye(8), np.arange(8.0)) if case == "fit" else goco_mpi.train(experiment)
except Exception:
    pass
os.write(1, b"went on\\n")
"""


class Distance:
    def loss(self, x, shard):
        return float((x - shard) @ (x - shard))

    def gradient(self, x, shard, out):
        out[:] = 2.0 * (x - shard)


@pytest.fixture(autouse=True)
def restore_signals(monkeypatch):
    monkeypatch.setattr(signals, "_unhandled", [])
    monkeypatch.setattr(exit_hooks._Process, "others_may_save", False)
    monkeypatch.delenv("LSB_INTERACTIVE", raising=False)
    before = {number: signal.getsignal(number) for number in (*signals.STOP_SIGNALS, signal.SIGINT)}
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


def train(number=None, **options):
    """Train on this rank alone, and send it a signal after the first round."""

    def send(round_, x):
        if number is not None and round_ == 1:
            signal.raise_signal(number)

    return goco_mpi.train(EXPERIMENT, comm=MPI.COMM_SELF, callback=send, **options)


@pytest.mark.parametrize("number", signals.STOP_SIGNALS)
def test_no_call_trains_after_a_signal(number, tmp_path, capsys):
    assert train(number, out=tmp_path / "first").status == 5
    calls = [
        lambda: train(out=tmp_path / "second", resume=True),
        lambda: train(out=tmp_path / "first", force=True),
        lambda: goco_mpi.minimize(Distance(), np.zeros(2), shards=[np.ones(2)], comm=MPI.COMM_SELF),
        lambda: goco_mpi.Ridge(comm=MPI.COMM_SELF).fit(np.eye(3), np.ones(3)),
        lambda: goco_mpi.partial_mean(np.zeros(2), comm=MPI.COMM_SELF).__enter__(),
    ]
    for call in calls:
        with pytest.raises(SystemExit) as end:
            call()
        assert end.value.code == 128 + number
        assert capsys.readouterr().err.count(number.name) == 1
    assert not (tmp_path / "second").exists()


def test_the_stopped_run_resumes_in_the_same_process(tmp_path):
    train(signal.SIGUSR1, out=tmp_path / "run")
    assert train(out=str(tmp_path / "run"), resume=True).nit == 20
    assert train().nit == 20


def test_a_program_that_ignores_the_signal_goes_on():
    signal.signal(signal.SIGUSR1, signal.SIG_IGN)
    assert (train(signal.SIGUSR1).status, train().status) == (5, 0)


def test_a_session_with_a_prompt_goes_on(monkeypatch):
    monkeypatch.setattr(sys, "ps1", ">>> ", raising=False)
    assert (train(signal.SIGUSR1).status, train().status) == (5, 0)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("case", "code", "n_notices"), [("train", 143, 1), ("fit", 143, 1), ("saving", 143, 1), ("handler", 0, 0)]
)
def test_all_ranks_exit_after_a_signal_or_none(mpiexec, case, code, n_notices):
    command = [*mpiexec, "-n", "2", sys.executable, "-c", STUDY, case]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout.count("status 5")) == (code, 2), done.stderr
    assert done.stdout.count("went on") == (0 if code else 2)
    assert (done.stderr.count("received SIGTERM"), done.stderr.count("sys.exit")) == (n_notices, 0)


@pytest.mark.parametrize("handler", [signal.SIG_IGN, signal.default_int_handler], ids=["background", "foreground"])
def test_sigint_of_lsf_leaves_a_checkpoint(handler, tmp_path, monkeypatch):
    monkeypatch.setenv("LSB_JOBID", "7")
    signal.signal(signal.SIGINT, handler)
    assert train(signal.SIGINT, out=tmp_path / "run").status == 5
    assert list((tmp_path / "run.checkpoints").iterdir())
    assert signal.getsignal(signal.SIGINT) == handler
    with pytest.raises(SystemExit, match="130"):
        train()


def test_sigint_interrupts_outside_a_batch_job_of_lsf(monkeypatch):
    signal.signal(signal.SIGINT, signal.default_int_handler)
    monkeypatch.setenv("LSB_JOBID", "7")
    monkeypatch.setenv("LSB_INTERACTIVE", "Y")
    for name in ("LSB_JOBID", "LSB_INTERACTIVE"):
        with pytest.raises(KeyboardInterrupt):
            train(signal.SIGINT)
        monkeypatch.delenv(name)
