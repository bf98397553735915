"""Evaluate a run on all ranks, after their last round."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple, cast

import numpy as np

from goco_mpi.compute import threads
from goco_mpi.compute.vectors import Array
from goco_mpi.config.compatibility import has_own_steps
from goco_mpi.config.layout import Layout, gossip_tolerance
from goco_mpi.core import attendance
from goco_mpi.core.local_objective import RowObjective
from goco_mpi.core.received_weights import Given
from goco_mpi.core.survivors import DISCONNECTED, LOST_SHARD, shards_text
from goco_mpi.errors import RunError, divergence
from goco_mpi.linear.covariance import Covariance
from goco_mpi.linear.preparation import Preparation
from goco_mpi.linear.remaining_error import DEFAULT_TOLERANCE, Assessment, Ended
from goco_mpi.mpi.large_messages import broadcast, one_by_one
from goco_mpi.mpi.membership.presence import answers
from goco_mpi.mpi.run import evaluate, final_scores
from goco_mpi.mpi.run.pace import pace_of
from goco_mpi.mpi.run.setup import Run
from goco_mpi.mpi.run.stacked_params import stack
from goco_mpi.mpi.session import Session
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.standby.sum_rounds import SumRounds
from goco_mpi.record.endings import STOPPED_EARLY
from goco_mpi.record.host_shares import deal_rows
from goco_mpi.record.memory import peak_mib
from goco_mpi.record.outcome import SOLVER_ENDS, Outcome, RankFailure, stores_one_row, strength_of
from goco_mpi.record.slow_ranks import find_slow, middle


class _End(NamedTuple):
    """The state of one rank after its last round."""

    rank: int
    round: int
    reason: str | None
    diverged: bool
    warning: str | None
    is_mixed: bool
    merit: tuple[bool, float]
    attendance: attendance.Attendance
    lag: int
    checkpoint_id: int
    heard: dict[int, int]


def evaluate_run(session: Session, run: Run, scratch: Path | None, n_test_rows: Sequence[int]) -> Outcome | None:
    """Return the outcome of a run on `Session.root`, and None on the other ranks. Collective.

    If a rank freezes or fails meanwhile, the call can be repeated. ``scratch`` is a directory for large temporary
    files, and ``n_test_rows`` has the number of each rank.

    Raises
    ------
    RunError
        If the run diverged on any rank; on every rank.
    """
    problem, rank, recorders = run.problem, run.rank, run.recorders
    layout, config = problem.layout, problem.layout.config
    ends = _ends(session, rank)
    if was_in_slices := any(end.lag for end in ends):
        from goco_mpi.mpi.run.sums.last_point import join_last_point  # most runs end with whole parameters

        join_last_point(session, cast("SumRounds", rank).computation)
        ends = _ends(session, rank)
    for observer in [one for one in (run.tolerance_check, run.freezer) if one is not None]:
        with answers.turn(False):
            observer.close(session)
    _check_divergence(session, run, ends)
    equal = layout.method.has_standby_holders
    # A solver that has ended has the result, even if a rank that rounds differently has taken more rounds.
    newest = max(range(len(ends)), key=lambda place: (ends[place].merit, ends[place].round - ends[place].lag))
    result_round = ends[newest].round - ends[newest].lag
    losses, path, tested, covariance = rank.losses, None, None, None
    if equal:
        own = losses, rank.params, rank.path(), final_scores.tested(run) if config.refits else None
        losses, params, path, tested = broadcast(session.comm, own, newest)
        rank.adopt(params)
        take_penalty(run, path)
    if config.model.standard_errors:
        covariance = broadcast(session.comm, cast("SumRounds", rank).computation.covariance(), newest)
    stopped_by, last_round = _first_reason(ends, config.rounds, session.size)
    if layout.grid is not None and ends[newest].reason in SOLVER_ENDS:
        stopped_by, last_round = str(ends[newest].reason), ends[newest].round
    if was_in_slices:  # some teams may have finished one more round than the others
        last_round = result_round
    if equal and last_round != result_round:  # the last row of the history has these parameters
        losses[last_round] = losses.get(result_round, np.nan)
    failed = sorted(set(range(session.size)) - {end.rank for end in ends})
    survivors = layout.without(failed) if failed else None
    lost, n_unscored = survivors is not None and bool(survivors.lost_shards), sum(n_test_rows[one] for one in failed)
    if lost and config.stop.on_lost_shard == "stop" and stopped_by != DISCONNECTED:
        stopped_by = LOST_SHARD  # also if it was noticed after the last round: the result cannot be evaluated
    if recorders.checkpoints is not None:
        ids = {end.rank: end.checkpoint_id for end in ends}
        recorders.checkpoints.write_final(rank, config, stopped_by, ids, keeper=ends[newest].rank)
    recorders.snapshots.replace_last(last_round, rank)
    local = problem.local
    if survivors is not None:
        from goco_mpi.mpi.run.rank_failures import with_new_owners

        local = with_new_owners(layout, local, session.rank, survivors)
    history = evaluate.history(
        session, local, recorders.snapshots, losses, equal, bool(failed), config.record.rank_loss
    )
    stacked_params = stack(session, rank.result, equal, scratch, stores_one_row(config))
    failures = recorders.failures.noticed if recorders.failures else {}
    of_rank = rank_counts(session, run), failures, rank.given(last_round), pace_of(session, run), rank.set_up_s
    gathered = session.comm.gather(of_rank)
    loss_start = None if run.resumed_from is None else session.comm.allreduce(local.loss(problem.start))
    events = [] if recorders.events is None else list(one_by_one(session.comm, recorders.events.table()))
    found = overfits = log_loss = None
    if isinstance(local, RowObjective) and not lost:  # without a shard F is different
        first_loss = history[0]["loss"] if loss_start is None else loss_start
        is_judged = layout.method.exchange == "gossip" and stopped_by not in STOPPED_EARLY  # its job may end soon
        found = _assessed(session, run, ends, (history[-1]["loss"], first_loss), is_judged)
        if stopped_by not in STOPPED_EARLY and history[-1]["test_score"] is not None and not n_unscored:
            mean = rank.result if equal else _mean_params(session, rank, ends)
            scores = final_scores.scores_without_refit(session, local, mean)
            overfits = scores.overfitting(history[-1]["loss"]) if path is None else None
            log_loss = scores.log_loss(local.objective)
    of_saved = None
    if tested is not None and tested.held_out is not None and tested.scores is None and not lost:
        of_saved = final_scores.scores_before_refit(session, run, tested.held_out, [end.rank for end in ends])
    times = []
    if recorders.timeline is not None:
        times = list(one_by_one(session.comm, recorders.timeline.table(rank.exchange.degree, run.clock_offset_s)))
    if stacked_params is None or gathered is None:
        return None
    ranks, noticed, given, paces, set_ups_s = map(list, zip(*gathered, strict=True))
    outcome = Outcome(
        history=history,
        ranks=ranks,
        stacked_params=stacked_params,
        step_size=run.step_size(0),
        wall_s=max(row["wall_s"] for row in ranks),
        loss_optimum=None,
        stopped_by=stopped_by,
        warning=ends[newest].warning,
        mixed_ranks=any(end.is_mixed for end in ends),
        # Without the events of every rank the run cannot be replayed.
        events=None if recorders.events is None or failed else events,
        timeline=None if recorders.timeline is None or failed else times,
        loss_start=loss_start,
        resumed_from=run.resumed_from,
        failures=[_failure(one, ranks, noticed) for one in failed],
        preparation=preparation_with(run, covariance),
        lost=shards_text(survivors.lost_shards, problem.loading.sizes) if survivors is not None and lost else None,
        path=path,
        left_out=attendance.left_out([end.rank for end in ends], [end.attendance for end in ends]),
        absent=session.absent,
        slow=find_slow(paces, problem.loading.late, layout.piece_holders.slowness),
        deal=deal_rows(layout.piece_holders, session.hosts),
        holders=layout.listed_holders(),
        set_up_s=middle(set_ups_s) or None,
        unscored={"ranks": failed, "rows": n_unscored, "of": sum(n_test_rows)} if n_unscored else None,
        overfitting=overfits,
        test_log_loss=log_loss,
        first_params=problem.start if problem.start.any() else None,
        test_baseline=local.objective.test_baseline if isinstance(local, RowObjective) else None,
    )
    outcome = outcome if tested is None else final_scores.with_refit(outcome, run, tested, of_saved)
    from goco_mpi.record.convergence import judged  # the other ranks do not need it

    outcome = judged(config, outcome if rank.tally is None else _with_bias(layout, outcome, ends, given), found)
    if outcome.preparation is None or (outcome.warning is None and outcome.preparation.warning is None):
        return outcome
    from goco_mpi.data.named_warnings import explained

    return replace(outcome, warning=explained(outcome.warning, outcome.preparation))


def _with_bias(layout: Layout, outcome: Outcome, ends: Sequence[_End], given: Sequence[Given | None]) -> Outcome:
    """Judge the weights. A rank that is missing has worked until its neighbours last heard of it."""
    from goco_mpi.record.bias import of_silent_rank, with_bias

    of_ranks = {end.rank: own for end, own in zip(ends, given, strict=True)}
    for missing in outcome.failures:
        heard = 1 + max(end.heard.get(missing.rank, -1) for end in ends)
        has_failed = missing.rank not in outcome.absent
        of_ranks[missing.rank] = of_silent_rank(layout, missing.rank, heard, outcome.history[-1]["round"], has_failed)
    return with_bias(layout, outcome, [of_ranks[rank] for rank in range(layout.n_workers)])


def _ends(session: Session, rank: Rounds) -> list[_End]:
    """Return the state of each rank. Each collective call waits for the slowest rank, so that one carries all this."""
    neighbors = getattr(rank.exchange, "neighbors", ())
    own = _End(
        session.rank,
        rank.round,
        rank.stop_reason,
        rank.diverged,
        rank.warning(),
        rank.exchange.is_mixed,
        rank.merit(),
        rank.attendance,
        rank.lag,
        rank.exchange.checkpoint_id,
        {one.rank: one.receive.newest_round for one in neighbors} if session.comm.Get_size() < session.size else {},
    )
    return session.comm.allgather(own)


def take_penalty(run: Run, path: dict[str, Any] | None) -> None:
    """Give the objective the penalty of a path's model, if it has one. The data were prepared without that penalty."""
    if (strength := strength_of(path)) is None:
        return
    from goco_mpi.linear.paths.path_run import PathRun
    from goco_mpi.linear.without_events import WEAK_PENALTY

    local, rank = run.problem.local, run.rank
    assert isinstance(local, RowObjective) and isinstance(rank, SumRounds) and isinstance(rank.computation, PathRun)
    local.objective.penalty = rank.computation.penalty(strength)
    if local.preparation is not None and strength * sum(run.problem.loading.sizes or ()) >= WEAK_PENALTY:
        local.preparation = replace(local.preparation, warning=None, category_counts=None)


