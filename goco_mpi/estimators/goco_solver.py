"""``solver="goco"``: fit a linear model by exact GOCO (`goco_mpi.core.exact_goco.method`), on all ranks."""

import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, cast

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.config.layout import ExactGocoLayout, lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.core.exact_goco.held_shares import check_size
from goco_mpi.core.exact_goco.hop_exchange import HopExchange, HopOptions
from goco_mpi.core.exact_goco.rounds import ExactGocoRounds, TurnWork
from goco_mpi.core.methods import WorkerContext
from goco_mpi.core.piece_objective import PieceObjective
from goco_mpi.core.survivors import LOST_SHARD
from goco_mpi.errors import ArgumentError, InputError
from goco_mpi.estimators.fit_progress import FitProgress
from goco_mpi.linear.problem import Problem, measure_columns
from goco_mpi.linear.solvers.checks import INFINITE_LOSS
from goco_mpi.linear.solvers.start import Start
from goco_mpi.linear.solvers.state import Ending, Solution, SolverState
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.pieces.sums import Computation
from goco_mpi.protocol.actions import Compute
from goco_mpi.protocol.deadline import Deadline
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

LEAST_TOLERANCE = 1e-12


class _Report(Observer):
    """Passes the parameters of each round to the progress of a fit, as the start from which a checkpoint goes on."""

    def __init__(self, observe: Callable[[SolverState], object], n_earlier: int) -> None:
        self._observe, self._n_earlier = observe, n_earlier

    def after_round(self, rank: Rounds) -> None:
        self._observe(Start(rank.params, value=rank.method_loss(), n_passes=self._n_earlier + rank.round))


def minimize_by_gossip(
    ranks: Ranks,
    problem: Problem,
    start: Start,
    tolerance: float,
    max_rounds: int,
    progress: FitProgress,
    target: int,
    save: Callable[[Array], None],
) -> Solution:
    """Return the solution of the best rank, the same on all. Collective; it begins and ends on all ranks together.

    One rank passes its parameters to ``save`` if another is silent at the end.

    Raises
    ------
    ArgumentError
        If exact GOCO cannot fit this model, or no solver can; on all ranks.
    """
    objective = problem.objective
    if not objective.penalty.is_smooth:
        raise ArgumentError(
            "solver = 'goco' needs a smooth penalty. Got an L1 penalty or positive = True. Use solver = 'lbfgs'."
        )
    try:
        check_size(objective.n_params, "solver = 'goco'", "solver = 'lbfgs'")
    except InputError as error:
        raise ArgumentError(str(error)) from None
    ranks.run(Computation("columns", partial(measure_columns, problem)))  # which refuses values that are not finite
    layout, context = _place(ranks, problem, tolerance)
    observers: list[Observer] = [_Report(progress.watch(target).observe, start.n_passes)]
    rounds = partial(_rounds, layout, context, start, max_rounds - start.n_passes, observers)
    ranks.barrier()
    try:
        rank = (
            _alone(layout.message_size(context), rounds)
            if ranks.size == 1
            else _on_ranks(cast("Session", ranks), layout, context, rounds, save)
        )
    except Exception as error:
        ranks.end_job(error)
        raise
    counts = rank.all_counts()
    progress.count_work(counts["compute_s"], counts["wait_s"], counts["gradients"])
    return _best(ranks, rank, start.n_passes, progress, target)


def _place(ranks: Ranks, problem: Problem, tolerance: float) -> tuple[ExactGocoLayout, WorkerContext]:
    """Return the layout whose shards are the pieces of a fit, and this rank's place in it."""
    holders, held = ranks.holders, ranks.holders.held(ranks.rank)
    method = {"kind": "goco_exact", "tolerance": min(max(float(tolerance), LEAST_TOLERANCE), 1.0)}
    placement = {"replication": holders.copies, "ranks_per_node": holders.ranks_per_node, "nodes": holders.nodes}
    config = parse_config({"method": method, "placement": placement})
    layout = cast("ExactGocoLayout", lay_out(config, holders.n_ranks))
    sizes = [problem.rows(piece).n_rows for piece in held]
    local = PieceObjective(
        problem.objective, sizes, np.ones(len(held)), lambda place: problem.rows(held[place]), holders.n_pieces, None
    )
    return layout, replace(layout.context(ranks.rank, local), problem=problem)


def _rounds(
    layout: ExactGocoLayout,
    context: WorkerContext,
    start: Start,
    n_rounds: int,
    observers: list[Observer],
    exchange: HopExchange,
    *further: Observer,
) -> ExactGocoRounds:
    return ExactGocoRounds(
        layout.method,
        context,
        layout.method.start(start.first_params, context),
        exchange,
        TurnWork(context, layout.stragglers),
        n_rounds=n_rounds,
        observers=[*observers, *further],
        clock=time.perf_counter,
    )


def _alone(message_size: int, rounds: Callable[[HopExchange], ExactGocoRounds]) -> ExactGocoRounds:
    """Go through the rounds without MPI."""
    rank = rounds(HopExchange(0, [], message_size, HopOptions(Deadline(0.0, 1.0)), time.perf_counter))
    for action in rank.run():
        if isinstance(action, Compute):
            action.done = not action.block()
    return rank


def _on_ranks(
    session: Session,
    layout: ExactGocoLayout,
    context: WorkerContext,
    rounds: Callable[..., ExactGocoRounds],
    save: Callable[[Array], None],
) -> ExactGocoRounds:
    from goco_mpi.run.gossip.driver import drive
    from goco_mpi.run.gossip.exact_goco_connection import ShareWait, connect_hops
    from goco_mpi.run.gossip.gossip_connection import graph_communicator

    with graph_communicator(session, context.neighbors) as graph:
        exchange, transport = connect_hops(session, layout, graph, context)
        rank = rounds(exchange, ShareWait(session.members, session.holders))
        with session.members.in_rounds():
            drive(rank, transport, members=session.members)
        if rank.stop_reason == LOST_SHARD:
            session.members.require_all()
        with session.saving_first(None if rank.diverged else lambda: save(rank.params)):
            transport.close(rank.round, rank.counts.rounds, rank.diverged, session.members)
    return rank


def _best(ranks: Ranks, rank: ExactGocoRounds, n_earlier: int, progress: FitProgress, target: int) -> Solution:
    """Return the solution of the rank that has ended the rounds, or else of the one with the smallest error."""
    has_ended, negated_error = rank.merit()
    ending = Ending(rank.stop_reason == "tolerance", rank.warning()) if has_ended else None
    own = Solution(rank.params, n_earlier + rank.round, -negated_error, ending)
    ends = ranks.together(lambda: ranks.gather((rank.diverged, rank.merit(), own, rank.method_loss())))
    if any(diverged for diverged, *_ in ends):
        raise ArgumentError(INFINITE_LOSS)
    _, _, best, loss = max(ends, key=lambda end: end[1])
    progress.watch(target).observe(Start(best.params, value=loss, n_passes=best.n_passes))
    return best
