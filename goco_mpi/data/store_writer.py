"""Writing a shard store from any source, with a few blocks of rows in memory."""

import contextlib
import errno
import itertools
import json
import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.config.schema import DataConfig
from goco_mpi.config.store_manifest import MANIFEST, SCHEMA_VERSION, Manifest, write_manifest
from goco_mpi.data import store_format
from goco_mpi.data import store_format as names
from goco_mpi.data.readers import open_source
from goco_mpi.data.source import Source, Values
from goco_mpi.data.split import PARTITIONS_BY_TARGET, split, train_test_by_keys
from goco_mpi.data.standardize import from_moments
from goco_mpi.errors import RunError
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.record.own_files import DirectoryKind

Progress = Callable[[str, int, int], None]

BLOCK_BYTES = 32 << 20
"""Features that are read at a time."""
MAX_LABELS = 4096
"""Targets with more different values are not recorded as class labels."""

_ALWAYS = (names.TARGETS, names.SCALING, names.CHUNKS)
_CSR = (names.DATA, names.INDICES, names.INDPTR)
_OPTIONAL = (names.ENCODING, names.WEIGHTS, names.OFFSETS, names.FOLD_KEYS)


def make_store(
    config: DataConfig,
    seed: int,
    out: Path,
    force: bool,
    origin: dict[str, Any],
    progress: Progress = lambda step, row, n_rows: None,
) -> Manifest:
    """Write the samples that ``config`` names into a shard store: one shard after the other, then the test rows.

    The shards have the same rows as in a run with this ``[data]`` and seed, but in the order of the source, which is
    read once from beginning to end (CSR features twice).

    In memory are about 32 MiB of features, 4 bytes per sample, and what the partition needs. Sources that can only be
    read completely are in memory completely.

    Parameters
    ----------
    config : DataConfig
    seed : int
    out : Path
    force : bool
        Whether to replace an existing store. Other files in its directory stay.
    origin : dict
        The source and software, for the manifest.
    progress : callable (step, row, n_rows) -> None
        Called after each block.

    Returns
    -------
    Manifest

    Raises
    ------
    InputError
        If the samples cannot be read or divided into these shards, or ``out`` exists.
    RunError
        If the store cannot be written. An existing store is then unchanged.
    """
    STORE.check_before_work(out, force)
    with open_source(config, seed, streaming=True) as source:
        owners, sizes, sites = _owners(config, source, seed)
        origin = origin if sites is None else origin | {"sites": sites}
        try:
            with STORE.writing(out) as fresh:
                manifest = _Writer(fresh, source, owners, sizes, progress).write(_fixed_keys(config), origin)
                write_manifest(fresh, manifest)
        except OSError as error:
            raise RunError(
                f"The shard store {str(out)!r} cannot be written: {error.strerror or error}. Choose another OUT."
            ) from None
    return manifest


def _fixed_keys(config: DataConfig) -> dict[str, Any]:
    """Return the keys of ``[data]`` that an experiment on the store cannot change."""
    found = {"shards": config.n_shards, "partition": config.partition, "test_fraction": config.test_fraction}
    return found | {by: getattr(config, by)} if (by := config.held_out_by) else found


def _owners(
    config: DataConfig, source: Source, seed: int
) -> tuple[NDArray[np.int32], NDArray[np.int64], list[list[str]] | None]:
    """Return the shard of each sample, and the size and sites of each shard. Test rows are a further, last shard."""
    found = source.split
    if found is None:
        targets = source.targets(0, source.n_samples) if config.partition_kind in PARTITIONS_BY_TARGET else None
        groups = None if config.partition_column is None else source.column(config.partition_column)
        found = split(
            config, source.n_samples, seed, targets, groups, train_test_by_keys(config, source, seed, Ranks())
        )
    owners = np.full(source.n_samples, len(found.shards), np.int32)
    for shard in range(len(found.shards)):
        owners[found.shard_rows(shard)] = shard
    return owners, np.array([*found.sizes, found.n_test]), found.sites


