"""Draw the samples of each rank, so that all samples are seen equally often although ranks have different speeds."""

from __future__ import annotations

from collections.abc import Iterator, Sized
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from goco_mpi.errors import InputError, check_range
from goco_mpi.mpi import launcher
from goco_mpi.torch.shard_order import ShardOrder


class Sampler(torch.utils.data.Sampler[int]):  # type: ignore[misc]  # torch may have no types here
    """Takes the place of `torch.utils.data.DistributedSampler` beside `DataParallel`.

    The samples are divided into as many shards as there are ranks. Each rank draws from a few of them, always from the
    one that all ranks together have seen least. An epoch ends on all ranks when as many samples have counted as there
    are.

    Parameters
    ----------
    dataset : sized
    replicas : int
        Number of ranks that draw from each shard, and need its samples. With two, an epoch has nearly every sample
        once, even if a rank is slow.
    seed : int

    Attributes
    ----------
    seen : ndarray of shape (n_ranks,)
        Number of samples of each shard that have counted so far.
    ends_epochs : bool
        If False, the sampler continues until the loop ends the epoch, as Lightning does after ``len(loader)`` batches.
    """

    def __init__(self, dataset: Sized, replicas: int = 2, seed: int = 0) -> None:
        check_range("replicas", replicas, 1, 2**31)
        self._size, self._replicas, self._seed = len(dataset), replicas, seed
        self._saved = np.zeros(1)
        self._n_seen_at_begin: int | None = None  # of the last iteration
        self._is_over = False
        self.ends_epochs = True
        self.attach(0, 1)
        self._n_ranks = launcher.inspect().n_ranks or 1  # a schedule may need the length before `DataParallel` exists

    def attach(self, rank: int, n_ranks: int) -> None:
        """Set the rank, and the number of ranks. `DataParallel` does that.

        Raises
        ------
        InputError
            If there are fewer samples than ranks.
        """
        if self._size < n_ranks:
            raise InputError(f"dataset must have at least one sample for each of {n_ranks} ranks. Got {self._size}.")
        self._n_ranks = n_ranks
        self._shards = [(rank + holder) % n_ranks for holder in range(min(self._replicas, n_ranks))]
        self._pending = np.zeros(n_ranks)
        self._continue_from_saved()

    def _continue_from_saved(self) -> None:
        """Continue a run, which may have had another number of ranks."""
        n_ranks, saved = len(self._pending), self._saved
        shares = (saved.sum() + np.arange(n_ranks)) // n_ranks  # whole numbers, whose sum has no rounding error
        self.seen = saved.copy() if len(saved) == n_ranks else shares
        self._n_epochs = int(saved.sum()) // self._size
        self._orders: dict[int, ShardOrder] = {}
        for holder, shard in enumerate(self._shards):
            samples = range(self._size * shard // n_ranks, self._size * (shard + 1) // n_ranks)
            self._orders[shard] = ShardOrder(samples, holder, len(self._shards), self._seed, int(self.seen[shard]))

    def end(self) -> None:
        """Yield no more samples, as the other ranks have finished."""
        self._is_over = True

    def epochs(self, n_epochs: int) -> Iterator[int]:
        """Yield the numbers of the epochs that all ranks together have not finished yet, of ``n_epochs``.

        Use it instead of ``range(n_epochs)``. A late rank then skips the epochs that the others have finished without
        it, and a run that continues from a checkpoint begins with the right epoch.
        """
        while not self._is_over and (epoch := int(self.seen.sum()) // self._size) < n_epochs:
            self._n_epochs = epoch  # the program may have left the last epoch early
            yield epoch

    @property
    def epoch(self) -> int:
        """Number of the epoch that this rank has drawn from last, counted from 0. Use it in logs and names of files.

        It is larger than the variable of the loop if this rank was late, and has joined the others in a later epoch.
        """
        return max(self._n_epochs - 1, 0)

    def __len__(self) -> int:
        """Return the number of samples that a rank draws in an epoch if all are equally fast."""
        return -(-self._size // self._n_ranks)

    def __iter__(self) -> Iterator[int]:
        """Yield sample numbers until the epoch ends."""
        n_seen = int(self.seen.sum())
        if n_seen != self._n_seen_at_begin:  # otherwise the program has only looked at a batch
            self._n_epochs += 1
        self._n_epochs, self._n_seen_at_begin = max(self._n_epochs, n_seen // self._size + 1), n_seen
        while not self._is_over and (self.seen.sum() < self._n_epochs * self._size or not self.ends_epochs):
            shard = min(self._shards, key=self._progress)
            sample = self._orders[shard].draw(self._n_seen(shard))
            self._pending[shard] += 1
            yield sample

    def _progress(self, shard: int) -> tuple[float, int]:
        """Return the passes of all ranks over a shard, and how many samples this rank has drawn in the last one."""
        order = self._orders[shard]
        return self._n_seen(shard) / len(order), order.n_drawn

    def _n_seen(self, shard: int) -> int:
        """Return how many samples of a shard have been drawn, as far as this rank knows."""
        return int(self.seen[shard] + self._pending[shard])

    def take_pending(self) -> NDArray[np.float64]:
        """Return the samples of each shard that this rank has drawn since the last call."""
        pending, self._pending = self._pending, np.zeros_like(self._pending)
        return pending

    def state_dict(self) -> dict[str, Any]:
        """Return what all ranks have in common."""
        return {"seen": self.seen.tolist()}  # which torch.load accepts

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Continue from a checkpoint, which may be of another number of ranks; during a run, take over ``seen``."""
        self._saved = np.array(state["seen"], dtype=np.float64)
        if self._n_seen_at_begin is not None:
            # The others may have ended this epoch already. Then this rank goes on with theirs, without an end.
            self.seen = self._saved
            self._n_epochs = max(self._n_epochs, int(self.seen.sum()) // self._size + 1)
        else:
            self._continue_from_saved()
