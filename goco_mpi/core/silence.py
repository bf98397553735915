"""Decide when the other holders take over the shards of a rank that sends no more messages.

    A rank's last message stands for the rank until the neighbours no longer mix it. The rank is then *silent*.

An earlier take-over would count its shards twice, and a later one would leave them without weight. Only a neighbour
judges, as news from further away is old in a calm run too. It marks the rank in the table of the completion rates,
which carries the mark to all others. A rank that can only be reached through silent ones is silent as well.

If a shard would have no holder left, a growing limit is at least `LONG_GAP`: old messages are then better than none.

With a fixed ``method.max_age``, the holders take over at that age, but not before `MIN_GAP` rounds. With a schedule
they also wait twice the time that news needs to reach all ranks. With one replica or stated rates, they never do.
"""

from collections.abc import Sequence
from functools import lru_cache

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core.latest_values import LatestValues
from goco_mpi.core.topology import Topology
from goco_mpi.protocol.attendance import LONG_GAP, MIN_GAP, growing_age

MARK = 0.5
"""Added to the round of a silent rank's entry. It then replaces the plain entry, and any later one replaces it."""


class Silence:
    """The rule of the module, for all workers of a graph.

    Parameters
    ----------
    graph : Topology
    held : ndarray of bool, shape (n_workers, n_shards)
    max_age : int
    age_grows : bool
        As in `goco_mpi.core.mixing.Mixing`.

    Examples
    --------
    >>> silence, table = Silence(Topology(3, ((0, 1), (1, 2))), np.eye(3, dtype=bool), max_age=10), LatestValues(3)
    >>> table.post(1, round_=20, value=1.0)
    >>> silence.mark(table, neighbors=[1], round_=31)
    >>> silence.found(table, worker=0, round_=31).tolist()
    [False, True, True]
    """

    def __init__(self, graph: Topology, held: NDArray[np.bool_], max_age: int, age_grows: bool = False) -> None:
        self._graph, self._held, self._max_age, self._age_grows = graph, held, max_age, age_grows
        self._unreached = lru_cache(maxsize=2 * graph.n_workers)(self._search)

    def n_repeats(self, round_: int) -> int:
        """Return in how many further rounds a message is mixed. A schedule mixes it only once."""
        if self._graph.changing is not None:
            return 0
        return growing_age(round_) if self._age_grows else self._max_age

    def mark(self, table: LatestValues, neighbors: Sequence[int], round_: int) -> None:
        """Mark the neighbours whose messages are too old for a round.

        In a schedule, news of a neighbour may take a way around a silent rank.
        """
        limit = max(self.n_repeats(round_), MIN_GAP) + 2 * self._graph.news_rounds
        rounds = table.entries[0]
        for neighbor in neighbors:
            if round_ - rounds[neighbor] > limit:
                rounds[neighbor] = np.floor(rounds[neighbor]) + MARK

    def least_age(self, table: LatestValues, worker: int) -> int:
        """Return the age up to which a worker mixes messages whatever the limit is; 0 if all shards have a holder."""
        _, lacks_shard = self._unreached(_marked(table, worker), worker)
        return LONG_GAP if lacks_shard and self._age_grows else 0

    def found(self, table: LatestValues, worker: int, round_: int) -> NDArray[np.bool_]:
        """Return which ranks are silent for a worker in a round, shape (n_workers,). The result must not be changed."""
        marked = _marked(table, worker)
        if marked and (least_age := self.least_age(table, worker)):
            marked = frozenset(rank for rank in marked if round_ - table.entries[0, rank] > least_age)
        return self._unreached(marked, worker)[0]

    def _search(self, marked: frozenset[int], worker: int) -> tuple[NDArray[np.bool_], bool]:
        """Return the ranks that a worker cannot reach without the marked ones, and whether only they hold a shard."""
        unreached = np.full(self._graph.n_workers, bool(marked))
        if not marked:
            return unreached, False
        unreached[list(self._graph.without(marked).reachable_from(worker))] = False
        return unreached, not self._held[~unreached].any(axis=0).all()


def _marked(table: LatestValues, worker: int) -> frozenset[int]:
    return frozenset((table.entries[0] % 1.0).nonzero()[0].tolist()) - {worker}
