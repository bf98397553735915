"""The estimated / the true remaining error at the end of GOCO as ``goco init`` sets it, on 8 simulated ranks."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

from sklearn.datasets import dump_svmlight_file

from benchmarks import workload_data
from benchmarks.exact_goco import LATE, data_sets
from benchmarks.gossip import Tables
from benchmarks.measuring import Row, Setup
from goco_mpi.config.reading import parse_config
from goco_mpi.linear.remaining_error import DEFAULT_TOLERANCE
from goco_mpi.simulate.simulated_rounds import simulate_experiment

BUILT_IN = {
    "breast_cancer": "logistic",
    "digits": "softmax",
    "synthetic_classification": "softmax",
    "diabetes": "least_squares",
}
GOCO = {"kind": "goco", "preconditioned": True, "average": True, "tolerance": DEFAULT_TOLERANCE}


def compared(name: str, data: Tables, n_ranks: int) -> Row:
    """Return the row of one data set, with 30 % of the gradients late. The optimum is that of a whole run of lbfgs."""
    lowest = simulate_experiment(parse_config({**data, "rounds": 3000}), 1).history[-1]["loss"]
    outcome = simulate_experiment(parse_config({**data, "method": GOCO, "inject": LATE}), n_ranks)
    error = outcome.history[-1]["loss"] - lowest
    return {
        "data": name,
        "rounds": str(outcome.history[-1]["round"]),
        "converged": str(outcome.converged),
        "remaining error": f"{error / (outcome.first_loss - lowest):.1e}",
        "estimated / true": f"{(outcome.remaining_error or 0.0) / error:.2f}",
    }


def measure(setup: Setup) -> Iterator[Row]:
    """Yield a row for each of ten data sets."""
    with data_sets(setup) as found, tempfile.TemporaryDirectory() as directory:
        found |= {
            name: {"data": {"source": name, "shards": 16}, "model": {"kind": kind}} for name, kind in BUILT_IN.items()
        }
        for name in ("flights", "text"):
            path = str(Path(directory, f"{name}.svm"))
            dump_svmlight_file(*workload_data.load(name), path, zero_based=False)
            found[name] = {"data": {"source": path, "test_fraction": 0.0}, "model": {"kind": "logistic"}}
        for name, data in found.items():
            yield compared(name, data, setup.n_ranks)
