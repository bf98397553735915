"""A run of the default method, from its set-up to its result."""

import dataclasses
import math
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast, override

from goco_mpi.config.schema import RunConfig
from goco_mpi.core.local_objective import RowObjective
from goco_mpi.core.methods import State, WorkerContext
from goco_mpi.exact_sums.driver import SumDriver
from goco_mpi.exact_sums.rules.sum_rounds import SumRounds
from goco_mpi.linear.covariance import Covariance
from goco_mpi.linear.objectives.features import nbytes
from goco_mpi.linear.solvers.solver_run import Moment, SolverRun
from goco_mpi.mpi.membership.large_messages import broadcast
from goco_mpi.mpi.process.start import MPI
from goco_mpi.mpi.session import Session
from goco_mpi.protocol.actions import ComputePiece
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer
from goco_mpi.record.checkpoint_files import CompleteCheckpoint, periods_of
from goco_mpi.record.outcome import Outcome, strength_of
from goco_mpi.record.recorders import EventRecorder, Snapshots
from goco_mpi.record.slow_ranks import Pace
from goco_mpi.run.checkpoint.resume import ResumePoint
from goco_mpi.run.engine import Engine, Save
from goco_mpi.run.evaluate import summed
from goco_mpi.run.finish import Evaluation, best_place, check_ends, first_reason, gather_ends, with_verdict
from goco_mpi.run.rank_failures import RankFailureHandler
from goco_mpi.run.sums.refit_scores import scores_before_refit, tested, with_refit
from goco_mpi.run.sums.sum_checkpoints import SumCheckpoints, join_intervals

if TYPE_CHECKING:
    from goco_mpi.linear.problem import Problem


class SumFailureHandler(RankFailureHandler):
    """Also looks for failed ranks while it waits, as the last round may not end without them."""

    def poll(self, rank: Rounds) -> None:
        """Continue without the ranks that have failed."""
        self.before_send(rank)


