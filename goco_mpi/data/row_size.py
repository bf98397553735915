"""The memory that a row takes during the training."""

from typing import NamedTuple

import numpy as np

from goco_mpi.config.families import family_of
from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.config.schema import RunConfig
from goco_mpi.data.source import Source
from goco_mpi.linear.objectives.matrix import ALWAYS_TILED_COLUMNS, MIN_TILED_COLUMNS
from goco_mpi.linear.objectives.positions import smallest_type

TILED_VALUE_BYTES, TILED_ONE_BYTES = 12, 3
"""Size of an entry in `goco_mpi.linear.objectives.tiles`. A one takes 2 bytes in a frequent column, otherwise 4."""
SAMPLED_ROWS = 2000


class RowSize(NamedTuple):
    """The mean contents of a row.

    Attributes
    ----------
    n_features, value_bytes : int
    n_values, n_ones : float
        The stored entries that differ from 1, and the others. Dense rows have only the first.
    form : {'dense', 'csr', 'compact'}
    widths : tuple of int
        The features of each categorical column, if they are known.

    Examples
    --------
    >>> [(row.stored, row.tiled) for row in (RowSize(10**6, 8, 13, 26, form) for form in ("csr", "compact"))]
    [(472, 234), (156, 234)]
    """

    n_features: int
    value_bytes: int
    n_values: float
    n_ones: float = 0
    form: str = "dense"
    widths: tuple[int, ...] = ()

    @property
    def position_bytes(self) -> float:
        """Mean bytes of a category in compact rows."""
        if self.widths:
            return float(np.mean([smallest_type(width).itemsize for width in self.widths]))
        return 2 if self.n_features <= self.n_ones * 2**16 + 2 * self.n_values else 4

    @property
    def stored(self) -> float:
        """Bytes of the features."""
        if self.form == "csr":
            return (self.value_bytes + 4) * (self.n_values + self.n_ones) + 4
        return self.value_bytes * self.n_values + self.position_bytes * self.n_ones

    @property
    def tiled(self) -> float:
        """Bytes of the further copy that a rank makes of wide sparse rows when it first computes them, at most."""
        is_tiled = self.form != "dense" and self.n_features >= MIN_TILED_COLUMNS
        return is_tiled * (TILED_VALUE_BYTES * self.n_values + TILED_ONE_BYTES * self.n_ones)


def is_kept_compact(config: RunConfig, n_features: int, n_numbers: int, n_categorical: int) -> bool:
    """Return whether a run keeps a table with so many columns of each kind as `CategoricalRows`.

    Only exact sums take their passes from tiles. Many numbers may be mostly zeros, which CSR rows do not store.
    """
    is_tiled = family_of(config.method.kind).tiles_tables
    if not is_tiled or config.data.standardize or ReaderOption.CSR_ROWS in config.data.reader_options:
        return False
    may_be_narrow = n_numbers < 2 * n_categorical and not config.sets_zeros
    return n_features >= ALWAYS_TILED_COLUMNS or (may_be_narrow and n_features >= MIN_TILED_COLUMNS)


def sampled_size(source: Source) -> RowSize:
    """Return the size of dense or CSR rows. The first rows show the part of the ones, and the entries of a table."""
    if not source.sparse:
        return RowSize(source.n_features, source.dtype.itemsize, source.n_features)
    first = source.features(0, min(source.n_samples, SAMPLED_ROWS))
    n_entries = first.nnz / first.shape[0] if source.layout else source.n_stored / source.n_samples
    n_ones = n_entries * np.count_nonzero(first.data == 1) / max(first.nnz, 1)
    return RowSize(source.n_features, source.dtype.itemsize, n_entries - n_ones, n_ones, "csr")
