"""A network on sorted Fashion-MNIST, with real computing on emulated nodes: GOCO, uncoded gossip, allreduce, a loop.

The target is the final accuracy of the allreduce with the same seed, minus one point. Its time runs from the call to
the first recorded round with that accuracy. Each way computes 32 rows per rank and round. Simulations with another seed
choose its learning rate and momentum on validation rows; the loop takes those of the allreduce. Each run is added to a
file, and is not repeated. It needs Linux, PyTorch and Debian's package dataset-fashion-mnist, and uses one core.

``--model cnn`` trains a CNN of a million parameters with AdamW instead, without the loop and the imports.
"""

import contextlib
import functools
import itertools
import json
import math
import os
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import mean, median
from typing import Any

import numpy as np

from benchmarks import workload_data
from benchmarks.measuring import Row, Setup
from benchmarks.slow_jobs import fashion
from benchmarks.slow_jobs.cases import Case
from benchmarks.slow_jobs.fashion import ALLREDUCE, GOCO, LOOP, UNCODED, WAYS
from benchmarks.slow_jobs.launch import on_last_core, paced
from benchmarks.slow_jobs.pacer import Pacer
from goco_mpi.config.reading import parse_config
from goco_mpi.errors import GocoError, InputError, RunError
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.simulated_seconds import simulate_in_time

STUDIES = GOCO, UNCODED, ALLREDUCE
SCENARIOS, SEEDS, SEED_OF_CHOICE = ("one:10", "stalls:0.03:0.07", "calm"), (0, 1, 2), 3
RATES, MOMENTA = (0.1, 0.2, 0.4, 0.8), (0.0, 0.7, 0.9)
RATES_OF_ADAM = 0.001, 0.002, 0.004
SLACK, SAFE_PART = 0.01, 0.9
WARM, WITH_IMPORTS = "whole job", "with imports, first seed"
SIMULATED: tuple[dict[str, Any], ...] = (
    {},
    {"kind": "slow", "ranks": [0], "work_s": 0.01},
    {"kind": "delays", "probability": 0.04, "delay_s": 0.12, "work_s": 0.01},
)
"""The table ``[inject]`` for calm nodes, a slow one, and stalls of a dozen rounds in 30 % of the time."""


def measure(setup: Setup) -> Iterator[Row]:
    """Make the runs that the file lacks, and yield a row for each scenario and way."""
    fashion.write_arrays(folder := (setup.folder or workload_data.FOLDER) / "fashion-mnist")
    scenarios, seeds = SCENARIOS if setup.scenarios == Setup.scenarios else setup.scenarios, setup.seeds or SEEDS
    if setup.model not in (Setup.model, "cnn"):
        raise InputError(f"network_study needs --model {Setup.model} or cnn. Got {setup.model}.")
    is_cnn = setup.model == "cnn"
    all_ways, name = (STUDIES, "cnn_study.json") if is_cnn else (WAYS, "network_study.json")
    kept = Kept(setup.results.with_name(name) if setup.results == Setup.results else setup.results)
    os.environ["PYTHONDONTWRITEBYTECODE"] = ""  # the first launch compiles PyTorch, as an installation does
    arguments = {"folder": str(folder), "is_cnn": is_cnn}
    for way in STUDIES:
        if way not in kept.values:
            kept.add({way: _chosen_rates(way, arguments, setup.n_ranks)})
    rates = {way: kept.values[ALLREDUCE if way == LOOP else way] for way in WAYS}
    for scenario in scenarios:
        cases = [Case(WARM, "Fashion-MNIST", setup.n_ranks, scenario, seed, "") for seed in seeds]
        launches = [(case, all_ways[:: -1 if case.seed % 2 else 1]) for case in cases]
        if scenario == SCENARIOS[0] and not is_cnn:
            launches += [(cases[0]._replace(job=WITH_IMPORTS), (way,)) for way in (GOCO, ALLREDUCE)]
        for case, ways in launches:
            if missing := {_key(case, way): way for way in ways if _key(case, way) not in kept.values}:
                tables = {way: fashion.experiment(way, case.seed, arguments, rates[way]) for way in missing.values()}
                kept.add(dict(zip(missing, _launch(setup, case, tables), strict=True)))
        yield from (_row(kept.values, cases, way, rates[way]) for way in all_ways)


