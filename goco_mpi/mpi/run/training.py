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
from goco_mpi.mpi.membership import exit_hooks
from goco_mpi.mpi.membership.own_signs import own
from goco_mpi.mpi.membership.presence import answers
from goco_mpi.mpi.progress_thread import ProgressThread
from goco_mpi.mpi.run import earlier_defaults, evaluate, same_data
from goco_mpi.mpi.run.checkpoint import resume
from goco_mpi.mpi.run.checkpoint.resume import ResumePoint
from goco_mpi.mpi.run.finish import evaluate_run
from goco_mpi.mpi.run.first_save import FirstSave
from goco_mpi.mpi.run.gossip.driver import drive
from goco_mpi.mpi.run.loading import Loading, load
from goco_mpi.mpi.run.setup import Control, RankInput, Run, needs_of, set_up
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.standby.piece_sums import SumDriver
from goco_mpi.mpi.start import MPI
from goco_mpi.mpi.stop.stop_requests import StopRequests
from goco_mpi.pieces.ranks import Ranks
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
    session.warn_of_hosts(layout.hosts_notice)
    identity = None if point is None else point.data

    def identify(rows: HeldRows) -> None:
        nonlocal identity
        if point is not None and config.data.source not in NO_PATHS:  # the experiment alone determines built-in data
            identity = same_data.checked(point, layout, rows)

    keeps_first_scaling = point is not None and point.keeps_first_scaling
    layout, local, loading = load(session, layout, stack, keeps_first_scaling, identify)
    if point is not None:
        point = dataclasses.replace(point, data=(loading.readers or session).from_root(lambda: identity))
    return layout, local, loading, point


def minimize_problem(session: Session, problem: RankInput, control: Control, **facts: Any) -> Outcome | None:
    """Minimise the objective of a problem, of which every rank has its part. Collective.

    Results and errors are those of `train_experiment`. ``facts`` are further attributes of the outcome.
    """
    with answers.turn(True):
        run = set_up(session, problem, control)
        if not exit_hooks.is_command():
            run.rank.wrap_hooks(control.observers, own.in_package(False))
        _begin_together(session, run, control.requests)
        save = FirstSave(session, run, lambda outcome: control.save_first(dataclasses.replace(outcome, **facts)))
        _go_through_rounds(session, run, save)
    n_test_rows = [problem.loading.n_test_rows.get(rank, 0) for rank in range(session.size)]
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

    with answers.turn(True), session.members.saving(save):
        session.together(conclude)
    return outcome


def _go_through_rounds(session: Session, run: Run, save: FirstSave) -> None:
    """Go through the rounds, and close their transport in a meeting of the ranks that remain."""
    members, rank, transport = session.members, run.rank, run.transport
    try:
        if isinstance(transport, SumDriver):
            with members.saving(save):
                _take_sums(cast("SumRounds", rank), transport)
        else:
            has_thread = run.problem.layout.config.method.progress_thread
            thread = ProgressThread(transport.take_in_all) if has_thread else None
            with members.in_rounds(), thread or contextlib.nullcontext():
                drive(cast("RankRounds", rank), transport, thread, members)
    except SilenceError:
        if rank.has_one_result:  # other methods have no state to resume from in the middle of a round
            save([])
        raise
    except InputError as error:  # of a copy that this rank has read only now
        session.give_way(error)
        raise
    save.note_end()
    with members.saving(save):
        if isinstance(transport, SumDriver):
            transport.close()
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


def _begin_together(session: Session, run: Run, requests: StopRequests | None) -> None:
    """Cancel the rounds if a rank was asked to stop in the set-up. Collective."""

    def reason() -> str | None:
        return None if requests is None else requests.pending(time.perf_counter())

    def is_any_stopped(ranks: Ranks) -> bool:
        ranks.barrier()
        return any(ranks.gather(reason()))

    if (run.problem.loading.readers or session).repeated(is_any_stopped):
        run.rank.cancel(reason())
