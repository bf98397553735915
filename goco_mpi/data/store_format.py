"""The files of a shard store, and their checksums.

===================  =================================================================================
``features.npy``     dense features, shape (n_samples, n_features)
``data.npy``         CSR features: the values that are not 0, row after row
``indices.npy``      CSR features: the column of each value, int32
``indptr.npy``       CSR features: where each row begins in ``data.npy``, int64, shape (n_samples + 1,)
``targets.npy``      float64, shape (n_samples,)
``scaling.npy``      `goco_mpi.data.standardize.Scaling`: shift and scale, shape (2, n_features)
``chunks.npy``       one entry of type `CHUNK` for each chunk
``encoding.npy``     of a table: `goco_mpi.linear.preparation.Preparation.encoding`
``weights.npy``      with ``data.weights``: float64, shape (n_samples,)
``offsets.npy``      with ``data.offset`` or ``data.exposure``: `Source.offsets`, shape (n_samples,)
``fold_keys.npy``    with ``data.groups`` or ``data.time``: `Source.fold_keys`, shape (n_samples,)
``manifest.json``    `goco_mpi.config.store_manifest`
===================  =================================================================================

A chunk is a few MiB of rows from one shard. It is read and verified at once.

Each array is one file, as a file per shard is slow on parallel file systems. HDF5 would need h5py on every rank, and
Parquet stores columns. The checksum is much faster than a CRC of all bytes, but misses changes that cancel.
"""

import zlib
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.store_manifest import Manifest

FEATURES = "features.npy"
DATA, INDICES, INDPTR = "data.npy", "indices.npy", "indptr.npy"
TARGETS = "targets.npy"
SCALING = "scaling.npy"
CHUNKS = "chunks.npy"
ENCODING, WEIGHTS, OFFSETS = "encoding.npy", "weights.npy", "offsets.npy"
FOLD_KEYS = "fold_keys.npy"

CHUNK_BYTES = 4 << 20
"""Features in a chunk: large for a parallel file system, but still in the processor's cache when it is verified."""
CHUNK = np.dtype([("row", "<i8"), ("features", "<u4"), ("targets", "<u4")])
"""First row of a chunk, and the checksums of its features (of data, indices and indptr together) and targets."""

_WORDS = 521
"""64-bit words in a row of the table that `checksum` adds up. A prime: no page or disk sector fills whole rows."""


def array_types(manifest: Manifest) -> dict[str, tuple[np.dtype[Any], tuple[int, ...]]]:
    """Return the type and shape of each array that is read in parts, by file name."""
    n_samples, dtype = manifest.n_samples, np.dtype(manifest.dtype).newbyteorder("<")
    targets = {TARGETS: (np.dtype("<f8"), (n_samples,))}
    if not manifest.sparse:
        return {FEATURES: (dtype, (n_samples, manifest.n_features)), **targets}
    return {
        DATA: (dtype, (manifest.n_stored,)),
        INDICES: (np.dtype("<i4"), (manifest.n_stored,)),
        INDPTR: (np.dtype("<i8"), (n_samples + 1,)),
        **targets,
    }


def checksum(*parts: NDArray[Any]) -> int:
    """Return a checksum of contiguous arrays, which detects changed, moved and missing bytes.

    The 64-bit words are arranged in a table, its rows are added up modulo 2^64, and the sums get a CRC-32. This takes a
    fraction of the time of a CRC-32 of all bytes.

    Examples
    --------
    >>> numbers = np.arange(3000.0)
    >>> changed = numbers.copy()
    >>> changed[[7, 8]] = changed[[8, 7]]
    >>> checksum(numbers) == checksum(numbers.copy()), checksum(numbers) == checksum(changed)
    (True, False)
    """
    total = 0
    for part in parts:
        content = part.reshape(-1).view(np.uint8)
        whole = len(content) - len(content) % (8 * _WORDS)
        words = content[:whole].view("<u8").reshape(-1, _WORDS)
        total = zlib.crc32(words.sum(axis=0).astype("<u8", copy=False).data, total)
        total = zlib.crc32(content[whole:].data, total)
        total = zlib.crc32(str(len(content)).encode(), total)
    return total
