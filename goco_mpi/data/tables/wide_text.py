"""CSV text with very many columns, as one array of cells: pyarrow's reader takes 15 kB and 0.1 ms for each column."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from goco_mpi.data.tables.arrays import take, texts, to_numpy
from goco_mpi.data.tables.cells import matching

MIN_COLUMNS = 8192


def wide_columns(
    text: bytes, separator: str, width: int, places: Mapping[int, bool], missing: tuple[str, ...]
) -> list[Any] | None:
    """Return some columns of wide text; None if it has quotes or lines of another width.

    A column has numbers if ``places`` allows that and all its cells are plain numbers or missing, otherwise text.
    """
    if width < MIN_COLUMNS or b'"' in text:
        return None
    rows = pc.split_pattern(texts(line.decode() for line in text.splitlines() if line), separator)
    if not len(rows) or (to_numpy(rows.value_lengths(), np.int32) != width).any():
        return None
    n_rows = len(rows)
    words = take(rows.flatten(), np.add.outer(list(places), width * np.arange(n_rows)).ravel())
    is_gap = pc.is_in(words, value_set=texts(missing))
    filled, is_number = pc.if_else(is_gap, pa.nulls(1, pa.string())[0], words), np.array(list(places.values()))
    gaps = to_numpy(is_gap, bool).reshape(-1, n_rows)
    plain = matching(words, r"^-?\d+(\.\d+)?([eE][-+]?\d+)?$").reshape(-1, n_rows)
    is_number &= (plain | gaps).all(axis=1) & ~gaps.all(axis=1)
    numbers = take(filled, np.flatnonzero(np.repeat(is_number, n_rows))).cast(pa.float64())
    starts = n_rows * np.where(is_number, np.cumsum(is_number) - 1, np.arange(len(places)))
    return [
        (numbers if one else words).slice(start, n_rows) for one, start in zip(is_number, starts.tolist(), strict=True)
    ]
