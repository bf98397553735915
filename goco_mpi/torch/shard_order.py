"""The order in which one of the ranks that hold a shard draws its samples."""

import numpy as np
from numpy.typing import NDArray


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
    place : (int, int)
        The pass in which this rank continues, and the number of samples that it has drawn in it.
    skipped : (int, ndarray of bool), optional
        A pass, and for each sample of the dataset whether that pass leaves it out.

    Attributes
    ----------
    n_passes : int
        Number of the current pass.
    n_drawn : int
        Number of samples that this rank has drawn in it.
    """

    def __init__(
        self,
        samples: range,
        holder: int,
        n_holders: int,
        seed: int,
        place: tuple[int, int] = (0, 0),
        skipped: tuple[int, NDArray[np.bool_]] | None = None,
    ) -> None:
        self._samples, self._holder, self._n_holders = samples, holder, n_holders
        self._seed, self._skipped = seed, skipped
        self.n_passes, self.n_drawn = place
        self._earlier: tuple[tuple[int, int], ...] = ()
        self._order: NDArray[np.int64] | None = None

    def __len__(self) -> int:
        """Return the number of samples of the shard."""
        return len(self._samples)

    @property
    def places(self) -> tuple[tuple[int, int], ...]:
        """The last two passes, each with the number of samples that this rank has drawn in it."""
        return (*self._earlier, (self.n_passes, self.n_drawn))

    def draw(self, n_seen: int) -> int:
        """Return the next sample number, after all holders together have drawn ``n_seen`` samples."""
        if n_seen // len(self) > self.n_passes:
            self._earlier = self.places[-1:]
            self.n_passes, self.n_drawn, self._order = n_seen // len(self), 0, None
        self.n_drawn += 1
        return int(self._at(self.n_drawn - 1))

    def drawn(self) -> NDArray[np.int64]:
        """Return the samples that this rank has drawn in the current pass."""
        return self._at(np.arange(self.n_drawn))

    def _at(self, turns: int | NDArray[np.int64]) -> NDArray[np.int64]:
        if self._order is None:
            first = self._samples.start
            order = first + np.random.default_rng((self._seed, first, self.n_passes)).permutation(len(self))
            if self._skipped is not None and self._skipped[0] == self.n_passes:
                left = order[~self._skipped[1][order]]
                order = left if len(left) else order
            self._order = order
        size, backwards = len(self._order), self._holder % 2
        start = size * (self._holder + backwards) // self._n_holders - backwards
        return self._order[(start - turns if backwards else start + turns) % size]
