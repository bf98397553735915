"""Simulated rounds of GOCO to a remaining error of 0.1 %, without and with momentum."""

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
from goco_mpi.cli.main import main
from goco_mpi.compute.vectors import Array
from goco_mpi.config.reading import parse_config
from goco_mpi.simulate.simulated_rounds import Simulation, simulate_experiment

REPEATS = 3
MAX_ROUNDS = 200
MOMENTUM = 0.7
FIRST = """digits: ISLR/Default:default modeldata/credit_data:Status modeldata/mlc_churn:churn AER/HMDA:deny
    openintro/email:spam modeldata/cells:class palmerpenguins/penguins:species"""
FURTHER = """carData/BEPS:vote MASS/fgl:type carData/Chile:vote openintro/hsb2:prog dslabs/olive:area
    carData/Womenlf:partic AER/BankWages:job ggplot2/diamonds:cut ISLR/Caravan:Purchase modeldata/lending_club:Class
    AER/HealthInsurance:ethnicity openintro/resume:received_callback DAAG/nassCDS:dead ISLR/Wage:maritl
    AER/CPS1988:parttime carData/SLID:language"""
CHECK = """ISLR/OJ:Purchase AER/SwissLabor:participation modeldata/stackoverflow:Remote modeldata/ad_data:Class
    modeldata/wa_churn:churn datasets/iris:Species ISLR/College:Private MASS/biopsy:class AER/CreditCard:card
    carData/Arrests:released ISLR/Auto:origin modeldata/two_class_dat:Class DAAG/spam7:yesno MASS/Pima.te:type
    modeldata/scat:Species dslabs/brca:y"""
GROUPS = {"first": FIRST, "further": FURTHER, "check": CHECK}
"""Tables of rdatasets with their targets, and a built-in one. None was used to choose the momentum."""
CASES: dict[str, tuple[str, Tables]] = {"calm": ("iid", {}), "30 % late": ("by_label", LATE)}
"""The partition and the table ``inject``."""


def experiment_of_init(name: str, target: str, directory: str) -> Tables:
    """Return the experiment that ``goco init --method goco`` writes for a table."""
    arguments = [name]
    if target:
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


def compared(written: Tables, partition: str, inject: Tables, setup: Setup) -> list[float]:
    """Return the median rounds over the seeds, without and with momentum."""
    data = {**written["data"], "partition": partition}
    runs = [{**written, "data": data, "inject": inject, "seed": seed} for seed in range(setup.repeats)]
    targets = [target_loss({**run, "inject": {}}) for run in runs]  # the seed selects the training rows
    return [
        statistics.median(rounds_to(*one, momentum, setup.n_ranks) for one in zip(targets, runs, strict=True))
        for momentum in (0.0, MOMENTUM)
    ]


def of_group(group: str, setup: Setup) -> Iterator[Row]:
    """Yield the rounds for each table, and the median and the largest of their ratios."""
    ratios: list[dict[str, float]] = []
    for name, _, column in (word.partition(":") for word in GROUPS[group].split()):
        with tempfile.TemporaryDirectory() as directory:
            written = experiment_of_init(name, column, directory)
            rounds = {case: compared(written, *tables, setup) for case, tables in CASES.items()}
        ratios.append({case: _ratio(*pair) for case, pair in rounds.items()})
        cells = {case: f"{a:g} → {b:g}".replace("inf", f"over {MAX_ROUNDS}") for case, (a, b) in rounds.items()}
        yield {group: name, **cells}
    for title, summary in (("median ratio (aim: 0.7)", statistics.median), ("largest ratio (aim: 2)", max)):
        yield {group: title, **{case: f"{summary(ratio[case] for ratio in ratios):.2f}" for case in CASES}}


def _ratio(without: float, with_momentum: float) -> float:
    """Return 1 if both runs miss the target. If only the one without momentum does, it counts with all its rounds."""
    return 1.0 if with_momentum == without else with_momentum / min(without, MAX_ROUNDS)


def measure(setup: Setup) -> Iterator[Row]:
    """Yield a table for each of the `GROUPS`."""
    for group in GROUPS:
        yield from of_group(group, setup)
