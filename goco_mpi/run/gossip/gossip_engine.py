"""A run of GOCO, from its set-up to its result. Exact GOCO and the baselines change some of these steps."""

import contextlib
import math
import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, cast, override

import numpy as np

from goco_mpi.config.families import family_of
from goco_mpi.config.layout import Layout, batch, ends_in_two_sums, gossip_tolerance
from goco_mpi.config.learning_rates import needs_curvature, staged, step_schedule
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.exchange.grace import Unevenness
from goco_mpi.core.exchange.vector_exchange import VectorExchange
from goco_mpi.core.latest_values import LatestValues
from goco_mpi.core.local_objective import RowObjective
from goco_mpi.core.methods import Encoding, State, WorkerContext
from goco_mpi.core.methods.options import GRADIENT_DEADLINE
from goco_mpi.core.minibatches import n_rows
from goco_mpi.core.received_weights import Given
from goco_mpi.core.rounds import RankRounds, Worker
from goco_mpi.core.step_size import StepSchedule
from goco_mpi.core.survivors import Survivors
from goco_mpi.core.vector_rounds import VectorRounds
from goco_mpi.errors import InputError
from goco_mpi.linear.refit import Tested
from goco_mpi.linear.remaining_error import DEFAULT_TOLERANCE, Assessment
from goco_mpi.mpi.membership.presence import answers
from goco_mpi.mpi.process.start import MPI, thread_advice
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.protocol.deadline import INTERRUPT_S, TIME_SLICES_S, Deadline
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer
from goco_mpi.record.checkpoint_files import CompleteCheckpoint
from goco_mpi.record.endings import ASKED_TO_STOP, STOPPED_EARLY
from goco_mpi.record.outcome import Outcome
from goco_mpi.record.recorders import EventRecorder, Snapshots
from goco_mpi.record.slow_ranks import Pace, middle
from goco_mpi.run.checkpoint.resume import ResumePoint
from goco_mpi.run.engine import Engine, Save
from goco_mpi.run.finish import (
    FAILED_RANK,
    Evaluation,
    RankEnd,
    check_ends,
    first_reason,
    gather_ends,
    with_verdict,
)
from goco_mpi.run.gossip.driver import TimedGradientWork, Transport, drive, progress_thread
from goco_mpi.run.gossip.gossip_connection import connect_gossip, graph_communicator
from goco_mpi.run.gossip.held_out_score import tested, with_test_score
from goco_mpi.run.gossip.loss_measures import gradient_dissimilarity, largest_curvature
from goco_mpi.run.gossip.vector_checkpoints import VectorCheckpoints
from goco_mpi.run.loading import spare_in_gossip
from goco_mpi.run.rank_failures import RankFailureHandler
from goco_mpi.run.setup import Control, RankInput

if TYPE_CHECKING:
    from goco_mpi.core.methods.preconditioned import Preconditioned
    from goco_mpi.linear.problem import Problem
    from goco_mpi.run.gossip.tolerance_check import ToleranceCheck


class GossipFailureHandler(RankFailureHandler):
    """Also gives the rank its new encoding weights, with the shorter steps that they need.

    A method that conserves a sum loses a part of it with the rank, and an agreed restart would wait for the slowest. So
    each rank restarts alone, and only uses messages whose sender knows of as many failures. No edges are added, as
    exponential graphs stay connected. A replay would need all received vectors.
    """

    def _adapt(self, rank: Rounds, survivors: Survivors) -> None:
        assert isinstance(rank, RankRounds)
        worker = rank.context.worker
        weights = survivors.weights[worker, self._layout.placement.shards_of(worker)]
        if not np.array_equal(weights, self._local.weights):
            rank.encoding = Encoding(weights)
        if self._layout.config.method.learning_rate is None:
            rank.step_scale = survivors.step_scale
        rank.remove_failed(survivors.alive)


