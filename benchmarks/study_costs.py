"""The overhead of what a study calls: rounds beside their bare arithmetic, and commands at ten times the size.

All figures are ratios of processor times, without imports. The real round has two ranks.
"""

import contextlib
import io
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

import goco_mpi
from benchmarks.measuring import Row, Setup, figure
from benchmarks.round_seconds import HalfSquare

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

REPEATS = 3
N_PARAMS, N_ROUNDS, ROWS_PER_RANK, LEARNING_RATE = 10, 5000, 100, 0.05
EXPERIMENT = """
model.kind = "least_squares"
method.kind = "goco"
data = {{ source = "synthetic_regression", synthetic = {{ n_samples = {n_rows}, n_features = 10 }} }}
"""


def measure(setup: Setup) -> Iterator[Row]:
    """Yield a row for each ratio."""
    ratios = replace(setup, n_ranks=2).call(real_rounds, repeats=setup.repeats)
    yield figure("real round / Sendrecv and an average", ratios, at_most=12.0)
    ratios = _ratios(_rounds_in_numpy, partial(_simulate, 8, N_ROUNDS, preconditioned=False), setup.repeats)
    yield figure("rounds per second on 8 ranks, simulate / numpy", ratios, at_least=0.5)
    sizes: dict[str, tuple[Callable[[int], object], int]] = {
        "simulate, rounds": (lambda n_rounds: _simulate(8, n_rounds, preconditioned=False), 2000),
        "simulate, ranks": (lambda n_ranks: _simulate(n_ranks, 50, preconditioned=False), 100),
        "simulate with the preconditioner, ranks": (lambda n_ranks: _simulate(n_ranks, 10, preconditioned=True), 100),
        "history, rows": (lambda n_rows: _simulate(8, 100, preconditioned=False, n_rows=n_rows, every=1), 10_000),
        "plan, ranks": (partial(_command, "plan {file} --ranks {size}"), 6),
        "jobscript, nodes": (partial(_command, "jobscript slurm {file} --nodes {size}"), 100),
    }
    for name, (call, size) in sizes.items():
        ratios = _ratios(partial(call, 10 * size), partial(call, size), setup.repeats)
        yield figure(f"{name}: {10 * size} / {size}", ratios, at_most=15.0)


def _seconds(call: Callable[[], object]) -> float:
    began_s = time.process_time()
    call()
    return time.process_time() - began_s


def _ratios(first: Callable[[], object], second: Callable[[], object], repeats: int) -> list[float]:
    second()  # which has the imports
    return [_seconds(first) / _seconds(second) for _ in range(repeats)]


def real_rounds(session: Session, repeats: int) -> list[float]:
    """Return the time of GOCO's rounds over that of bare ones, for each repeat. The gradient is a copy."""
    comm = session.comm.plain

    def of_goco() -> None:
        tables: dict[str, Any] = {"rounds": N_ROUNDS, "record": {"every": N_ROUNDS}}
        method = {"learning_rate": LEARNING_RATE / N_ROUNDS}
        goco_mpi.minimize(HalfSquare(), np.ones(N_PARAMS), shards=range(2), method=method, **tables)

    def bare() -> None:
        own, other = np.ones(N_PARAMS), np.empty(N_PARAMS)
        comm.Barrier()
        for _ in range(N_ROUNDS):
            own -= LEARNING_RATE / N_ROUNDS * own
            comm.Sendrecv(own, 1 - comm.rank, recvbuf=other, source=1 - comm.rank)
            own = (own + other) / 2.0

    of_goco()
    return _ratios(of_goco, bare, repeats)


def _simulate(n_ranks: int, n_rounds: int, *, preconditioned: bool, n_rows: int = 0, every: int = 20) -> None:
    synthetic = {"n_samples": n_rows or ROWS_PER_RANK * n_ranks, "n_features": N_PARAMS}
    tables = {
        "rounds": n_rounds,
        "data": {"source": "synthetic_regression", "synthetic": synthetic},
        "model": {"kind": "least_squares"},
        "method": {"kind": "goco", "preconditioned": preconditioned},
        "record": {"every": every},
    }
    goco_mpi.simulate(tables, n_ranks)


def _rounds_in_numpy() -> None:
    """Take the same rounds on 8 ranks with two replicas of their rows, and note every twentieth loss."""
    rng = np.random.default_rng(0)
    features = rng.standard_normal((8, 2 * ROWS_PER_RANK, N_PARAMS))
    targets, params = rng.standard_normal((8, 2 * ROWS_PER_RANK, 1)), np.zeros((8, N_PARAMS))
    mixing, losses = np.full((8, 8), 1.0 / 8.0), []
    for round_ in range(N_ROUNDS):
        gradients = features.mT @ (features @ params[:, :, None] - targets) / (2 * ROWS_PER_RANK)
        params = mixing @ (params - LEARNING_RATE * gradients[:, :, 0])
        if round_ % 20 == 0:
            losses.append(np.mean((features @ params.mean(axis=0) - targets[:, :, 0]) ** 2))


def _command(words: str, size: int) -> None:
    """Run a command of goco for an experiment with the rows of ``size`` ranks."""
    from goco_mpi.cli.main import main

    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder), contextlib.redirect_stdout(io.StringIO()):
        Path(file := "study.toml").write_text(EXPERIMENT.format(n_rows=ROWS_PER_RANK * size))
        if code := main(words.format(file=file, size=size).split()):
            raise goco_mpi.RunError(f"goco {words} failed with exit code {code}.")
