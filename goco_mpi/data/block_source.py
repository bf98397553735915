"""The base of sources whose rows are read or generated in blocks."""

from abc import abstractmethod
from collections.abc import Iterator
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.data.source import Source
from goco_mpi.pieces.ranks import Ranks


class BlockSource(Source):
    """A source that can only read or generate whole blocks of rows.

    It keeps the last block, so that reading all rows in order makes each block once.

    Attributes
    ----------
    bounds : ndarray of int64, shape (n_blocks + 1,)
        First row of each block, and the number of rows. No block is empty.
    """

    bounds: NDArray[np.int64]
    _last: tuple[int, Any] | None = None

    @abstractmethod
    def block_features(self, block: int) -> Any:
        """Return the features of a block: ndarray or csr_array.

        Raises
        ------
        InputError
            If they cannot be read or are not finite.
        """

    @abstractmethod
    def block_targets(self, block: int) -> NDArray[np.float64]:
        """Return the targets of a block.

        Raises
        ------
        InputError
            If they cannot be read or are not finite.
        """

    def features(self, start: int, stop: int) -> Any:
        """See `Source`."""
        (block, rows), *more = self._blocks(start, stop)
        if not more:
            return self._kept_features(block)[rows]
        # Copies, so that the previous block is freed before the next one is made.
        parts = [self._kept_features(block)[rows].copy() for block, rows in [(block, rows), *more]]
        if not self.sparse:
            return np.concatenate(parts)
        import scipy.sparse as sp

        return sp.vstack(parts, format="csr")

    def forget(self) -> None:
        """See `Source`."""
        self._last = None

    def targets(self, start: int, stop: int) -> NDArray[np.float64]:
        """See `Source`."""
        parts = [self.block_targets(block)[rows] for block, rows in self._blocks(start, stop)]
        return np.concatenate([np.empty(0), *parts])

    def own_ranges(self, group: Ranks) -> list[slice]:
        """See `Source`. They are blocks."""
        return [self._rows(block) for block in range(len(self.bounds) - 1)[group.local_slice(len(self.bounds) - 1)]]

    def _rows(self, block: int) -> slice:
        return slice(int(self.bounds[block]), int(self.bounds[block + 1]))

    def _kept_features(self, block: int) -> Any:
        if self._last is None or self._last[0] != block:
            self._last = None  # frees its memory first
            self._last = block, self.block_features(block)
        return self._last[1]

    def _blocks(self, start: int, stop: int) -> Iterator[tuple[int, slice]]:
        """Yield each block with rows in a range, and which rows of the block these are."""
        block = int(np.searchsorted(self.bounds, start, side="right")) - 1
        while start < stop:
            first, end = int(self.bounds[block]), min(int(self.bounds[block + 1]), stop)
            yield block, slice(start - first, end - first)
            start, block = end, block + 1
