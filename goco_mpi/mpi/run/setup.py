"""Set up the run on all ranks, before their first round."""

from __future__ import annotations

import dataclasses
import math
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from goco_mpi.compute import kernel_check
from goco_mpi.compute.vectors import Array
from goco_mpi.config.layout import (
    Layout,
    batch,
    gossip_tolerance,
    needs_curvature,
    step_schedule,
    synchronous_curvature,
)
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.custom_objective import CustomObjective
from goco_mpi.core.local_objective import LocalObjective, ModelObjective, RowObjective
from goco_mpi.core.methods import State, WorkerContext
from goco_mpi.core.methods.options import GRADIENT_DEADLINE
from goco_mpi.core.step_size import StepSchedule, noisy_curvature
from goco_mpi.errors import InputError
from goco_mpi.linear import objectives
from goco_mpi.linear.solvers.solver_run import SolverRun
from goco_mpi.mpi import launcher
from goco_mpi.mpi.membership.presence import answers
from goco_mpi.mpi.run.checkpoint.beginning import begin
from goco_mpi.mpi.run.checkpoint.checkpoint_writer import CheckpointWriter
from goco_mpi.mpi.run.checkpoint.resume import ResumePoint
from goco_mpi.mpi.run.freezer import Freezer
from goco_mpi.mpi.run.gossip.driver import TimedGradientWork, Transport
from goco_mpi.mpi.run.loading import Loading
from goco_mpi.mpi.run.sums.sum_checkpoints import join_intervals
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.standby.piece_sums import SumDriver
from goco_mpi.mpi.start import MPI, thread_advice
from goco_mpi.mpi.stop.stop_conditions import StopConditions
from goco_mpi.mpi.stop.stop_requests import StopRequests
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.protocol.deadline import INTERRUPT_S, TIME_SLICES_S, Deadline
from goco_mpi.protocol.exchange import VectorExchange
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer
from goco_mpi.protocol.rounds import RankRounds, Worker
from goco_mpi.protocol.standby.sum_rounds import SumRounds
from goco_mpi.record.checkpoint_files import CompleteCheckpoint
from goco_mpi.record.outcome import Outcome
from goco_mpi.record.recorders import EventRecorder, Snapshots, TimelineRecorder

if TYPE_CHECKING:
    from goco_mpi.mpi.run.gossip.tolerance_check import ToleranceCheck
    from goco_mpi.mpi.run.rank_failures import RankFailureHandler


class Needs(NamedTuple):
    """The facts for the set-up to which every rank adds, also one that will be late.

    Attributes
    ----------
    loss, params : bool
        Whether any rank needs them in each round.
    clock_offset_s : float
        As in `Run`.
    """

    loss: bool
    params: bool
    clock_offset_s: float


def needs_of(session: Session, config: RunConfig, observers: Sequence[Observer]) -> Needs:
    """Return the needs of a run with these observers. Collective."""
    # A run that ends at a loss must have the parameters of exactly that round.
    has_target = config.stop.target_loss is not None
    own = [any(one.needs_loss for one in observers), any(one.needs_params for one in observers)]
    loss, params = session.comm.allreduce(np.array(own, np.int64) + has_target).astype(bool).tolist()
    return Needs(loss, params, session.clock_offset() if config.record.timeline else 0)


@dataclass(frozen=True, eq=False)
class RankInput:
    """The layout and the data of a run, as one rank has them.

    Attributes
    ----------
    layout : Layout
        The same on every rank.
    local : LocalObjective
        This rank's part of the objective.
    start : ndarray of shape (n_params,)
        First parameters, the same on every rank.
    loading : Loading
        Facts about the data, for the record.
    needs : Needs or None
        If they are known already.
    """

    layout: Layout
    local: LocalObjective
    start: Array
    loading: Loading = field(default_factory=Loading)
    needs: Needs | None = None


