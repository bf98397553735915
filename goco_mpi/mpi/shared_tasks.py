"""Divide tasks among the ranks before or after the rounds, so that a slow rank does fewer of them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, TypeVar

from goco_mpi.errors import GocoError
from goco_mpi.mpi.presence import answers
from goco_mpi.mpi.start import MPI

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

TAG = 32002
MAX_BEGUN = 2 / 3
"""Part of its tasks from which a rank gets no more help, as it is about to finish."""
T = TypeVar("T")


def share_tasks(session: Session, holders: Sequence[Sequence[int]], do: Callable[[int], T]) -> dict[int, T]:
    """Do every task on one of its holders; return the results of this rank by task. Collective.

    A rank does its own tasks from the first, and then those of slow ranks from the last. It announces each task that it
    begins, and skips announced ones. All ranks thus wait for one task of a slow rank, instead of all its tasks. Two
    ranks may begin a task at the same time, but only one of them returns its result.

    Parameters
    ----------
    session : Session
    holders : sequence of sequence of int
        For each task the few ranks of ``session.comm`` that can do it, its owner first. The same on every rank.
    do : callable (task) -> object
        It makes no collective call.

    Raises
    ------
    GocoError
        On every rank, the error of the first task that failed.
    """
    comm, rank = session.comm, session.comm.Get_rank()
    held = [(ranks.index(rank), task) for task, ranks in enumerate(holders) if rank in ranks]
    announced: set[int] = set()
    n_owned = Counter(holders[task][0] for _, task in held)
    n_begun: Counter[int] = Counter()
    n_received, status = 0, MPI.Status()
    requests: list[MPI.Request] = []
    results: dict[int, T] = {}
    errors: dict[int, tuple[type[GocoError], str]] = {}
    for _, task in sorted(held, key=lambda pair: (pair[0], -pair[1] if pair[0] else pair[1])):
        while _has_announcement(comm):
            announced.add(begun := comm.recv(tag=TAG, status=status))
            n_begun[status.source] += status.source == holders[begun][0]
            n_received += 1
        owner = holders[task][0]
        if task in announced or n_begun[owner] >= MAX_BEGUN * n_owned[owner] or (errors and task > min(errors)):
            continue
        with answers.turn(False):
            requests += [comm.isend(task, other, TAG) for other in set(holders[task]) - {rank}]
        try:
            results[task] = do(task)
        except GocoError as error:
            errors[task] = type(error), str(error)
    session.barrier()
    n_announced = 0
    for other, (tasks, failed) in enumerate(comm.allgather(([*results, *errors], errors))):
        errors |= failed
        for task in (task for task in tasks if other != rank and rank in holders[task]):
            n_announced += 1
            if holders[task].index(other) < holders[task].index(rank):
                results.pop(task, None)
    for _ in range(n_announced - n_received):
        comm.recv(tag=TAG)
    comm.complete(requests)
    session.barrier()  # so that no announcement of the next call counts for this one
    if errors:
        kind, text = errors[min(errors)]
        raise session.agreed(kind(text))
    return dict(sorted(results.items()))


def _has_announcement(comm: MPI.Intracomm) -> bool:
    with answers.turn(False):
        return comm.iprobe(tag=TAG) or comm.iprobe(tag=TAG)  # the first call may only take messages from the network
