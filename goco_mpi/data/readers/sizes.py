"""An estimate of the rows of text and Parquet files, without parsing them."""

import re
from collections.abc import Sequence

import numpy as np

from goco_mpi.config.schema import DataConfig, RunConfig
from goco_mpi.data.files.block_files import Block
from goco_mpi.data.files.listing import DataFile
from goco_mpi.data.files.text_files import TextFiles
from goco_mpi.data.readers.formats import open_table
from goco_mpi.data.row_size import RowSize, is_kept_compact

SAMPLE_BYTES = 2 << 20
FIRST_ROWS, MANY_WORDS = 5000, 500
"""About the rows that propose the reading of a table, and the values among them from which a column keeps growing."""


def estimated_rows(
    kind: str, config: DataConfig, files: Sequence[DataFile], run: RunConfig | None
) -> tuple[float, RowSize, float]:
    """Return about the number of rows, the contents of the first ones, and the features of all."""
    value_bytes, by_size = np.dtype(config.number_type).itemsize, sorted(files, key=lambda file: -file.size)
    if kind != "parquet":
        text, part = TextFiles(by_size, config.encoding).first_text_part(SAMPLE_BYTES)
        n_lines = max(1, text.count(b"\n"), text.count(b"\r"))
        n_rows = n_lines / part
    if kind == "svmlight":
        entries = re.findall(rb"(\d{1,10}):(1(?:\.0*)?\s)?", text)
        n_ones, width = sum(bool(one) for _, one in entries), max((int(index) for index, _ in entries), default=0)
        return n_rows, RowSize(width, value_bytes, (len(entries) - n_ones) / n_lines, n_ones / n_lines, "csr"), width
    from goco_mpi.data.readers.tables import first_reading

    table = open_table(kind, config, files)
    if kind == "parquet":
        footer = table.fetch(Block(files.index(by_size[0]), 0))()
        n_rows = footer.num_rows * sum(file.size for file in files) / by_size[0].size
    reading = first_reading(table)
    n_words = reading.n_categories()
    n_columns = len(reading.plan.features) + len(config.pairs)
    n_numbers = n_columns - len(n_words)
    width = n_numbers + round(sum(n_words))
    if 2 * width <= 3 * n_columns:  # as in Encoding.sparse
        return n_rows, RowSize(width, value_bytes, width), width
    form = "compact" if run is not None and is_kept_compact(run, width, n_numbers, len(n_words)) else "csr"
    growth = max(n_rows / FIRST_ROWS, 1.0) ** 0.5
    n_later = sum(min(n * growth, config.most_categories) - n for n in n_words if n >= MANY_WORDS)
    return n_rows, RowSize(width, value_bytes, n_numbers, len(n_words), form), width + n_later