def preparation_with(run: Run, covariance: Covariance | None) -> Preparation | None:
    """Return the preparation for the record, with the covariance if the run has one."""
    prepared, intercept = run.problem.local.preparation, run.problem.layout.config.data.intercept
    return prepared if prepared is None or covariance is None else covariance.stored_in(prepared, intercept)


def _mean_params(session: Session, rank: Rounds, ends: Sequence[_End]) -> Array:
    """Return the mean of the results of the ranks that are not far behind. Collective."""
    counts, total = attendance.counted([end.attendance for end in ends]), np.empty_like(rank.result)
    session.comm.Allreduce(rank.result * counts[[end.rank for end in ends].index(session.rank)], total)
    return np.asarray(total / counts.sum())


def _assessed(
    session: Session, run: Run, ends: Sequence[_End], losses: tuple[float, float], is_judged: bool
) -> Assessment | None:
    """Return what the exact solver finds about the result, given its last and its first loss. Collective."""
    layout, ranks = run.problem.layout, [end.rank for end in ends]
    if not (is_judged or layout.config.record.optimum):
        return None
    from goco_mpi.mpi.run.remaining_error import assessed

    ended = Ended(_mean_params(session, run.rank, ends), *losses, is_warm=bool(run.problem.start.any()))
    best = max(ends, key=lambda end: (end.merit, end.round))
    has_own_error = layout.grid is not None and best.reason == "tolerance"
    tolerance = gossip_tolerance(layout.config) or DEFAULT_TOLERANCE if is_judged and not has_own_error else None
    found = assessed(session, layout, run.rank.context, ranks, ended, tolerance)
    return replace(found, error=-best.merit[1], allowed=math.inf) if has_own_error else found