class _ArrayFile:
    """A new .npy file, of which any rows can be written and read.

    It is not mapped into memory: if a mapped page cannot be written, the process ends without a message.
    """

    def __init__(self, path: Path, dtype: np.dtype[Any], shape: tuple[int, ...]) -> None:
        self._path, self._dtype, self._row_shape = path, dtype, shape[1:]
        self._row_size = int(np.prod(shape[1:], dtype=np.int64))
        with path.open("xb") as file:
            header = {"descr": np.lib.format.dtype_to_descr(dtype), "fortran_order": False, "shape": shape}
            np.lib.format.write_array_header_1_0(file, header)
            self._offset = file.tell()
        self._descriptor = os.open(path, os.O_WRONLY)

    def write(self, row: int, array: NDArray[Any]) -> None:
        """Write consecutive rows, the first of them at ``row``."""
        content = np.ascontiguousarray(array, self._dtype).reshape(-1).view(np.uint8)
        offset = self._offset + row * self._row_size * self._dtype.itemsize
        while len(content):
            written = os.pwrite(self._descriptor, content.data, offset)
            content, offset = content[written:], offset + written

    def read(self, start: int, stop: int) -> NDArray[Any]:
        """Read the rows from ``start`` to ``stop`` - 1."""
        n, size = (stop - start) * self._row_size, self._dtype.itemsize
        found: NDArray[Any] = np.fromfile(
            self._path, self._dtype, n, offset=self._offset + start * self._row_size * size
        )
        if len(found) < n:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return found.reshape(stop - start, *self._row_shape)

    def close(self) -> None:
        """Close the file."""
        os.close(self._descriptor)


