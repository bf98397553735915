"""Run an experiment, or minimise an objective, on all ranks: set up the run, drive the rounds, evaluate the result."""

import contextlib
import dataclasses
import importlib
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, cast

from goco_mpi.compute.vectors import Array
from goco_mpi.config.data_source import NO_PATHS
from goco_mpi.config.layout import Layout, lay_out
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.local_objective import LocalObjective
from goco_mpi.data.load import HeldRows
from goco_mpi.data.readers import Location, locate
from goco_mpi.errors import GocoError, InputError, SilenceError
from goco_mpi.linear.preparation import Preparation
from goco_mpi.mpi.membership import exit_hooks
from goco_mpi.mpi.membership.own_signs import own
from goco_mpi.mpi.membership.presence import answers
from goco_mpi.mpi.process import process_failures
from goco_mpi.mpi.process.start import MPI
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.stop.stop_requests import StopRequests
from goco_mpi.record.checkpoint_files import KNOWS_TEST_ROWS
from goco_mpi.record.outcome import Outcome
from goco_mpi.run import same_data
from goco_mpi.run.checkpoint import resume
from goco_mpi.run.checkpoint.resume import ResumePoint
from goco_mpi.run.engine import Engine
from goco_mpi.run.first_save import FirstSave
from goco_mpi.run.loading import Loading, load, notify_of_rows, notify_of_scaling
from goco_mpi.run.setup import Control, RankInput, needs_of

ENGINES = {
    "gossip": ("gossip.gossip_engine", "GossipEngine"),
    "allreduce": ("gossip.baseline_engines", "AllreduceEngine"),
    "central": ("gossip.baseline_engines", "MasterEngine"),
    "models": ("gossip.exact_goco_engine", "ExactGocoEngine"),
    "standby": ("sums.sum_engine", "SumEngine"),
}
"""The module and the class for each `Algorithm.exchange`. A rank imports only the engine of its method."""
Describe = Callable[[Outcome], Outcome]
"""Adds the facts of the model and its data to an outcome."""


class _Loaded(NamedTuple):
    """The model of an experiment on one rank. The resume point has the identity of its data."""

    layout: Layout
    local: LocalObjective
    start: Array
    loading: Loading
    point: ResumePoint | None
    describe: Describe


def train_experiment(
    session: Session, config: RunConfig, control: Control, warm_start: Path | None = None
) -> Outcome | None:
    """Run an experiment on all ranks of ``session``. Collective.

    Parameters
    ----------
    session : Session
    config : RunConfig
        The same on every rank, and decided; see `goco_mpi.data.decisions`.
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
    if control.resume_point is not None:
        warm_start = control.resume_point.warm_start or warm_start
    warm, source = (None, None) if warm_start is None else resume.warm_start(session, warm_start)
    with contextlib.ExitStack() as stack:
        layout, location = _lay_out(session, config)
        graph = stack.enter_context(graph_of(session, layout))
        # A warm start needs the identity of the data, also in a run without a directory.
        first = ResumePoint(Path()) if control.resume_point is None and source is not None else control.resume_point
        loaded = _load(session, layout, location, first, stack)
        layout, local, loading = loaded.layout, loaded.local, loaded.loading
        point = None if control.resume_point is None else loaded.point
        if loading.rows is not None and loading.rows.readers.root:
            notify_of_rows(config, loading.rows)
            notify_of_scaling(config, loading.rows)
        if warm_start is not None and warm is not None:
            is_table = local.preparation is not None and local.preparation.encoding is not None
            resume.check_warm_start(loading.readers or session, warm_start, warm, local.n_params, is_table)
        start = loaded.start if warm is None else warm
        facts: dict[str, Any] = {
            "first_params": start if start.any() else warm,
            "data": None if point is None else point.data,
        }
        knows_test_rows = _knows_test_rows(config, loaded, source)
        point = None if point is None else dataclasses.replace(point, knows_test_rows=knows_test_rows)

        def describe(found: Outcome) -> Outcome:
            outcome = loaded.describe(dataclasses.replace(found, **facts))
            if not knows_test_rows:
                return outcome
            from goco_mpi.run.seen_test_rows import without_scores

            honest = without_scores(outcome, 0 if loading.rows is None else sum(loading.rows.sizes))
            if honest.knows_test_rows and outcome.test_score is not None:
                resume.notify("the run has no test score, as its warm start may have been fitted to the test rows")
            return honest

        return minimize_problem(
            session,
            RankInput(layout, local, start, loading, needs, graph),
            dataclasses.replace(control, resume_point=point),
            describe,
        )


def _knows_test_rows(config: RunConfig, loaded: _Loaded, source: dict[str, Any] | None) -> bool:
    """Return whether the first job of a run began at parameters that may have been fitted to its test rows."""
    if loaded.point is not None and loaded.point.checkpoints:
        return KNOWS_TEST_ROWS in loaded.point.checkpoints[0].document
    if source is None or not (config.model.is_own or config.data.test_fraction):
        return False
    from goco_mpi.run.seen_test_rows import may_know_test_rows  # only a warm start needs it

    return may_know_test_rows(source, config, None if loaded.point is None else loaded.point.data)


def check_data(session: Session, config: RunConfig, point: ResumePoint) -> None:
    """Raise an InputError on all ranks if a finished run was made with other rows. Collective."""
    layout, location = _lay_out(session, config)
    try:
        with contextlib.ExitStack() as stack:
            _load(session, layout, location, point, stack)
    except InputError:
        if not config.data.standardize:
            raise
        with contextlib.ExitStack() as stack:  # an earlier version may have made the run
            _load(session, layout, location, dataclasses.replace(point, keeps_first_scaling=True), stack)


def _lay_out(session: Session, config: RunConfig) -> tuple[Layout, Location | None]:
    """Return the layout, and the place of the data unless the model is the user's. Collective."""
    layout = session.on_all_ranks(lambda: lay_out(config, session.size))
    location = None if config.model.is_own else session.from_root(lambda: locate(config.data))
    # The last call is no broadcast, in whose tree a frozen rank would hold up only some of the others.
    session.check_identical("the layout", layout.fingerprint())
    session.warn_of_hosts(layout.hosts_notice)
    return layout, location


