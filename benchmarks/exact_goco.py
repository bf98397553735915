"""Exact GOCO to a remaining error of 1e-6, on sorted shards with two copies: on real ranks, and in simulated time."""

import contextlib
import math
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from benchmarks.gossip import LBFGS, LOGISTIC, SLOW, WORK_S, Tables, run_all
from benchmarks.measuring import Row, Setup, figure
from benchmarks.real_tables import rdatasets
from benchmarks.stalls import Stalls, random_stalls, time_to
from goco_mpi.config.reading import parse_config
from goco_mpi.errors import InputError
from goco_mpi.simulate.simulated_rounds import simulate_experiment

GAP = 1e-6
TABLES = {
    "credit": ("modeldata", "credit_data", "Status", "logistic"),
    "homes": ("modeldata", "credit_data", "Home", "softmax"),
    "wages": ("stevedata", "gss_wages", "childs", "poisson"),
}
"""Package, table, target and model."""
LATE = {"kind": "bernoulli", "probability": 0.3}
FROZEN, SLOWED = (1, 18, 35, 52), [4, 21, 38, 55]
"""Of 64 ranks. No two hold the same shard."""
PADDED_S = 0.08


@contextlib.contextmanager
def data_sets(setup: Setup) -> Iterator[dict[str, Tables]]:
    """Yield the tables ``data`` and ``model`` of a9a and the `TABLES`, with C = 1 on all rows."""
    if setup.a9a is None:
        raise InputError("This benchmark needs the data set a9a: --a9a FILE.")
    common = {"test_fraction": 0.0, "partition": "by_label"}
    found: dict[str, Tables] = {"a9a": {"data": {"source": str(setup.a9a), **common}, "model": LOGISTIC}}
    with tempfile.TemporaryDirectory() as directory:
        for name, (package, item, target, model) in TABLES.items():
            frame, path = rdatasets().data(package, item).dropna(subset=target), Path(directory, f"{name}.csv")
            frame.drop(columns="rownames").to_csv(path, index=False)
            data = {"source": str(path), "target": target, **common}
            found[name] = {"data": data, "model": {"kind": model, "l2": 1.0 / len(frame), "scaled_penalty": False}}
        yield found


def experiment(data: Tables, kind: str, copies: int = 2, **tables: object) -> Tables:
    """Return an experiment with a row in the history for each round."""
    method = {"method": {"kind": kind}, "placement": {"replication": copies}}
    return {**data, **method, "simulate": {"gradient_s": WORK_S}, "record": {"every": 1}, **tables}


def target_loss(data: Tables) -> float:
    """Return the loss at a remaining error of `GAP`."""
    history = simulate_experiment(parse_config({**data, "method": LBFGS, "rounds": 1000}), 1).history
    return float(history[-1]["loss"] + GAP * (history[0]["loss"] - history[-1]["loss"]))


def on_ranks(setup: Setup, target: float, *variants: Tables) -> list[list[tuple[float, float]]]:
    """Return the rounds and seconds of each variant with each seed. The variants take turns, after one unused run."""
    experiments = [{**tables, "seed": seed} for seed in (0, *range(setup.repeats)) for tables in variants]
    found = setup.call(run_all, experiments=experiments, target=target)[len(variants) :]
    return [found[place :: len(variants)] for place in range(len(variants))]


def time_ratios(theirs: list[tuple[float, float]], ours: list[tuple[float, float]]) -> list[float]:
    """Return the ratio of the seconds for each seed."""
    return [other[1] / own[1] for other, own in zip(theirs, ours, strict=True)]


def _frozen(rank: int) -> Stalls:
    return [(10 * WORK_S, math.inf)] if rank in FROZEN else []


def rounds_with_faults(setup: Setup, name: str, data: Tables, target: float) -> Iterator[Row]:
    """Yield the rounds with late gradients, frozen ranks and lost messages."""
    (found,) = on_ranks(setup, target, experiment(data, "goco_exact", inject=LATE))
    yield figure(f"{name}: {setup.n_ranks} real ranks, 30 % late", [rounds for rounds, _ in found], "rounds", 18)
    for case, inject, stalls, aim in (
        ("30 % late", LATE, lambda rank: (), 15),
        ("four frozen, four slow", {**SLOW, "ranks": SLOWED}, _frozen, 18),
        ("30 % late, 30 % lost", {**LATE, "message_loss": 0.3}, lambda rank: (), 28),
    ):
        runs = (experiment(data, "goco_exact", seed=seed, inject=inject) for seed in range(setup.repeats))
        rounds = [time_to(run, 64, target, stalls)[0] for run in runs]
        yield figure(f"{name}: 64 simulated ranks, {case}", rounds, "rounds", at_most=aim)


def times_on_a9a(setup: Setup, data: Tables, target: float) -> Iterator[Row]:
    """Yield the passes of a calm run, and the gains over exact sums with a slow rank and with stalls."""
    last = simulate_experiment(parse_config(experiment(data, "goco_exact")), setup.n_ranks).history[-1]
    yield figure("nobody late: gradient passes per round", [last["shard_gradients"] / last["round"]], at_most=1)
    slow = partial(experiment, data, inject={**SLOW, "work_s": PADDED_S})
    ours, waiting, default = on_ranks(setup, target, slow("goco_exact"), slow("lbfgs", 1), slow("lbfgs"))
    yield figure("one slow rank, padded: waiting allreduce / exact GOCO", time_ratios(waiting, ours), at_least=3)
    yield figure("one slow rank, padded: lbfgs / exact GOCO", time_ratios(default, ours))
    variants = experiment(data, "goco_exact"), experiment(data, "lbfgs"), experiment(data, "lbfgs", 3)
    for fraction, aim in ((0.1, None), (0.3, 3)):
        ours, two, three = (
            [time_to(tables, 64, target, partial(random_stalls, fraction, 0.3, seed)) for seed in range(setup.repeats)]
            for tables in variants
        )
        case = f"64 simulated ranks stalled {100 * fraction:g} % of the time"
        yield figure(f"{case}: lbfgs / exact GOCO", time_ratios(two, ours), at_least=aim)
        yield figure(f"{case}: lbfgs with three copies / exact GOCO", time_ratios(three, ours))


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the rounds on four data sets, and the times on a9a."""
    with data_sets(setup) as found:
        targets = {name: target_loss(data) for name, data in found.items()}
        for name, data in found.items():
            yield from rounds_with_faults(setup, name, data, targets[name])
        yield from times_on_a9a(setup, found["a9a"], targets["a9a"])