class GossipEngine(Engine):
    """Each rank has its own parameters, and the result is their mean.

    Attributes
    ----------
    transport : Transport
    """

    rank: VectorRounds
    transport: Transport
    checkpoint_writer = VectorCheckpoints
    failure_handler: ClassVar[type[RankFailureHandler]] = GossipFailureHandler

    # --- the set-up ---

    @staticmethod
    @override
    def graph(session: Session, layout: Layout) -> contextlib.AbstractContextManager[MPI.Intracomm]:
        return graph_communicator(session, layout.topology.neighbors(session.rank), layout.method.survives)

    def __init__(self, session: Session, problem: RankInput, control: Control) -> None:
        self._tolerance_check: ToleranceCheck | None = None
        self._requests = control.requests
        self._has_all_shards = spare_in_gossip(problem.layout)
        self._dissimilarity = self._measure_shards(problem, problem.loading.readers or session)
        super().__init__(session, problem, control)

    def _measure_shards(self, problem: RankInput, on_time: Ranks) -> float | None:
        """Return how much the gradients of the shards differ; None if the run saves this pass. Collective."""
        layout, local = problem.layout, problem.local
        if layout.config.method.preconditioned or not isinstance(local, RowObjective):
            return None
        return gradient_dissimilarity(on_time, local, layout.placement.n_shards)

    def _check_options(self) -> None:
        if self.config.method.preconditioned and not isinstance(self.problem.local, RowObjective):
            raise InputError(
                "method.preconditioned = true needs the Hessian of a built-in model. Got an objective of your own. "
                "Leave the option out."
            )
        if self.config.method.progress_thread and (advice := thread_advice("serialized")):
            raise InputError(
                f"method.progress_thread = true needs MPI with the thread level MPI.THREAD_SERIALIZED. {advice}"
            )

    def _load(self) -> float:
        local, drawn = self.problem.local, batch(self.config)
        return local.load if drawn is None else n_rows(local, drawn)

    def _step_schedule(self, stored: dict[str, Any]) -> StepSchedule:
        if stored or not needs_curvature(self.config):
            return super()._step_schedule(stored)
        curvature = self._first_curvature()
        return self.session.on_all_ranks(lambda: step_schedule(self.config, curvature))

    def _first_curvature(self) -> float:
        return largest_curvature(self.session, self.problem)

    def _read_checkpoint(
        self, point: ResumePoint, context: WorkerContext, like: State
    ) -> tuple[CompleteCheckpoint, dict[str, Any]]:
        from goco_mpi.run.gossip.stored_vectors import read_vectors  # only a resumed run needs it

        return read_vectors(self.session, self.on_time, point, self.layout, context, like)

    def _recorders(self) -> tuple[Snapshots, EventRecorder]:
        counts_shards = self.config.method.late_gradients == "partial"
        degree, n_shards = len(self.layout.graph.neighbors(self.session.rank)), self.problem.local.n_shards
        return Snapshots(self.config.record.every), EventRecorder(degree, n_shards if counts_shards else 0)

    def _connect(self, context: WorkerContext, state: Any, observers: list[Observer]) -> VectorRounds:
        session, layout, config, graph = self.session, self.layout, self.config, self.problem.graph
        exchange, self.transport = self._open_exchange(layout.message_size(context))
        self._method = layout.method
        if (tolerance := gossip_tolerance(config)) is not None:
            from goco_mpi.run.gossip.tolerance_check import ToleranceCheck

            self._tolerance_check = ToleranceCheck(session, graph, layout, tolerance, self.problem.start)
            observers.append(self._tolerance_check)
        if config.method.preconditioned:
            from goco_mpi.run.gossip.preconditioner_set_up import PreconditionerSetUp

            sums = PreconditionerSetUp(session, graph, layout, self.on_time.late, self.transport, self._requests)
            self.transport, self._method, self.step_size = sums, sums.method, sums.step_size
            observers.append(sums)
        late = config.method.late_gradients
        worker = Worker(
            method=self._method,
            context=context,
            mixing=layout.mixing(session.rank),
            gradients=TimedGradientWork(session.rank, context.local, layout.stragglers, late, batch(config)),
            step_size=staged(config, self.step_size),
            deadline=Deadline(
                self._gradient_deadline_s(), GRADIENT_DEADLINE, least_s=healthy_pause_s(session, self.config)
            ),
        )
        return RankRounds(worker, state, exchange, config.rounds, observers, time.perf_counter)

    def _open_exchange(self, message_size: int) -> tuple[VectorExchange, Transport]:
        session = self.session
        uneven = Unevenness(self.loads, healthy_pause_s(session, self.config), not session.share_cores)
        return connect_gossip(session, self.layout, self.problem.graph, message_size, uneven, self._losses())

    def _losses(self) -> LatestValues | None:
        """Return a table for each rank's part of the loss, if an observer needs it."""
        return LatestValues(self.session.size) if self.needs.loss else None

    def _gradient_deadline_s(self) -> float | None:
        return self.config.method.gradient_deadline_s

    # --- the rounds ---

    @override
    def go_through_rounds(self, save: Save) -> None:
        members = self.session.members
        thread = progress_thread(self.transport, self.problem.local.n_params) if self._needs_thread() else None
        with members.in_rounds(), members.saving(save), thread or contextlib.nullcontext():
            drive(self.rank, self.transport, thread, members, lambda ranks: not self.can_spare(ranks), self._survive)

    def _needs_thread(self) -> bool:
        """Return whether a thread moves the messages. A gradient of the user has no pauses for them."""
        if (wanted := self.config.method.progress_thread) is not None:
            return wanted
        local = self.problem.local
        return (local.has_whole_shards or not local.has_small_blocks) and not thread_advice("serialized")

    @override
    def can_spare(self, ranks: set[int]) -> bool:
        method, options = self.layout.method, self.config.method
        if method.in_step or options.message_deadline_s == math.inf:
            return False
        if method.restarts:  # the rank would take its part of a conserved sum with it
            return False
        return options.rates != "stated" and self._has_all_shards(ranks)

    def _survive(self, error: Exception) -> None:
        """Leave the job after a disk error in a gradient, or else stop the run. Raise most other errors again."""
        if self.rank.stop_reason is not None:
            return
        if self._requests is not None and (reason := self._requests.pending(time.perf_counter())):
            self.rank.stop(reason)  # the signal may have ended the worker processes of the model
        elif (fault := self.leave_after(error)) is not None:
            self.disk_error = f"{self.session.prefix} {fault}"
            self.rank.stop(FAILED_RANK)
        else:
            raise error

    @override
    def close(self) -> None:
        self.transport.close(self.rank.round, self.rank.counts.rounds, self.rank.diverged, self.session.members)

    # --- the result ---

    @override
    def evaluate_run(self, scratch: Path | None) -> Outcome | None:
        ends = gather_ends(self.session, self.rank)
        if self._tolerance_check is not None:
            with answers.turn(False):
                self._tolerance_check.close(self.session)
        check_ends(self, ends)
        stopped_by, last_round = self._agree_on_end(ends)
        evaluation = Evaluation(self, ends, stopped_by, last_round, scratch)
        found = self._assess(evaluation)
        test = tested(self, evaluation, found) if self.config.refits else Tested()
        if (outcome := evaluation.outcome) is None:
            return None
        if None not in evaluation.given:
            outcome = _with_bias(self.layout, outcome, ends, evaluation.given)
        return with_verdict(self.config, self._with_facts(outcome, test), found)

    @override
    def provisional(self, outcome: Outcome) -> Outcome:
        return self._with_facts(outcome, Tested())

    @override
    def given(self, last_round: int) -> Given | None:
        return cast("RankRounds", self.rank).given(last_round)

    def _with_facts(self, outcome: Outcome, test: Tested) -> Outcome:
        if self.config.refits and isinstance(local := self.problem.local, RowObjective):
            outcome = with_test_score(outcome, local.objective, test)
        return replace(outcome, gradient_dissimilarity=self._dissimilarity)

    def _agree_on_end(self, ends: Sequence[RankEnd]) -> tuple[str, int]:
        """Return the reason for the end of the run, and its last round. Collective."""
        return first_reason(ends, self.config.rounds, self.session.size)

    def _assess(self, evaluation: Evaluation) -> Assessment | None:
        """Find the remaining error of gossip, or for a test score. A job that was stopped may end soon. Collective."""
        needs_score = self.config.refits and evaluation.stopped_by not in ASKED_TO_STOP
        is_judged = family_of(self.config.method.kind).estimates_error and evaluation.stopped_by not in STOPPED_EARLY
        if not (is_judged or needs_score):
            return evaluation.assess(None) if self.config.record.optimum else None
        tolerance, context = gossip_tolerance(self.config) or DEFAULT_TOLERANCE, self.rank.context
        if not (evaluation.has_all_rows and ends_in_two_sums(self.config, context.n_samples)):
            return evaluation.assess(tolerance)
        from goco_mpi.linear.error_estimate import estimate  # plain gossip needs no preconditioner

        problem, method = cast("Problem", context.terms), cast("Preconditioned", self._method)
        ended, has_settled = evaluation.ended(), evaluation.stopped_by == "tolerance"
        own, add_up = evaluation.owned_shards, self.session.comm.allreduce
        return estimate(problem, own, add_up, method.matrix, ended, tolerance, has_settled)

    @override
    def pace(self) -> Pace:
        session, rank, local, by_work = self.session, self.rank, self.problem.local, defaultdict(list)
        timed = list(rank.gradient_times)[1:]  # the first one prepares the rows, and can take twenty times as long
        is_cut = 2 * sum(is_done for *_, is_done in timed) < len(timed)
        for work, seconds, is_done in timed:
            if is_done or is_cut:
                by_work[work].append(seconds)
        medians = {work: middle(times) for work, times in by_work.items()}
        size = local.n_rows or local.n_shards, local.load
        return Pace(
            session.rank, session.host, medians, size, rank.n_finished, is_cut=is_cut, shares_cores=session.share_cores
        )


def healthy_pause_s(session: Session, config: RunConfig) -> float:
    """Return the time for which a healthy rank may not run; 0 if ``[inject]`` states the times and the rates.

    A model of the user always has that time. Its ranks are silent in a gradient, and would stay out of step.
    """
    inject = config.inject
    if inject.kind in ("slow", "delays") and inject.makes_late and not config.model.is_own:
        return 0.0
    return TIME_SLICES_S if session.share_cores or session.ranks_on_node == session.size else INTERRUPT_S


def _with_bias(layout: Layout, outcome: Outcome, ends: Sequence[RankEnd], given: Sequence[Given | None]) -> Outcome:
    """Judge the weights. A rank that is missing has worked until its neighbours last heard of it."""
    from goco_mpi.record.bias import of_silent_rank, with_bias

    of_ranks = {end.rank: own for end, own in zip(ends, given, strict=True)}
    for missing in outcome.failures:
        heard = 1 + max(end.heard.get(missing.rank, -1) for end in ends)
        has_failed = missing.rank not in outcome.absent
        of_ranks[missing.rank] = of_silent_rank(layout, missing.rank, heard, outcome.history[-1]["round"], has_failed)
    return with_bias(layout, outcome, [of_ranks[rank] for rank in range(layout.n_workers)])
