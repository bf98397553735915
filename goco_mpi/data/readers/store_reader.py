"""Reader of shard stores, of which each rank reads and verifies its own shards."""

import zlib
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.schema import DataConfig
from goco_mpi.config.store_manifest import Manifest, damaged, read_manifest
from goco_mpi.data import store_format
from goco_mpi.data.block_source import BlockSource
from goco_mpi.data.input_file import InputFile
from goco_mpi.data.readers.checks import as_finite
from goco_mpi.data.row_numbers import Rows
from goco_mpi.data.source import Values
from goco_mpi.data.split import Split
from goco_mpi.data.standardize import Scaling
from goco_mpi.errors import InputError
from goco_mpi.pieces.ranks import Ranks

_OF_ROWS = {"weights": store_format.WEIGHTS, "offsets": store_format.OFFSETS, "fold_keys": store_format.FOLD_KEYS}
"""The optional files with a number for each row. Rank 0 verifies them, and each rank reads its own rows."""


@dataclass(frozen=True, eq=False)
class StoreIndex:
    """The description of a store, which rank 0 reads and sends to the others.

    Attributes
    ----------
    manifest : Manifest
    chunks : ndarray of `goco_mpi.data.store_format.CHUNK`
    scaling : ndarray of shape (2, n_features)
    encoding : ndarray or None
    """

    manifest: Manifest
    chunks: NDArray[Any]
    scaling: NDArray[np.float64]
    encoding: NDArray[np.uint8] | None = None


def open_store(config: DataConfig, group: Ranks) -> ShardStore:
    """Open a directory made by ``goco shard``. Collective."""
    index = group.from_root(lambda: read_index(config))
    return ShardStore(config, index)


def read_index(config: DataConfig) -> StoreIndex:
    """Check the experiment and the files of a store against its manifest, and read the small files.

    Raises
    ------
    InputError
        If the experiment asks for other shards, or a file is missing or damaged.
    """
    directory = config.source
    manifest = read_manifest(directory)
    for key, value in ({"groups": None, "time": None} | manifest.cut).items():
        given = getattr(config, key)
        if given != value:
            raise InputError(
                f"data.{key} must be {value!r} with the shard store {directory!r}, which has fixed it. Got {given!r}. "
                "Leave it out, or make another store with goco shard."
            )
    for name, size in manifest.files.items():
        try:
            found = (Path(directory) / name).stat().st_size
        except OSError as error:
            raise damaged(directory, f"{name}: {error.strerror}") from None
        if found != size:
            raise damaged(directory, f"{name} has {found} bytes instead of {size}")
    arrays: list[Any] = []
    for name in (store_format.CHUNKS, store_format.SCALING, store_format.ENCODING, *_OF_ROWS.values()):
        if name not in manifest.checksums:
            arrays.append(None)
            continue
        try:
            arrays.append(
                np.load(Path(directory) / name, "r" if name in _OF_ROWS.values() else None, allow_pickle=False)
            )
        except (OSError, ValueError, EOFError) as error:
            raise damaged(directory, f"{name} cannot be read: {error}") from None
        if store_format.checksum(arrays[-1]) != manifest.checksums[name]:
            raise damaged(directory, f"the checksum of {name} is wrong")
    return StoreIndex(manifest, *arrays[: -len(_OF_ROWS)])


