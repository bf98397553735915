"""Histories of two jobs on one directory, with kills, signals, suspensions and requeues: make soak SOAK=histories.

The jobs are runs or fits on two ranks. The second is the same as the first, or has another penalty or other rows. Each
start is on one of two emulated nodes, whose jobs cannot see each other's processes. Runs make a fixed number of
gradient steps, far from the optimum, so that any state of the other job would show in the result. Numpy is the oracle.

In the end the result of every job that finished must be on the disk, no other result may be there, and no job may have
been refused as a second one unless another one was alive.
"""

import contextlib
import json
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

import numpy as np
from soak_budget import Budget, soak_parser

ROUNDS, RATE, TIME_LIMIT_S = 60, 0.01, 180.0
JOBS = {"first": (0, 0.1), "other penalty": (0, 1.0), "other rows": (1, 0.1)}
"""The seed of the rows, and the penalty."""


def rows(seed):
    rng = np.random.default_rng(seed)
    x = rng.normal(size=(200, 4)) * [1.0, 2.0, 0.5, 3.0]
    return x, np.exp(x @ rng.normal(size=4) / 4.0) + rng.random(200)


def expected(kind, name):
    (x, y), l2, params = rows(JOBS[name][0]), JOBS[name][1], np.zeros(4)
    for _ in range(ROUNDS if kind == "run" else 20_000):
        mean = x @ params if kind == "run" else np.exp(x @ params)
        params -= RATE * (x.T @ (mean - y) / len(y) + l2 * params)
    return params


def work(kind, name, node, out):
    """Be a rank of a job, and print its result if it has finished."""
    from msgspec.structs import replace

    import goco_mpi
    from goco_mpi.record import claim

    Path(f"{os.environ['PIDS']}.{os.getpid()}").touch()
    this_process, (seed, l2) = claim._this_process, JOBS[name]
    claim._this_process = lambda *given: replace(this_process(*given), host=node, machine=node)
    if kind == "run":
        experiment = {
            "rounds": ROUNDS,
            "data": {"source": f"rows{seed}.npz", "test_fraction": 0.0, "intercept": False},
            "model": {"kind": "least_squares", "l2": l2, "scaled_penalty": False},
            "method": {"kind": "allreduce", "learning_rate": RATE},
            "checkpoint": {"every": 7},
        }
        result = goco_mpi.train(experiment, out=out, resume=True, callback=lambda *_: time.sleep(0.07))
        params = result.x if result.success else None
    else:
        from goco_mpi.estimators.fit_run import FitRun

        observe = FitRun.observe
        FitRun.observe = lambda *given: (time.sleep(0.5), observe(*given))[1]
        params = goco_mpi.PoissonRegressor(alpha=l2, fit_intercept=False, out=out).fit(*rows(seed)).coef_
    if params is not None:
        os.write(1, f"\nRESULT {json.dumps(params.tolist())}\n".encode())


