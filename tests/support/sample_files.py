"""Functions that write the same samples in every format that has a reader, and read them."""

from pathlib import Path

import h5py
import numpy as np
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet
import scipy.sparse as sp
from reader_groups import run_on_ranks

from goco_mpi.config.schema import DataConfig
from goco_mpi.data.readers import open_source


def npy(directory, features, targets, name="x.npy"):
    np.save(directory / name, features)
    np.save(directory / "y.npy", targets)
    return {"source": str(directory / name), "target": str(directory / "y.npy")}


def npy_fortran_order(directory, features, targets):
    return npy(directory, np.asfortranarray(features), targets, "columns.npy")


def npz(directory, features, targets):
    np.savez(directory / "data.npz", features=features, targets=targets)
    return {"source": str(directory / "data.npz")}


def csr_arrays(features):
    matrix = sp.csr_array(features)
    return {"data": matrix.data, "indices": matrix.indices, "indptr": matrix.indptr, "shape": np.array(matrix.shape)}


def npz_csr(directory, features, targets):
    np.savez_compressed(directory / "csr.npz", targets=targets, format=b"csr", **csr_arrays(features))
    return {"source": str(directory / "csr.npz")}


def hdf5(directory, features, targets):
    with h5py.File(directory / "data.h5", "w") as file:
        file["features"], file["targets"] = features, targets
    return {"source": str(directory / "data.h5")}


def hdf5_chunked(directory, features, targets):
    with h5py.File(directory / "chunks.hdf5", "w") as file:
        chunks = (min(16, len(features)), features.shape[1])
        file.create_dataset("deep/x", data=features, chunks=chunks, compression="gzip")
        file.create_dataset("y", data=targets)
    return {"source": f"{directory / 'chunks.hdf5'}:deep/x", "target": "y"}


def hdf5_csr(directory, features, targets):
    with h5py.File(directory / "csr.h5", "w") as file:
        arrays = csr_arrays(features)
        group = file.create_group("features")
        group.attrs["shape"] = arrays.pop("shape")
        for name, array in arrays.items():
            group[name] = array
        file["targets"] = targets
    return {"source": str(directory / "csr.h5")}


def svmlight(directory, features, targets):
    # scikit-learn writes no NaN.
    lines = [
        " ".join([repr(float(target)), *(f"{j}:{float(row[j])!r}" for j in np.flatnonzero(row))])
        for row, target in zip(features, targets, strict=True)
    ]
    (directory / "data.svm").write_text("\n".join(lines) + "\n")
    return {"source": str(directory / "data.svm")}


def table(features, targets):
    columns = {f"x{j}": features[:, j] for j in range(features.shape[1])}
    return pa.table({"target": targets, **columns})


def parquet(directory, features, targets):
    pa.parquet.write_table(table(features, targets), directory / "data.parquet", row_group_size=16)
    return {"source": str(directory / "data.parquet")}


def csv(directory, features, targets):
    pa.csv.write_csv(table(features, targets), directory / "data.csv")
    return {"source": str(directory / "data.csv")}


DENSE = (npy, npy_fortran_order, npz, hdf5, hdf5_chunked, parquet, csv)
SPARSE = (npz_csr, hdf5_csr, svmlight)
FORMATS = DENSE + SPARSE
READ_BY_ALL = (npy, npy_fortran_order, hdf5, hdf5_chunked, hdf5_csr, parquet, csv, svmlight)
"""Formats of which each rank reads its own rows, except for small Parquet and text files."""


def path_of(keys):
    """Return the file that the keys of [data] name, without the dataset in it."""
    return Path(keys["source"].partition(":")[0])


def dense(matrix):
    return matrix.toarray() if sp.issparse(matrix) else matrix


def read_all(source):
    """Return all features, as ndarray, and all targets."""
    return dense(source.features(0, source.n_samples)), source.targets(0, source.n_samples)


def open_on_ranks(size, streaming=False, **data):
    """Return the source that each rank of a group gets for these keys of [data]."""
    return run_on_ranks(size, lambda group: open_source(DataConfig(**data), 0, group, streaming))
