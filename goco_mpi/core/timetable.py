"""One worker's part of a schedule: the neighbours of each round, and the weights of the messages that have arrived.

Each link counts once, with the weight of its own round:

- A worker that skips rounds sends one message to the receivers of all these rounds.
- A late message counts in the step in which it is there. An older message does not replace it.
- An early message waits for its round. If it has replaced a message that was due, it also counts for that one.
- If several messages meet, their weights add up, to at most 1. A lower limit would make the worker take in less than
  it sends, and its shards would then count more than the others.

An older message is a whole period old, and would hold the run back. A frozen worker leaves a directed schedule
unbalanced, which only the weights of ``push_sum`` could repair; `goco_mpi.record.bias` warns instead. Workers that all
wait can be as far apart as news needs to come back, so only one that is further behind, or slow, skips rounds.
"""

import math
from bisect import bisect_right
from collections.abc import Sequence

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.schedule import Schedule


class Timetable:
    """The links of one worker. Its neighbours are given by their places among those of all rounds.

    Parameters
    ----------
    schedule : Schedule
    worker : int
    neighbors : sequence of int
    max_age : int
        Rounds after which a message is no longer used.

    Attributes
    ----------
    weights : ndarray of shape (period, degree)
        The weight of each neighbour's vector in each round.
    max_lead : int
        Rounds by which a neighbour may be ahead although no worker has missed a deadline, and at most half of
        ``max_age``.

    Examples
    --------
    >>> from goco_mpi.core.schedule import one_peer
    >>> timetable = Timetable(one_peer(4), 0, neighbors=(1, 2, 3), max_age=30)
    >>> timetable.targets(0, 0), timetable.sources(0), timetable.next_due(2, after=0), timetable.next_due(0, after=0)
    ([0], [2], 2, inf)
    """

    def __init__(self, schedule: Schedule, worker: int, neighbors: Sequence[int], max_age: int) -> None:
        self.weights = schedule.weights_of(worker, neighbors)
        self.max_lead = max(min(schedule.delays[1], max_age // 2), 1)
        self._period, self._max_age = len(schedule.rounds), max_age
        self._targets = [[k for k, j in enumerate(neighbors) if (worker, j) in links] for links in schedule.rounds]
        self._sources: list[list[int]] = [np.flatnonzero(row).tolist() for row in self.weights]
        self._due: list[list[int]] = [np.flatnonzero(column).tolist() for column in self.weights.T]
        self._max_sum = max(float(self.weights.sum(axis=1).max()), 1.0)  # own weights may be below 0

    def targets(self, first: int, last: int) -> list[int]:
        """Return the neighbours to which the worker sends in the rounds from the first to the last."""
        rounds = range(max(first, last + 1 - self._period), last + 1)
        return sorted({place for round_ in rounds for place in self._targets[round_ % self._period]})

    def sources(self, round_: int) -> list[int]:
        """Return the neighbours that send to the worker in a round."""
        return self._sources[round_ % self._period]

    def next_due(self, place: int, after: float) -> float:
        """Return the first round after a given one in which a neighbour sends; infinite if it never does."""
        if not self._due[place] or after == math.inf:
            return math.inf
        return self._due_round(place, self._n_due(place, int(after)))

    def _n_due(self, place: int, round_: int) -> int:
        """Return the number of a neighbour's messages up to a round, which is included."""
        n_periods, rest = divmod(round_, self._period)
        return n_periods * len(self._due[place]) + bisect_right(self._due[place], rest)

    def _due_round(self, place: int, number: int) -> int:
        """Return the round of a neighbour's message with this number, counted from 0."""
        n_periods, index = divmod(number, len(self._due[place]))
        return n_periods * self._period + self._due[place][index]

    def count(self, round_: int, ages: Sequence[int | None], counted: list[int]) -> Array:
        """Return the weights of a step by the rules of the module, shape (degree,).

        Parameters
        ----------
        round_ : int
        ages : sequence of int or None
            Of each neighbour's newest message; None if there is none.
        counted : list of int
            For each neighbour, the number of its links that have counted or were passed over. It is updated.
        """
        weights = np.zeros(len(ages))
        for place, age in enumerate(ages):
            if age is None or age > self._max_age:
                continue
            if (n_due := self._n_due(place, round_ - max(age, 0))) > counted[place]:
                counted[place] = n_due
                weights[place] = self.weights[self._due_round(place, n_due - 1) % self._period, place]
        if (total := weights.sum()) > self._max_sum:
            weights *= self._max_sum / total
        return weights
