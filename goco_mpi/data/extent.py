"""The size of all samples of a source, of which perhaps only a few blocks were read."""

from __future__ import annotations

from typing import NamedTuple


class Extent(NamedTuple):
    """The size of all samples. It is an estimate if ``growth`` is above 1.

    Attributes
    ----------
    growth : float
        The number of all rows, relative to those that were read.
    n_features : int
    n_words : int
        The categories of a table that are not hashed.
    widest : int
        The features of its largest categorical column.
    """

    growth: float
    n_features: int
    n_words: int = 0
    widest: int = 0
