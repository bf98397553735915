"""The time that goco simulate --time and goco plan take for 1,024 ranks."""

import time
from collections.abc import Iterator
from typing import Any

import numpy as np

from benchmarks.measuring import Row, Setup, figure
from goco_mpi.config.reading import parse_config
from goco_mpi.simulate.planning.candidates import Planner
from goco_mpi.simulate.simulated_seconds import simulate_in_time

N_RANKS = 1024
MAX_S = 60.0
EXPERIMENT: dict[str, Any] = {
    "data": {"source": "synthetic_classification", "synthetic": {"n_samples": 100_000, "n_features": 20}},
    "model": {"kind": "softmax", "search": False, "refit": False, "scaled_penalty": False},
    "inject": {"kind": "slow", "ranks": [3, 500], "factor": 10.0},
}
EXACT: dict[str, Any] = {"method": {"kind": "lbfgs", "tolerance": 1e-7}}
GOSSIP: dict[str, Any] = {
    "method": {"kind": "goco", "preconditioned": False},
    "topology": {"kind": "random_regular", "degree": 6},
}


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the seconds of two simulations, and of the longest candidate of a plan."""
    for name, tables in (("lbfgs", EXACT), ("goco with 6 neighbours", GOSSIP)):
        begin = time.perf_counter()
        outcome = simulate_in_time(parse_config({**EXPERIMENT, **tables}), N_RANKS).outcome
        yield figure(f"{name}, {outcome.history[-1]['round']} rounds", [time.perf_counter() - begin], "s", MAX_S)
    begins: list[float] = []
    Planner(parse_config(EXPERIMENT | EXACT), N_RANKS, progress=lambda _: begins.append(time.perf_counter())).plan()
    longest_s = float(np.diff([*begins, time.perf_counter()]).max())
    yield figure(f"the longest of the {len(begins)} candidates of a plan", [longest_s], "s", MAX_S)