class Job:
    def __init__(self, mpiexec, folder, kind, name, node, others):
        self.name, self.pids = name, folder / f"job{len(others)}"
        self.had_company = False
        for other in (one for one in others if one.is_alive()):
            self.had_company = other.had_company = True
        command = [*mpiexec, "-n", "2", sys.executable, __file__, "--work", kind, name, node, "out"]
        variables = os.environ | {"PIDS": str(self.pids), "OMP_NUM_THREADS": "1"}
        with self.pids.open("w") as log:
            self.process = subprocess.Popen(
                command, cwd=folder, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self.is_killed = self.was_signalled = False

    def is_alive(self):
        return self.process.poll() is None and not self.is_killed

    def ranks(self):
        return sorted(int(path.suffix[1:]) for path in self.pids.parent.glob(f"{self.pids.name}.*"))

    def wait_for_ranks(self):
        end_s = time.monotonic() + TIME_LIMIT_S
        while len(self.ranks()) < 2 and self.process.poll() is None:
            if time.monotonic() > end_s:
                self.process.terminate()
                raise subprocess.TimeoutExpired(self.process.args, TIME_LIMIT_S)
            time.sleep(0.05)

    def send(self, number, ranks=slice(None)):
        for pid in self.ranks()[ranks] if self.process.poll() is None else ():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
        self.is_killed |= number == signal.SIGKILL
        self.was_signalled |= number not in (signal.SIGSTOP, signal.SIGCONT)


def history(seed, mpiexec):
    """Go through one history; return the events in it, or raise an AssertionError."""
    rng, events, jobs = np.random.default_rng(seed), Counter(), []
    kind, names = "run" if seed % 3 else "fit", ["first", str(rng.choice(list(JOBS)))]
    with tempfile.TemporaryDirectory(prefix="goco-histories-") as directory, contextlib.ExitStack() as at_end:
        folder = Path(directory)
        for number in (0, 1):
            np.savez(folder / f"rows{number}.npz", **dict(zip(("features", "targets"), rows(number), strict=True)))

        def start(name):
            jobs.append(job := Job(mpiexec, folder, kind, name, f"node{rng.integers(2)}", jobs))
            at_end.callback(job.send, signal.SIGKILL)
            return job

        latest = [start(names[0]), start(names[1]) if rng.random() < 0.3 else None]
        for _ in range(rng.integers(2, 5)):
            which = int(rng.integers(2))
            for job in filter(None, latest):
                job.wait_for_ranks()
            time.sleep(rng.uniform(0.0, 4.0))
            if (job := latest[which]) is None or not job.is_alive():
                latest[which] = start(names[which])
                continue
            event = str(rng.choice(["kill", "kill of one rank", "signal", "suspension"]))
            events[event] += 1
            if event == "suspension":
                job.send(signal.SIGSTOP)
                rival = start(names[1 - which])
                with contextlib.suppress(subprocess.TimeoutExpired):
                    rival.process.wait(rng.uniform(8.0, 25.0))
                job.send(signal.SIGCONT)
                continue
            number = rng.choice([signal.SIGTERM, signal.SIGUSR1]) if event == "signal" else signal.SIGKILL
            rank = int(rng.integers(2))
            job.send(number, slice(None) if event == "kill" else slice(rank, rank + 1))
            if event == "signal":
                job.process.wait(TIME_LIMIT_S)
            latest[which] = start(names[which])
        for job in jobs:
            job.process.wait(TIME_LIMIT_S)
        for name in names:
            start(name).process.wait(TIME_LIMIT_S)
        try:
            return events + check(kind, folder, jobs)
        except AssertionError as error:
            logs = "".join(f"\n--- {job.name}: {job.process.returncode}\n{job.pids.read_text()}" for job in jobs)
            raise AssertionError(f"history {seed}, {kind}: {error}{logs}") from None


def check(kind, folder, jobs):
    from goco_mpi import load_model

    def is_of(name, params):
        return np.allclose(params, expected(kind, name), rtol=0.0, atol=1e-12 if kind == "run" else 1e-5)

    def has_finished(path):
        return kind == "fit" or json.loads((path / "run.json").read_text())["result"]["stopped_by"] == "rounds"

    events, names = Counter(starts=len(jobs)), {job.name for job in jobs}
    saved = list(folder.glob("out.saved-*"))
    stored = [np.ravel(load_model(path).coef_) for path in [folder / "out", *filter(has_finished, saved)]]
    assert all(any(is_of(name, params) for name in names) for params in stored), "a stored result is mixed"
    n_finished = 0
    for job in jobs:
        log = job.pids.read_text()
        results = [json.loads(line[7:]) for line in log.splitlines() if line.startswith("RESULT ")]
        is_displaced, is_second = "taken by another job" in log, "is in use by" in log
        is_other = any(text in log for text in ("another experiment", "must have the same data", "has another fit"))
        assert all(is_of(job.name, params) for params in results), "a job has got a wrong result"
        if results or (is_displaced and not job.was_signalled):
            assert any(is_of(job.name, params) for params in stored), "a result is lost"
        assert job.had_company or not is_second, "a job is blocked by an ended one"
        assert len(names) > 1 or not is_other, "a job is refused its own directory"
        assert results or is_displaced or is_second or is_other or job.was_signalled, "a job has failed"
        events.update({"refused as second": is_second, "refused as other": is_other, "displaced": is_displaced})
        n_finished += bool(results) and job in jobs[-2:]
    assert n_finished, "no job can finish"
    return events


def main():
    parser = soak_parser(__doc__)
    parser.add_argument("--parallel", type=int, default=3, help="histories at once; they mostly sleep")
    parser.add_argument("--mpiexec", type=shlex.split, default=["mpiexec"])
    parser.add_argument("--work", nargs=4, help="be a rank of a job; used by the program itself")
    options = parser.parse_args()
    if options.work:
        return work(*options.work)

    def attempt(seed):
        try:
            return history(seed, options.mpiexec)
        except (AssertionError, subprocess.TimeoutExpired) as error:
            print(f"FAILED seed {seed}: {error}", flush=True)
            return Counter(failed=1)

    with Budget(options) as budget:
        events = sum(budget.in_threads(attempt, options.parallel), Counter())
    print(f"{budget.n_runs} histories, {events['failed']} failed: {dict(events)}")
    return sys.exit(bool(events["failed"]))


if __name__ == "__main__":
    main()
