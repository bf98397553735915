"""Run benchmarks and print their results as Markdown tables."""

import argparse
import dataclasses
import importlib
import sys
from pathlib import Path

from benchmarks.measuring import Setup
from goco_mpi.cli.sweep import launcher_words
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
)
ON_REQUEST = (
    "file_to_model",
    "workloads",
    "cores",
    "scaling",
    "weak_scaling",
    "slow_nodes",
    "gossip",
    "momentum",
    "one_peer",
    "exact_goco",
    "received_weights",
    "network_loops",
    "network_gap",
    "network_sizes",
    "large_states",
    "network_study",
    "network_round",
    "study_costs",
    "paper",
    "regimes",
    "plan_accuracy",
    "faults",
)
"""Benchmarks that need much time, further packages or root, and only run if they are named."""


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
    parser.add_argument("--a9a", type=_absolute, metavar="FILE", help="gossip and others: this data set of LIBSVM")
    parser.add_argument("--all-peers", action="store_true", help="workloads: also try the slower tools")
    parser.add_argument(
        "--peers-dir", type=_absolute, metavar="DIR", help="environment of the peers (default: in ~/.cache)"
    )
    job = parser.add_argument_group("file_to_model, slow_nodes and weak_scaling")
    job.add_argument(
        "--rows", type=int, metavar="N", help="of the generated data (default 1600000; 800000; 200000 per rank)"
    )
    job.add_argument("--cores", type=int, metavar="N", help="file_to_model: cores for each tool (default: all)")
    job.add_argument("--table", type=_absolute, metavar="FILE", help="a .csv, .tsv or .parquet file to take instead")
    job.add_argument("--target", default=Setup.target, metavar="NAME", help="its column of two classes (default label)")
    _add_slow_nodes(parser)
    _add_network_loops(parser)
    options = parser.parse_args()
    names = list(dict.fromkeys(options.names))
    if unknown := set(names) - {*BENCHMARKS, *ON_REQUEST}:
        parser.error(f"there is no benchmark {min(unknown)!r}. Known: {known}")
    try:
        setup = Setup(
            mpiexec=tuple(launcher_words(options.mpiexec)),
            n_ranks=options.ranks,
            against=options.against,
            a9a=options.a9a,
            peers_dir=options.peers_dir,
            all_peers=options.all_peers,
            n_cores=options.cores,
            table=options.table,
            target=options.target,
            jobs=tuple(options.jobs),
            scenarios=() if options.no_runs else tuple(options.scenarios),
            seeds=tuple(options.seeds),
            folder=options.folder,
            results=options.results,
            figure=options.figure,
            model=options.model,
            ways=tuple(options.ways),
            more=options.more,
        )
        for name in names or BENCHMARKS:
            _run(name, setup, options.repeats, options.rows)
    except GocoError as error:
        print(f"benchmarks: {error}", file=sys.stderr)
        return error.exit_code
    return 0


def _add_slow_nodes(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument_group("slow_nodes, network_study and network_loops").add_argument
    add(
        "--jobs",
        nargs="+",
        choices=("run", "rows", "fit", "gossip"),
        default=Setup.jobs,
        help="see benchmarks/README.md",
    )
    add("--scenarios", nargs="+", default=Setup.scenarios, metavar="NAME", help=f"default: {' '.join(Setup.scenarios)}")
    add("--seeds", nargs="+", type=int, default=(), metavar="N", help="default: 0 to 4; 4 slows rank 0 of 8")
    add("--folder", type=_absolute, metavar="DIR", help="keeps the data (default: in ~/.cache)")
    add("--results", type=_absolute, default=Setup.results, metavar="FILE", help="keeps the runs (default %(default)s)")
    add("--figure", type=_absolute, metavar="FILE", help="also for paper; default: an .svg file beside the results")
    add("--no-runs", action="store_true", help="only make the tables and the figure from the results")


def _add_network_loops(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument_group("network_loops").add_argument
    add("--model", choices=("small", "large", "cnn", "sorted-cnn"), default=Setup.model, help="default: %(default)s")
    ways = "goco", "goco-bfloat16", "uncoded", "partial", "accumulated", "ddp-float16", "ddp"
    add("--ways", nargs="+", choices=ways, default=(), help="each is compared with the last one")
    add("--more", type=float, default=Setup.more, metavar="PART", help="further samples for GOCO, such as 0.1")


def _absolute(path: str) -> Path:
    return Path(path).absolute()  # ranks start in the clone, wherever this runs


def _run(name: str, setup: Setup, repeats: int | None, n_rows: int | None) -> None:
    benchmark = importlib.import_module(f"benchmarks.{name}")
    if n_rows is None:
        n_rows = getattr(benchmark, "DEFAULT_ROWS", setup.n_rows)
    setup = dataclasses.replace(setup, n_rows=n_rows, repeats=repeats or getattr(benchmark, "REPEATS", setup.repeats))
    print(f"\n{name}: {str(benchmark.__doc__).splitlines()[0]}\n", flush=True)
    titles: list[str] = []
    for row in benchmark.measure(setup):
        if list(row) != titles:
            titles = list(row)
            print(f"| {' | '.join(titles)} |\n{'|---' * len(titles)}|")
        print(f"| {' | '.join(row.values())} |", flush=True)


if __name__ == "__main__":
    sys.exit(main())
