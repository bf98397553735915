"""Two categorical columns as a third one, whose categories are their combinations.

The *key* of a combination follows from the positions of its two categories, so that no words are joined for a row.
"""

import functools
from collections.abc import Callable
from operator import methodcaller
from typing import Any

import msgspec
import numpy as np
import pyarrow as pa
from numpy.typing import NDArray

from goco_mpi.data.tables.arrays import text_of
from goco_mpi.data.tables.columns import Column

GOLDEN_RATIO = np.uint64(0x9E3779B97F4A7C15)
"""The factor of Fibonacci hashing."""


class Pair(msgspec.Struct, frozen=True):
    """The combinations of two columns.

    Attributes
    ----------
    names : tuple of str
    n_second : int
        The number of the categories or hashes of the second column.
    keys : tuple of int
        Those that training has seen, in ascending order.
    n_hashes : int
        If not 0: the number of features into which the keys are hashed instead.

    Examples
    --------
    >>> size, color = Column("size", "category", words=("L", "S")), Column("color", "category", words=("", "red"))
    >>> keys = Pair(("size", "color"), 2).keys_of(np.array([0, 1]), np.array([1, 0]))
    >>> Pair(("size", "color"), 2, tuple(keys)).as_column(size, color).words
    ('L & red', 'S & (missing)')
    """

    names: tuple[str, str]
    n_second: int
    keys: tuple[int, ...] = ()
    n_hashes: int = 0

    @property
    def name(self) -> str:
        """The name of the column."""
        return " & ".join(self.names)

    def keys_of(self, first: NDArray[Any], second: NDArray[Any]) -> NDArray[np.int64]:
        """Return the keys for the positions of two categories. An unseen one has -1, and adds nothing."""
        return np.asarray((first.astype(np.int64) + 1) * (self.n_second + 1) + second + 1)

    def parts(self) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
        """Return the positions of the two categories of each of the ``keys``."""
        first, second = np.divmod(np.array(self.keys, np.int64), self.n_second + 1)
        return first - 1, second - 1

    def positions(self, first: Any, second: Any) -> NDArray[np.intp]:
        """Return the positions of some combinations among the features of the pair; -1 for an unseen one."""
        keys, known = self.keys_of(np.asarray(first), np.asarray(second)), np.array([*self.keys, -1], np.int64)
        if self.n_hashes:
            return self.hashed(keys.reshape(-1)).astype(np.intp).reshape(keys.shape)
        places = np.searchsorted(known[:-1], keys)
        return np.where(known[places] == keys, places, -1)

    def hashing(self) -> list[Callable[[Any], Any]]:
        """Return the steps from keys to hashed positions. Their pickle does not refer to this package."""
        numbers = {"__mul__": GOLDEN_RATIO, "__rshift__": np.uint64(32), "__mod__": np.uint64(self.n_hashes)}
        return [methodcaller("astype", np.uint64), *map(methodcaller, numbers, numbers.values(), strict=False)]

    def hashed(self, keys: NDArray[np.int64]) -> NDArray[Any]:
        """Return the result of `hashing`."""
        return functools.reduce(lambda found, step: step(found), self.hashing(), keys)

    def as_column(self, first: Column, second: Column) -> Column:
        """Return the categorical column, given its two."""
        left, right = ([word or "(missing)" for word in column.words] for column in (first, second))
        words = tuple(f"{left[a]} & {right[b]}" for a, b in zip(*(one.tolist() for one in self.parts()), strict=True))
        return Column(self.name, "category", words=words, n_hashes=self.n_hashes)


def as_words(keys: Any) -> Any:
    """Return keys as Arrow words of 8 bytes, in the same order. Vocabularies and their hash tables take only words."""
    text, ends = np.asarray(keys, ">i8").view(np.uint8), np.arange(0, 8 * len(keys) + 1, 8, dtype=np.int32)
    return pa.Array.from_buffers(pa.string(), len(keys), [None, pa.py_buffer(ends), pa.py_buffer(text)])


def as_keys(words: Any) -> tuple[int, ...]:
    """Return the keys of `as_words`."""
    return tuple(text_of(words)[0].view(">i8").tolist())
