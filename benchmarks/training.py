"""Seconds until the last undisturbed rank is within 1e-3 / 1e-6 of the optimum, for each method.

Eight ranks stand for eight nodes. They share the cores of this machine, so that each gradient sleeps until it has
lasted `COPY_S` for every copy of the data that it goes through; a Hessian lasts longer in proportion. The gap of a rank
is [F(x) - F*] / [F(0) - F*] at its own parameters. Time runs from the call of `goco_mpi.train`, without the reading of
the data: all other set-up counts.
"""

from __future__ import annotations

import math
import os
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

import goco_mpi
from benchmarks.freezing import Freeze
from benchmarks.measuring import Row, Setup
from goco_mpi.data.problem import PooledProblem, load_problem
from goco_mpi.linear.remaining_error import solving
from goco_mpi.pieces.sums import in_one_piece

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

Array = NDArray[np.float64]
Tables = dict[str, Any]

ONE_COPY: Tables = {"method": {"kind": "lbfgs"}, "placement": {"replication": 1}}
RIVALS = {"allreduce, same preconditioner": 0, "gradient coding, same preconditioner": 1}
"""Methods that `benchmarks.allreduce_lbfgs` runs, with the number of late ranks for which they do not wait."""
METHODS: dict[str, tuple[int, Tables]] = {
    "lbfgs (the default)": (1, {"method": {"kind": "lbfgs"}}),
    "allreduce, same preconditioner": (1, ONE_COPY),
    "gradient coding, same preconditioner": (2, ONE_COPY),
    "allreduce, L-BFGS": (1, {"method": {"kind": "allreduce", "solver": "lbfgs"}}),
    "gradient_coding": (2, {"method": {"kind": "gradient_coding"}, "placement": {"kind": "cyclic"}}),
    "goco": (2, {"method": {"kind": "goco"}}),
    "push_pull": (2, {"method": {"kind": "push_pull"}}),
}
"""For each method the copies of the data that its gradients go through, and its tables of the experiment file."""

SHARDS = 56
"""Seven for each of 8 ranks, as `lbfgs` has by default. The synthetic data depend on this number."""
LEAST_SQUARES: Tables = {
    "data": {
        "source": "synthetic_regression",
        "shards": SHARDS,
        "partition": "in_order",
        "test_fraction": 0.0,
        "intercept": False,
        "synthetic": {"n_samples": 20_000, "n_features": 500, "condition_number": 100.0, "heterogeneity": 0.1},
    },
    "model": {"kind": "least_squares", "l2": 0.0},
}
A9A: Tables = {
    "data": {"shards": SHARDS, "partition": "in_order", "test_fraction": 0.0, "intercept": False},
    "model": {"kind": "logistic", "l2": 1e-4},
}

SLOWER, FROZEN, RANDOM = "one 10x slower", "one frozen for 3 s", "each gradient 10x, p = 0.3"
SITUATIONS = ("no slow rank", SLOWER, FROZEN, RANDOM)
DISTURBED = 3
"""The rank that is slower or frozen."""
TARGETS = (1e-3, 1e-6)
COPY_S = 0.05
"""Long enough for eight ranks to share two cores."""
LIMIT_S = 40.0
"""Longest time of the rounds; a target that is not reached by then is shown as -."""
ROUNDS = 10**6
"""More than any method gets through in that time."""
FAST = ("lbfgs (the default)", *RIVALS)
"""Methods that are measured as often as asked for. The others take long, and are measured once."""
NEAR = 1e-5
"""Relative distance to the optimum. A run ends when all ranks are this near, which is beyond the last target."""


def measure(setup: Setup) -> Iterator[Row]:
    """Yield a row for each problem and method; "first round" is the time until its end with no slow rank."""
    problems = {"least squares": LEAST_SQUARES}
    if setup.a9a is not None:
        problems["a9a"] = {**A9A, "data": {**A9A["data"], "source": str(setup.a9a)}}
    else:
        print("a9a is left out. To include it, pass its file with --a9a PATH.\n")
    for name, tables in problems.items():
        gaps = Gaps(load_problem(goco_mpi.parse_config(tables)))
        for method in METHODS:
            row = {"problem": name, "method": method}
            for situation in SITUATIONS:
                options = experiment(tables, method, situation)
                repeats = [
                    seconds(setup, gaps, options, situation, RIVALS.get(method))
                    for _ in range(setup.repeats if method in FAST else 1)
                ]
                first, *reached = (median(column) for column in zip(*repeats, strict=True))
                row.setdefault("first round", f"{first:.2f}")
                row[situation] = " / ".join(f"{s:.2f}" if math.isfinite(s) else "-" for s in reached)
            yield row


