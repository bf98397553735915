"""A rank reads little more than its rows, and imports no more than it needs."""

import os
import subprocess
import sys
from pathlib import Path

import h5py
import numpy as np
import pyarrow.parquet
import pytest
from sample_files import (
    dense,
    hdf5,
    hdf5_chunked,
    hdf5_csr,
    npy,
    npy_fortran_order,
    npz,
    open_on_ranks,
    parquet,
    path_of,
    read_all,
    svmlight,
    table,
)

from goco_mpi.data import readers
from goco_mpi.data.read_rows import read_features

N, WIDTH, SHARDS = 3200, 12, 16
FEATURES = np.random.default_rng(0).standard_normal((N, WIDTH)).round(6)
TARGETS = np.arange(N, dtype=float)


def name_of(value):
    return getattr(value, "__name__", None)


@pytest.fixture
def no_small_files(monkeypatch):
    """Parquet files are read by all ranks, whatever their size."""
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)


def row_groups_of_200(directory, features, targets):
    path = directory / "groups.parquet"
    pyarrow.parquet.write_table(table(features, targets), path, row_group_size=200, compression=None)
    return {"source": str(path)}


def large_chunks(directory, features, targets):
    """Chunks of 10 MB, which are larger than the default cache of HDF5."""
    with h5py.File(directory / "large.h5", "w") as file:
        features = np.hstack([features] * 100)
        file.create_dataset("features", data=features, chunks=(1100, features.shape[1]), shuffle=True)
        file["targets"] = targets
    return {"source": str(directory / "large.h5")}


@pytest.mark.variants(2)
@pytest.mark.parametrize(
    ("write", "overhead"),
    [  # headers, and rows that the format reads with others
        (npy, 0.01),
        (npy_fortran_order, 0.01),
        (hdf5, 0.05),
        (hdf5_csr, 0.05),
        (hdf5_chunked, 0.08),
        (row_groups_of_200, 0.25),  # the footer has statistics of each column of each group
    ],
    ids=name_of,
)
@pytest.mark.usefixtures("no_small_files")
def test_a_rank_reads_only_its_shards(tmp_path, write, overhead):
    options = write(tmp_path, FEATURES, TARGETS)
    size = path_of(options).stat().st_size
    shards = np.array_split(np.arange(N), SHARDS)
    for rank, source in enumerate(open_on_ranks(8, **options)):
        with source:
            rows = np.concatenate((shards[2 * rank], shards[2 * rank + 1]))
            np.testing.assert_array_equal(dense(read_features(source, [rows], intercept=False)), FEATURES[rows])
            assert 0.1 * size < source.bytes_read < (1 / 8 + overhead) * size


@pytest.mark.parametrize("write", [large_chunks, parquet], ids=name_of)
def test_reading_in_small_steps_decodes_each_block_once(tmp_path, write):
    options = write(tmp_path, FEATURES, TARGETS)
    (source,) = open_on_ranks(1, **options)
    with source:
        for start in range(0, N, 50):
            source.features(start, start + 50)
        assert source.bytes_read < 1.1 * path_of(options).stat().st_size


@pytest.mark.medium
@pytest.mark.variants(2)
@pytest.mark.skipif(not Path("/proc/self/io").exists(), reason="only Linux counts the bytes that a process reads")
@pytest.mark.parametrize("write", [npy, npz, hdf5, hdf5_chunked, parquet, svmlight], ids=name_of)
def test_bytes_read_equals_the_count_of_the_kernel(tmp_path, write):
    options = write(tmp_path, FEATURES, TARGETS)
    open_on_ranks(1, **options)[0].close()  # imports the library

    def count():
        descriptor = os.open("/proc/self/io", os.O_RDONLY)
        text = os.read(descriptor, 4096)
        os.close(descriptor)
        return int(text.split()[1]), len(text)

    before, own = count()
    (source,) = open_on_ranks(1, **options)
    with source:
        read_all(source)
    after, _ = count()
    assert after - before - own == source.bytes_read


def test_close_rows_are_read_at_once(tmp_path, monkeypatch):
    (source,) = open_on_ranks(1, **npy(tmp_path, FEATURES, TARGETS))
    real_read, sizes = os.readv, []

    def read(*arguments):
        sizes.append(real_read(*arguments))
        return sizes[-1]

    monkeypatch.setattr(os, "readv", read)
    with source:
        rows = np.random.default_rng(1).permutation(N)[: N // 8]
        np.testing.assert_array_equal(read_features(source, [rows], intercept=False), FEATURES[rows])
    assert len(sizes) == 1
    assert sizes[0] <= FEATURES.nbytes


def test_reading_npy_imports_no_other_reader(tmp_path):
    options = npy(tmp_path, FEATURES, TARGETS)
    code = f"""
import sys
from goco_mpi.data.readers import open_source
from goco_mpi.config.schema import DataConfig
open_source(DataConfig(source={options["source"]!r}, target={options["target"]!r}), 0).features(0, 9)
print(*{{"h5py", "pyarrow", "sklearn", "scipy"}} & set(sys.modules))
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=120)
    assert done.stdout.split() == []


def test_small_parquet_files_are_read_by_rank_0(tmp_path):
    options = parquet(tmp_path, FEATURES, TARGETS)
    first, *others = open_on_ranks(3, partition="column:x1", **options)
    assert first.on_root
    assert all(source.on_root and source.bytes_read == 0 for source in others)
    with first:
        features, targets = read_all(first)
        np.testing.assert_array_equal(features, np.delete(FEATURES, 1, axis=1))
        np.testing.assert_array_equal(targets, TARGETS)
        np.testing.assert_array_equal(first.column("x1"), FEATURES[:, 1])
