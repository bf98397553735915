"""CSV text with very many columns, as one array of cells: pyarrow's reader takes 15 kB and 0.1 ms for each column."""

from collections.abc import Mapping
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from goco_mpi.data.tables.arrays import take, texts, to_numpy, with_nulls
from goco_mpi.data.tables.cells import marked, matching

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
    gaps, is_number = marked(words, missing).reshape(-1, n_rows), np.array(list(places.values()))
    plain = matching(words, r"^-?\d+(\.\d+)?([eE][-+]?\d+)?$").reshape(-1, n_rows)
    is_number &= (plain | gaps).all(axis=1) & ~gaps.all(axis=1)
    numbers = with_nulls(words, gaps.ravel())
    numbers = (numbers if is_number.all() else take(numbers, np.flatnonzero(is_number.repeat(n_rows)))).cast(
        pa.float64()
    )
    starts = n_rows * np.where(is_number, np.cumsum(is_number) - 1, np.arange(len(places)))
    return [
        (numbers if one else words).slice(start, n_rows) for one, start in zip(is_number, starts.tolist(), strict=True)
    ]
