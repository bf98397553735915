"""Dense and sparse features: their size, views of their rows, and buffers for blocks of them."""

import copy
import math
import operator
import threading
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.linear.objectives.categorical import CategoricalRows

Features = Any  # an ndarray, a csr_array or CategoricalRows, float64 or float32, shape (n_rows, n_features)

BLOCK_BYTES = 1 << 20
"""Default size of a block of rows: a few hundred microseconds of work, after which a rank checks for messages."""


def nbytes(features: Features) -> int:
    """Return the number of bytes that a pass over the features reads.

    Examples
    --------
    >>> nbytes(np.ones((3, 2), np.float32))
    24
    """
    if isinstance(features, np.ndarray):
        return features.nbytes
    if isinstance(features, CategoricalRows):  # they are read as CSR rows
        return (features.dtype.itemsize + 4) * features.nnz + 4 * (features.shape[0] + 1)
    return int(features.data.nbytes + features.indices.nbytes + features.indptr.nbytes)


def readable(array: Any) -> Any:
    """Return an array, or a copy if the kernels cannot read it: if it is not aligned, or has a foreign byte order."""
    if not isinstance(array, np.ndarray) or (array.flags.aligned and array.dtype.isnative):
        return array
    return array.astype(array.dtype.newbyteorder("="))


def with_readable_parts(features: Features) -> Features:
    """Return features whose sparse parts are `readable`. Dense rows stay, as they are copied block by block."""
    if getattr(features, "format", None) != "csr":
        return features
    given = features.data, features.indices, features.indptr
    parts = [readable(part) for part in given]
    if all(map(operator.is_, parts, given, strict=False)):
        return features
    other = copy.copy(features)
    other.data, other.indices, other.indptr = parts
    return other


class Buffers(threading.local):
    """Temporary arrays that are allocated once and used again for every block of rows.

    Their content is not needed after a block, so that several passes may use the same buffers in turn. Each thread has
    its own. A pickled copy has no arrays.

    Examples
    --------
    >>> buffers = Buffers()
    >>> buffers("outputs", 2, 3).base is buffers("outputs", 3, 2).base
    True
    """

    def __init__(self) -> None:
        self._arrays: dict[str, NDArray[Any]] = {}

    def __call__(self, name: str, *shape: int, dtype: type = np.float64) -> NDArray[Any]:
        """Return the array with this name and shape; its values are undefined."""
        size = math.prod(shape)
        array = self._arrays.get(name)
        if array is None or array.size < size:
            array = self._arrays[name] = np.empty(size, dtype)
        return array[:size].reshape(shape)

    def __reduce__(self) -> tuple[type[Buffers], tuple[()]]:
        return Buffers, ()


def view_of(features: Features, index: slice) -> Features:
    """Return some rows without a copy, which slicing a csr_array would make."""
    if isinstance(features, np.ndarray):
        return features[index]
    if isinstance(features, CategoricalRows):
        return features.chosen(index)
    import scipy.sparse as sp

    ends = features.indptr[index.start : index.stop + 1]
    within = slice(int(ends[0]), int(ends[-1]))
    view = sp.csr_array((len(ends) - 1, features.shape[1]), dtype=features.dtype)
    # The constructor would check every index, and might copy the arrays.
    view.data, view.indices, view.indptr = features.data[within], features.indices[within], ends - ends[0]
    return view


def copy_of(features: Features, rows: Any) -> Features:
    """Return a copy of the rows with these numbers, in the same form."""
    return features.chosen(rows) if isinstance(features, CategoricalRows) else features[rows]


def entries_of(features: Features, rows: Any) -> Any:
    """Return some rows as an ndarray, or as an object with the attributes of `CsrArrays`."""
    return features.chosen(rows).expanded() if isinstance(features, CategoricalRows) else features[rows]


def sample_of(features: Features, n_entries: int) -> Features:
    """Return CSR rows from which to draw a sample of sparse ones: all, or if they are stored compactly, a few."""
    return features.sample(n_entries) if isinstance(features, CategoricalRows) else features
