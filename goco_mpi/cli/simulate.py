"""``goco simulate``: the same experiment in one process."""

import argparse
import sys
from typing import TYPE_CHECKING, Any

from goco_mpi.cli import experiment_commands
from goco_mpi.data.tasks import notify
from goco_mpi.errors import InputError, advice_for

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from goco_mpi.record.checkpoint_files import CompleteCheckpoint
    from goco_mpi.record.outcome import Outcome
    from goco_mpi.simulate.checkpoint.resume import SimulationJob
    from goco_mpi.simulate.checkpoint.simulation_checkpoints import Checkpoints


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    from goco_mpi.cli.progress import Progress
    from goco_mpi.config.compatibility import with_rates
    from goco_mpi.config.layout import lay_out
    from goco_mpi.config.reading import read_config
    from goco_mpi.config.size_limits import check_ranks
    from goco_mpi.data.decisions import decided, needs_rows
    from goco_mpi.record import run_directory
    from goco_mpi.record.claim import Claim
    from goco_mpi.record.own_files import check_new_output
    from goco_mpi.record.resumed_experiment import with_recorded_decisions
    from goco_mpi.simulate.checkpoint import resume
    from goco_mpi.simulate.checkpoint.simulation_checkpoints import DirectoryCheckpoints
    from goco_mpi.simulate.simulated_rounds import simulate_experiment

    check_ranks("--ranks", options.ranks)
    given = read_config(options.experiment, options.set, options.quiet)
    out = experiment_commands.run_directory_of(options)
    if options.resume:
        given = with_recorded_decisions(given, out, is_study=True)
    lay_out(given, options.ranks)  # a wrong graph should not wait for the data
    if needs_rows(given):
        check_new_output(out)
    config = with_rates(decided(given, is_study=True, quiet=options.quiet), options.time)
    if given.model.standard_errors:
        notify("a simulation computes no standard errors. For these, use goco run.")
    environment: dict[str, Any] = {"simulated": True, "n_ranks": options.ranks}
    job = resume.SimulationJob(config, options.ranks, options.time)
    with Claim(out, "--out") as claim:
        claim.take()
        earlier = resume.checkpoints_to_resume(out, job) if options.resume else []
        if options.resume and resume.is_finished(out, job, earlier):
            _check_data(job, earlier)
            print(f"goco: {str(out)!r} is finished, and is not run again.", file=sys.stderr, flush=True)
        else:
            run_directory.check_output(out, options.force or options.resume)
            if not earlier:
                resume.check_replaceable(out, options.force, options.resume)
            checkpoints = DirectoryCheckpoints(out, job, earlier, claim, say=notify)
            checkpoints.check_writable()
            if options.resume and not earlier:
                notify(f"{str(out)!r} has no checkpoint: the run starts from the beginning.")
            with Progress(options.quiet, lambda n_ranks: experiment_commands.first_lines(options, n_ranks)) as progress:
                progress.begin(config.rounds, options.ranks, earlier[0].newest_round if earlier else 0)
                with advice_for(config):
                    if options.time:
                        outcome, environment["simulator"] = _simulate_in_time(job, progress.show, checkpoints)
                    else:
                        outcome = simulate_experiment(config, options.ranks, progress.show, checkpoints)
            replaces = options.force or options.resume
            run_directory.write_run(out, config, environment, outcome, replaces, claim.check)
            checkpoints.note_record(outcome.stopped_by)
    if not options.quiet:
        experiment_commands.print_result(out)
    run_directory.read_run(out).verdict.check_run(out)
    if (speed := environment.get("simulator")) and not options.quiet:
        print(f"simulated {speed['rounds']} rounds in {speed['seconds']:.1f} s: {speed['rate']:.0f} per second")
    return 0


def _check_data(job: SimulationJob, checkpoints: Sequence[CompleteCheckpoint]) -> None:
    """Raise an InputError if a finished simulation was made with other data. These may have been deleted."""
    from goco_mpi.config.data_source import NO_PATHS
    from goco_mpi.data.readers.formats import find_files
    from goco_mpi.record.data_identity import identity_in
    from goco_mpi.simulate.checkpoint.same_data import check_same_data, identity_of
    from goco_mpi.simulate.simulated_rounds import Simulation

    if job.config.data.source not in NO_PATHS:
        try:
            find_files(job.config.data)
        except InputError:
            return
    if checkpoints and (before := identity_in(checkpoints[0].document)) is not None:
        check_same_data(job.config, before, identity_of(job.config, Simulation(job.config, job.n_ranks).problem))


def _simulate_in_time(
    job: SimulationJob, progress: Callable[[int], None], checkpoints: Checkpoints
) -> tuple[Outcome, dict[str, Any]]:
    """Return the outcome in simulated seconds, and how quickly it was simulated."""
    import time

    from goco_mpi.simulate.simulated_seconds import simulate_in_time

    start = time.perf_counter()
    found = simulate_in_time(job.config, job.n_ranks, progress, checkpoints=checkpoints)
    seconds = time.perf_counter() - start
    n_rounds = int(sum(row["rounds"] for row in found.outcome.ranks)) - found.n_earlier_rounds
    return found.outcome, {
        "rounds": n_rounds,
        "events": found.n_events,
        "seconds": seconds,
        "rate": n_rounds / seconds,
    }