def _load(
    session: Session, layout: Layout, location: Location | None, point: ResumePoint | None, stack: contextlib.ExitStack
) -> _Loaded:
    if location is not None:
        return _load_rows(session, layout, location, point, stack)
    from goco_mpi.run.own_loading import build_model

    problem, layout, loading, identity = build_model(session, layout, None if point is None else point.data)
    point = None if point is None else dataclasses.replace(point, data=identity)
    local = problem.local_objective(layout, session.rank)
    return _Loaded(layout, local, problem.start, loading, point, problem.described)


def _load_rows(
    session: Session, layout: Layout, location: Location, point: ResumePoint | None, stack: contextlib.ExitStack
) -> _Loaded:
    config = layout.config
    identity = None if point is None else point.data

    def identify(rows: HeldRows) -> None:
        nonlocal identity
        if point is not None and config.data.source not in NO_PATHS:  # the experiment alone determines built-in data
            identity = same_data.checked(point, layout, rows)

    keeps_first_scaling = point is not None and point.keeps_first_scaling
    layout, local, loading = load(session, layout, location, stack, keeps_first_scaling, identify)
    if point is not None:
        if (readers := loading.readers) is not None and readers.late:
            identity = readers.from_root(lambda: identity)
        point = dataclasses.replace(point, data=identity)
    start = (local.preparation or Preparation()).first_params(local.n_params)
    describe = partial(dataclasses.replace, model=local.objective.settings)
    return _Loaded(layout, local, start, loading, point, describe)


def graph_of(session: Session, layout: Layout) -> AbstractContextManager[MPI.Intracomm]:
    """Return the context of `RankInput.graph`. Collective."""
    return _engine(layout).graph(session, layout)


def set_up(session: Session, problem: RankInput, control: Control) -> Engine:
    """Return this rank's run with the engine of its method. Collective."""
    return _engine(problem.layout)(session, problem, control)


def _engine(layout: Layout) -> type[Engine]:
    module, name = ENGINES[layout.method.exchange]
    return cast("type[Engine]", getattr(importlib.import_module(f"goco_mpi.run.{module}"), name))


def minimize_problem(
    session: Session, problem: RankInput, control: Control, describe: Describe = lambda outcome: outcome
) -> Outcome | None:
    """Minimise the objective of a problem, of which every rank has its part. Collective.

    Results and errors are those of `train_experiment`.
    """
    with answers.turn(True):
        run = set_up(session, problem, control)
        began_s = control.began_s - run.rank.counts.wall_s  # with the rounds before a resume
        if not exit_hooks.is_command():
            run.rank.wrap_hooks(control.observers, own.in_package(False))
        _begin_together(run, control.requests)
        save = FirstSave(run, lambda outcome: control.save_first(describe(outcome)))
        _go_through_rounds(run, save)
    scratch = None if control.resume_point is None else control.resume_point.directory.parent
    outcome: Outcome | None = None

    def conclude() -> None:
        nonlocal outcome
        # An outcome from before the loss of a rank is better than a new one.
        if not (session.comm.Get_size() < session.size and session.comm.bcast(outcome is not None)):
            with _surviving_evaluation(run):
                found = run.evaluate_run(scratch)
                outcome = None if found is None else describe(found)
        job_s = time.perf_counter() - began_s
        control.publish(None if outcome is None else dataclasses.replace(outcome, absent=session.absent, job_s=job_s))
        if run.checkpoints is not None and session.root:
            # All ranks have written their parts, and the result is safe.
            run.checkpoints.clean_up(has_history=outcome is not None and not outcome.lost)

    with answers.turn(True), session.members.saving(save):
        session.together(conclude)
    return outcome


def _go_through_rounds(run: Engine, save: FirstSave) -> None:
    """Go through the rounds, and close their transport in a meeting of the ranks that remain."""
    try:
        run.go_through_rounds(save)
    except SilenceError:
        save([])
        raise
    except Exception as error:
        if run.leave_after(error) is not None:
            save([])
        elif isinstance(error, InputError):  # a copy that this rank reads only now may be on a lost mount
            run.session.give_way(error)
        raise
    save.note_end()
    with run.session.members.saving(save):
        run.close()


@contextlib.contextmanager
def _surviving_evaluation(run: Engine) -> Iterator[None]:
    """Leave the evaluation to the replicas after a disk error. If it fails, say where the training is saved."""
    try:
        yield
    except Exception as error:
        is_agreed = isinstance(error, GocoError) and error.agreed
        if not is_agreed:
            run.leave_after(error)
        is_loss = process_failures.is_process_failure(error) if isinstance(error, MPI.Exception) else False
        if run.checkpoints is not None and not is_loss and (run.session.root or not is_agreed):
            run.checkpoints.announce_final()
        raise


def _begin_together(run: Engine, requests: StopRequests | None) -> None:
    """Cancel the rounds if a rank was asked to stop in the set-up. Collective."""

    def reason() -> str | None:
        return None if requests is None else requests.pending(time.perf_counter())

    if any(run.on_time.gather(reason())):
        run.rank.cancel(reason())
