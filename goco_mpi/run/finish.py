"""The steps after the last round that all engines share: find the end of each rank, and collect the outcome."""

import itertools
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from goco_mpi.config.compatibility import has_own_steps
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.local_objective import LocalObjective, RowObjective
from goco_mpi.core.received_weights import Given
from goco_mpi.core.survivors import DISCONNECTED, LOST_SHARD
from goco_mpi.errors import DiskError, GocoError, RunError, divergence, shards_text
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.remaining_error import Assessment, Ended, Run, assess
from goco_mpi.mpi.membership import last_meeting
from goco_mpi.mpi.membership.large_messages import one_by_one
from goco_mpi.mpi.membership.presence import answers
from goco_mpi.mpi.session import Session
from goco_mpi.protocol import attendance
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.record.endings import STOPPED_EARLY
from goco_mpi.record.host_shares import deal_rows
from goco_mpi.record.outcome import Outcome, RankFailure
from goco_mpi.record.slow_ranks import find_slow, middle
from goco_mpi.run import evaluate
from goco_mpi.run.engine import Engine
from goco_mpi.run.rank_failures import with_new_owners
from goco_mpi.run.stacked_params import stack

FAILED_RANK = "failed_rank"
"""The reason for the end of a run that a rank has stopped before it failed, or because its disk has."""
MANY_PARAMS, SHORT_S = 1 << 16, 60.0
"""The checkpoint of a larger model takes a notable part of shorter rounds, which are quick to repeat."""


class RankEnd(NamedTuple):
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
    wall_s: float


def gather_ends(session: Session, rank: Rounds) -> list[RankEnd]:
    """Return the state of each rank. Each collective call waits for the slowest rank, so that one carries all this."""
    neighbors = getattr(rank.exchange, "neighbors", ())
    own = RankEnd(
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
        rank.counts.wall_s,
    )
    return session.comm.allgather(own)


def best_place(ends: Sequence[RankEnd]) -> int:
    """Return the place of the rank with the best result.

    A solver that has ended has the result, even if a rank that rounds differently has taken more rounds.
    """
    return max(range(len(ends)), key=lambda place: (ends[place].merit, ends[place].round - ends[place].lag))


def check_ends(run: Engine, ends: Sequence[RankEnd]) -> None:
    """Complete the injected freezes, and raise an error on all ranks if one has diverged. Collective."""
    if run.freezer is not None:
        with answers.turn(False):
            run.freezer.close(run.session)
    if rounds := [end.round for end in ends if end.diverged]:
        if reason := next((end.warning for end in ends if end.warning), None):
            raise run.session.agreed(RunError(reason))
        step_size = None if has_own_steps(run.config) else run.step_size(run.rank.round)
        raise run.session.agreed(divergence(min(rounds), step_size, run.config))


def first_reason(ends: Sequence[RankEnd], n_rounds: int, n_ranks: int) -> tuple[str, int]:
    """Return the first reason for which a rank stopped the run, and the last round of all ranks."""
    reasons = sorted((end.round, end.reason) for end in ends if end.reason is not None)
    last_round = max(end.round for end in ends)
    if reasons:
        return reasons[0][1], last_round
    if len(ends) < n_ranks and last_round < n_rounds:  # only the rank that stops a run knows the reason
        return FAILED_RANK, last_round
    return "rounds", n_rounds


