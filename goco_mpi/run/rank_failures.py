"""Handling of failed ranks: the others take over their shards' weights and part of the loss, or end the run."""

import sys
from collections.abc import Sequence
from dataclasses import replace

from goco_mpi.config.layout import Layout
from goco_mpi.core.local_objective import LocalObjective
from goco_mpi.core.own_rows import OwnRows
from goco_mpi.core.survivors import DISCONNECTED, LOST_SHARD, Survivors
from goco_mpi.errors import ranks_text, shards_text
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer


class RankFailureHandler(Observer):
    """Adapts one rank's work when other ranks fail. All ranks compute the same new layout, without messages about it.

    Parameters
    ----------
    layout : Layout
    local : LocalObjective
        The objective of this rank as long as no rank has failed.
    sizes : sequence of int, optional
        Rows of every shard, if known.

    Attributes
    ----------
    noticed : dict of int to int
        The round in which this rank noticed each failed rank.
    """

    def __init__(self, layout: Layout, local: LocalObjective, sizes: Sequence[int] | None = None) -> None:
        self._layout = layout
        self._local = local
        self._sizes = sizes
        self.noticed: dict[int, int] = {}

    def before_send(self, rank: Rounds) -> None:
        """Continue without ranks that have failed since the last round, or stop the run if that is not possible."""
        if not (failed := rank.exchange.newly_failed()):
            return
        worker, config = rank.context.worker, self._layout.config
        self.noticed.update(dict.fromkeys(failed, rank.round))
        survivors = self._layout.without(self.noticed)
        rank.local_loss = with_new_owners(self._layout, self._local, worker, survivors).loss
        self._adapt(rank, survivors)
        if not survivors.connected:
            rank.stop(DISCONNECTED)
        elif survivors.lost_shards and config.stop.on_lost_shard == "stop":
            rank.stop(LOST_SHARD)
        if worker == int(survivors.alive.argmax()):
            self._print(failed, rank, survivors)

    def _adapt(self, rank: Rounds, survivors: Survivors) -> None:
        """Adapt the method of a rank to the survivors."""

    def _print(self, failed: Sequence[int], rank: Rounds, survivors: Survivors) -> None:
        text = f"goco: {ranks_text(list(failed))} failed in round {rank.round}"
        if survivors.lost_shards:
            text += f", {shards_text(survivors.lost_shards, self._sizes)} lost"
        if rank.stop_reason is None:
            text += f"; the run continues with {int(survivors.alive.sum())} of {len(survivors.alive)} ranks"
            if len(self.noticed) > len(failed):  # the rank that reported the others may have failed before it did
                text += f", without {ranks_text(sorted(self.noticed))}"
        sys.stderr.write(f"{text}\n")  # in one piece, as MPI prints warnings at the same time


def with_new_owners(layout: Layout, local: LocalObjective, rank: int, survivors: Survivors) -> LocalObjective:
    """Return a rank's objective, whose loss includes the shards that the rank owns among the survivors.

    With a model of the user each rank has all test rows, so that the survivors divide these too.
    """
    if isinstance(local, OwnRows):
        local = replace(local, test=slice(int(survivors.alive[:rank].sum()), None, int(survivors.alive.sum())))
    return local.owning(survivors.owned(rank, layout.placement.shards_of(rank)), layout.placement.n_shards)