class ShardStore(BlockSource):
    """The samples of a shard store. A block is a chunk of the store."""

    def __init__(self, config: DataConfig, index: StoreIndex) -> None:
        manifest = index.manifest
        self.name, self.dtype = config.source, np.dtype(config.number_type)
        self.n_samples, self.n_features = manifest.n_samples, manifest.n_features
        self.sparse, self.n_stored = manifest.sparse, manifest.n_stored
        self.bounds = np.append(index.chunks["row"], self.n_samples)
        self._index, self._ends = index, np.cumsum(manifest.sizes)
        shards = tuple(slice(int(end) - size, int(end)) for end, size in zip(self._ends, manifest.sizes, strict=True))
        train, test = slice(0, manifest.n_train), slice(manifest.n_train, self.n_samples)
        self.split = Split(train, test, shards, sites=manifest.origin.get("sites"))
        self.scaling, self.stored_encoding = Scaling(*index.scaling), index.encoding
        if manifest.labels is not None:
            self.labels = np.array(manifest.labels)
        if manifest.words is not None:
            self.words = np.array(manifest.words)
        self.feature_names, self.first_feature = manifest.feature_names, manifest.first_feature
        self.checksum = zlib.crc32(repr(sorted(manifest.checksums.items())).encode())  # with those of all chunks
        self._arrays = store_format.array_types(manifest)
        of_rows = [name for name in _OF_ROWS.values() if name in manifest.checksums]
        self._arrays |= dict.fromkeys(of_rows, self._arrays[store_format.TARGETS])
        self.has_weights, self.has_offsets = store_format.WEIGHTS in of_rows, store_format.OFFSETS in of_rows
        with ExitStack() as stack:
            self._open = {name: stack.enter_context(InputFile(str(Path(self.name) / name))) for name in self._arrays}
            stack.pop_all()
        self.files = list(self._open.values())

    def block_features(self, block: int) -> Any:
        """See `BlockSource`."""
        start, stop = self.bounds[block : block + 2].tolist()
        if not self.sparse:
            features = self._read(store_format.FEATURES, start, stop)
            self._verify(block, "features", store_format.FEATURES, features)
        else:
            import scipy.sparse as sp

            indptr = self._read(store_format.INDPTR, start, stop + 1)
            first, last = int(indptr[0]), int(indptr[-1])
            if not 0 <= first <= last <= self.n_stored:
                raise self._damaged(block, store_format.INDPTR)
            data, indices = (self._read(name, first, last) for name in (store_format.DATA, store_format.INDICES))
            names = f"{store_format.DATA}, {store_format.INDICES} or {store_format.INDPTR}"
            self._verify(block, "features", names, data, indices, indptr)
            indptr = (indptr - first).astype(np.int32)
            features = sp.csr_array((data, indices, indptr), shape=(stop - start, self.n_features))
        if features.dtype == self.dtype:
            return features
        return as_finite(features, self.dtype, f"data.source {self.name!r}", "feature", start)

    def block_targets(self, block: int) -> NDArray[np.float64]:
        """See `BlockSource`."""
        targets = self._read(store_format.TARGETS, *self.bounds[block : block + 2].tolist())
        self._verify(block, "targets", store_format.TARGETS, targets)
        return targets

    def values(self, name: Values, start: int, stop: int, wanted: Rows = slice(None)) -> NDArray[np.float64]:
        """See `Source`."""
        return (self.targets(start, stop) if name == "targets" else self._read(_OF_ROWS[name], start, stop))[wanted]

    def _read(self, name: str, start: int, stop: int) -> NDArray[Any]:
        """Read some rows of an array. The numbers are the end of the file, so that its header need not be read."""
        dtype, shape = self._arrays[name]
        row_bytes = int(np.prod(shape[1:], dtype=np.int64)) * dtype.itemsize
        offset = self._index.manifest.files[name] - (shape[0] - start) * row_bytes
        return self._open[name].read_array(offset, (stop - start, *shape[1:]), dtype)

    def _verify(self, block: int, column: str, name: str, *parts: NDArray[Any]) -> None:
        if store_format.checksum(*parts) != self._index.chunks[column][block]:
            raise self._damaged(block, name)

    def _damaged(self, block: int, name: str) -> InputError:
        first, last = int(self.bounds[block]), int(self.bounds[block + 1]) - 1
        shard = int(np.searchsorted(self._ends, first, side="right"))
        part = f"shard {shard}" if shard < len(self._ends) else "the test rows"
        return damaged(self.name, f"the checksum of {name} in {part}, rows {first} to {last}, is wrong")
