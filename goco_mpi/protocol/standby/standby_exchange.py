"""The exchange of a method whose rounds are exact sums over all shards, without waiting for slow ranks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core.mixing import Received
from goco_mpi.protocol.actions import ComputePiece, Wait
from goco_mpi.protocol.counters import ExchangeCounts
from goco_mpi.protocol.exchange import Exchange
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
    """

    def __init__(self, sums: StandbySum, shards: Sequence[int]) -> None:
        self.sums = sums
        self.n_own_pieces = sums.n_own
        self._place = {shard: place for place, shard in enumerate(shards)}
        self._nothing = np.empty(0)
        self._removed: set[int] = set()
        self._total = self._nothing

    def wait(self, round_: int, action: Wait) -> Iterator[Wait | ComputePiece]:
        """Compute pieces, and wait for those of the others."""
        actions, before_s = self.sums.total(), self.sums.compute_s
        while not self.sums.ended:
            try:
                yield next(actions)
            except StopIteration as end:
                self._total = end.value
                self.compute_s = self.sums.compute_s - before_s
                self.computed = [self._place[piece] for piece in self.sums.computed]
                action.until = 0.0
                yield action  # so that this rank's last pieces leave at once
                return
        self.peer_left = self.stopped = True

    def received(self, round_: int) -> tuple[Array, list[Received]]:
        """Return the sum over all shards."""
        return self._nothing, [Received(self._total, 0)]

    def stop(self) -> None:
        """End the run on all ranks."""
        self.stopped = True
        self.sums.end_all()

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