@dataclass(frozen=True, eq=False)
class Control:
    """The settings of a run that are not part of its experiment.

    Attributes
    ----------
    observers : sequence of Observer
        Called after those of the run itself.
    requests : StopRequests, optional
        Requests from outside to stop the run. It stops on all ranks when one of them notices a request.
    resume_point : ResumePoint, optional
        The directory for the checkpoints, and the checkpoints to resume from. None: no checkpoints.
    save_first : callable (outcome) -> None
        Called on one rank with a provisional outcome, if another rank is silent after the rounds.
    publish : callable (outcome or None) -> None
        The last collective step, with the outcome on the root. It is repeated if ranks freeze or fail in it.
    """

    observers: Sequence[Observer] = ()
    requests: StopRequests | None = None
    resume_point: ResumePoint | None = None
    save_first: Callable[[Outcome], None] = lambda outcome: None
    publish: Callable[[Outcome | None], None] = lambda outcome: None


@dataclass(frozen=True, eq=False)
class Recorders:
    """The observers that collect the data for the record.

    Attributes
    ----------
    snapshots : Snapshots
    events : EventRecorder or None
    timeline : TimelineRecorder or None
    checkpoints : CheckpointWriter or None
    failures : RankFailureHandler or None
        None if MPI ends the job when a rank fails.
    """

    snapshots: Snapshots
    events: EventRecorder | None
    timeline: TimelineRecorder | None
    checkpoints: CheckpointWriter | None
    failures: RankFailureHandler | None

    def observers(self) -> list[Observer]:
        """Return the observers that are not None, in the order in which they are called."""
        observers = (self.checkpoints, self.failures, self.events, self.timeline, self.snapshots)
        return [observer for observer in observers if observer is not None]


@dataclass(frozen=True, eq=False)
class Run:
    """One rank's run, ready for its first round.

    Attributes
    ----------
    problem : RankInput
    rank : Rounds
    transport : SumDriver or Transport
    step_size : callable (round) -> float
    recorders : Recorders
    resumed_from : CompleteCheckpoint or None
    clock_offset_s : float
        Time of this rank's clock minus that of rank 0's, for the timeline.
    tolerance_check : ToleranceCheck or None
    freezer : Freezer or None
    """

    problem: RankInput
    rank: Rounds
    transport: SumDriver | Transport
    step_size: Callable[[int], float]
    recorders: Recorders
    resumed_from: CompleteCheckpoint | None
    clock_offset_s: float = 0.0
    tolerance_check: ToleranceCheck | None = None
    freezer: Freezer | None = None


def set_up(session: Session, problem: RankInput, control: Control) -> Run:
    """Set up this rank's run. Collective, but it does not wait for the ranks that were late in the loading.

    Raises
    ------
    InputError
        If the run cannot begin; on every rank.
    """
    layout, local, config = problem.layout, problem.local, problem.layout.config
    ranks, needs = problem.loading.readers or session, problem.needs or needs_of(session, config, control.observers)
    ranks.on_all_ranks(lambda: _check_options(config, local))
    launcher.undo_openmp_binding()  # a reader or the objective may have imported scikit-learn
    _announce_missing_kernels(ranks, local)
    resume_point = control.resume_point
    schedule = _step_schedule(session, problem, {} if resume_point is None else resume_point.metadata)
    context = layout.context(session.rank, local, sum(problem.loading.sizes or ()))
    state = ranks.on_all_ranks(lambda: layout.method.start(problem.start, context))
    beginning = begin(session, ranks, resume_point, layout, context, state, schedule)
    resumed_from = beginning.resumed_from
    # Connect after everything that may fail: a transport has posted receives, which only its end completes.
    answers.set_turn(False)  # the transports call MPI from now on
    recorders = _recorders(session, problem, beginning.writer, isinstance(state, SolverRun))
    observers = [*recorders.observers(), StopConditions(config.stop, control.requests, needs.loss), *control.observers]
    if freezer := Freezer(session, config.inject) if config.inject.freezes else None:
        observers.insert(0, freezer)
    if isinstance(state, SolverRun):
        driver = SumDriver(session, layout.piece_holders, has_late_ranks=True)
        driver.rules.sums.expect_late(ranks.late)
        intervals = [1] if needs.params else _join_intervals(config)
        rank = SumRounds(
            state, driver.rules, layout.stragglers, context, config.rounds, observers, time.perf_counter, intervals
        )
        rank.worker.method = layout.method
        run = Run(problem, rank, driver, schedule, recorders, resumed_from)
    else:
        rounds, transport, check = _vector_rounds(
            session, problem, context, state, schedule, observers, needs.loss, is_new=resumed_from is None
        )
        run = Run(problem, rounds, transport, rounds.worker.step_size, recorders, resumed_from, tolerance_check=check)
    beginning.load(run.rank)
    return dataclasses.replace(run, freezer=freezer, clock_offset_s=needs.clock_offset_s)


