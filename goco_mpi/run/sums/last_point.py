"""Join the slices of the newest point after the rounds, so that a stop needs no answer from other ranks."""

from collections import defaultdict

from goco_mpi.linear.solvers.solver_run import Moment, SolverRun
from goco_mpi.mpi.membership.large_messages import broadcast
from goco_mpi.mpi.session import Session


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
