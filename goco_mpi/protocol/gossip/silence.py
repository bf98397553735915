"""End a run of exact GOCO in which all holders of a share are silent."""

from __future__ import annotations

import math
from collections.abc import Callable

from goco_mpi.core.share_models.grid import Grid
from goco_mpi.core.survivors import ranks_text, shards_text
from goco_mpi.protocol.exchange import MAX_ROUNDS_BEHIND
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer

MIN_ROUNDS = MAX_ROUNDS_BEHIND + 3
"""Rounds without an answer after which a neighbour is silent. One that only computes answers earlier."""


class SilenceWatch(Observer):
    """Gives up if a rank without work has had no message from any holder of a share for a time.

    A rank watches the shares whose holders are all its neighbours. There is one in each cell that it receives from.

    Parameters
    ----------
    grid : Grid
    time_limit_s : float
    remedy : str
        For the message: what to do if such a silence is expected.
    give_up : callable (rank, silent holders, message) -> None
        Stops the rank, or raises an error.
    """

    def __init__(
        self, grid: Grid, time_limit_s: float, remedy: str, give_up: Callable[[Rounds, list[int], str], None]
    ) -> None:
        self._grid, self._time_limit_s, self._remedy = grid, time_limit_s, remedy
        self._give_up = give_up
        self._places: dict[int, list[int]] = {}
        self._newest: dict[int, tuple[float, int, float]] = {}

    def start(self, rank: Rounds) -> None:
        """Find the shares to watch, and the places of their holders among the neighbours."""
        holders, places = self._grid.holders, {other: k for k, other in enumerate(rank.context.neighbors)}
        self._places = {
            share: [places[holder] for holder in holders.holders(share)]
            for share in places
            if places.keys() >= set(holders.holders(share))
        }

    def poll(self, rank: Rounds) -> None:
        """Note the newest message of each share's holders, and the round and time at which this rank first saw it."""
        if not rank.is_idle or rank.exchange.stopped:
            return
        arrivals, now = [-math.inf if math.isnan(one) else one for one in rank.exchange.arrivals()[0]], rank.clock()
        for share, places in self._places.items():
            newest = max(arrivals[place] for place in places)
            if share not in self._newest or self._newest[share][0] != newest:
                self._newest[share] = newest, rank.round, now
            _, round_, since = self._newest[share]
            if now - since >= self._time_limit_s and rank.round - round_ >= MIN_ROUNDS:
                self._give_up(rank, sorted(self._grid.holders.holders(share)), self._message(share))
                return

    def _message(self, share: int) -> str:
        holders, shards = ranks_text(sorted(self._grid.holders.holders(share))), self._grid.shards(share)
        data = f", and no other rank holds {shards_text(shards)}" if shards else ""
        return (
            f"There was no message from {holders} for {self._time_limit_s:g} s{data}. The optimum needs all data. Look "
            f"at the logs of these nodes. {self._remedy} if they may be frozen for so long."
        )