def _join_intervals(config: RunConfig) -> list[int]:
    """Return the numbers of rounds after which a solver in slices joins its parameters."""
    return [every for every in (config.record.every, *join_intervals(config.checkpoint)) if every is not None]


def _vector_rounds(
    session: Session,
    problem: RankInput,
    context: WorkerContext,
    state: State,
    schedule: StepSchedule,
    observers: list[Observer],
    with_loss: bool,
    is_new: bool,
) -> tuple[RankRounds, Transport, ToleranceCheck | None]:
    """Return the rounds of a method that exchanges vectors, whose own observers come last. Collective."""
    layout, local, config = problem.layout, problem.local, problem.layout.config
    exchange, transport = _connect(session, layout, context, with_loss)
    worker = Worker(
        layout.method,
        context,
        layout.mixing(session.rank),
        TimedGradientWork(session.rank, local, layout.stragglers, config.method.late_gradients, batch(config)),
        schedule,
        _gradient_deadline(session, layout),
    )
    check = None
    if (tolerance := gossip_tolerance(config)) is not None:
        from goco_mpi.mpi.run.gossip.tolerance_check import ToleranceCheck

        observers.append(check := ToleranceCheck(session, layout, tolerance, problem.start))
    if layout.grid is not None:
        from goco_mpi.mpi.gossip.share_wait import ShareWait

        observers.append(ShareWait(session.members, layout.grid.holders))
    if config.method.preconditioned:
        from goco_mpi.mpi.run.gossip.preconditioner_set_up import PreconditionerSetUp

        transport = sums = PreconditionerSetUp(session, layout, transport, is_new)
        worker = dataclasses.replace(worker, method=sums.method, step_size=sums.step_size)
        observers.append(sums)
    return RankRounds(worker, state, exchange, config.rounds, observers, time.perf_counter), transport, check


def _check_options(config: RunConfig, local: LocalObjective) -> None:
    """Check that the objective and MPI support the options of the method."""
    if config.method.preconditioned and not isinstance(local, ModelObjective):
        raise InputError(
            "method.preconditioned = true needs the Hessian of a built-in model. Got an objective of your own. Leave "
            "the option out."
        )
    if config.method.progress_thread and (advice := thread_advice("serialized")):
        raise InputError(
            f"method.progress_thread = true needs MPI with the thread level MPI.THREAD_SERIALIZED. {advice}"
        )


def _announce_missing_kernels(ranks: Ranks, local: LocalObjective) -> None:
    """Print one line for the job if a rank lacks the compiled kernels for a built-in model. Collective."""
    is_missing = bool(kernel_check.reasons) and isinstance(local, RowObjective)
    if not any(ranks.gather(is_missing)):
        return
    from goco_mpi.data import missing_kernels

    if texts := ranks.gather_on_root(missing_kernels.description() if is_missing else ""):
        lacking = [(rank, text) for rank, text in zip(ranks.on_time, texts, strict=True) if text]
        where = "" if all(texts) else f"On {len(lacking)} of {len(texts)} ranks, such as rank {lacking[0][0]}: "
        missing_kernels.announce(where + lacking[0][1])