class Evaluation:
    """Writes the final checkpoint, and evaluates the recorded parameters on the ranks that remain. Collective.

    ``scratch`` is a directory for large files. ``losses`` has F in the rounds in which it is known on all ranks.

    Attributes
    ----------
    ends : sequence of RankEnd
    stopped_by : str
        The given reason, unless a shard was lost.
    has_all_rows : bool
        Whether the model is built in, and no shard was lost. Without a shard F is different.
    owned_shards : sequence of int
        Those of a built-in model that this rank adds to a sum over all ranks.
    outcome : Outcome or None
        On the root, the outcome without the facts of the engine.
    given : list of Given or None
        On the root, the weights that each remaining rank has given its shards.
    """

    def __init__(
        self,
        run: Engine,
        ends: Sequence[RankEnd],
        stopped_by: str,
        last_round: int,
        scratch: Path | None,
        losses: dict[int, float] | None = None,
    ) -> None:
        session, rank, config, local = run.session, run.rank, run.config, run.problem.local
        self._run, self.ends, self.stopped_by = run, ends, stopped_by
        self._ranks, self._are_equal = [end.rank for end in ends], rank.has_one_result
        self._failed = sorted(set(range(session.size)) - set(self._ranks))
        survivors = run.layout.without(self._failed) if self._failed else None
        self._lost = None
        if survivors is not None and survivors.lost_shards:
            self._lost = shards_text(survivors.lost_shards, run.problem.loading.sizes)
        if self._lost and config.stop.on_lost_shard == "stop" and stopped_by != DISCONNECTED:
            self.stopped_by = LOST_SHARD  # also if it was noticed after the last round: the result cannot be evaluated
        self.has_all_rows = isinstance(local, RowObjective) and not self._lost
        faulty = [end.rank for end in ends if end.reason == FAILED_RANK]
        if run.checkpoints is not None:
            ids = {end.rank: end.checkpoint_id for end in ends if end.rank not in faulty or len(faulty) == len(ends)}
            is_short = not faulty and max(end.wall_s for end in ends) < SHORT_S
            is_costly = is_short and local.n_params > MANY_PARAMS
            run.checkpoints.write_final(rank, self.stopped_by, ids, ends[best_place(ends)].rank, is_costly)
        if faulty:
            raise _disk_error(run, ends, faulty)
        run.snapshots.replace_last(last_round, rank)
        held, rows = run.rank.context.shards, run.problem.loading.rows
        self.owned_shards: Sequence[int] = () if rows is None else rows.summed
        if survivors is not None:
            local = with_new_owners(run.layout, local, session.rank, survivors)
            self.owned_shards = list(itertools.compress(held, survivors.owned(session.rank, held)))
        self._history, self._mean_params = evaluate.history(
            session, local, run.snapshots, losses, self._are_equal, bool(self._failed), config.record
        )
        self._loss_start = None if run.resumed_from is None else session.comm.allreduce(local.loss(run.problem.start))
        outcome, self.given = self._collected(last_round, scratch)
        self.outcome = self._scored(outcome, local)

    def _collected(self, last_round: int, scratch: Path | None) -> tuple[Outcome | None, list[Given | None]]:
        """Return the outcome with the parameters, counts and events of all ranks, and their weights; on the root."""
        run, ends, failed = self._run, self.ends, self._failed
        session, rank, problem, layout = run.session, run.rank, run.problem, run.layout
        failures = run.failures.noticed if run.failures else {}
        own = run.counts(), failures, run.given(last_round), run.pace(), rank.set_up_s, run.events.table()
        stacked_params, gathered = stack(session, rank.result, own, self._are_equal, scratch)
        times = None
        if run.timeline is not None:
            times = list(one_by_one(session.comm, run.timeline.table(rank.exchange.degree, run.needs.clock_offset_s)))
        if stacked_params is None:
            return None, []
        ranks, noticed, given, paces, set_ups_s, events = map(list, zip(*gathered, strict=True))
        outcome = Outcome(
            history=self._history,
            ranks=ranks,
            stacked_params=stacked_params,
            step_size=run.step_size(0),
            wall_s=max(row["wall_s"] for row in ranks),
            loss_optimum=None,
            stopped_by=self.stopped_by,
            warning=ends[best_place(ends)].warning,
            mixed_ranks=any(end.is_mixed for end in ends),
            # Without the events of every rank the run cannot be replayed.
            events=None if failed else events,
            timeline=None if failed else times,
            loss_start=self._loss_start,
            resumed_from=run.resumed_from,
            failures=[_failure(one, ranks, noticed) for one in failed],
            preparation=problem.local.preparation,
            lost=self._lost,
            left_out=attendance.left_out(self._ranks, [end.attendance for end in ends]),
            absent=session.absent,
            slow=find_slow(paces, problem.loading.late, layout.piece_holders.slowness),
            deal=deal_rows(layout.piece_holders, session.hosts),
            holders=layout.listed_holders(),
            in_effect=layout.in_effect(),
            sites=None if problem.loading.rows is None else problem.loading.rows.sites,
            set_up_s=middle(set_ups_s) or None,
            first_params=problem.start if problem.start.any() else None,
        )
        return outcome, given

    def _scored(self, outcome: Outcome | None, local: LocalObjective) -> Outcome | None:
        """Return the root's outcome with the scores on the test rows."""
        if not isinstance(local, RowObjective):
            return outcome
        run, last, n_test_rows = self._run, self._history[-1], self._run.problem.loading.n_test_rows
        facts: dict[str, Any] = {"test_baseline": local.objective.test_baseline}
        if n_unscored := sum(n_test_rows.get(rank, 0) for rank in self._failed):
            facts["unscored"] = {"ranks": self._failed, "rows": n_unscored, "of": sum(n_test_rows.values())}
        elif self.has_all_rows and self.stopped_by not in STOPPED_EARLY and last["test_score"] is not None:
            params = run.rank.result if self._are_equal else self._mean_params
            scores = evaluate.scores_without_refit(run.session, local, params)
            facts["overfitting"] = scores.overfitting(last["loss"])
            facts["test_log_loss"] = scores.log_loss(local.objective)
        return None if outcome is None else replace(outcome, **facts)

    def ended(self) -> Ended:
        """Return the result that is to be assessed."""
        first_loss = self._history[0]["loss"] if self._loss_start is None else self._loss_start
        is_warm = bool(self._run.problem.start.any())
        return Ended(self._mean_params, self._history[-1]["loss"], first_loss, is_warm)

    def assess(self, tolerance: float | None) -> Assessment | None:
        """Return what the exact solver finds; with a tolerance, also the error of the result. Collective."""
        if not self.has_all_rows:
            return None
        ended, needs_optimum = self.ended(), self._run.config.record.optimum
        return self.with_exact_sums(lambda problem, sums: assess(problem, sums, ended, tolerance, needs_optimum))

    def with_exact_sums[T](self, action: Callable[[Problem, Run], T]) -> T:
        """Return the result of an action on all rows of a built-in model. Collective."""
        from goco_mpi.run.sums_after_rounds import with_exact_sums

        run = self._run
        return with_exact_sums(run.session, run.layout, run.rank.context, self._ranks, action)


