"""The facts of each rank that travel with the messages of gossip: steps, samples, learning rates and losses.

A rank knows the notes of the others with a delay of a few rounds. So no two ranks need to decide alike from them.
"""

import itertools
import math
import statistics
from collections.abc import Sequence

import numpy as np
import torch

from goco_mpi.compute.vectors import Array
from goco_mpi.core.latest_values import LatestValues
from goco_mpi.torch.best_model import BestModel
from goco_mpi.torch.logged_means import MAX_VALUES
from goco_mpi.torch.sample_division import Place
from goco_mpi.torch.sampler import Sampler

STEPS, ROUND, TIMELY_ROUND, FOLLOWS_SAMPLES, PACE = FIRST_ROWS = range(5)
"""The first rows of the table: a rank's steps, the round of the last one, that of the last one in time, whether it has
seen a schedule follow the samples, and the seconds of a gradient for which it asks the others."""
PLACE_SIZE, PLACES_PER_SHARD = 4, 2
"""The numbers of a `goco_mpi.torch.sample_division.Place`, and how many a rank reports for each of its shards."""
MAX_PACED_ROUNDS = 20
"""Rounds for which the ranks keep the pace of one that has stopped."""


class RankNotes:
    """One rank's view of the notes of all ranks.

    Parameters
    ----------
    rank, n_ranks : int
    n_rates : int
        The optimizers whose learning rates are noted.
    parameters : sequence of Tensor
        Those in the messages. The notes say which of them are frozen.
    samplers : sequence of Sampler
    best : sequence of BestModel
    max_delay : int
        Rounds after which a rank without a newer note counts as late.

    Attributes
    ----------
    table : LatestValues
        For the transport. The view changes only in `read`.
    """

    def __init__(
        self,
        rank: int,
        n_ranks: int,
        *,
        n_rates: int,
        parameters: Sequence[torch.Tensor],
        samplers: Sequence[Sampler],
        best: Sequence[BestModel],
        max_delay: int,
    ) -> None:
        self._rank, self._n_ranks, self._samplers, self._best, self._max_delay = (
            rank,
            n_ranks,
            samplers,
            best,
            max_delay,
        )
        self._parameters = parameters
        of_samplers = (len(one.held_shards) * (2 + PLACES_PER_SHARD * PLACE_SIZE) for one in samplers)
        sizes = n_rates, 2 * len(best), MAX_VALUES, math.ceil(len(parameters) / 8), *of_samplers
        ends = itertools.accumulate(sizes, initial=len(FIRST_ROWS))
        rows = list(itertools.starmap(slice, itertools.pairwise(ends)))
        self._rates, self._losses, self._values, self._trainable, *self._samples = rows
        self.table = LatestValues(n_ranks, math.nan, width=rows[-1].stop - 1)
        self._view = self.table.entries.copy()
        self._view[FIRST_ROWS] = 0.0
        self._drawn = np.zeros((len(samplers), n_ranks))
        self._counted: list[dict[tuple[int, int], float]] = [{} for _ in samplers]

    def post(
        self,
        round_: int,
        rates: Sequence[float],
        values: Sequence[float],
        *,
        is_timely: bool,
        follows_samples: bool,
        pace_s: float,
    ) -> None:
        """Note a step of this rank, with the samples that it has drawn for it."""
        note = np.full(len(self._view), math.nan)
        note[STEPS], note[ROUND], note[FOLLOWS_SAMPLES] = self.n_own_steps + 1, round_, follows_samples
        note[TIMELY_ROUND] = round_ if is_timely else self._view[TIMELY_ROUND, self._rank]
        note[PACE], note[self._rates] = pace_s, rates
        note[self._losses] = [number for one in self._best for number in (one.loss, one.epoch)]
        note[self._values][: len(values)] = values
        note[self._trainable] = np.packbits([one.requires_grad for one in self._parameters])
        for sampler, drawn, rows in zip(self._samplers, self._drawn, self._samples, strict=True):
            counts, places = sampler.take_report()
            drawn += counts
            numbers = [*((shard, drawn[shard]) for shard in sampler.held_shards), *places]
            flat = list(itertools.chain(*numbers))
            note[rows][: len(flat)] = flat
        self.table.post(self._rank, int(note[STEPS]), note[1:])

    def read(self, entries: Array) -> None:
        """Take in the newer notes of a table: count their samples, and learn their lowest loss."""
        for rank in np.flatnonzero(entries[STEPS] > self._view[STEPS]).tolist():
            note = self._view[:, rank] = entries[:, rank]
            for best, (loss, epoch) in zip(self._best, note[self._losses].reshape(-1, 2).tolist(), strict=True):
                best.loss, best.epoch = min((best.loss, best.epoch), (loss, int(epoch)))
            for sampler, counted, rows in zip(self._samplers, self._counted, self._samples, strict=True):
                numbers, n_shards = note[rows][~np.isnan(note[rows])].astype(np.int64), len(sampler.held_shards)
                new = np.zeros(self._n_ranks)
                for shard, n_drawn in numbers[: 2 * n_shards].reshape(-1, 2).tolist():
                    new[shard], counted[rank, shard] = n_drawn - counted.get((rank, shard), 0), n_drawn
                places: list[Place] = list(numbers[2 * n_shards :].reshape(-1, PLACE_SIZE).tolist())
                sampler.count(rank, (new, places))

    def own_note(self) -> tuple[int, int, Array]:
        """Return the arguments with which another rank's `table` gets the newest note of this one."""
        return self._rank, self.n_own_steps, self._view[1:, self._rank]

    @property
    def n_own_steps(self) -> int:
        """Number of steps of this rank."""
        return int(self._view[STEPS, self._rank])

    @property
    def most_steps(self) -> int:
        """Number of steps of the rank that has made the most."""
        return int(self._view[STEPS].max())

    @property
    def follow_samples(self) -> bool:
        """Whether a schedule follows the samples on some rank. One that stalled in its first batches cannot tell."""
        return bool(self._view[FOLLOWS_SAMPLES].any())

    @property
    def pace_s(self) -> float:
        """The longest time of a gradient for which another rank asks. One that no longer makes steps asks for none."""
        ages = self._view[ROUND].max() - self._view[ROUND]
        asks = (ages <= self._max_delay + MAX_PACED_ROUNDS) & (np.arange(self._n_ranks) != self._rank)
        return float(self._view[PACE].max(where=asks, initial=0.0))

    @property
    def mean_steps(self) -> int:
        """Number of steps that each rank would have made if all were equally fast."""
        return int(self._view[STEPS].sum()) // self._n_ranks

    def recent(self, row: int = ROUND) -> list[int]:
        """Return the ranks that have made a step in the last rounds; with `TIMELY_ROUND`, one that was in time."""
        rounds = self._view[row]
        return [int(rank) for rank in np.flatnonzero(rounds >= rounds.max() - self._max_delay)]

    @property
    def leader(self) -> int:
        """The lowest rank that is in time. It gives up later than the next one takes over, so that both may lead."""
        rounds, lowest = self._view[TIMELY_ROUND], self.recent(TIMELY_ROUND)[0]
        return min(self._rank, lowest) if rounds[self._rank] >= rounds.max() - 2 * self._max_delay else lowest

    def usual_rate(self, number: int, own: float) -> float:
        """Return the median learning rate of an optimizer on the ranks that are in time, given this rank's."""
        rates = self._view[self._rates][number].copy()
        rates[self._rank] = own
        known = [rate for rate in rates[self.recent(TIMELY_ROUND)].tolist() if not math.isnan(rate)]
        return float(statistics.median_low(known or [own]))

    def trainable(self) -> list[bool]:
        """Return which parameters are trained by the rank that has made the most steps."""
        bits = self._view[self._trainable, self._view[STEPS].argmax()].astype(np.uint8)
        return [bool(bit) for bit in np.unpackbits(bits, count=len(self._parameters))]

    def mean(self, place: int, own: float) -> float:
        """Return the mean of a logged value: this rank's, and the newest ones of the other recent ranks."""
        others = self._view[self._values][place, [rank for rank in self.recent() if rank != self._rank]]
        return statistics.fmean([own, *others[~np.isnan(others)]])
