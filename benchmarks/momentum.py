"""Simulated rounds of GOCO to a remaining error of 0.1 %, without and with momentum, as ``goco init`` sets it."""

from __future__ import annotations

import contextlib
import io
import math
import statistics
import tempfile
import tomllib
from collections.abc import Iterator
from pathlib import Path

from benchmarks.exact_goco import LATE
from benchmarks.gossip import GAP, Tables
from benchmarks.measuring import Row, Setup
from benchmarks.real_tables import rdatasets
from goco_mpi.cli.init import MOMENTUM
from goco_mpi.cli.main import main
from goco_mpi.config.reading import parse_config
from goco_mpi.core.vectors import Array
from goco_mpi.simulate.simulated_rounds import Simulation, simulate_experiment

REPEATS = 3
MAX_ROUNDS = 200
TABLES = {
    "digits": None,
    "ISLR/Default": "default",
    "modeldata/credit_data": "Status",
    "modeldata/mlc_churn": "churn",
    "AER/HMDA": "deny",
    "openintro/email": "spam",
    "modeldata/cells": "class",
    "palmerpenguins/penguins": "species",
}
"""Tables of rdatasets with their targets, and a built-in one. None was used to choose the momentum."""
CASES: dict[str, tuple[str, Tables]] = {"calm": ("iid", {}), "30 % late": ("by_label", LATE)}
"""The partition and the table ``inject``."""


def experiment_of_init(name: str, target: str | None, directory: str) -> Tables:
    """Return the experiment that ``goco init --method goco`` writes for a table."""
    arguments = [name]
    if target is not None:
        path = Path(directory, "table.csv")
        rdatasets().data(*name.split("/")).drop(columns="rownames").to_csv(path, index=False)
        arguments = [str(path), "--target", target]
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        main(["init", *arguments, "--method", "goco"])
    return tomllib.loads(printed.getvalue())


def target_loss(tables: Tables) -> float:
    """Return the loss at a remaining error of `GAP`. The optimum is that of a whole run of lbfgs."""
    history = simulate_experiment(parse_config({**tables, "method": {"kind": "lbfgs"}, "rounds": 3000}), 1).history
    return float(history[-1]["loss"] + GAP * (history[0]["loss"] - history[-1]["loss"]))


def rounds_to(target: float, tables: Tables, momentum: float, n_ranks: int) -> float:
    """Return the first round in which the result has this loss; infinite if there is none."""
    config = parse_config({**tables, "method": {**tables["method"], "momentum": momentum}, "rounds": MAX_ROUNDS})
    simulation, found = Simulation(config, n_ranks), []

    def observe(round_: int, stacked_params: Array) -> bool:
        if (simulation.evaluate(stacked_params)["loss"] or math.inf) <= target:
            found.append(round_)
        return not found

    simulation.run(observe)
    return min(found, default=math.inf)


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the median rounds over the seeds for each table, and the median and the largest of their ratios."""
    ratios: dict[str, list[float]] = {case: [] for case in CASES}
    for name, column in TABLES.items():
        row = {"table": name}
        with tempfile.TemporaryDirectory() as directory:
            written = experiment_of_init(name, column, directory)
            for case, (partition, inject) in CASES.items():
                data = {**written["data"], "partition": partition}
                runs = [{**written, "data": data, "inject": inject, "seed": seed} for seed in range(setup.repeats)]
                targets = [target_loss({**run, "inject": {}}) for run in runs]  # the seed selects the training rows
                without, with_ = (
                    statistics.median(
                        rounds_to(*one, momentum, setup.n_ranks) for one in zip(targets, runs, strict=True)
                    )
                    for momentum in (0.0, MOMENTUM)
                )
                row[case] = f"{without:g} → {with_:g}".replace("inf", f"over {MAX_ROUNDS}")
                # A run that misses the target never counts in favour of momentum.
                ratios[case].append(1.0 if with_ == without else with_ / min(without, MAX_ROUNDS))
        yield row
    for title, summary in (("median ratio (aim: 0.7)", statistics.median), ("largest ratio (aim: 2)", max)):
        yield {"table": title, **{case: f"{summary(found):.2f}" for case, found in ratios.items()}}