def _step_schedule(session: Session, problem: RankInput, stored: dict[str, Any]) -> StepSchedule:
    """Return the step sizes; a resumed run has the ``stored`` ones of its checkpoint. Collective."""
    config = problem.layout.config
    if stored:
        return dataclasses.replace(step_schedule(config, 1.0), **stored)
    if not needs_curvature(config):
        return step_schedule(config, 1.0)
    return session.on_all_ranks(partial(step_schedule, config, _curvature(session, problem)))


def _curvature(session: Session, problem: RankInput) -> float:
    """Return the curvature at the start, from which the automatic step size follows. Collective.

    Gossip is stable if the step of each worker alone is stable, and therefore needs the largest curvature of all
    workers. Synchronous methods need the curvature of the mean.
    """
    layout, start = problem.layout, problem.start
    local = layout.decoded(session.rank, problem.local)
    hessian_product = partial(local.hessian_product, start)

    def mean(function: Callable[[Array], Array], vector: Array) -> Array:
        total = np.empty_like(vector)
        session.comm.Allreduce(function(vector), total)
        return total / session.size

    if layout.method.exchange != "gossip":
        first = session.comm.bcast  # ranks may round differently, so the numbers of rank 0 count
        product = partial(mean, hessian_product)
        found = synchronous_curvature(layout.config, product, local.n_params, local.quadratic, first)
        if isinstance(local, CustomObjective):
            is_rounded = session.comm.allreduce(local.is_rounded(start), MPI.LOR)
            found = noisy_curvature(partial(mean, local.gradient), start, found, is_rounded, first)
        return float(first(found))
    own = objectives.curvature(hessian_product, local.n_params)
    if isinstance(local, CustomObjective):
        own = noisy_curvature(local.gradient, start, own, local.is_rounded(start))
    return float(session.comm.allreduce(own, MPI.MAX))


def _recorders(session: Session, problem: RankInput, writer: CheckpointWriter | None, takes_sums: bool) -> Recorders:
    layout, config = problem.layout, problem.layout.config
    single = config.method.late_gradients == "partial" or layout.method.has_standby_holders
    failures: RankFailureHandler | None = None
    if session.fault_tolerant:
        from goco_mpi.mpi.run.rank_failures import RankFailureHandler

        failures = RankFailureHandler(layout, problem.local, problem.loading.sizes)
    return Recorders(
        snapshots=Snapshots(
            config.record.every, keeps_params=not (takes_sums and config.switches.keeps_only_last_params)
        ),
        events=EventRecorder(len(layout.graph.neighbors(session.rank)), problem.local.n_shards if single else 0),
        timeline=TimelineRecorder() if config.record.timeline else None,
        checkpoints=writer,
        failures=failures,
    )


def _pause_s(session: Session, layout: Layout) -> float:
    """Return the time for which a healthy rank may not run; 0 if ``[inject]`` states the times and the rates."""
    if layout.config.inject.kind in ("slow", "delays") and layout.config.inject.makes_late:
        return 0.0
    return TIME_SLICES_S if session.share_cores or session.ranks_on_node == session.size else INTERRUPT_S


def _gradient_deadline(session: Session, layout: Layout) -> Deadline:
    """Return the deadline of a rank's own gradient; it is infinite if a master decides when the round ends."""
    setting = math.inf if layout.method.exchange == "central" else layout.config.method.gradient_deadline_s
    return Deadline(setting, GRADIENT_DEADLINE, least_s=_pause_s(session, layout))


def _connect(
    session: Session, layout: Layout, context: WorkerContext, with_loss: bool
) -> tuple[VectorExchange, Transport]:
    """Return the exchange that the method needs, carrying the loss or not, and its transport. Collective."""
    if layout.method.exchange == "allreduce":
        from goco_mpi.mpi.run.gossip.allreduce_transport import AllreduceTransport

        reductions = AllreduceTransport(session.comm.plain, layout.method.message_size_in(context), session.poll_s)
        return reductions.exchange, reductions
    from goco_mpi.mpi.gossip.gossip_connection import connect_gossip  # the default method needs none of its modules

    return connect_gossip(session, layout, context, with_loss, _pause_s(session, layout))
