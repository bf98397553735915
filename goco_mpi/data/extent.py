"""The size of all samples of a source, of which perhaps only a few blocks were read."""

import math
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray


class Extent(NamedTuple):
    """The size of all samples. It is an estimate if ``growth`` is above 1.

    Attributes
    ----------
    growth : float
        The number of all rows, relative to those that were read.
    n_features : int
    n_words : int
        The categories of a table that are not hashed.
    widths : tuple of int
        The features of each of its categorical columns.
    """

    growth: float
    n_features: int
    n_words: int = 0
    widths: tuple[int, ...] = ()


def values_in_all(blocks: Sequence[NDArray[Any]], growth: float) -> int:
    """Estimate the different values in ``growth`` times as many blocks, given the different ones of each block.

    Values in only one block give the rate of new ones, and those in two how fast it falls (Good & Toulmin, Biometrika
    43, 1956). It is taken to fall with a power of the size. Counts of rows would mislead in a sorted table. There, one
    value of each block is not new, as it has begun in the block before.
    """
    counts = np.unique(np.concatenate(blocks), return_counts=True)[1]
    n_once, n_twice = (int(np.count_nonzero(counts == times)) for times in (1, 2))
    if n_once <= len(blocks):
        return len(counts)
    power = 1.0 - 2.0 * n_twice / n_once * len(blocks) / max(len(blocks) - 1, 1)
    gain = (math.pow(growth, power) - 1.0) / power if power else math.log(growth)
    return len(counts) + round((n_once - len(blocks)) * gain)
