"""The command ``goco plan``: recommend method, replication, graph and deadlines for an experiment."""

import argparse
import sys

from goco_mpi.errors import InputError


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    from goco_mpi.config.reading import read_config
    from goco_mpi.config.schema import replace
    from goco_mpi.data.decisions import decided
    from goco_mpi.record.run_directory import read_run
    from goco_mpi.report.plan_table import print_plan
    from goco_mpi.simulate.planning import advice
    from goco_mpi.simulate.planning.candidates import Planner
    from goco_mpi.simulate.planning.settings import ExperimentFile
    from goco_mpi.simulate.traces import read_costs

    def progress(words: str) -> None:
        if sys.stderr.isatty():
            print(f"trying {words}", file=sys.stderr, flush=True)

    if options.source.is_dir():
        if options.set:
            raise InputError(
                f"--set needs an experiment file. Got the run directory {str(options.source)!r}. Leave --set out."
            )
        found = read_costs(record := read_run(options.source))
        if record.unfinished:
            print(f"goco: {record.unfinished}", file=sys.stderr)
        config, n_workers, cost, file = found.config, found.n_workers, found.cost, None
        if options.ranks not in (None, n_workers):  # the run may have listed the node of each of its ranks
            config = replace(config, placement=replace(config.placement, nodes=()))
    else:
        config, n_workers, cost = decided(read_config(options.source, options.set), is_study=True), 8, None
        file = ExperimentFile(options.source, options.set)
    if options.ranks is not None:
        n_workers = options.ranks
    made = Planner(config, n_workers, cost, options.gap, progress, file).plan()
    if options.json:
        print(advice.to_json(made))
    else:
        print_plan(made)
    return 0
