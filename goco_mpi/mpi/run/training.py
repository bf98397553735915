"""Run an experiment, or minimise an objective, on all ranks: set up the run, drive the rounds, evaluate the result."""

from __future__ import annotations

import contextlib
import dataclasses
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

from goco_mpi.config.data_source import NO_PATHS
from goco_mpi.config.layout import Layout, lay_out
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.local_objective import ModelObjective, RowObjective
from goco_mpi.data.load import HeldRows
from goco_mpi.errors import InputError, SilenceError
from goco_mpi.linear.preparation import Preparation
from goco_mpi.mpi.membership.presence import answers
from goco_mpi.mpi.progress_thread import ProgressThread
from goco_mpi.mpi.run import earlier_defaults, evaluate, limits, same_data
from goco_mpi.mpi.run.checkpoint import resume
from goco_mpi.mpi.run.checkpoint.resume import ResumePoint
from goco_mpi.mpi.run.driver import drive
from goco_mpi.mpi.run.finish import evaluate_run
from goco_mpi.mpi.run.first_save import FirstSave
from goco_mpi.mpi.run.loading import Loading, load
from goco_mpi.mpi.run.setup import Control, RankInput, Run, needs_of, set_up
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.standby.piece_sums import SumDriver
from goco_mpi.mpi.start import MPI
from goco_mpi.mpi.stop.stop_requests import StopRequests
from goco_mpi.protocol.actions import ComputePiece
from goco_mpi.protocol.rounds import RankRounds
from goco_mpi.protocol.standby.sum_rounds import SumRounds
from goco_mpi.record.outcome import Outcome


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
        If the run diverged (on every rank), or cannot go on without silent ranks.
    """
    # These steps need every rank, or the disk of rank 0. After the loading, some may be late.
    needs = needs_of(session, config, control.observers)
    warm = None if warm_start is None else resume.warm_start(session, warm_start, config.data.test_fraction > 0.0)
    with contextlib.ExitStack() as stack:
        layout, local, loading, point = _load(session, config, control.resume_point, stack)
        control = dataclasses.replace(control, resume_point=point)
        if loading.rows is not None and loading.rows.readers.root:
            earlier_defaults.notify_of_rows(config, loading.rows)
        dissimilarity = None
        if not (layout.method.has_standby_holders or config.method.preconditioned):  # these wait for no slow rank
            assert isinstance(local, ModelObjective)  # only exact sums read shards later
            dissimilarity = evaluate.gradient_dissimilarity(session, local, layout.placement.n_shards)
        if warm_start is not None and warm is not None:
            resume.check_warm_start(loading.readers or session, warm_start, warm, local.n_params)
        start = (local.preparation or Preparation()).first_params(local.n_params) if warm is None else warm
        outcome = minimize_problem(
            session,
            RankInput(layout, local, start, loading, needs),
            control,
            first_params=start if start.any() else warm,
            gradient_dissimilarity=dissimilarity,
            data=None if point is None else point.data,
            model=local.objective.settings,
        )
    if outcome is not None:
        earlier_defaults.notify_of_units(config, outcome)
    return outcome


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
    identity = None if point is None else point.data

    def identify(rows: HeldRows) -> None:
        nonlocal identity
        if point is not None and config.data.source not in NO_PATHS:  # the experiment alone determines built-in data
            identity = same_data.checked(point, layout, rows)

    local, loading = load(session, layout, stack, point is not None and point.keeps_first_scaling, identify)
    if point is not None:
        point = dataclasses.replace(point, data=(loading.readers or session).broadcast(identity))
    return layout, local, loading, point


def minimize_problem(session: Session, problem: RankInput, control: Control, **facts: Any) -> Outcome | None:
    """Minimise the objective of a problem, of which every rank has its part. Collective.

    Results and errors are those of `train_experiment`. ``facts`` are further attributes of the outcome.
    """
    members, stop = session.members, problem.layout.config.stop
    before = members.patience, members.closing
    with answers.turn(True):
        run = set_up(session, problem, control)
        n_test_rows = _begin_together(session, run, control.requests)
        save = FirstSave(session, run, lambda outcome: control.save_first(dataclasses.replace(outcome, **facts)))
        members.patience = limits.in_rounds(stop, control.requests)
        members.closing = dataclasses.replace(limits.at_end(stop), save=save)
        _go_through_rounds(session, run, save)
    members.closing = dataclasses.replace(limits.in_evaluation(stop), save=save)
    scratch = None if control.resume_point is None else control.resume_point.directory.parent
    outcome: Outcome | None = None

    def conclude() -> None:
        nonlocal outcome
        # An outcome from before the loss of a rank is better than a new one.
        if not (session.comm.Get_size() < session.size and session.comm.bcast(outcome is not None)):
            found = evaluate_run(session, run, scratch, n_test_rows)
            outcome = None if found is None else dataclasses.replace(found, **facts)
        control.publish(None if outcome is None else dataclasses.replace(outcome, absent=session.absent))
        if run.recorders.checkpoints is not None and session.root:
            run.recorders.checkpoints.clean_up()  # all ranks have written their parts, and the result is safe

    with answers.turn(True):
        session.together(conclude)
    members.patience, members.closing = before  # `save` would keep the rows in memory
    return outcome


def _go_through_rounds(session: Session, run: Run, save: FirstSave) -> None:
    """Go through the rounds, and close their transport in a meeting of the ranks that remain."""
    members, rank, transport = session.members, run.rank, run.transport
    try:
        with members.in_rounds():
            if isinstance(transport, SumDriver):
                members.patience = dataclasses.replace(members.patience, save=save)
                _take_sums(cast("SumRounds", rank), transport)
            else:
                has_thread = run.problem.layout.config.method.progress_thread
                with ProgressThread(transport.take_in_all) if has_thread else contextlib.nullcontext() as thread:
                    drive(cast("RankRounds", rank), transport, thread, members.waiting())
    except SilenceError:
        if rank.has_one_result:  # other methods have no state to resume from in the middle of a round
            save([])
        raise
    save.note_end()
    if isinstance(transport, SumDriver):
        transport.close()
        if run.problem.loading.late:
            members.meet()  # no rank may take a message of the evaluation for one of the sums
    else:
        transport.close(rank.round, rank.counts.rounds, rank.diverged, members)


def _take_sums(rank: SumRounds, driver: SumDriver) -> None:
    """Go through the rounds of exact sums."""

    def run_callback(function: Callable[..., object], *arguments: object) -> object:
        # Mixed ranks need the answers of one that is slow in the user's code.
        answers = driver.rules.is_mixed and MPI.Query_thread() >= MPI.THREAD_MULTIPLE
        return driver.call(function, *arguments) if answers else function(*arguments)

    def compute(action: ComputePiece) -> None:
        driver.compute(action, rank.computation.term, rank.piece_s())

    rank.run_callback = run_callback
    try:
        driver.drive(rank.run(), compute, survives_loss=True)
    finally:
        driver.stop_answering()


def _begin_together(session: Session, run: Run, requests: StopRequests | None) -> list[int]:
    """Cancel the rounds if a rank was asked to stop in the set-up; return the test rows of each rank. Collective."""
    ranks = run.problem.loading.readers or session
    ranks.barrier()
    reason, local = None if requests is None else requests.pending(time.perf_counter()), run.problem.local
    n_own = local.test.n_rows if isinstance(local, RowObjective) and local.test is not None else 0
    of_ranks = dict(zip(ranks.on_time, ranks.gather((n_own, reason is not None)), strict=True))
    if any(is_stopped for _, is_stopped in of_ranks.values()):
        run.rank.cancel(reason)
    return [of_ranks[rank][0] if rank in of_ranks else 0 for rank in range(session.size)]
