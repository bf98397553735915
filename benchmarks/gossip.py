"""Preconditioned GOCO on a9a (--a9a FILE), against exact sums: on real ranks, and in simulated time."""

import math
import statistics
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from benchmarks.measuring import Row, Setup, figure
from goco_mpi.config.reading import parse_config

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

Tables = dict[str, Any]

GAP = 1e-3
WORK_S, PADDED_S = 0.02, 0.08
"""Time of a gradient on one copy of a rank's rows: simulated, and on real ranks, which sleep for most of it."""
GOCO = {"kind": "goco", "preconditioned": True}
LBFGS = {"kind": "lbfgs", "tolerance": 1e-7}
LOGISTIC = {"kind": "logistic", "search": False, "scaled_penalty": False}
"""As ``LogisticRegression(C=1)`` of scikit-learn."""
SLOW = {"kind": "slow", "ranks": [3], "factor": 10.0}
CLUSTERS: dict[str, Tables] = {
    "no slow rank": {},
    "one rank 10 times slower": {"inject": SLOW},
    "three ranks 10 times slower": {"inject": {**SLOW, "ranks": [1, 3, 6]}},
    "30 % of the gradients delayed by 0.2 s": {"inject": {"kind": "delays", "probability": 0.3, "delay_s": 0.2}},
    "30 % of the gradients delayed by 2 s": {"inject": {"kind": "delays", "probability": 0.3, "delay_s": 2.0}},
    "latency of 0.1 s": {"simulate": {"gradient_s": WORK_S, "latency_s": 0.1}},
    "links of 1 MB/s": {"simulate": {"gradient_s": WORK_S, "bytes_per_s": 1e6}},
}


def experiment(source: str, method: Tables, copies: int, partition: str = "iid", **tables: Any) -> Tables:
    """Return a logistic regression with C = 1 on all rows."""
    return {
        "rounds": 100,
        "data": {"source": source, "test_fraction": 0.0, "partition": partition},
        "model": LOGISTIC,
        "method": method,
        "placement": {"replication": copies},
        "simulate": {"gradient_s": WORK_S},
        "record": {"every": 1},
        **tables,
    }


def target_loss(source: str) -> float:
    """Return the loss at a remaining error of `GAP`."""
    from goco_mpi.simulate.simulated_rounds import simulate_experiment

    history = simulate_experiment(parse_config(experiment(source, LBFGS, 1, record={})), 1).history
    return float(history[-1]["loss"] + GAP * (history[0]["loss"] - history[-1]["loss"]))


def _reached(history: Any, target: float) -> tuple[float, float]:
    return next(((row["round"], row["wall_s"]) for row in history if row["loss"] <= target), (math.inf, math.inf))


def simulated(tables: Tables, n_ranks: int, target: float) -> tuple[float, float]:
    """Return the rounds and simulated seconds to a loss; infinite if it is not reached."""
    from goco_mpi.simulate.simulated_seconds import simulate_in_time

    config = parse_config({**tables, "stop": {"target_loss": target}})
    return _reached(simulate_in_time(config, n_ranks).outcome.history, target)


def run_all(session: Session, experiments: list[Tables], target: float) -> list[tuple[float, float]]:
    """Return the rounds and seconds to a loss of each experiment, with the sums for its preconditioner. Collective."""
    from goco_mpi.run.setup import Control
    from goco_mpi.run.training import train_experiment

    outcomes = [train_experiment(session, parse_config(tables), Control()) for tables in experiments]
    return [_reached(outcome.history, target) for outcome in outcomes if outcome is not None]


def on_real_ranks(setup: Setup, source: str, target: float) -> Iterator[Row]:
    """Yield the rounds with late gradients, and the gain with a slow rank. Each sample has another seed."""

    def run(method: Tables, copies: int, **tables: Any) -> Any:
        experiments = [experiment(source, method, copies, seed=seed, **tables) for seed in range(setup.repeats)]
        return setup.call(run_all, experiments=experiments, target=target)

    late = {"kind": "bernoulli", "probability": 0.3, "work_s": PADDED_S / 2}
    for partition, aim in (("iid", 30), ("by_label", 60)):
        found = run(GOCO, 2, partition=partition, inject=late, rounds=aim + 10)
        yield figure(f"30 % late gradients, {partition}", [rounds for rounds, _ in found], "rounds", at_most=aim)
    ours = run(GOCO, 2, inject={**SLOW, "work_s": 2 * PADDED_S}, rounds=40)  # it computes both copies
    yield figure("one slow rank: GOCO", [seconds for _, seconds in ours], "s")
    for name, copies, least in (("waiting L-BFGS", 1, 2.0), ("default method", 2, None)):
        theirs = run(LBFGS, copies, stop={"target_loss": target}, inject={**SLOW, "work_s": PADDED_S})
        ratios = [other[1] / own[1] for other, own in zip(theirs, ours, strict=True)]
        yield figure(f"one slow rank: {name} / GOCO", ratios, at_least=least)


def in_simulated_time(setup: Setup, source: str, target: float) -> Iterator[Row]:
    """Yield the median times of the default method and of GOCO on each of the `CLUSTERS`."""
    for cluster, tables in CLUSTERS.items():
        row = {"simulated cluster": cluster}
        for name, method in (("lbfgs", LBFGS), ("goco", GOCO)):
            runs = (experiment(source, method, 2, seed=seed, **tables) for seed in range(setup.repeats))
            row[name] = f"{statistics.median(simulated(run, setup.n_ranks, target)[1] for run in runs):.2f} s"
        yield row


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the rounds and times to a remaining error of 0.1 %."""
    if setup.a9a is None:
        yield {"not measured": "name the data set with --a9a FILE"}
        return
    target = target_loss(str(setup.a9a))
    yield from on_real_ranks(setup, str(setup.a9a), target)
    yield from in_simulated_time(setup, str(setup.a9a), target)
