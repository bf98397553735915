"""Take exact sums after the rounds of gossip, on MPI: for its remaining error, and for its test score."""

import copy
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from goco_mpi.config.layout import Layout
from goco_mpi.core.methods import WorkerContext
from goco_mpi.core.placement import Placement
from goco_mpi.core.shard_holders import shard_holders
from goco_mpi.exact_sums.driver import SumDriver
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.remaining_error import Run
from goco_mpi.mpi.membership.presence import abandoned, answers
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.sums import Computation


def with_exact_sums[T](
    session: Session, layout: Layout, context: WorkerContext, ranks: Sequence[int], action: Callable[[Problem, Run], T]
) -> T:
    """Return the result of an action on the shards of the ``ranks`` that remain. Collective."""
    of_shards = context.terms
    assert isinstance(of_shards, Problem)  # the model is built in
    holders, remaining = shard_holders(Placement(layout.placement.held[list(ranks)])), copy.copy(session)
    remaining.rank, remaining.size = ranks.index(session.rank), len(ranks)
    problem = Problem(
        of_shards.objective,
        lambda piece: of_shards.rows(holders.shards[piece]),
        holders.n_pieces,
        of_shards.intercept,
        preparation=of_shards.preparation,
    )

    def run(computation: Computation[Any]) -> Any:
        return driver.run(computation, partial(driver.compute, term=computation.term))

    with answers.turn(False):
        driver = SumDriver(remaining, holders)
        try:
            found = action(problem, run)
            driver.close()
        except BaseException:
            driver.stop_answering()
            abandoned.append(driver)
            raise
    return found