def _check_divergence(session: Session, run: Run, ends: Sequence[_End]) -> None:
    """Raise an error on all ranks if one has diverged."""
    rank = run.rank
    if rounds := [end.round for end in ends if end.diverged]:
        if reason := next((end.warning for end in ends if end.warning), None):
            raise session.agreed(RunError(reason))
        step_size = None if has_own_steps(run.problem.layout.config) else run.step_size(rank.round)
        raise session.agreed(divergence(min(rounds), step_size, run.problem.layout.config))


def _first_reason(ends: Sequence[_End], n_rounds: int, n_ranks: int) -> tuple[str, int]:
    """Return the first reason for which a rank stopped the run, and the last round of all ranks."""
    reasons = sorted((end.round, end.reason) for end in ends if end.reason is not None)
    last_round = max(end.round for end in ends)
    if reasons:
        return reasons[0][1], last_round
    if len(ends) < n_ranks and last_round < n_rounds:  # only the rank that stops a run knows the reason
        return "failed_rank", last_round
    return "rounds", n_rounds


def rank_counts(session: Session, run: Run) -> dict[str, Any]:
    """Return this rank's row of ``ranks.csv``."""
    checkpoints = run.recorders.checkpoints
    return {
        "rank": session.rank,
        "host": session.host,
        "threads": threads.count(),
        "rows": run.problem.local.n_rows,
        **run.rank.all_counts(),
        **({} if checkpoints is None else checkpoints.counts()),
        "bytes_read": run.problem.loading.bytes_read,
        "load_s": run.problem.loading.load_s,
        "peak_mib": peak_mib(),
    }


def _failure(rank: int, ranks: Sequence[dict[str, Any]], noticed: Sequence[dict[int, int]]) -> RankFailure:
    """Return a rank's failure, with the round in which each of the other ranks ``noticed`` it."""
    rounds = {row["rank"]: one[rank] for row, one in zip(ranks, noticed, strict=True) if rank in one}
    return RankFailure(rank, rounds)
