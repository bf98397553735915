"""An estimate of the memory for the features of text and Parquet files, without parsing them."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from goco_mpi.config.schema import DataConfig
from goco_mpi.data.files.block_files import Block
from goco_mpi.data.files.listing import DataFile
from goco_mpi.data.files.text_files import TextFiles
from goco_mpi.data.readers.formats import open_table

SAMPLE_BYTES = 2 << 20


def estimated_bytes(kind: str, config: DataConfig, files: Sequence[DataFile]) -> int:
    """Return about the size of all features, from the largest file."""
    value_bytes, by_size = np.dtype(config.dtype).itemsize, sorted(files, key=lambda file: -file.size)
    if kind == "svmlight":
        text, part = TextFiles(by_size).first_text_part(SAMPLE_BYTES)
        return int(text.count(b":") * (value_bytes + 4) / part)
    from goco_mpi.data.readers.tables import first_reading

    table = open_table(kind, config, files)
    kinds = [column.kind for column in first_reading(table).plan.features]
    if kind == "parquet":
        footer = table.fetch(Block(files.index(by_size[0]), 0))()
        n_rows = footer.num_rows * sum(file.size for file in files) / by_size[0].size
    else:
        text, part = TextFiles(by_size).first_text_part(SAMPLE_BYTES)
        n_rows = max(1, text.count(b"\n"), text.count(b"\r")) / part
    return int(n_rows * len(kinds) * (value_bytes + 4 * ("category" in kinds)))
