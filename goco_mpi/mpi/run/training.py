"""Run an experiment, or minimise an objective, on all ranks: set up the run, drive the rounds, evaluate the result."""

from __future__ import annotations

import contextlib
import dataclasses
import time
from collections.abc import Callable
from pathlib import Path
from typing import cast

from goco_mpi.config.data_source import NO_PATHS
from goco_mpi.config.layout import Layout, lay_out
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.local_objective import ModelObjective, RowObjective
from goco_mpi.data.load import HeldRows
from goco_mpi.errors import InputError
from goco_mpi.linear.preparation import Preparation
from goco_mpi.mpi.progress_thread import ProgressThread
from goco_mpi.mpi.run import evaluate, same_data
from goco_mpi.mpi.run.checkpoint import resume
from goco_mpi.mpi.run.checkpoint.resume import ResumePoint
from goco_mpi.mpi.run.driver import Transport, drive
from goco_mpi.mpi.run.finish import evaluate_run
from goco_mpi.mpi.run.loading import Loading, load
from goco_mpi.mpi.run.setup import Control, RankInput, set_up
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.shrink import retry_without_failed_ranks, shrink
from goco_mpi.mpi.standby.piece_sums import SumDriver
from goco_mpi.mpi.start import MPI
from goco_mpi.mpi.stop.stop_requests import StopRequests
from goco_mpi.protocol.actions import ComputePiece
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.rounds import RankRounds
from goco_mpi.protocol.standby.sum_rounds import SumRounds
from goco_mpi.record.outcome import Outcome

LISTENING = 0.1
"""Time in which a late rank takes in messages, relative to that in which it reads."""


def train_experiment(
    session: Session, config: RunConfig, control: Control, warm_start: Path | None = None
) -> Outcome | None:
    """Run an experiment on all ranks of ``session``. Collective.

    Parameters
    ----------
    session : Session
    config : RunConfig
        The same on every rank.
    control : Control
    warm_start : Path, optional
        Run directory whose mean parameters are the first ones.

    Returns
    -------
    Outcome or None
        On `Session.root`; None on the other ranks.

    Raises
    ------
    InputError
        If config, data and number of ranks do not fit; the same on every rank.
    RunError
        If the run diverged (on every rank), or a rank did not end in time.
    """
    with contextlib.ExitStack() as stack:
        layout, local, loading, point = _load(session, config, control.resume_point, stack)
        control = dataclasses.replace(control, resume_point=point)
        dissimilarity = None
        if not (layout.method.has_standby_holders or config.method.preconditioned):  # these wait for no slow rank
            assert isinstance(local, ModelObjective)  # only exact sums read shards later
            dissimilarity = evaluate.gradient_dissimilarity(session, local, layout.placement.n_shards)
        warm = None if warm_start is None else resume.warm_start(session, warm_start, local.n_params)
        start = (local.preparation or Preparation()).first_params(local.n_params) if warm is None else warm
        outcome = minimize_problem(session, RankInput(layout, local, start, loading), control)
    if outcome is None:
        return None
    data = None if point is None else point.data
    return dataclasses.replace(
        outcome, first_params=start if start.any() else warm, gradient_dissimilarity=dissimilarity, data=data
    )


def check_data(session: Session, config: RunConfig, point: ResumePoint) -> None:
    """Raise an InputError on all ranks if a finished run was made with other rows. Collective."""
    try:
        with contextlib.ExitStack() as stack:
            _load(session, config, point, stack)
    except InputError:
        if not config.data.standardize:
            raise
        with contextlib.ExitStack() as stack:  # an earlier version may have made the run
            _load(session, config, dataclasses.replace(point, keeps_first_scaling=True), stack)


def _load(
    session: Session, config: RunConfig, point: ResumePoint | None, stack: contextlib.ExitStack
) -> tuple[Layout, RowObjective, Loading, ResumePoint | None]:
    layout = session.on_all_ranks(lambda: lay_out(config, session.size))
    session.check_identical("the layout", layout.fingerprint())
    local, loading = load(session, layout, stack, point is not None and point.keeps_first_scaling)
    if point is not None and config.data.source not in NO_PATHS:  # the experiment alone determines built-in data
        point = same_data.checked(session, point, layout, local, loading)
    return layout, local, loading, point


def minimize_problem(session: Session, problem: RankInput, control: Control) -> Outcome | None:
    """Minimise the objective of a problem, of which every rank has its part. Collective.

    Results and errors are those of `train_experiment`.
    """
    run, config = set_up(session, problem, control), problem.layout.config
    session.barrier()
    _cancel_if_requested(session, run.rank, control.requests)
    if isinstance(run.transport, SumDriver):
        _take_sums(cast("SumRounds", run.rank), run.transport, problem)
    else:
        _exchange_vectors(cast("RankRounds", run.rank), run.transport, config)
    if session.fault_tolerant:
        shrink(session, config.stop.shutdown_s)
    scratch = None if control.resume_point is None else control.resume_point.directory.parent
    return retry_without_failed_ranks(session, lambda: evaluate_run(session, run, scratch), config.stop.shutdown_s)


def _take_sums(rank: SumRounds, driver: SumDriver, problem: RankInput) -> None:
    """Go through the rounds of exact sums, and close their transport."""

    def run_callback(function: Callable[..., object], *arguments: object) -> object:
        # Mixed ranks need the answers of one that is slow in the user's code.
        answers = driver.rules.is_mixed and MPI.Query_thread() >= MPI.THREAD_MULTIPLE
        return driver.call(function, *arguments) if answers else function(*arguments)

    def compute(action: ComputePiece) -> None:
        driver.compute(action, rank.computation.term, rank.piece_s())

    rank.run_callback, rows = run_callback, problem.loading.rows
    try:
        if rows is not None and rank.context.worker in rows.late:
            _read_late(rank, driver, rows)
        driver.drive(rank.run(), compute, survives_loss=True)
    finally:
        driver.stop_answering()
    if rows is not None and rows.late and not rank.exchange.stopped:
        rank.exchange.stop()  # also after the last round, as late ranks may still read
    driver.close(time_limit_s=problem.layout.config.stop.shutdown_s)


def _exchange_vectors(rank: RankRounds, transport: Transport, config: RunConfig) -> None:
    """Go through the rounds of any other method, and close their transport."""
    with ProgressThread(transport.take_in_all) if config.method.progress_thread else contextlib.nullcontext() as thread:
        drive(rank, transport, thread)
    transport.close(rank.round, rank.counts.rounds, rank.diverged, config.stop.shutdown_s)


def _read_late(rank: SumRounds, driver: SumDriver, rows: HeldRows) -> None:
    """Read this rank's shards, while the others begin without it."""
    sums, last_s = driver.rules.sums, time.perf_counter()

    def has_ended() -> bool:
        nonlocal last_s
        # The message about the end may be behind others, each of which leaves when the one before has arrived.
        until = time.perf_counter() + LISTENING * (time.perf_counter() - last_s)
        while driver.transport.progress(until) and not sums.ended:
            pass
        last_s = time.perf_counter()
        return rank.exchange.stopped or sums.ended

    rows.read_until(has_ended)


def _cancel_if_requested(session: Session, rank: Rounds, requests: StopRequests | None) -> None:
    """Cancel the rounds on all ranks if one of them was asked to stop during the set-up. Collective."""
    reason = None if requests is None else requests.pending(time.perf_counter())
    if session.comm.allreduce(reason is not None, MPI.LOR):
        rank.cancel(reason)
