"""Start ranks many times, and freeze one now and then until they have ended."""

import contextlib
import json
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import numpy as np
from soak_budget import RUN_LIMIT_S, Budget, soak_parser

END_LIMIT_S = 20.0
FREEZE_S = 0.3
ENDED = "ended after a rank was killed"
FAILED = "needed all ranks"
TOO_EARLY = "ended before a rank was killed"
RUN_ENDED, BUDGET_SPENT = "run-ended", "budget-spent"
"""Names of the files by which the ranks and their starter inform each other."""

Train = Callable[[int, int, bool], None]
"""Called on each rank with a seed, a number of runs, and whether a rank is to be killed in the last one."""


def main(description: str, train: Train, runs_per_start: int, survives_kill: bool = True) -> None:
    """Start a program again and again, as its command line says; on its ranks call ``train``.

    Unless it ``survives_kill``, a killed rank must end the job with a message.
    """
    parser = soak_parser(description)
    parser.add_argument("--mpiexec", type=shlex.split, default=["mpiexec"])
    parser.add_argument("--kills", action="store_true", help="make one run per start, and kill a rank in it (ULFM)")
    parser.add_argument("--batch", type=int, help="train on the ranks of this job; used by the program itself")
    parser.add_argument("--started-by", help="marks the ranks that this program may freeze; used by itself")
    options = parser.parse_args()
    if options.batch:
        train(options.seed, options.batch, options.kills)
        return
    with Budget(options) as budget:
        while n_runs := min(1 if options.kills else runs_per_start, budget.n_left):
            began = time.monotonic()
            with tempfile.TemporaryDirectory() as folder:
                n_ranks = _start(budget, n_runs, options.mpiexec, options.kills, survives_kill, folder)
                n_ended = 1 if options.kills else _count_ended_runs(folder)
            seconds = time.monotonic() - began
            print(f"seed {budget.next_seed}, {n_ranks} ranks: {n_ended} runs in {seconds:.1f} s", flush=True)
            if not n_ended:
                sys.exit(f"seed {budget.next_seed}: the ranks have made no run")
            budget.n_runs += n_ended


def runs(comm, n_runs: int) -> Iterator[int]:
    """Yield the numbers of this start's runs on each rank, until the budget is spent. Each run has its own limit."""
    folder = Path(os.environ["GOCO_SOAK_FOLDER"])
    for run in range(n_runs):
        yield run
        is_spent = any(comm.allgather((folder / BUDGET_SPENT).exists()))
        (folder / f"{RUN_ENDED}-{run}").touch()
        if is_spent:
            return


def _count_ended_runs(folder: str) -> int:
    return len(list(Path(folder).glob(f"{RUN_ENDED}-*")))


def end_after_kill(is_killed: bool, checksums: dict[int, int]) -> None:
    """Print this rank's checksum of each round, and exit. Collective calls fail after a rank has been killed.

    For ranks that are still in their last meeting this exit is one more failure, which must not spoil their result.
    """
    os.write(1, f"{TOO_EARLY if is_killed else ENDED} {json.dumps(checksums)}\n".encode())
    os._exit(0)


def check_same_bits(checksums_of_ranks: Iterable[dict[int, int]]) -> None:
    """Check that all ranks that have a checksum of a round have the same one."""
    found: dict[int, int] = {}
    for checksums in checksums_of_ranks:
        for round_, checksum in checksums.items():
            assert found.setdefault(round_, checksum) == checksum, f"ranks differ in round {round_}"
    assert found, "no rank has finished a round"


def _start(budget: Budget, n_runs: int, mpiexec: list[str], kills: bool, survives_kill: bool, folder: str) -> int:
    """Start the ranks with a folder for temporary files, and freeze one now and then; return their number."""
    seed = budget.next_seed
    rng = np.random.default_rng(seed)
    n_ranks, marker = int(rng.integers(2, 17)), f"--started-by={os.getpid()}"
    start = f"--seed={seed} --runs={n_runs}, {n_ranks} ranks"
    fault_tolerance = ["--with-ft", "ulfm"] if kills else []
    program = [
        sys.executable,
        sys.argv[0],
        f"--seed={seed}",
        marker,
        f"--batch={n_runs}",
        *(["--kills"] if kills else []),
    ]
    output = subprocess.PIPE if kills else None
    process = subprocess.Popen(
        [*mpiexec, *fault_tolerance, "-n", str(n_ranks), *program],
        text=True,
        stdout=output,
        stderr=None if survives_kill else output,
        env=os.environ | {"GOCO_SOAK_FOLDER": folder},
    )
    n_ended, end = 0, time.monotonic() + RUN_LIMIT_S
    try:
        while process.poll() is None:
            if (count := _count_ended_runs(folder)) > n_ended:
                n_ended, end = count, time.monotonic() + RUN_LIMIT_S
            if time.monotonic() > end:
                sys.exit(f"{start}: no progress for {RUN_LIMIT_S:g} s after {n_ended} runs")
            if budget.is_late:
                Path(folder, BUDGET_SPENT).touch()
            time.sleep(float(rng.uniform(0.0, 0.5)))
            ranks = [pid for pid in _ranks_of(marker) if pid != process.pid]
            if len(ranks) >= n_ranks:
                _freeze(int(rng.choice(ranks)), float(rng.uniform(0.0, FREEZE_S)))
    finally:
        process.terminate()
        try:
            printed, errors = process.communicate(timeout=END_LIMIT_S)
        except subprocess.TimeoutExpired:  # the launcher itself hangs
            for pid in _ranks_of(marker):  # they would keep its output open
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            process.kill()
            print(process.communicate(timeout=END_LIMIT_S)[1] or "", file=sys.stderr)
            sys.exit(f"{start}: the job hung after {n_ended} runs, and did not end within {END_LIMIT_S:g} s of SIGTERM")
    if kills and not survives_kill:
        if not process.returncode or FAILED not in errors or "Traceback" in errors:
            sys.exit(f"{start}: exit code {process.returncode} after a failure, and:\n{errors}")
        return n_ranks
    if kills and printed.count(ENDED) != n_ranks - 1:
        sys.exit(f"{start}: {printed.count(ENDED)} of {n_ranks - 1} ranks ended well after a failure")
    if kills:
        check_same_bits(json.loads(line.partition(ENDED)[2]) for line in printed.splitlines() if ENDED in line)
    if TOO_EARLY in (printed or ""):
        print("no rank was killed, as the run ended before", flush=True)
    if process.returncode and not kills:
        sys.exit(f"{start}: exit code {process.returncode}")
    return n_ranks


def _freeze(pid: int, seconds: float) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGSTOP)
        try:
            time.sleep(seconds)
        finally:
            os.kill(pid, signal.SIGCONT)


def _ranks_of(marker: str) -> list[int]:
    """Return the process numbers of the ranks."""
    found = []
    for command in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            if marker in command.read_text().split("\0"):
                found.append(int(command.parent.name))
    return found