class SumEngine(Engine):
    """All ranks run the same solver, and the result is that of the rank that has come furthest. See `Engine`."""

    rank: SumRounds
    checkpoint_writer, failure_handler = SumCheckpoints, SumFailureHandler

    # --- the set-up ---

    def _read_checkpoint(
        self, point: ResumePoint, context: WorkerContext, like: State
    ) -> tuple[CompleteCheckpoint, dict[str, Any]]:
        from goco_mpi.run.sums.stored_solver import read_solver  # only a resumed run needs it

        return read_solver(self.session, self.on_time, point, context, like)

    def _recorders(self) -> tuple[Snapshots, EventRecorder]:
        snapshots = Snapshots(self.config.record.every, keeps_params=False)
        return snapshots, EventRecorder(0, self.problem.local.n_shards)

    def _connect(self, context: WorkerContext, state: SolverRun, observers: list[Observer]) -> SumRounds:
        layout, config = self.layout, self.config
        self._driver = driver = SumDriver(self.session, layout.piece_holders, comm=self.session.comm.plain)
        driver.rules.sums.expect_late(self.on_time.late)
        intervals = [1] if self.needs.params else _join_intervals(config, self.checkpoints is not None)
        return SumRounds(
            state, driver.rules, layout.stragglers, context, config.rounds, observers, time.perf_counter, intervals
        )

    # --- the rounds ---

    @override
    def go_through_rounds(self, save: Save) -> None:
        with self.session.members.saving(save):
            self._take_sums()

    def _take_sums(self) -> None:
        rank, driver = self.rank, self._driver

        def run_callback(function: Callable[..., object], *arguments: object) -> object:
            # Mixed ranks need the answers of one that is slow in the user's code.
            answers = driver.rules.is_mixed and MPI.Query_thread() >= MPI.THREAD_MULTIPLE
            return driver.call(function, *arguments) if answers else function(*arguments)

        def compute(action: ComputePiece) -> None:
            driver.compute(
                action, rank.computation.term, rank.piece_s(), self.layout.stragglers.real_slowness(self.session.rank)
            )

        rank.run_callback = run_callback
        try:
            driver.drive(rank.run(), compute, survives_loss=True)
        finally:
            driver.stop_answering()

    @override
    def can_spare(self, ranks: set[int]) -> bool:
        return not self.layout.piece_holders.lost(ranks)

    @override
    def close(self) -> None:
        self._driver.close()
        self.session.members.meet()  # no rank may take a message of the evaluation for one of the sums

    # --- the result ---

    @override
    def evaluate_run(self, scratch: Path | None) -> Outcome | None:
        session, rank, config = self.session, self.rank, self.config
        ends = gather_ends(session, rank)
        if was_in_slices := any(end.lag for end in ends):
            join_last_point(session, rank.computation)
            ends = gather_ends(session, rank)
        check_ends(self, ends)

        best = best_place(ends)
        own = rank.losses, rank.params, rank.path(), tested(rank) if config.refits else None
        losses, params, path, test = broadcast(session.comm, own, best)
        rank.adopt(params)
        if self.resumed_from is not None:
            for earlier in session.comm.allgather(self.snapshots.earlier_losses):
                losses = losses | earlier
        own_pieces = self._own_pieces([end.rank for end in ends])
        if self._take_penalty(path) and own_pieces is not None:
            self._find_nested_columns(own_pieces)
        covariance = None
        if config.model.standard_errors:
            covariance = broadcast(session.comm, rank.computation.covariance(), best)

        stopped_by, last_round = first_reason(ends, config.rounds, session.size)
        result_round = ends[best].round - ends[best].lag
        if was_in_slices:  # some teams may have finished one more round than the others
            last_round = result_round
        if last_round != result_round:  # the last row of the history has these parameters
            losses[last_round] = losses.get(result_round, math.nan)
        evaluation = Evaluation(self, ends, stopped_by, last_round, scratch, losses)
        found = evaluation.assess(None) if config.record.optimum else None
        of_saved = None
        if test is not None and test.held_out is not None and test.scores is None and own_pieces is not None:
            of_saved = scores_before_refit(self, test.held_out, own_pieces)
        if evaluation.outcome is None:
            return None
        outcome = self._with_solver(evaluation.outcome, path, covariance)
        return with_verdict(config, outcome if test is None else with_refit(outcome, self, test, of_saved), found)

    @override
    def provisional(self, outcome: Outcome) -> Outcome:
        self._take_penalty(path := self.rank.path())
        outcome = self._with_solver(outcome, path, self.rank.computation.covariance())
        return with_refit(outcome, self, tested(self.rank)) if self.config.refits else outcome

    def _own_pieces(self, ranks: Sequence[int]) -> list[int] | None:
        """Return the pieces that this rank adds to a sum of the ``ranks`` that remain; None if these lack one."""
        holders = self.layout.piece_holders
        first = [next((one for one in holders.holders(k) if one in ranks), None) for k in range(holders.n_pieces)]
        return None if None in first else [piece for piece, one in enumerate(first) if one == self.session.rank]

    def _take_penalty(self, path: dict[str, Any] | None) -> bool:
        """Give the objective the penalty of a path's model; return whether it is weak, and there are categories."""
        if (strength := strength_of(path)) is None:
            return False
        from goco_mpi.linear.paths.path_run import PathRun
        from goco_mpi.linear.scored_model import is_weak

        local, computation = self.problem.local, self.rank.computation
        assert isinstance(local, RowObjective) and isinstance(computation, PathRun)
        local.objective.penalty = computation.penalty(strength)
        problem = cast("Problem", self.rank.context.terms).with_objective(local.objective)
        prepared = problem.preparation  # a provisional record may have changed that of the local objective
        if prepared is None or is_weak(problem):
            local.preparation = prepared
            return prepared is not None and prepared.category_starts is not None
        local.preparation = dataclasses.replace(prepared, warning=None, category_counts=None)
        return False

    def _find_nested_columns(self, own_pieces: Sequence[int]) -> None:
        """Prepare the model of a path as that of a fixed penalty. Collective."""
        from goco_mpi.linear.scored_model import saved_preparation

        problem = cast("Problem", self.rank.context.terms)
        self.problem.local.preparation = summed(self.session, lambda: saved_preparation(problem), own_pieces)

    def _with_solver(self, outcome: Outcome, path: dict[str, Any] | None, covariance: Covariance | None) -> Outcome:
        """Return the outcome with the path and the covariance. A chosen penalty is not judged for overfitting."""
        prepared = self.problem.local.preparation
        overfitting = outcome.overfitting if path is None else None
        if prepared is not None and strength_of(path):  # any penalty gives values without events a finite optimum
            prepared = dataclasses.replace(prepared, warning=None)
        if prepared is not None and covariance is not None:
            prepared = covariance.stored_in(prepared, self.config.data.intercept)
        return dataclasses.replace(outcome, path=path, preparation=prepared, overfitting=overfitting)

    @override
    def pace(self) -> Pace:
        session, sums = self.session, self.rank.rules.sums
        pace = Pace(session.rank, session.host, dict(sums.piece_times), self._piece_size(), sums.n_sums)
        return pace._replace(n_own=sums.n_own, computed_for=sums.computed_for, shares_cores=session.share_cores)

    def _piece_size(self) -> tuple[float, float]:
        """Return the rows and the bytes of this rank's mean piece. No rows are read for that."""
        local, rows, context = self.problem.local, self.problem.loading.rows, self.rank.context
        if rows is None or not isinstance(local, RowObjective):
            return local.n_rows or local.n_shards, local.load
        owner = self.layout.piece_holders.owner
        own = {place: piece for place, piece in enumerate(context.shards) if owner(piece) == context.worker}
        n_rows = sum(rows.sizes[piece] for piece in own.values())
        n_bytes = sum(nbytes(local.rows_of(place).features) for place in own)
        return n_rows / max(len(own), 1), n_bytes / max(len(own), 1)


def _join_intervals(config: RunConfig, has_checkpoints: bool) -> list[int]:
    """Return the numbers of rounds after which a solver in slices joins its parameters."""
    of_checkpoints = join_intervals(periods_of(config)) if has_checkpoints else ()
    return [every for every in (config.record.every, *of_checkpoints) if every is not None]


def join_last_point(session: Session, run: SolverRun) -> None:
    """Give the newest point of which all slices are left to the ranks that have reached it. Collective.

    Nothing changes if a rank has newer parameters, or if the slices have been lost with failed ranks.
    """
    comm = session.comm
    offers = comm.allgather((run.team, list(run.unjoined), run.joined_at))
    holders: dict[Moment, dict[int, int]] = defaultdict(dict)
    for rank, (team, moments, _) in enumerate(offers):
        for moment in moments:
            holders[moment].setdefault(team.part, rank)
    n_parts, joined_at = max(team.n_parts for team, *_ in offers), max(n_sums for *_, n_sums in offers)
    complete = [moment for moment, ranks in holders.items() if len(ranks) == n_parts and moment[0] > joined_at]
    if not complete:
        return
    moment = max(complete)
    own = run.own_slice(moment) if moment in run.unjoined else None
    parts = [broadcast(comm, own, rank) for _, rank in sorted(holders[moment].items())]
    if own is not None:
        run.join(moment, parts)
