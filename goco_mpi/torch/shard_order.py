"""The order in which one of the ranks that hold a shard draws its samples."""

from __future__ import annotations

import numpy as np


class ShardOrder:
    """Draws samples of a shard that its other holders have not drawn yet, without messages.

    All holders shuffle the shard in the same way for each pass over it. Two holders start at opposite ends and move
    towards each other, so that they draw each sample once, whatever their speeds are. More holders do this in pairs.

    Parameters
    ----------
    samples : range
        Sample numbers of the shard.
    holder, n_holders : int
        Number of this rank among the holders, and how many there are.
    seed : int
    n_seen : int
        Number of samples that all holders drew before a checkpoint. Each is assumed to have drawn an equal part.

    Attributes
    ----------
    n_drawn : int
        Number of samples that this rank has drawn in the current pass.
    """

    def __init__(self, samples: range, holder: int, n_holders: int, seed: int, n_seen: int = 0) -> None:
        self._samples, self._seed = samples, seed
        backwards = holder % 2
        self._start = len(samples) * (holder + backwards) // n_holders - backwards
        self._direction = -1 if backwards else 1
        self._pass, n_in_pass = divmod(n_seen, len(samples))
        self.n_drawn = n_in_pass // n_holders
        self._order: np.ndarray | None = None

    def __len__(self) -> int:
        """Return the number of samples of the shard."""
        return len(self._samples)

    def draw(self, n_seen: int) -> int:
        """Return the next sample number, after all holders together have drawn ``n_seen`` samples."""
        size = len(self._samples)
        if n_seen // size > self._pass:
            self._pass, self.n_drawn, self._order = n_seen // size, 0, None
        if self._order is None:
            self._order = np.random.default_rng((self._seed, self._samples.start, self._pass)).permutation(size)
        place = (self._start + self._direction * self.n_drawn) % size
        self.n_drawn += 1
        return self._samples[int(self._order[place])]
