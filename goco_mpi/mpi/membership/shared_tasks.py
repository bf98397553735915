"""Divide tasks among the ranks before or after the rounds, so that a slow rank does fewer of them."""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence

from goco_mpi.errors import GocoError
from goco_mpi.pieces.ranks import Ranks

MAX_BEGUN = 2 / 3
"""Part of its tasks from which a rank gets no more help, as it is about to finish."""


def share_tasks[T](
    group: Ranks,
    holders: Sequence[Sequence[int]],
    do: Callable[[int], T],
    announce: Callable[[int, Iterable[int]], None],
    announced: Callable[[], list[tuple[int, int]]],
) -> dict[int, T]:
    """Do every task on one of its holders; return the results of this rank by task. Collective.

    A rank does its own tasks from the first, and then those of slow ranks from the last. It announces each task that it
    begins, and skips announced ones. All ranks thus wait for one task of a slow rank, instead of all its tasks. Two
    ranks may begin a task at the same time, but only one of them returns its result.

    Parameters
    ----------
    group : Ranks
    holders : sequence of sequence of int
        For each task the few ranks that can do it, its owner first. The same on every rank.
    do : callable (task) -> object
        It makes no collective call.
    announce : callable (task, ranks) -> None
    announced : callable () -> list of (rank, task)
        Returns the announcements that have arrived since its last call.

    Raises
    ------
    GocoError
        On every rank, the error of the first task that failed.
    """
    rank = group.rank
    held = [(ranks.index(rank), task) for task, ranks in enumerate(holders) if rank in ranks]
    taken: set[int] = set()
    n_owned = Counter(holders[task][0] for _, task in held)
    n_begun: Counter[int] = Counter()
    results: dict[int, T] = {}
    errors: dict[int, tuple[type[GocoError], str]] = {}
    for _, task in sorted(held, key=lambda pair: (pair[0], -pair[1] if pair[0] else pair[1])):
        for other, begun in announced():
            taken.add(begun)
            n_begun[other] += other == holders[begun][0]
        owner = holders[task][0]
        if task in taken or n_begun[owner] >= MAX_BEGUN * n_owned[owner] or (errors and task > min(errors)):
            continue
        announce(task, set(holders[task]) - {rank})
        try:
            results[task] = do(task)
        except GocoError as error:
            errors[task] = type(error), str(error)
    for other, (tasks, failed) in enumerate(group.gather(([*results, *errors], errors))):
        errors |= failed
        for task in (task for task in tasks if other != rank and rank in holders[task]):
            if holders[task].index(other) < holders[task].index(rank):
                results.pop(task, None)
    if errors:
        kind, text = errors[min(errors)]
        raise group.agreed(kind(text))
    return dict(sorted(results.items()))
