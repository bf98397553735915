"""``goco simulate``: the same experiment in one process."""

import argparse
from typing import TYPE_CHECKING, Any

from goco_mpi.cli import experiment_commands
from goco_mpi.data.tasks import notify
from goco_mpi.errors import InputError, RunError, advice_for, check_range

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from goco_mpi.config.schema import RunConfig
    from goco_mpi.record.outcome import Outcome


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    from goco_mpi.cli.progress import Progress
    from goco_mpi.config.compatibility import with_rates
    from goco_mpi.config.penalty_search import with_one_fit
    from goco_mpi.config.reading import read_config
    from goco_mpi.record import checkpoint_files, run_directory
    from goco_mpi.record.claim import Claim
    from goco_mpi.record.problems import find_problem
    from goco_mpi.simulate.simulated_rounds import simulate_experiment

    check_range("--ranks", options.ranks, 1, 2**31)
    given = read_config(options.experiment, options.set, options.quiet)
    config = with_rates(with_one_fit(given), options.time)
    if given.model.standard_errors:
        notify("a simulation computes no standard errors. For these, use goco run.")
    out = experiment_commands.run_directory_of(options)
    environment: dict[str, Any] = {"simulated": True, "n_ranks": options.ranks}
    with Claim(out, "--out") as claim:
        claim.take()
        run_directory.check_output(out, options.force)
        _check_checkpoints(out)
        with Progress(options.quiet, lambda n_ranks: experiment_commands.first_lines(options, n_ranks)) as progress:
            progress.begin(config.rounds, options.ranks)
            with advice_for(config):
                if options.time:
                    outcome, environment["simulator"] = _simulate_in_time(config, options.ranks, progress.show)
                else:
                    outcome = simulate_experiment(config, options.ranks, progress.show)
        result = run_directory.write_run(out, config, environment, outcome, options.force, claim.check)
        checkpoint_files.remove_all(checkpoint_files.directory_of(out))  # --resume would continue the replaced run
    if not options.quiet:
        experiment_commands.print_result(out)
    if (problem := find_problem(config, result, out)) is not None:
        raise RunError(problem)
    if options.time and not options.quiet:
        speed = environment["simulator"]
        print(f"simulated {speed['rounds']} rounds in {speed['seconds']:.1f} s: {speed['rate']:.0f} per second")
    return 0


def _check_checkpoints(out: Path) -> None:
    """Raise an InputError if the checkpoints beside a run directory have training that no result has recorded."""
    from goco_mpi.record import checkpoint_files, resumable
    from goco_mpi.record.earlier_jobs import is_in_record

    directory = checkpoint_files.directory_of(out)
    if not checkpoint_files.has_files(directory) or resumable.is_recorded(directory):
        return
    if (last := resumable.last_checkpoint(directory)) is None or not is_in_record(out, last):
        raise InputError(
            f"{str(directory)!r} has checkpoints of an earlier run, which a simulation does not replace, even with "
            "--force. Choose another --out, or delete them yourself."
        )


def _simulate_in_time(
    config: RunConfig, n_workers: int, progress: Callable[[int], None]
) -> tuple[Outcome, dict[str, Any]]:
    """Return the outcome in simulated seconds, and how quickly it was simulated."""
    import time

    from goco_mpi.simulate.simulated_seconds import simulate_in_time

    start = time.perf_counter()
    found = simulate_in_time(config, n_workers, progress)
    seconds = time.perf_counter() - start
    n_rounds = int(sum(row["rounds"] for row in found.outcome.ranks))
    return found.outcome, {
        "rounds": n_rounds,
        "events": found.n_events,
        "seconds": seconds,
        "rate": n_rounds / seconds,
    }
