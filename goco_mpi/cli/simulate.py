"""``goco simulate``: the same experiment in one process."""

import argparse
import contextlib
from collections.abc import Callable, Iterator

from goco_mpi.cli import experiment_commands


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    from goco_mpi.cli.progress import Progress
    from goco_mpi.config.reading import read_config
    from goco_mpi.config.size_limits import check_ranks
    from goco_mpi.record.run_directory import read_run
    from goco_mpi.simulate.whole_run import simulate_into

    @contextlib.contextmanager
    def progress(n_rounds: int, first_round: int) -> Iterator[Callable[[int], None]]:
        with Progress(options.quiet, lambda n_ranks: experiment_commands.first_lines(options, n_ranks)) as shown:
            shown.begin(n_rounds, options.ranks, first_round)
            yield shown.show

    check_ranks("--ranks", options.ranks)
    given = read_config(options.experiment, options.set, options.quiet)
    out = experiment_commands.run_directory_of(options)
    speed = simulate_into(
        out,
        given,
        options.ranks,
        has_time=options.time,
        force=options.force,
        resume=options.resume,
        quiet=options.quiet,
        progress=progress,
    )
    if not options.quiet:
        experiment_commands.print_result(out)
    read_run(out).verdict.check_run(out)
    if speed and not options.quiet:
        print(f"simulated {speed['rounds']} rounds in {speed['seconds']:.1f} s: {speed['rate']:.0f} per second")
    return 0
