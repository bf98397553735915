"""The exchange of a method whose rounds are exact sums over all shards, without waiting for slow ranks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core.mixing import Received
from goco_mpi.core.standby.terms import read_only
from goco_mpi.core.sums import Computation
from goco_mpi.protocol.actions import Action, Call, Wait
from goco_mpi.protocol.counters import ExchangeCounts
from goco_mpi.protocol.exchange import Exchange
from goco_mpi.protocol.standby.computations import Actions, Computations
from goco_mpi.protocol.standby.standby_sum import StandbySum

Array = NDArray[np.float64]


class StandbyExchange(Exchange):
    """The exchange of one rank: its rounds are those of a `StandbySum`, whose pieces are the shards.

    A rank that ends the run reports that to all others. They end at once, also in the middle of a round, and the
    parameters of the newest round are the result.

    Parameters
    ----------
    sums : StandbySum
    shards : sequence of int
        The shards that this rank holds, ascending.
    computations : Computations, optional
        The rules to which ``sums`` belongs, if ranks may round differently. Simulated ranks do not.
    """

    def __init__(self, sums: StandbySum, shards: Sequence[int], computations: Computations | None = None) -> None:
        self._computations = computations
        self.sums = sums
        self.n_own_pieces = sums.n_own
        self._place = {shard: place for place, shard in enumerate(shards)}
        self._nothing = np.empty(0)
        self._removed: set[int] = set()
        self._total: Array | None = None
        self._computation: Computation[Any] | None = None
        self._first_round = 0

    def begin(self, computation: Computation[Any] | None, round_: int) -> None:
        """Take the computation whose sums are the rounds."""
        self._computation, self._first_round = computation, round_

    def wait(self, round_: int, action: Wait) -> Iterator[Action]:
        """Compute pieces, and wait for those of the others."""
        rules, computation, before_s = self._computations, self._computation, self.sums.compute_s
        self.work = None
        if computation is not None and computation.request is None:  # it had ended in its checkpoint
            self._total, self.computed, self.compute_s = None, [], 0.0
            return
        actions = self.sums.total() if rules is None or computation is None else self._round(rules, computation)
        while not self.sums.ended:
            try:
                yield next(actions)
            except StopIteration as end:
                self._total = end.value
                self.compute_s = self.sums.compute_s - before_s
                self.computed = [self._place[piece] for piece in self.sums.computed]
                if computation is not None:  # a rank that has taken over another one's state skips to its round
                    self.newest_round = self._first_round + computation.n_sums + (end.value is not None)
                action.until = 0.0
                yield action  # so that this rank's last pieces leave at once
                return
        self.peer_left = self.stopped = True

    def _round(self, rules: Computations, computation: Computation[Any]) -> Actions[Array | None]:
        """Return the total of a round. A slice of one is answered here, as its iteration needs the other teams."""
        total = yield from rules.next_total(computation)
        if total is None or not computation.next_sum.is_sliced:
            return total
        self.work = computation.next_sum.work
        yield Call(partial(computation.answer, read_only(total)))
        yield from rules.next_sum(computation)
        return None

    def received(self, round_: int) -> tuple[Array, list[Received]]:
        """Return the sum over all shards."""
        return self._nothing, [Received(self._total, 0)]

    def stop(self) -> None:
        """End the run on all ranks."""
        self.stopped = True
        self.sums.end_all()

    @property
    def is_mixed(self) -> bool:
        """Whether the ranks have found that they round differently."""
        return self._computations is not None and self._computations.is_mixed

    @property
    def n_failed(self) -> int:
        """Number of failed ranks that this rank has removed from the run."""
        return len(self._removed)

    def newly_failed(self) -> list[int]:
        """Return the ranks that have failed since the last call, and remove them from the run."""
        new = sorted(self.sums.failed - self._removed)
        self._removed.update(new)
        return new

    def suspects(self) -> list[int]:
        """Return the ranks whose pieces the others compute."""
        return sorted(self.sums.late)

    def counts(self) -> ExchangeCounts:
        """Return the counts so far."""
        return self.sums.counts

    def state_dict(self) -> dict[str, Any]:
        """Return the counts."""
        return {"counts": self.sums.counts}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned."""
        self.sums.counts = state["counts"]