class Kept:
    """The results so far, in a file."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.values: dict[str, Any] = json.loads(path.read_text()) if path.exists() else {}
        if self.values:
            print(f"The results in {path} are kept. Delete it if the code has changed.", file=sys.stderr)

    def add(self, values: dict[str, Any]) -> None:
        """Add some results."""
        self.values |= values
        self._path.parent.mkdir(parents=True, exist_ok=True)
        self._path.write_text(json.dumps(self.values))
        print("done:", ", ".join(values), file=sys.stderr)


def _key(case: Case, way: str) -> str:
    return "/".join(map(str, case._replace(way=way)))


def _chosen_rates(way: str, arguments: dict[str, Any], n_ranks: int) -> dict[str, float]:
    """Return the learning rate and the momentum with the best final accuracy on the validation rows.

    For gossip it is the sum of the accuracies in all of `SIMULATED`, as all scenarios get the same choice. The CNN is
    only tuned beside the slow node. Real ranks are less stable than simulated ones, so twice the rate must still reach
    `SAFE_PART` of that accuracy.
    """
    scenarios = SIMULATED[:1] if way == ALLREDUCE else SIMULATED[1:2] if arguments["is_cnn"] else SIMULATED

    @functools.cache
    def accuracy(rate: float, momentum: float) -> float:
        rates = {"learning_rate": rate, "momentum": momentum}
        tables = fashion.experiment(way, SEED_OF_CHOICE, arguments | {"validates": True}, rates)
        tables["record"] = {"every": fashion.ROUNDS}
        configs = [parse_config(tables | {"inject": one}) for one in scenarios]
        with contextlib.suppress(GocoError):  # it has diverged
            return sum(simulate_in_time(config, n_ranks).outcome.test_score or 0.0 for config in configs)
        return 0.0

    pairs = itertools.product(RATES_OF_ADAM, [0.0]) if arguments["is_cnn"] else itertools.product(RATES, MOMENTA)
    best_first = sorted(pairs, key=lambda pair: -accuracy(*pair))
    rate, momentum = next((a, b) for a, b in best_first if accuracy(2.0 * a, b) >= SAFE_PART * accuracy(a, b))
    return {"learning_rate": rate, "momentum": momentum}


def _launch(setup: Setup, case: Case, tables: dict[str, dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the ``seconds`` and ``scores`` of the recorded rounds of each way, and the time of its ``whole`` job."""
    jobs = [{"is_loop": way == LOOP, "tables": own} for way, own in tables.items()]
    with tempfile.TemporaryDirectory() as folder, contextlib.closing(Pacer(Path(folder), case.slowness)) as pacer:
        Path(folder, "plan.json").write_text(json.dumps({"jobs": jobs, "has_imports": case.job == WITH_IMPORTS}))
        with on_last_core():
            command = setup.on_ranks("-m", "benchmarks.slow_jobs.network_rank", folder)
            end_s, code = paced(command, pacer, case, setup.limit_s)
        if code:
            raise RunError(f"The job failed with exit code {code}: {case}")
        of_ranks = [json.loads(Path(folder, f"{rank}.json").read_text()) for rank in range(case.n_ranks)]
        found = []
        for place, (job, notes) in enumerate(zip(tables.items(), zip(*of_ranks, strict=True), strict=True)):
            began_s, out = median(own["began"] for own in notes), Path(folder, str(place))
            times_s, scores = _curve_of_loop(job[1], notes, out) if job[0] == LOOP else _curve_of_run(notes, out)
            ended_s = end_s if case.job == WITH_IMPORTS else max(own["ended"] for own in notes)
            seconds = [pacer.scaled(began_s, time_s) for time_s in times_s]
            found.append({"seconds": seconds, "scores": scores, "whole": pacer.scaled(began_s, ended_s)})
    return found


def _curve_of_run(notes: Sequence[dict[str, Any]], out: Path) -> tuple[list[float], list[float]]:
    history = read_run(out).history
    return (median(own["rounds_began"] for own in notes) + history["wall_s"]).tolist(), history["test_score"].tolist()


def _curve_of_loop(
    tables: dict[str, Any], notes: Sequence[dict[str, Any]], out: Path
) -> tuple[list[float], list[float]]:
    model = fashion.build(tables["seed"], **tables["model"]["arguments"])
    saved: dict[str, Any] = {}
    for rank in range(len(notes)):
        with np.load(f"{out}-{rank}.npz") as arrays:
            saved |= dict(arrays)
    steps = sorted(saved, key=int)
    times_s = [median(own["steps"][step] for own in notes if step in own["steps"]) for step in steps]
    return times_s, [right / n_rows for right, n_rows, _ in (model.score(saved[step], slice(None)) for step in steps)]


def _row(results: dict[str, Any], cases: Sequence[Case], way: str, rates: dict[str, float]) -> Row:
    """Return the means over the seeds. A time is infinite if a seed misses the target."""

    def runs(of_way: str, job: str = WARM) -> list[dict[str, Any]]:
        return [results[key] for case in cases if (key := _key(case._replace(job=job), of_way)) in results]

    def to_target(of_way: str) -> list[float]:
        targets = [run["scores"][-1] - SLACK for run in runs(ALLREDUCE)]
        return [
            next((s for s, score in zip(run["seconds"], run["scores"], strict=True) if score >= target), math.inf)
            for run, target in zip(runs(of_way), targets, strict=True)
        ]

    def beside(own: list[float], waiting: list[float]) -> str:
        if n_missed := own.count(math.inf):
            return f"missed by {n_missed} of {len(own)}"
        return f"{mean(own):.2f} s ({mean(own) / mean(waiting):.2f})" if own else ""

    def whole(job: str) -> str:
        return beside(*([run["whole"] for run in runs(one, job)] for one in (way, ALLREDUCE)))

    scores = [100 * run["scores"][-1] for run in runs(way)]
    return {
        "nodes": cases[0].title,
        "way": way,
        "rate, momentum": f"{rates['learning_rate']:g}, {rates['momentum']:g}",
        "final accuracy": f"{mean(scores):.1f} % ({min(scores):.1f} to {max(scores):.1f})",
        "to the target": beside(to_target(way), to_target(ALLREDUCE)),
        WARM: whole(WARM),
        WITH_IMPORTS: whole(WITH_IMPORTS),
    }