class _Writer:
    """Writes the files of a new store."""

    def __init__(
        self,
        directory: Path,
        source: Source,
        owners: NDArray[np.int32],
        sizes: NDArray[np.int64],
        progress: Progress,
    ) -> None:
        self._directory, self._source, self._progress = directory, source, progress
        self._owners, self._sizes = owners, sizes
        self._files: dict[str, _ArrayFile] = {}

    def write(self, fixed: dict[str, Any], origin: dict[str, Any]) -> Manifest:
        """Write the arrays and return the manifest."""
        source = self._source
        n_stored = self._count_stored() if source.sparse else self._sizes * source.n_features
        manifest = Manifest(
            schema_version=SCHEMA_VERSION,
            n_features=source.n_features,
            sizes=tuple(self._sizes[:-1].tolist()),
            n_test=int(self._sizes[-1]),
            sparse=source.sparse,
            dtype=source.dtype.name,
            n_stored=int(n_stored.sum()),
            labels=None,
            cut=fixed,
            origin=origin,
            files={},
            checksums={},
            words=None if source.words is None else tuple(source.words.tolist()),
            feature_names=source.feature_names,
            first_feature=source.first_feature,
        )
        try:
            for name, (dtype, shape) in store_format.array_types(manifest).items():
                self._files[name] = _ArrayFile(self._directory / name, dtype, shape)
            self._copy_rows(_starts(n_stored))
            chunks, scaling, labels = self._examine(manifest)
        finally:
            for file in self._files.values():
                file.close()
        small = {store_format.CHUNKS: chunks, store_format.SCALING: scaling}
        if source.stored_encoding is not None:
            small[store_format.ENCODING] = source.stored_encoding
        of_rows: list[tuple[str, Values, bool]] = [
            (store_format.WEIGHTS, "weights", source.has_weights),
            (store_format.OFFSETS, "offsets", source.has_offsets),
            (store_format.FOLD_KEYS, "fold_keys", "groups" in fixed or "time" in fixed),
        ]
        for name, values, is_there in of_rows:
            if is_there:
                small[name] = source.values(values, 0, source.n_samples)[np.argsort(self._owners, kind="stable")]
        for name, array in small.items():
            np.save(self._directory / name, array)
        return msgspec.structs.replace(
            manifest,
            labels=labels,
            has_offsets=store_format.OFFSETS in small,
            files={path.name: path.stat().st_size for path in sorted(self._directory.iterdir())},
            checksums={name: store_format.checksum(array) for name, array in small.items()},
        )

    def _blocks(self, step: str) -> Iterator[tuple[slice, Any]]:
        """Read the features from beginning to end."""
        source = self._source
        length = max(1, BLOCK_BYTES // source.row_bytes)
        cuts = [*range(0, source.n_samples, length), source.n_samples] if source.cuts is None else source.cuts.tolist()
        blocks = source.each_block(
            lambda place: source.features_task(cuts[place], cuts[place + 1], last_use=True), range(len(cuts) - 1)
        )
        for start, stop in itertools.pairwise(cuts):
            yield slice(start, stop), next(blocks).tocsr() if source.sparse else next(blocks)
            self._progress(step, stop, source.n_samples)

    def _count_stored(self) -> NDArray[np.int64]:
        """Return the number of CSR values in each shard, and in the test rows."""
        n_stored = np.zeros(len(self._sizes), np.int64)
        for rows, features in self._blocks("counting"):
            found = np.bincount(self._owners[rows], np.diff(features.indptr), len(n_stored))
            n_stored += found.astype(np.int64)
        return n_stored

    def _copy_rows(self, next_value: NDArray[np.int64]) -> None:
        """Append every row to its shard. ``next_value``: where the CSR values of each shard begin."""
        source, next_row = self._source, _starts(self._sizes)
        for rows, features in self._blocks("writing"):
            targets, owners = source.targets(rows.start, rows.stop), self._owners[rows]
            order = np.argsort(owners, kind="stable")
            for places in np.split(order, np.flatnonzero(np.diff(owners[order])) + 1):
                owner = int(owners[places[0]])
                part = features if len(places) == len(owners) else features[places]
                row = int(next_row[owner])
                self._files[store_format.TARGETS].write(row, targets[places])
                if source.sparse:
                    value = int(next_value[owner])
                    self._files[store_format.INDPTR].write(row, value + part.indptr[:-1].astype(np.int64))
                    self._files[store_format.DATA].write(value, part.data)
                    self._files[store_format.INDICES].write(value, part.indices)
                    next_value[owner] += part.nnz
                else:
                    self._files[store_format.FEATURES].write(row, part)
                next_row[owner] += len(places)
        if source.sparse:
            self._files[store_format.INDPTR].write(source.n_samples, np.array([next_value[-1]]))

    def _examine(self, manifest: Manifest) -> tuple[NDArray[Any], Array, tuple[float, ...] | None]:
        """Read the written arrays and return the chunks with their checksums, the scaling and the labels."""
        bounds = self._chunk_bounds()
        chunks = np.zeros(len(bounds) - 1, store_format.CHUNK)
        chunks["row"] = bounds[:-1]
        moments = _Moments(manifest.n_features)
        labels: NDArray[np.float64] | None = np.empty(0)
        for place, (start, stop) in enumerate(itertools.pairwise(bounds.tolist())):
            targets = self._files[store_format.TARGETS].read(start, stop)
            chunks["targets"][place] = store_format.checksum(targets)
            if labels is not None:
                labels = np.union1d(labels, targets)
                if len(labels) > MAX_LABELS or not np.array_equal(labels, np.round(labels)):
                    labels = None
            is_training = stop <= manifest.n_train
            if not manifest.sparse:
                features = self._files[store_format.FEATURES].read(start, stop)
                chunks["features"][place] = store_format.checksum(features)
                if is_training:
                    moments.add(features)
            else:
                indptr = self._files[store_format.INDPTR].read(start, stop + 1)
                data, indices = (
                    self._files[name].read(int(indptr[0]), int(indptr[-1]))
                    for name in (store_format.DATA, store_format.INDICES)
                )
                chunks["features"][place] = store_format.checksum(data, indices, indptr)
                if is_training:
                    moments.add_sparse(data, indices, stop - start)
            self._progress("verifying", stop, manifest.n_samples)
        return chunks, moments.scaling(), None if labels is None else tuple(labels.tolist())

    def _chunk_bounds(self) -> NDArray[np.int64]:
        """Return the first row of each chunk and the number of rows. No chunk has rows of two shards."""
        ends = np.append(0, np.cumsum(self._sizes))
        if not self._source.sparse:
            length = max(1, store_format.CHUNK_BYTES // (self._source.n_features * self._source.dtype.itemsize))
            starts = [np.arange(start, stop, length) for start, stop in itertools.pairwise(ends)]
            return np.append(np.concatenate(starts), ends[-1])
        bounds: list[int] = []
        length = max(1, BLOCK_BYTES // 32)  # four 8-byte numbers per row
        for start, stop in itertools.pairwise(ends.tolist()):
            origin, last = 0, -1
            for first in range(start, stop, length):
                # The byte at which each row begins, in data, indices and indptr together.
                indptr = self._files[store_format.INDPTR].read(first, min(first + length, stop))
                at = 12 * indptr + 8 * np.arange(first, first + len(indptr))
                if first == start:
                    origin = int(at[0])
                chunk = (at - origin) // store_format.CHUNK_BYTES
                bounds += (first + np.flatnonzero(np.diff(chunk, prepend=last))).tolist()
                last = int(chunk[-1])
        return np.array([*bounds, ends[-1]])


class _Moments:
    """Mean and squared deviations of the columns, updated block by block.

    References
    ----------
    Chan, Golub & LeVeque, "Algorithms for computing the sample variance", The American Statistician 37, 1983.
    """

    def __init__(self, n_features: int) -> None:
        self._n = 0
        self._mean, self._squares = np.zeros(n_features), np.zeros(n_features)

    def add(self, features: NDArray[Any]) -> None:
        n, before = len(features), self._n
        mean = features.mean(axis=0, dtype=np.float64)
        centred = features - mean
        difference = mean - self._mean
        self._n += n
        self._mean += difference * (n / self._n)
        self._squares += np.einsum("ij,ij->j", centred, centred) + difference**2 * (before * n / self._n)

    def add_sparse(self, data: NDArray[Any], indices: NDArray[np.int32], n_rows: int) -> None:
        """Add CSR rows. Their mean is treated as 0."""
        self._n += n_rows
        self._squares += np.bincount(indices, data.astype(np.float64) ** 2, minlength=len(self._squares))

    def scaling(self) -> Array:
        found = from_moments(self._mean, self._squares / self._n)
        return np.stack([found.shift, found.scale])


def _starts(sizes: NDArray[np.int64]) -> NDArray[np.int64]:
    return np.append(0, np.cumsum(sizes)[:-1])


# --- the list of the files in a store ---


def _listed(manifest: Path, out: Path) -> list[str] | None:
    try:
        content = json.loads(manifest.read_bytes())
    except ValueError, RecursionError:
        return _of_damaged_manifest(out)
    match content:
        case {"schema_version": int(), "files": {names.CHUNKS: _}}:
            return list(content["files"])
    return None


def _of_damaged_manifest(out: Path) -> list[str] | None:
    """Return the files that every store has, if the chunks show that the directory is one."""
    with contextlib.suppress(OSError, ValueError):
        if np.lib.format.open_memmap(out / names.CHUNKS, "r").dtype == names.CHUNK:
            return [*_ALWAYS, *(_CSR if (out / names.INDPTR).exists() else [names.FEATURES])]
    return None


STORE = DirectoryKind(
    name="shard store",
    option="OUT",
    marker=MANIFEST,
    pattern="|".join(map(re.escape, (MANIFEST, names.FEATURES, *_ALWAYS, *_CSR, *_OPTIONAL))),
    listed=_listed,
)