def experiment(problem: Tables, method: str, situation: str) -> Tables:
    """Return the experiment of a method on a problem."""
    copies, tables = METHODS[method]
    work_s = copies * COPY_S
    stragglers: Tables = {"kind": "slow", "work_s": work_s}
    if situation == SLOWER:
        stragglers |= {"ranks": [DISTURBED], "factor": 10.0}
    if situation == RANDOM:
        stragglers = {
            "kind": "delays",
            "work_s": work_s,
            "probability": 0.3,
            "delay_s": 9 * work_s,
            "distribution": "constant",
        }
    return {
        **problem,
        **tables,
        "rounds": ROUNDS,
        "inject": stragglers,
        "stop": {"time_limit_s": LIMIT_S},
        "record": {"every": ROUNDS},
    }


def seconds(setup: Setup, gaps: Gaps, options: Tables, situation: str, n_skipped: int | None) -> list[float]:
    """Train once and return when the last undisturbed rank ended its first round and reached each target.

    Seconds; infinite if it did not reach a target. ``n_skipped`` is the value in `RIVALS`, None for methods of goco.
    """
    freeze = situation == FROZEN and not n_skipped  # those that skip a late rank are not delayed by it
    with tempfile.TemporaryDirectory(prefix="goco-training-") as folder:
        np.save(Path(folder, "optimum.npy"), gaps.optimum)
        setup.call(train, options=options, folder=folder, freeze=freeze, n_skipped=n_skipped)
        reached = []
        for rank in range(setup.n_ranks):
            if rank != DISTURBED or situation not in (SLOWER, FROZEN):
                with np.load(Path(folder, f"{rank}.npz")) as path:
                    times, found = path["times"], gaps(path["points"])
                reached.append([min(times[found <= target], default=math.inf) for target in (math.inf, *TARGETS)])
    return [float(max(column)) for column in zip(*reached, strict=True)]


class Gaps:
    """The relative gap [F(x) - F*] / [F(0) - F*] of a problem."""

    def __init__(self, problem: PooledProblem) -> None:
        self._problem = problem
        self.optimum = in_one_piece(solving(problem.whole(), np.zeros(problem.objective.n_params))).params
        self._least, self._start = self._losses(np.stack([self.optimum, np.zeros_like(self.optimum)]))

    def __call__(self, points: Array) -> Array:
        """Return the gap at each point."""
        return np.asarray((self._losses(points) - self._least) / (self._start - self._least))

    def _losses(self, points: Array) -> Array:
        """Return F at each point; all in one product, which is far quicker than one by one."""
        outputs = self._problem.train.features @ points.T
        targets = self._problem.train.targets[:, None]
        objective = self._problem.objective
        losses = 0.5 * (outputs - targets) ** 2 if objective.quadratic else np.logaddexp(0.0, -targets * outputs)
        return np.asarray(losses.mean(axis=0) + 0.5 * (points**2) @ objective.strengths)


def train(session: Session, options: Tables, folder: str, freeze: bool, n_skipped: int | None) -> None:
    """Train on all ranks and write each rank's points with their times into ``folder``."""
    from benchmarks import allreduce_lbfgs  # it loads MPI

    optimum = np.load(Path(folder, "optimum.npy"))
    near = NEAR * float(np.linalg.norm(optimum))
    times: list[float] = []
    points: list[Array] = []
    all_near: Any = None  # a barrier that every rank enters near the optimum
    pids = session.comm.allgather(os.getpid())

    def after_round(round_: int, x: Array) -> None:
        nonlocal all_near
        times.append(time.perf_counter())
        points.append(x.copy())
        if freeze and session.rank == 0:
            frozen.start()
        if all_near is None and np.linalg.norm(x - optimum) <= near:
            all_near = session.comm.Ibarrier()
        if all_near is not None and all_near.Test():
            raise StopIteration

    with Freeze(pids[DISTURBED], 2 * COPY_S, 3.0) as frozen:
        goco_mpi.train({**options, "rounds": 1})  # imports and caches
        session.barrier()
        start = time.perf_counter()
        if n_skipped is not None:
            start += max(session.comm.allgather(allreduce_lbfgs.train(options, after_round, n_skipped)))
        else:
            start += max(rank["load_s"] for rank in goco_mpi.train(options, callback=after_round).ranks)
    np.savez(Path(folder, f"{session.rank}.npz"), times=np.array(times) - start, points=np.array(points))
    if all_near is None:
        all_near = session.comm.Ibarrier()
    all_near.Wait()
