"""Reader of numpy files: .npy in ranges of rows, .npz completely."""

import math
import os
import zipfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import numpy as np
from numpy.lib import format as npy
from numpy.typing import NDArray

from goco_mpi.config.schema import DataConfig
from goco_mpi.data.input_file import InputFile, as_input_error
from goco_mpi.data.readers.array_source import ArraySource
from goco_mpi.data.readers.csr_arrays import CsrArrays
from goco_mpi.errors import InputError

CSR_ARRAYS = ("data", "indices", "indptr", "shape")
"""Arrays of a CSR matrix in an archive, as scipy.sparse.save_npz names them."""


class NpyFile:
    """An array in a .npy file, which is read when it is sliced by rows.

    It is not mapped into memory: if a page of a mapped file cannot be read, the process ends without a message.

    Raises
    ------
    InputError
        If the file holds no array, or not all of it.
    """

    def __init__(self, file: InputFile) -> None:
        with as_input_error(f"{file.subject} is not a .npy file"):
            # Version 3 has the header of version 2, in another encoding of column names.
            read_header = npy.read_array_header_1_0 if npy.read_magic(file) == (1, 0) else npy.read_array_header_2_0
            self.shape, fortran_order, self.dtype = read_header(file)
        self._file, self._offset = file, file.tell()
        self.by_column = fortran_order and len(self.shape) == 2
        missing = self._offset + math.prod(self.shape) * self.dtype.itemsize - file.size
        if (missing > 0 and not self.dtype.hasobject) or min(self.shape, default=0) < 0:
            raise InputError(
                f"{file.subject} is truncated: {missing} bytes of its array of shape {self.shape} are missing."
            )

    def __getitem__(self, rows: slice) -> NDArray[Any]:
        """Return consecutive rows."""
        n_rows, size = rows.stop - rows.start, self.dtype.itemsize
        if not self.by_column:
            offset = self._offset + rows.start * math.prod(self.shape[1:]) * size
            return self._file.read_array(offset, (n_rows, *self.shape[1:]), self.dtype)
        starts = [self._offset + (column * self.shape[0] + rows.start) * size for column in range(self.shape[1])]
        return np.stack([self._file.read_array(start, (n_rows,), self.dtype) for start in starts], axis=1)


def open_npy(config: DataConfig, labelled: bool = True) -> ArraySource:
    """Open a file of features, and the file ``config.target`` with their targets unless only features are wanted."""
    if not labelled:
        with ExitStack() as stack:
            file = stack.enter_context(InputFile(config.source))
            source = ArraySource(config.source, NpyFile(file), None, config.number_type, [file])
            stack.pop_all()
            return source
    targets = config.target
    if targets is None:
        raise InputError(f"data.target must name the .npy file with the targets of {config.source!r}.")
    if not os.path.isfile(targets):  # noqa: PTH113 - Path raises an error if the name is too long
        raise InputError(f"data.target must be a file. There is no file {targets!r} in or below {Path.cwd()}.")
    with ExitStack() as stack:
        files = [
            stack.enter_context(InputFile(path, parameter))
            for path, parameter in ((config.source, "data.source"), (targets, "data.target"))
        ]
        features = NpyFile(files[0])
        source = ArraySource(config.source, features, NpyFile(files[1]), config.number_type, files)
        if features.by_column:  # each column is a read of its own
            source.block_bytes *= 16
        stack.pop_all()
        return source


def read_npz(config: DataConfig, labelled: bool = True) -> ArraySource:
    """Read an archive with the arrays ``features`` and ``targets``, or ``targets`` and those of a CSR matrix.

    If only features are wanted, it needs no targets.
    """
    with InputFile(config.source) as file, as_input_error(f"{file.subject} is not an .npz archive, or damaged"):
        if not zipfile.is_zipfile(file):
            raise ValueError("it holds no arrays with names")
        file.seek(0)
        archive = np.load(file, allow_pickle=False)
        names, subject = archive.files, file.subject
        arrays = {name: archive[name] for name in names if name in ("features", "targets", "format", *CSR_ARRAYS)}
    sparse = "features" not in names and set(CSR_ARRAYS) <= set(names)
    if not (sparse or "features" in names) or (labelled and "targets" not in names):
        raise InputError(
            f"{subject} must hold the arrays 'features' and 'targets', or 'targets' and those of a CSR matrix, "
            f"{', '.join(map(repr, CSR_ARRAYS))}. It holds {', '.join(names) or 'none'}."
        )
    features = arrays.get("features")
    if sparse:
        features = CsrArrays(subject, arrays, arrays["shape"], config.number_type, stored_as=arrays.get("format"))
    targets = arrays["targets"] if labelled else None
    return ArraySource(config.source, features, targets, config.number_type, [file])
