"""Start jobs of ``freezing_rank.py``, and compare their models with that of scikit-learn."""

import contextlib
import functools
import json
import os
import re
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import numpy as np

from goco_mpi.record import fit_directory

HOST, LIMIT_S, HANG_S = socket.gethostname(), 3, 90
EXPERIMENT = """
data = {{source = "rows.csv", target = "y", test_fraction = {test_fraction}, intercept = false}}
model.kind = "logistic"
model.l2 = 0.00125
model.scaled_penalty = false
"""
COMMANDS = {
    "lbfgs": "",
    "goco": 'rounds = 400\nmethod = {kind = "goco", preconditioned = true}\ninject = {kind = "delays", work_s = 0.002}',
    "goco_exact": 'method = {kind = "goco_exact"}',
}
"""The further keys of the entries that call ``goco run``."""
ERRORS = {"goco": 0.1, "means": 0.1, "torch": 0.1, "torch_goco": 0.1}
"""Distance from the optimum of the entries that are not exact."""


@functools.cache
def table():
    rng = np.random.default_rng(0)
    x = rng.standard_normal((800, 5)).round(3)
    return x, x @ [1.0, -1.0, 0.5, 0.0, -0.5] + rng.logistic(size=800) > 0


@functools.cache
def optimum():
    from sklearn.linear_model import LogisticRegression

    return LogisticRegression(fit_intercept=False, solver="newton-cholesky", tol=1e-12).fit(*table()).coef_[0]


class Job:
    """A running job. As a context manager it leaves no process behind."""

    def __init__(self, mpiexec, directory, entry, *freeze, n_ranks=4, keys="", limit_s=LIMIT_S, test_fraction=0.0):
        self.directory, self.entry = directory, entry
        directory.mkdir(exist_ok=True)
        np.savetxt(directory / "rows.csv", np.column_stack(table()), "%g", ",", header="a,b,c,d,e,y", comments="")
        experiment = EXPERIMENT.format(test_fraction=test_fraction)
        (directory / "experiment.toml").write_text(f"{experiment}{COMMANDS.get(entry, '')}\n{keys}")
        program = [Path(__file__).with_name("freezing_rank.py"), "command" if entry in COMMANDS else entry, *freeze]
        with (directory / "log").open("w") as log:
            self.process = subprocess.Popen(
                [*mpiexec, "-n", str(n_ranks), sys.executable, *map(str, program if freeze else ["-c", entry])],
                cwd=directory,
                env=os.environ | {"GOCO_SHUTDOWN_S": str(limit_s or ""), "OMP_NUM_THREADS": "1"},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def __enter__(self):
        return self

    def __exit__(self, *error):
        if self.process.poll() is None:
            self.signal(signal.SIGKILL, family_of(self.process.pid))
            self.process.wait()

    @property
    def log(self):
        return (self.directory / "log").read_text()

    @property
    def result(self):
        return json.loads((self.directory / "out" / "run.json").read_text())["result"]

    @property
    def has_model(self):
        """Whether a model is complete. A run moves its files at once; a fit lists its ranks after its last file."""
        out = self.directory / "out"
        if (out / "model.npz").exists():
            return bool(fit_directory.read(out).ranks)
        return (out / "params.npy").exists()

    @property
    def frozen(self):
        return [int(file.name.partition("-")[2]) for file in self.directory.glob("frozen-*")]

    @property
    def ranks(self):
        return [pid for pid in family_of(self.process.pid) if family_of(pid) == [pid]]

    def signal(self, number, pids):
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def wake(self):
        """Wait until a rank is frozen, and let it go on. An earlier signal would have no effect."""
        self.wait_until(lambda: self.frozen and all(map(is_stopped, self.frozen)))
        self.signal(signal.SIGCONT, self.frozen)

    def wait_until(self, condition):
        end_s = time.monotonic() + HANG_S
        while True:
            has_ended = self.process.poll() is not None
            if condition():
                return
            assert not has_ended, self.log
            assert time.monotonic() < end_s, f"the job has hung for {HANG_S} s\n{self.log}"
            time.sleep(0.05)

    def wait(self):
        """Return the exit code."""
        with self:
            self.wait_until(lambda: self.process.poll() is not None)
        assert "Traceback" not in self.log, self.log
        return self.process.returncode

    def model(self):
        from goco_mpi import load_model

        out = self.directory / "out"
        return load_model(out).coef_[0] if out.exists() else np.load(self.directory / "model.npy")

    def check_model(self):
        assert np.abs(self.model() - optimum()).max() < ERRORS.get(self.entry, 1e-3), self.log

    def check_end_without(self, rank):
        assert self.wait() == (0 if self.entry in COMMANDS else 75), self.log
        assert f"the job ends without rank {rank} on {HOST}," in self.log, self.log
        self.check_model()


class HostJob(Job):
    """A job in which the host of a rank gets a fault of ``host_faults.py``."""

    def __init__(self, mpiexec, directory, entry, hosts, fault, rank, *moment, keys="checkpoint.every = 2", **options):
        self.host, self.fault = f"node-{hosts[rank]}", fault
        launcher = ["env", f"HOSTS={hosts}", f"FAULT={fault}", *mpiexec]
        super().__init__(launcher, directory, entry, rank, *moment, n_ranks=len(hosts), keys=keys, **options)

    def check(self):
        """Check the end and the results. A rank that no longer needs its mount may end as usual."""
        code = self.wait()
        assert self.frozen, self.log
        is_excluded = "the job ends without" in self.log
        assert is_excluded or self.fault in ("hung", "failing"), self.log
        assert code == (75 if is_excluded and self.entry not in COMMANDS else 0), self.log
        blame = [line for line in self.log.splitlines() if line.startswith("goco:")]
        blame += [file.read_text() for file in self.directory.glob("*.ended")]
        assert set(re.findall(r"node-\w", " ".join(blame))) <= {self.host}, self.log
        self.check_model()
        assert not list(self.directory.glob("*.saved-*")), self.log
        if self.entry == "two_fits":
            first, second = (np.load(self.directory / out / "model.npz")["table"] for out in ("first", "out"))
            np.testing.assert_array_equal(first, second)
        elif self.entry == "means":
            assert (self.directory / "loop" / "loop.json").exists(), self.log
        elif "fit" not in self.entry:
            assert "provisional" not in self.result, self.log


def is_stopped(pid):
    return "(stopped)" in Path(f"/proc/{pid}/status").read_text()


def family_of(pid):
    """Return a process and all that it has started, the youngest first."""
    children = []
    with contextlib.suppress(OSError):
        for file in Path(f"/proc/{pid}/task").glob("*/children"):
            children += map(int, file.read_text().split())
    return [*(one for child in children for one in family_of(child)), pid]