def with_verdict(config: RunConfig, outcome: Outcome, found: Assessment | None) -> Outcome:
    """Return the outcome with its assessment, and with the names of the columns in its warning. On the root."""
    from goco_mpi.record.convergence import judged  # the other ranks do not need it

    outcome = judged(config, outcome, found)
    if outcome.preparation is None or (outcome.warning is None and outcome.preparation.warning is None):
        return outcome
    from goco_mpi.data.named_warnings import explained

    return replace(outcome, warning=explained(outcome.warning, outcome.preparation))


def _disk_error(run: Engine, ends: Sequence[RankEnd], faulty: list[int]) -> GocoError:
    """Return the error of a run that ranks with a failed disk have stopped, and name them for a restart. Collective."""
    session = run.session
    text = next(filter(None, session.comm.allgather(run.disk_error)))
    last_meeting.Job.faulty = session.members.presence.hosts_of(faulty)
    if session.rank == min((end.rank for end in ends), key=faulty.__contains__):
        last_meeting.write_end_file(DiskError.exit_code, {})
    return session.agreed(DiskError(f"{text} No replicas can take over."))


def _failure(rank: int, ranks: Sequence[dict[str, Any]], noticed: Sequence[dict[int, int]]) -> RankFailure:
    """Return a rank's failure, with the round in which each of the other ranks ``noticed`` it."""
    rounds = {row["rank"]: one[rank] for row, one in zip(ranks, noticed, strict=True) if rank in one}
    return RankFailure(rank, rounds)
