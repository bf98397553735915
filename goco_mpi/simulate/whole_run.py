"""Simulate an experiment from its keys to its result, for the command and for programs."""

import contextlib
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from pathlib import Path
from typing import Any

from goco_mpi.config.compatibility import with_rates
from goco_mpi.config.data_source import NO_PATHS
from goco_mpi.config.layout import lay_out
from goco_mpi.config.program_input import Experiment, check_out_given, config_of
from goco_mpi.config.schema import RunConfig
from goco_mpi.config.size_limits import check_ranks
from goco_mpi.data.decisions import decided, needs_rows
from goco_mpi.data.own_model.model_file import given_model
from goco_mpi.data.readers.formats import find_files
from goco_mpi.data.tasks import notify
from goco_mpi.errors import InputError, advice_for
from goco_mpi.record import run_directory
from goco_mpi.record.checkpoint_files import CompleteCheckpoint
from goco_mpi.record.claim import Claim
from goco_mpi.record.data_identity import identity_in
from goco_mpi.record.outcome import Outcome
from goco_mpi.record.own_files import check_new_output
from goco_mpi.record.result import Result, read_result, result_of
from goco_mpi.record.resumed_experiment import with_recorded_decisions
from goco_mpi.simulate.checkpoint import resume as resuming
from goco_mpi.simulate.checkpoint.resume import SimulationJob
from goco_mpi.simulate.checkpoint.same_data import check_same_data, identity_of
from goco_mpi.simulate.checkpoint.simulation_checkpoints import Checkpoints, DirectoryCheckpoints
from goco_mpi.simulate.simulated_rounds import Simulation, simulate_experiment

type Show = Callable[[int], None]
type Progress = Callable[[int, int], AbstractContextManager[Show]]
"""(number of rounds, first round) -> the context of a function that shows a round"""


def simulate(
    config: Experiment,
    ranks: int,
    *,
    model: object = None,
    time: bool = False,
    overrides: Sequence[str] = (),
    out: str | Path | None = None,
    force: bool = False,
    resume: bool = False,
) -> Result:
    """Run an experiment on simulated ranks in this process, as ``goco simulate`` does.

    Parameters
    ----------
    config, model, overrides, out, force, resume
        As for `goco_mpi.train`.
    ranks : int
    time : bool
        Whether to simulate the time of gradients and messages. Otherwise all ranks are in the same round.

    Returns
    -------
    Result

    Raises
    ------
    InputError
        If config, data and number of ranks do not fit.
    RunError
        If the parameters are no longer finite, or the record cannot be written.

    Examples
    --------
    >>> simulate({"data": {"source": "breast_cancer"}, "method": {"kind": "goco"}}, ranks=4).success
    True
    """
    if isinstance(ranks, bool) or not hasattr(ranks, "__index__"):
        raise InputError(f"ranks must be a whole number. Got {ranks!r}.")
    check_ranks("ranks", ranks := int(ranks))
    given = config_of(config, overrides, model=model)
    check_out_given(given, out, resume)
    with given_model(model) as keep:
        if out is None:
            job = _job(given, ranks, time, quiet=True)
            outcome, _ = _outcome(job, lambda round_: None, Checkpoints())
            return keep(replace(result_of(job.config, outcome), stacked_params=outcome.stacked_params))
        simulate_into(Path(out), given, ranks, has_time=time, force=force, resume=resume)
        return keep(replace(read_result(Path(out)), stacked_params=run_directory.read_params(Path(out))))


def simulate_into(
    out: Path,
    given: RunConfig,
    n_ranks: int,
    *,
    has_time: bool,
    force: bool,
    resume: bool,
    quiet: bool = True,
    progress: Progress = lambda *_: contextlib.nullcontext(lambda round_: None),
) -> dict[str, Any] | None:
    """Write the run directory of a simulation; return how quickly its time was simulated, if it was."""
    if resume:
        given = with_recorded_decisions(given, out, is_study=True)
    if needs_rows(given):
        check_new_output(out)
    job = _job(given, n_ranks, has_time, quiet)
    with Claim(out, "--out") as claim:
        claim.take()
        earlier = resuming.checkpoints_to_resume(out, job) if resume else []
        if resume and resuming.is_finished(out, job, earlier):
            _check_data(job, earlier)
            print(f"goco: {str(out)!r} is finished, and is not run again.", file=sys.stderr, flush=True)
            return None
        run_directory.check_output(out, force or resume)
        if not earlier:
            resuming.check_replaceable(out, force, resume)
        checkpoints = DirectoryCheckpoints(out, job, earlier, claim, say=notify)
        checkpoints.check_writable()
        if resume and not earlier:
            notify(f"{str(out)!r} has no checkpoint: the run starts from the beginning.")
        with progress(job.config.rounds, earlier[0].newest_round if earlier else 0) as show:
            outcome, speed = _outcome(job, show, checkpoints)
        environment = {"simulated": True, "n_ranks": n_ranks, **({} if speed is None else {"simulator": speed})}
        run_directory.write_run(out, job.config, environment, outcome, force or resume, claim.check)
        checkpoints.note_record(outcome.stopped_by)
    return speed


def _job(given: RunConfig, n_ranks: int, has_time: bool, quiet: bool) -> SimulationJob:
    lay_out(given, n_ranks)  # a wrong graph should not wait for the data
    config = with_rates(decided(given, is_study=True, quiet=quiet), has_time)
    if given.model.standard_errors:
        notify("a simulation computes no standard errors. For these, use goco run.")
    return SimulationJob(config, n_ranks, has_time)


def _check_data(job: SimulationJob, checkpoints: Sequence[CompleteCheckpoint]) -> None:
    """Raise an InputError if a finished simulation was made with other data. These may have been deleted."""
    if job.config.data.source not in NO_PATHS:
        try:
            find_files(job.config.data)
        except InputError:
            return
    if checkpoints and (before := identity_in(checkpoints[0].document)) is not None:
        check_same_data(job.config, before, identity_of(job.config, Simulation(job.config, job.n_ranks).problem))


def _outcome(job: SimulationJob, show: Show, checkpoints: Checkpoints) -> tuple[Outcome, dict[str, Any] | None]:
    """Return the outcome, and for one in simulated seconds how quickly it was simulated."""
    with advice_for(job.config):
        if not job.has_time:
            return simulate_experiment(job.config, job.n_ranks, show, checkpoints), None
        from goco_mpi.simulate.simulated_seconds import simulate_in_time

        start = time.perf_counter()
        found = simulate_in_time(job.config, job.n_ranks, show, checkpoints=checkpoints)
    seconds = time.perf_counter() - start
    n_rounds = int(sum(row["rounds"] for row in found.outcome.ranks)) - found.n_earlier_rounds
    return found.outcome, {"rounds": n_rounds, "events": found.n_events, "seconds": seconds, "rate": n_rounds / seconds}
