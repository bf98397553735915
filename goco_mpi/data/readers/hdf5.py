"""Reader of HDF5 files."""

import math
import os
import posixpath
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from numpy.typing import NDArray

from goco_mpi.config.data_source import split_source
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.input_file import InputFile, as_input_error, import_optional
from goco_mpi.data.readers.array_source import ArraySource
from goco_mpi.data.readers.csr_arrays import CsrArrays
from goco_mpi.errors import InputError

CSR_PARTS = ("data", "indices", "indptr")
MAX_LINKS = 16


class Hdf5Source(ArraySource):
    """Samples in two datasets: the features, named in ``data.source``, and the targets, named in ``data.target``.

    The features may be a group with the arrays of a CSR matrix. Unless ``labelled``, targets are not read.
    """

    def __init__(self, config: DataConfig, labelled: bool = True) -> None:
        h5py = import_optional("h5py", config.source)
        path, name = split_source(config.source)
        name = name or "features"
        with ExitStack() as stack:
            # Through our file object HDF5 requests no file lock, which parallel file systems often refuse.
            file = stack.enter_context(InputFile(path))
            with as_input_error(f"{file.subject} is not an HDF5 file, or damaged"):
                self._hdf5 = stack.enter_context(h5py.File(file, "r"))
                used = [
                    name,
                    *(f"{name}/{part}" for part in CSR_PARTS),
                    config.target or "targets",
                    config.partition_column,
                ]
                if any(_leaves_file(self._hdf5, one) for one in used if one):  # a file object reaches no other file
                    self._hdf5.close()
                    self._hdf5 = stack.enter_context(h5py.File(path, "r", locking=False))
                if isinstance(self._hdf5.get(name), h5py.Group):
                    features = self._csr(file.subject, name, config.number_type)
                else:
                    features = self._dataset(file.subject, name, "data.source")
                targets = None
                if labelled:
                    targets = self._dataset(file.subject, config.target or "targets", "data.target")
                super().__init__(config.source, features, targets, config.number_type, [file])
            stack.pop_all()

    def column(self, name: str) -> NDArray[Any]:
        """See `Source`: a dataset of that name."""
        with as_input_error(f"{self._subject}: dataset {name!r} cannot be read"):
            dataset = self._dataset(self._subject, name, "data.partition")
            if dataset.shape != (self.n_samples,):
                raise InputError(
                    f"{self._subject}: dataset {name!r} must have one value per row, {self.n_samples}. "
                    f"Got shape {dataset.shape}."
                )
            values: NDArray[Any] = dataset.asstr()[:] if dataset.dtype.kind == "O" else dataset[:]
            return values

    def close(self) -> None:
        """See `Source`."""
        self._hdf5.close()
        super().close()

    def _csr(self, subject: str, name: str, dtype: str) -> CsrArrays:
        group = self._hdf5[name]
        arrays = {part: self._dataset(subject, f"{name}/{part}", "data.source") for part in CSR_PARTS}
        # AnnData writes the shape and the format as attributes.
        shape = group.attrs.get("shape", group["shape"][()] if "shape" in group else None)
        return CsrArrays(subject, arrays, shape, dtype, stored_as=group.attrs.get("encoding-type"))

    def _dataset(self, subject: str, name: str, parameter: str) -> Any:
        """Return a dataset, with room in memory for all chunks of a row, so that no chunk is read twice."""
        if name not in self._hdf5:
            known = ", ".join(map(str, self._hdf5)) or "none"
            raise InputError(f"{parameter} = {name!r}: {subject} has no such dataset. It has {known}.")
        dataset = self._hdf5.get(name)
        if dataset is None:
            link = self._hdf5.get(name, getlink=True)
            raise InputError(
                f"{subject}: {name!r} is a link to {getattr(link, 'filename', link.path)!r}, which cannot be read."
            )
        if not hasattr(dataset, "chunks"):
            raise InputError(f"{parameter} = {name!r}: {subject} has a group of that name. Name a dataset in it.")
        _check_sources(f"{subject}: the virtual dataset {name!r}", dataset)
        if not dataset.chunks:
            return dataset
        import h5py

        chunks, shape, size = dataset.chunks, dataset.shape, dataset.dtype.itemsize
        del dataset  # an open dataset keeps its cache size
        n_chunks = -(-math.prod(shape[1:]) // max(1, math.prod(chunks[1:])))
        access = h5py.h5p.create(h5py.h5p.DATASET_ACCESS)
        access.set_chunk_cache(max(521, 10 * n_chunks), max(1 << 20, math.prod(chunks) * size * n_chunks), 1.0)
        return h5py.Dataset(h5py.h5d.open(self._hdf5.id, name.encode(), access))


def _leaves_file(file: Any, name: str, depth: int = 0) -> bool:
    """Return whether a name leads through a link to another file, or to a virtual dataset."""
    import h5py

    path, found = "/", file
    for part in filter(None, name.split("/")):
        link = found.get(part, getlink=True) if isinstance(found, h5py.Group) else None
        if link is None or isinstance(link, h5py.ExternalLink) or depth > MAX_LINKS:
            return link is not None
        if isinstance(link, h5py.SoftLink) and _leaves_file(file, posixpath.join(path, link.path), depth + 1):
            return True
        path, found = posixpath.join(path, part), found.get(part)
    return isinstance(found, h5py.Dataset) and bool(found.is_virtual)


def _check_sources(subject: str, dataset: Any, depth: int = 0) -> None:
    """Check that a virtual dataset has all its sources. HDF5 would return the fill value for missing ones."""
    import h5py

    if not dataset.is_virtual:
        return
    if depth > MAX_LINKS:
        raise InputError(f"{subject} refers to itself.")
    own = Path(dataset.file.filename).absolute()
    prefixes = os.environ.get("HDF5_VDS_PREFIX", "").replace("${ORIGIN}", str(own.parent)).split(os.pathsep)
    for file_name, name in {(source.file_name, source.dset_name) for source in dataset.virtual_sources()}:
        if "%b" in file_name + name:  # the dataset ends before the first of these numbered sources that is missing
            continue
        given = own if file_name == "." else Path(file_name.replace("%%", "%"))
        places = [
            Path(base, given.name if given.is_absolute() else given)
            for base in (*filter(None, prefixes), str(own.parent), ".")
        ]
        path = next((path for path in [given] * given.is_absolute() + places if path.is_file()), given)
        with (
            as_input_error(f"{subject} needs {name!r} in {file_name!r}, which cannot be read"),
            h5py.File(path, "r", locking=False) as file,
        ):
            _check_sources(subject, file[name], depth + 1)
