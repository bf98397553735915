"""Rounds and messages of GOCO with one peer and on the exponential graph, in simulated time, on random shards."""

import math
import statistics
import tempfile
from collections.abc import Iterator

from benchmarks.gossip import GAP, SLOW, WORK_S, Tables
from benchmarks.measuring import Row, Setup
from benchmarks.momentum import experiment_of_init, target_loss
from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.simulate.simulated_seconds import simulate_in_time

REPEATS = 3
MAX_ROUNDS = 100
CATEGORIES = ["state", "area_code", "international_plan", "voice_mail_plan"]
COLUMNS: dict[str, Tables] = {"15 numbers": {"ignore": CATEGORIES}, "also 58 categories": {}}
TROUBLES: dict[str, Tables] = {
    "calm": {},
    "one rank 10 times slower": {**SLOW, "work_s": WORK_S},
    "one rank frozen from round 3": {"freezes": [[1, 3]]},
    "30 % of the gradients dropped": {"kind": "bernoulli", "probability": 0.3},
    "30 % of the gradients delayed": {"kind": "delays", "probability": 0.3, "work_s": WORK_S, "delay_s": 5 * WORK_S},
}
CASES = [*((16, trouble) for trouble in TROUBLES), (64, "calm")]


def rounds_to(target: float, tables: Tables, n_ranks: int) -> float:
    """Return the first round in which the result has this loss; infinite if there is none."""
    config = parse_config({**tables, "rounds": MAX_ROUNDS, "stop": {"target_loss": target}, "record": {"every": 1}})
    history = simulate_in_time(config, n_ranks, judged=False).outcome.history
    return next((row["round"] for row in history if row["loss"] <= target), math.inf)


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the median rounds to a remaining error of 0.1 % on the table modeldata/mlc_churn."""
    with tempfile.TemporaryDirectory() as directory:
        written = experiment_of_init("modeldata/mlc_churn", "churn", directory)
        del written["method"]["tolerance"]
        for columns, keys in COLUMNS.items():
            tables = {**written, "data": {**written["data"], **keys, "test_fraction": 0.0}}
            target = target_loss(tables)
            for n_ranks, trouble in CASES:
                row = {"columns": columns, "ranks": str(n_ranks), "trouble": trouble}
                for graph in ("one_peer", "exponential"):
                    run = {**tables, "topology": {"kind": graph}, "inject": TROUBLES[trouble]}
                    seeds = range(setup.repeats)
                    rounds = statistics.median(rounds_to(target, {**run, "seed": seed}, n_ranks) for seed in seeds)
                    degree = 1 if graph == "one_peer" else lay_out(parse_config(run), n_ranks).topology.degrees[0]
                    row[f"{graph}: rounds to {GAP:g} (messages)"] = f"{rounds:g} ({rounds * degree:g})"
                yield row
