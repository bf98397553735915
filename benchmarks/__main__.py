"""Run benchmarks and print their results as Markdown tables."""

from __future__ import annotations

import argparse
import dataclasses
import importlib
import sys
from pathlib import Path

from benchmarks.measuring import Setup
from goco_mpi.cli import launcher_option
from goco_mpi.errors import GocoError

BENCHMARKS = (
    "exchange",
    "isolation",
    "recovery",
    "memory",
    "gradient",
    "load",
    "simulation",
    "startup",
    "sums",
    "rank_groups",
    "planning",
    "training",
    "simulated_training",
    "peers",
    "networks",
    "network_accuracy",
)
ON_REQUEST = (
    "file_to_model",
    "workloads",
    "cores",
    "bound_fit",
    "scaling",
    "slowed_fit",
    "slowed_job",
    "data_check",
    "gossip",
    "momentum",
    "exact_goco",
    "exact_goco_calm",
    "exact_goco_late",
    "error_estimates",
    "verdicts",
    "received_weights",
    "first_gossip",
    "real_tables",
    "network_sizes",
    "sparse_models",
    "penalty_paths",
    "agreement",
    "paper",
    "regimes",
    "plan_accuracy",
    "faults",
    "whole_job",
)
"""Benchmarks that need much time, further packages or root, and only run if they are named."""
REPLACED = {"tables": "file_to_model", "programs": "file_to_model"}
"""Names of earlier releases."""


def main() -> int:
    """Run the command line and return its exit code."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    known = f"{', '.join(BENCHMARKS)}; only if named: {', '.join(ON_REQUEST)}"
    parser.add_argument("names", nargs="*", metavar="BENCHMARK", help=known)
    parser.add_argument("--mpiexec", metavar="COMMAND", help="launcher (default: the one beside this Python)")
    parser.add_argument("--ranks", type=int, default=Setup.n_ranks, metavar="N", help="number of ranks (default 8)")
    parser.add_argument("--repeats", type=int, metavar="N", help="samples of each figure (default: mostly 5)")
    parser.add_argument(
        "--against", type=_absolute, metavar="DIR", help="exchange: compare rounds with another checkout"
    )
    parser.add_argument("--a9a", type=_absolute, metavar="FILE", help="training: also on this data set of LIBSVM")
    parser.add_argument(
        "--peers-dir", type=_absolute, metavar="DIR", help="environment of the peers (default: in ~/.cache)"
    )
    job = parser.add_argument_group("file_to_model")
    job.add_argument("--rows", type=int, default=Setup.n_rows, metavar="N", help="of the click log (default 1600000)")
    job.add_argument("--cores", type=int, metavar="N", help="cores for each tool (default: all)")
    job.add_argument("--table", type=_absolute, metavar="FILE", help="a .csv, .tsv or .parquet file to take instead")
    job.add_argument("--target", default=Setup.target, metavar="NAME", help="its column of two classes (default label)")
    options = parser.parse_args()
    names = list(dict.fromkeys(REPLACED.get(name, name) for name in options.names))
    if unknown := set(names) - {*BENCHMARKS, *ON_REQUEST}:
        parser.error(f"there is no benchmark {min(unknown)!r}. Known: {known}")
    try:
        setup = Setup(
            mpiexec=tuple(launcher_option.words(options.mpiexec)),
            n_ranks=options.ranks,
            against=options.against,
            a9a=options.a9a,
            peers_dir=options.peers_dir,
            n_rows=options.rows,
            n_cores=options.cores,
            table=options.table,
            target=options.target,
        )
        for name in names or BENCHMARKS:
            _run(name, setup, options.repeats)
    except GocoError as error:
        print(f"benchmarks: {error}", file=sys.stderr)
        return error.exit_code
    return 0


def _absolute(path: str) -> Path:
    return Path(path).absolute()  # ranks start in the clone, wherever this runs


def _run(name: str, setup: Setup, repeats: int | None) -> None:
    benchmark = importlib.import_module(f"benchmarks.{name}")
    setup = dataclasses.replace(setup, repeats=repeats or getattr(benchmark, "REPEATS", setup.repeats))
    print(f"\n{name}: {str(benchmark.__doc__).splitlines()[0]}\n", flush=True)
    titles: list[str] = []
    for row in benchmark.measure(setup):
        if list(row) != titles:
            titles = list(row)
            print(f"| {' | '.join(titles)} |\n{'|---' * len(titles)}|")
        print(f"| {' | '.join(row.values())} |", flush=True)


if __name__ == "__main__":
    sys.exit(main())
