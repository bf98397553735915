"""Compute from the events of a run how old the neighbours' vectors were when a rank mixed."""

from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core.schedule import Schedule
from goco_mpi.protocol.attendance import growing_age
from goco_mpi.record.events import NONE, Events

UNKNOWN = np.iinfo(np.int32).max
"""Age of a vector that never arrived, or that was sent before the recorded events."""
NOT_DUE = -1
"""In place of an age, in a round in which the schedule has no message from the neighbour."""


def ages(
    events: Sequence[Events],
    neighbors: Sequence[Sequence[int]],
    n_steps: Sequence[int],
    schedule: Schedule | None = None,
) -> list[NDArray[np.int32]]:
    """Return for each rank the age in rounds of each neighbour's newest vector in every step.

    Parameters
    ----------
    events : sequence of Events, length n_ranks
        The last row of each is the end of the rank, not a step.
    neighbors : sequence of sequence of int, length n_ranks
    n_steps : sequence of int, length n_ranks
        Total number of steps of each rank. The events of a resumed run begin at its checkpoint.
    schedule : Schedule, optional
        Its messages count once. The age is then that at which the message of the step's round has counted.

    Returns
    -------
    list of ndarray of shape (n_steps, degree)
        0 for a vector of the same round or a later one, `UNKNOWN` if there was none.

    Examples
    --------
    In its round 2, rank 1 uses the vector that rank 0 sent in round 0.

    >>> first = Events(np.array([[0, 0, NONE], [2, 1, 1], [3, NONE, NONE]], dtype=np.int32), 1)
    >>> second = Events(np.array([[0, 0, NONE], [2, 1, 0], [3, NONE, NONE]], dtype=np.int32), 1)
    >>> [found.ravel().tolist() for found in ages([first, second], [[1], [0]], [2, 2])]
    [[2147483647, 0], [2147483647, 2]]
    """
    # The last row counts too: the vector of the shutdown message may be mixed.
    first = [steps + 1 - len(table.rounds) for steps, table in zip(n_steps, events, strict=True)]
    found = []
    for rank, (table, sources) in enumerate(zip(events, neighbors, strict=True)):
        rounds = table.rounds[:-1]
        own = np.full((len(rounds), len(sources)), UNKNOWN, dtype=np.int32)
        for place, source in enumerate(sources):
            step = table.used[:-1, place] - first[source]
            known = (table.used[:-1, place] != NONE) & (step >= 0) & (step < len(events[source].rounds))
            own[known, place] = np.maximum(rounds[known] - events[source].rounds[step[known]], 0)
        if schedule is not None:
            is_due = schedule.weights_of(rank, sources)[rounds % len(schedule.rounds)] != 0.0
            for place in range(len(sources)):
                own[:, place] = _when_counted(rounds, own[:, place], np.flatnonzero(is_due[:, place]))
        found.append(own)
    return found


def _when_counted(rounds: NDArray[np.int32], newest: NDArray[np.int32], due: NDArray[np.intp]) -> NDArray[np.int32]:
    """Return how late a neighbour's messages were in the steps in which they were due, from its newest ones.

    Examples
    --------
    The message of round 2 is there in round 3, and that of round 4 is never there.

    >>> _when_counted(np.arange(5), np.array([0, 1, 2, 1, 2]), due=np.array([0, 2, 4])).tolist()
    [0, -1, 1, -1, 2147483647]
    """
    sent = np.maximum.accumulate(rounds.astype(np.int64) - newest)
    steps = np.maximum(np.searchsorted(sent, rounds[due]), due)
    has_counted = steps < np.append(steps[1:], len(rounds))  # a later message has not replaced it
    found = np.full(len(rounds), NOT_DUE, dtype=np.int32)
    found[due] = UNKNOWN
    found[due[has_counted]] = rounds[steps[has_counted]] - rounds[due[has_counted]]
    return found


def within_growing_age(
    found: Sequence[NDArray[np.int32]], events: Sequence[Events]
) -> tuple[list[NDArray[np.int32]], int]:
    """Return the `ages` with `UNKNOWN` for the vectors that were too old in their round, and the highest limit."""
    limits = [np.array([growing_age(round_) for round_ in table.rounds.tolist()]) for table in events]
    used = [np.where(own <= limit[:-1, None], own, UNKNOWN) for own, limit in zip(found, limits, strict=True)]
    return used, int(np.concatenate(limits).max(initial=0))


def fractions(found: Sequence[NDArray[np.int32]], limit: int) -> tuple[Array, float]:
    """Return the fraction of all vectors for each age, and the fraction that was not used.

    Parameters
    ----------
    found : sequence of ndarray
        From `ages`.
    limit : int
        Highest age at which a vector is mixed (`goco_mpi.core.mixing.age_limit`).

    Returns
    -------
    (ndarray of shape (limit + 1,), float)
        Their sum is 1, or 0 if no rank has neighbours.

    Examples
    --------
    >>> by_age, unused = fractions([np.array([[0, 0], [0, 3]], dtype=np.int32)], limit=1)
    >>> by_age.tolist(), unused
    ([0.75, 0.0], 0.25)
    """
    values = np.concatenate([one[one != NOT_DUE] for one in found]) if found else np.zeros(0, np.int32)
    counts = np.bincount(np.minimum(values, limit + 1), minlength=limit + 2).astype(np.float64)
    counts /= max(len(values), 1)
    return counts[:-1], float(counts[-1])
