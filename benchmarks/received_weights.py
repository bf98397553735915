"""Whether successes of gossip are as near the optimum as the same runs in lockstep, and whether calm runs succeed.

The runs are simulated in time, on unequal shards that differ in their targets. They are judged without the estimate of
the remaining error, as for an objective of one's own. The optimum is that of numpy's least squares.
"""

import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from benchmarks.measuring import Row, Setup
from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.record.result import Result, result_of
from goco_mpi.simulate.simulated_rounds import simulate_experiment
from goco_mpi.simulate.simulated_seconds import simulate_in_time

FACTOR, MARGIN = 3.0, 1e-3
"""A run is clearly further from the optimum above this multiple of the remaining error in lockstep, plus the margin."""
METHODS = ("goco", "goco", "goco", "dgd", "dgd", "push_pull", "push_sum", "qg_momentum", "choco")
N_ROWS = 800


class Trial(NamedTuple):
    """A run, with its remaining error and that in lockstep, both relative to the best constant."""

    tables: dict[str, Any]
    result: Result
    error: float
    lockstep_error: float

    @property
    def is_far(self) -> bool:
        """Whether the run is clearly further from the optimum than in lockstep."""
        return self.error > FACTOR * self.lockstep_error + MARGIN


def trial(seed: int, is_calm: bool, folder: Path, has_slow_rank: bool = False) -> Trial:
    """Draw a problem, and run it. Unless it ``is_calm``, up to three ranks pause or freeze."""
    rng = np.random.default_rng([seed, is_calm])
    n_ranks = int(rng.choice([3, 4, 6, 8]))
    tables = _experiment(rng, seed, n_ranks, folder / f"{seed}-{is_calm}.npz")
    return _run(tables, {} if is_calm else _trouble(rng, n_ranks, tables["rounds"], has_slow_rank), n_ranks)


def trial_with_copies(seed: int, folder: Path, **options: Any) -> Trial:
    """Run ``goco`` with freezes, a slow rank or both. The other ranks are connected, and hold all shards."""
    rng = np.random.default_rng([seed, 2])
    n_ranks = int(rng.choice([4, 6, 8, 16, 32]))
    tables = _experiment(rng, seed, n_ranks, folder / f"{seed}.npz")
    tables["method"] |= {"kind": "goco", **options}
    layout, kind = lay_out(parse_config(tables), n_ranks), rng.choice(["freezes", "slow", "both"])
    while True:
        inject = _trouble(rng, n_ranks, tables["rounds"], has_slow_rank=kind != "freezes")
        if kind == "slow":
            inject["freezes"] = []
        bad = {*inject.get("ranks", ()), *(freeze[0] for freeze in inject["freezes"])}
        good = sorted(set(range(n_ranks)) - bad)
        has_all_shards = layout.placement.held[good].any(axis=0).all()
        if has_all_shards and layout.topology.without(bad).reachable_from(good[0]) == set(good):
            return _run(tables, inject, n_ranks)


def _experiment(rng: np.random.Generator, seed: int, n_ranks: int, file: Path) -> dict[str, Any]:
    n_rounds = int(rng.choice([60, 150, 400]))
    features = rng.normal(size=(N_ROWS, 4))
    targets = features @ [1.0, -2.0, 3.0, 1.0] + 2.0 + rng.choice([1.0, 3.0]) * rng.normal(size=N_ROWS)
    np.savez(file, features=features, targets=targets)
    partition, n_shards = f"dirichlet:{rng.choice([0.05, 0.1, 0.5])}", n_ranks * int(rng.integers(1, 3))
    return {
        "seed": seed,
        "rounds": n_rounds,
        "data": {"source": str(file), "test_fraction": 0.0, "partition": partition, "shards": n_shards},
        "model": {"kind": "least_squares", "l2": 0.0, "scaled_penalty": False},
        "method": {
            "kind": str(rng.choice(METHODS)),
            "learning_rate_scale": float(rng.choice([0.15, 0.5])),
            "preconditioned": False,
        },
        "topology": {"kind": str(rng.choice(["ring", "exponential", "complete"]))},
        "simulate": {"gradient_s": 0.01},
    }


def _run(tables: dict[str, Any], inject: dict[str, Any], n_ranks: int) -> Trial:
    in_lockstep = simulate_experiment(parse_config(tables), n_ranks).params
    tables = tables | {"inject": inject}
    config = parse_config(tables)
    result = result_of(config, simulate_in_time(config, n_ranks, judged=False).outcome)
    with np.load(tables["data"]["source"]) as data:
        rows, targets = np.column_stack([data["features"], np.ones(N_ROWS)]), data["targets"]
    fitted = rows @ np.linalg.lstsq(rows, targets, rcond=None)[0]
    errors = (float(np.mean((rows @ params - fitted) ** 2) / fitted.var()) for params in (result.x, in_lockstep))
    return Trial(tables, result, *errors)


def _trouble(rng: np.random.Generator, n_ranks: int, n_rounds: int, has_slow_rank: bool) -> dict[str, Any]:
    freezes = []
    for rank in rng.permutation(n_ranks)[: rng.integers(1, min(n_ranks, 4))].tolist():
        first, length = int(rng.integers(n_rounds)), int(n_rounds ** rng.uniform(0.2, 1.0))
        freezes.append([rank, first] if rng.random() < 0.3 else [rank, first, first + length])
    slow = {"kind": "slow", "ranks": [int(rng.integers(n_ranks))], "factor": float(rng.choice([2, 10]))}
    return {"freezes": freezes} | (slow if has_slow_rank else {})


def measure(setup: Setup, first_seed: int = 4000) -> Iterator[Row]:
    """Yield the counts of each kind of run."""
    kinds: dict[str, tuple[int, Callable[..., Trial]]] = {
        "goco, all shards held": (150, trial_with_copies),
        "pauses and freezes": (300, partial(trial, is_calm=False)),
        "calm": (100, partial(trial, is_calm=True)),
        "also a slow rank": (60, partial(trial, is_calm=False, has_slow_rank=True)),
    }
    with tempfile.TemporaryDirectory() as folder:
        for kind, (n_runs, run) in kinds.items():
            trials = [run(seed, folder=Path(folder)) for seed in range(first_seed, first_seed + n_runs)]
            yield {
                "runs": f"{n_runs}: {kind}",
                "successes": str(sum(one.result.success for one in trials)),
                "of these, far": str(sum(one.result.success and one.is_far for one in trials)),
                "warnings": str(sum(not one.result.success for one in trials)),
                "of these, not far": str(sum(not (one.result.success or one.is_far) for one in trials)),
            }
