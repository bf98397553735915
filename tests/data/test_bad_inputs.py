"""Files that cannot be used are refused with a one-line message that names them."""

import os
import sys
from datetime import date
from pathlib import Path

import h5py
import numpy as np
import pyarrow as pa
import pyarrow.parquet
import pytest
import scipy.sparse as sp
from reader_groups import run_on_ranks
from sample_files import (
    FORMATS,
    READ_BY_ALL,
    csr_arrays,
    csv,
    hdf5,
    hdf5_chunked,
    hdf5_csr,
    npy,
    npy_fortran_order,
    npz,
    npz_csr,
    parquet,
    path_of,
    read_all,
    svmlight,
)

from goco_mpi.config.schema import DataConfig
from goco_mpi.data import readers
from goco_mpi.data.readers import open_source
from goco_mpi.errors import DiskError, InputError
from goco_mpi.pieces.ranks import Ranks

FEATURES = np.random.default_rng(0).standard_normal((40, 3)).round(3)
TARGETS = np.arange(40.0)


def name_of(value):
    return getattr(value, "__name__", None)


all_formats = pytest.mark.parametrize("write", FORMATS, ids=name_of)
formats_in_ranges = pytest.mark.parametrize("write", READ_BY_ALL, ids=name_of)
"""Formats whose rows can be read after the file was opened; they are opened with ``streaming``."""
array_formats = pytest.mark.parametrize("write", READ_BY_ALL[:5], ids=name_of)


def opened(streaming=False, **data):
    return open_source(DataConfig(**data), 0, streaming=streaming)


def refusal(**data):
    """Return the message with which a source is refused when it is opened or read."""
    with pytest.raises(InputError) as refused, opened(**data) as source:
        read_all(source)
    message = str(refused.value)
    assert "\n" not in message
    return message


@all_formats
def test_features_that_are_not_finite_are_refused(tmp_path, write):
    features = FEATURES.copy()
    features[23, 1], features[30] = np.nan, [np.inf, -np.inf, np.nan]
    row = 30 if write in (csv, parquet) else 23  # NaN in a table is a gap
    message = refusal(**write(tmp_path, features, TARGETS))
    assert f" in row {row} (counted from 0)" in message
    assert "Remove or impute such rows" in message


@all_formats
def test_finite_numbers_whose_sum_overflows_are_accepted(tmp_path, write):
    large = np.where(FEATURES > 0, 1e308, 1e307)
    with opened(**write(tmp_path, large, TARGETS)) as source:
        np.testing.assert_array_equal(read_all(source)[0], large)


@array_formats
def test_errors_in_a_range_name_the_row_in_the_file(tmp_path, write):
    features = FEATURES.copy()
    features[23, 1] = np.nan
    with opened(streaming=True, **write(tmp_path, features, TARGETS)) as source:
        with pytest.raises(InputError, match=r" in row 23 \(counted from 0\)"):
            source.features(22, 30)
        np.testing.assert_array_equal(source.targets(20, 25), TARGETS[20:25])


@all_formats
def test_targets_that_are_not_finite_are_refused(tmp_path, write):
    message = refusal(**write(tmp_path, FEATURES, np.where(TARGETS == 17, np.nan, TARGETS)))
    assert " in row 17 (counted from 0)" in message
    assert "target" in message


@all_formats
def test_numbers_too_large_for_float32_are_refused(tmp_path, write):
    features = FEATURES.copy()
    features[5, 2] = 1e300
    options = write(tmp_path, features, TARGETS)
    assert "row 5 (counted from 0) is inf as float32" in refusal(dtype="float32", **options)


@pytest.mark.parametrize("write", [write for write in FORMATS if write not in (svmlight, hdf5_chunked)], ids=name_of)
@pytest.mark.parametrize("shape", [(0, 3), (3, 0)])
def test_data_without_samples_or_features_are_refused(tmp_path, write, shape):
    assert "is empty" in refusal(**write(tmp_path, np.empty(shape), np.empty(shape[0])))


@pytest.mark.parametrize("text", [b"", b"\n  \n", b"# only a comment\n"])
def test_svmlight_files_without_samples_are_refused(tmp_path, text):
    (tmp_path / "data.svm").write_bytes(text)
    assert "is empty" in refusal(source=str(tmp_path / "data.svm"))


@pytest.mark.parametrize("write", [write for write in FORMATS if write not in (svmlight, csv)], ids=name_of)
@pytest.mark.parametrize("part", [0.0, 0.02, 0.6, 1.0])
def test_truncated_files_are_refused(tmp_path, write, part):
    options = write(tmp_path, np.tile(FEATURES, (20, 1)), np.tile(TARGETS, 20))
    path = path_of(options)
    path.write_bytes(path.read_bytes()[: round(part * (path.stat().st_size - 1))])
    assert repr(str(path)) in refusal(**options)


@pytest.mark.parametrize("write", [npy, npz, npz_csr, hdf5, hdf5_csr, parquet], ids=name_of)
def test_a_missing_last_byte_is_noticed_on_opening(tmp_path, write):
    options = write(tmp_path, FEATURES, TARGETS)
    os.truncate(path_of(options), path_of(options).stat().st_size - 1)
    with pytest.raises(InputError, match=r"truncated|damaged"):
        opened(**options)


@all_formats
@pytest.mark.parametrize("content", [b"\x00\x01\xff\n\xfe", b"text,\n", b"PK\x03\x04", b"PK\x05\x06", b"PAR1"])
def test_files_of_another_format_are_refused(tmp_path, write, content):
    options = write(tmp_path, FEATURES, TARGETS)
    path_of(options).write_bytes(content)
    assert repr(str(path_of(options))) in refusal(**options)


@all_formats
@pytest.mark.parametrize("kind", ["directory", "broken link", "nothing"])
def test_paths_that_are_not_files_are_refused(tmp_path, write, kind):
    options = write(tmp_path, FEATURES, TARGETS)
    path = path_of(options)
    path.unlink()
    if kind == "directory":
        path.mkdir()
    elif kind == "broken link":
        path.symlink_to(tmp_path / "gone")
    assert str(path_of(options)) in refusal(**options)


@all_formats
def test_files_without_read_permission_are_refused(tmp_path, write, monkeypatch):
    options = write(tmp_path, FEATURES, TARGETS)
    real_open = os.open  # root may read all files, so the test cannot use file modes

    def denied(path, *arguments):
        if path == str(path_of(options)):
            raise PermissionError(13, "Permission denied")
        return real_open(path, *arguments)

    monkeypatch.setattr(os, "open", denied)
    assert f"data.source {str(path_of(options))!r} cannot be read: Permission denied." in refusal(**options)


@all_formats
def test_disk_errors_are_reported(tmp_path, write, monkeypatch):
    options = write(tmp_path, FEATURES, TARGETS)

    def fail(*arguments):
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(os, "readv", fail)
    monkeypatch.setattr(os, "read", fail)
    with pytest.raises(DiskError) as raised, opened(**options) as source:
        Ranks().on_all_ranks(lambda: read_all(source))
    assert repr(str(path_of(options))) in str(raised.value)
    assert "cannot be read: Input/output error" in str(raised.value)


@pytest.mark.variants(2)
@formats_in_ranges
def test_files_that_shrink_after_opening_are_refused(tmp_path, write):
    options = write(tmp_path, np.tile(FEATURES, (500, 1)), np.tile(TARGETS, 500))
    with opened(streaming=True, **options) as source:
        os.truncate(path_of(options), 500)
        with pytest.raises(InputError, match=r"data\.source"):
            read_all(source)


@pytest.mark.parametrize(
    ("features", "targets", "message"),
    [
        (FEATURES[0], TARGETS, "must be a 2-dimensional array of real numbers. Got shape (3,)"),
        (FEATURES[:, :, None], TARGETS, "must be a 2-dimensional array of real numbers. Got shape (40, 3, 1)"),
        (FEATURES, TARGETS[:, None], "must be a 1-dimensional array of real numbers. Got shape (40, 1)"),
        (np.float64(3.0), TARGETS, "must be a 2-dimensional array of real numbers. Got shape ()"),
        (FEATURES.astype("S8"), TARGETS, "must be a 2-dimensional array of real numbers"),
        (FEATURES, TARGETS.astype("S8"), "must be a 1-dimensional array of real numbers"),
        (FEATURES + 1j, TARGETS, "dtype complex128"),
        (np.zeros(40, [("a", float), ("b", int)]), TARGETS, "must be a 2-dimensional array of real numbers"),
        (
            FEATURES,
            TARGETS[:-1],
            "must have one target per row. Got features of shape (40, 3) and targets of shape (39,",
        ),
    ],
    ids=["1d", "3d", "2d-targets", "0d", "text", "text-targets", "complex", "records", "lengths"],
)
@pytest.mark.parametrize("write", [npy, npz, hdf5], ids=name_of)
def test_arrays_of_a_wrong_shape_or_type_are_refused(tmp_path, write, features, targets, message):
    assert message in refusal(**write(tmp_path, features, targets))


@pytest.mark.parametrize("write", [npy, npy_fortran_order, npz], ids=name_of)
def test_pickled_objects_are_refused_and_not_loaded(tmp_path, write):
    class Trap:
        def __reduce__(self):
            return os.mkdir, (str(tmp_path / "sprung"),)

    objects = np.empty((40, 3), object)
    objects[:] = Trap()
    message = refusal(**write(tmp_path, objects, TARGETS))
    assert "dtype object" in message or "Object arrays cannot be loaded" in message
    assert not (tmp_path / "sprung").exists()


def change_item_5(value):
    return lambda array: np.concatenate((array[:5], [value(array[4])], array[6:]))


def change_item_70(value):
    return lambda array: np.where(np.arange(len(array)) == 70, value, array.astype(np.int64))


@pytest.mark.parametrize(
    ("name", "change", "message"),
    [
        ("indptr", lambda a: a[:-1], "the shape of the CSR features must be two whole numbers"),
        ("indptr", lambda a: a[:0], "the shape of the CSR features must be two whole numbers"),
        ("indptr", lambda a: a + 1, "indptr of the CSR features must go from 0 to the length"),
        ("indptr", change_item_5(lambda previous: previous - 2), "must not decrease or leave the data. Row 4"),
        ("indptr", change_item_5(lambda previous: 10**9), "must not decrease or leave the data. Row 4"),
        ("indptr", change_item_5(lambda previous: -(2**40)), "must not decrease or leave the data"),
        ("indptr", lambda a: a.astype(float), "indptr of the CSR features must be a 1-dimensional array of whole"),
        ("indices", change_item_70(3), "Row 23 (counted from 0) has column 3"),
        ("indices", change_item_70(-1), "Row 23 (counted from 0) has column -1"),
        ("indices", change_item_70(2**32 + 1), "has column 4294967297"),
        ("indices", lambda a: a[:-1], "indptr of the CSR features must go from 0 to the length"),
        ("data", lambda a: a.astype("S8"), "data of the CSR features must be a 1-dimensional array of real numbers"),
        ("data", lambda a: a[:, None], "data of the CSR features must be a 1-dimensional array of real numbers"),
        ("shape", lambda a: np.array([40, 2]), "must be at least 0 and below 2"),
        ("shape", lambda a: np.array([39, 3]), "the shape of the CSR features must be two whole numbers"),
        ("shape", lambda a: np.array([40, -3]), "the shape of the CSR features must be two whole numbers"),
        ("shape", lambda a: np.array([40.0, 3.0]), "the shape of the CSR features must be two whole numbers"),
    ],
)
@pytest.mark.parametrize("kind", ["npz", "h5"])
def test_arrays_that_form_no_csr_matrix_are_refused(tmp_path, kind, name, change, message):
    arrays = csr_arrays(FEATURES + 10.0)
    arrays[name] = change(arrays[name])
    path = tmp_path / f"data.{kind}"
    if kind == "npz":
        np.savez(path, targets=TARGETS, **arrays)
    else:
        with h5py.File(path, "w") as file:
            file["targets"] = TARGETS
            for part, array in arrays.items():
                file[f"features/{part}"] = array
    assert message in refusal(source=str(path))


@pytest.mark.parametrize("kind", ["npz", "h5"])
def test_csc_matrices_are_refused(tmp_path, kind):
    square = sp.csc_array(FEATURES[:3])
    path = tmp_path / f"data.{kind}"
    if kind == "npz":
        sp.save_npz(path, square)
        with np.load(path) as arrays:
            np.savez(path, targets=TARGETS[:3], **dict(arrays))
    else:
        with h5py.File(path, "w") as file:
            file["targets"] = TARGETS[:3]
            group = file.create_group("features")
            group.attrs["encoding-type"], group.attrs["shape"] = "csc_matrix", square.shape
            for name in ("data", "indices", "indptr"):
                group[name] = getattr(square, name)
    assert "must be CSR. The file says that they are CSC. Use tocsr()." in refusal(source=str(path))


def test_repeated_columns_whose_sum_overflows_are_refused(tmp_path):
    arrays = {"data": [1.0, 1e308, 1e308], "indices": [0, 1, 1], "indptr": [0, 1, 3], "shape": [2, 2]}
    np.savez(tmp_path / "data.npz", targets=[0.0, 1.0], **arrays)
    assert "A feature in row 1 (counted from 0) is inf" in refusal(source=str(tmp_path / "data.npz"))


def test_missing_datasets_are_named_with_the_existing_ones(tmp_path):
    options = hdf5(tmp_path, FEATURES, TARGETS)
    path = options["source"]
    message = refusal(source=f"{path}:x")
    assert "data.source = 'x'" in message
    assert "It has features, targets." in message
    assert "data.target = 'y'" in refusal(target="y", **options)
    with h5py.File(options["source"], "a") as file:
        file["group/x"] = FEATURES
    assert "has a group of that name" in refusal(target="group", **options)
    assert "data.source = 'group/data'" in refusal(source=f"{path}:group")
    np.savez(tmp_path / "data.npz", features=FEATURES, labels=TARGETS)
    assert "It holds features, labels." in refusal(source=str(tmp_path / "data.npz"))
    np.savez(tmp_path / "data.npz")
    assert "It holds none." in refusal(source=str(tmp_path / "data.npz"))


def test_damaged_hdf5_chunks_are_refused(tmp_path):
    path = tmp_path / "data.h5"
    with h5py.File(path, "w") as file:
        dataset = file.create_dataset("features", data=FEATURES, chunks=(10, 3), fletcher32=True)
        place = dataset.id.get_chunk_info(2).byte_offset
        file["targets"] = TARGETS
    content = bytearray(path.read_bytes())
    content[place : place + 4] = b"\xff\xff\xff\xff"
    path.write_bytes(content)
    assert "cannot be read" in refusal(source=str(path))


def write_table(path, columns):
    if path.suffix == ".csv":
        lines = zip(*columns.values(), strict=True)
        path.write_text("\n".join(",".join(map(str, line)) for line in [list(columns), *lines]) + "\n")
    else:
        pa.parquet.write_table(pa.table(columns), path)


@pytest.mark.parametrize(
    ("columns", "options", "message"),
    [
        ({"a": [1.0, 2.0], "label": [0, 1]}, {}, "data.target = 'target'"),
        ({"a": [1.0, 2.0], "label": [0, 1]}, {"target": "b"}, "It has a, label."),
        (
            {"a": [1.0, 2.0], "target": [date(2024, 1, 1), date(2024, 1, 2)]},
            {},
            "column 'target' must hold numbers or words",
        ),
        ({"target": [0, 1]}, {}, "is empty: it has no column of features"),
    ],
)
@pytest.mark.parametrize("suffix", [".csv", ".parquet"])
def test_unusable_table_columns_are_named(tmp_path, suffix, columns, options, message):
    write_table(tmp_path / f"data{suffix}", columns)
    assert message in refusal(source=str(tmp_path / f"data{suffix}"), **options)


def test_missing_targets_in_a_table_are_refused(tmp_path):
    (tmp_path / "data.csv").write_text("a,target\n1,2\n3,\n")
    assert "column 'target' has 1 missing value in 2 rows, the first in row 1" in refusal(
        source=str(tmp_path / "data.csv")
    )


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "is empty"),
        ("a,target\n", "is empty"),
        ("1.0,2.0\n3.0,4.0\n", "must name its columns in the first line, or data.target must be"),
        ("a,target\n1,2\n3\n", "Expected 2 columns, got 1"),
        ("a,a,target\n1,2,3\n", "must have columns of different names. Several are called 'a'"),
        ("a,target\n1,2\nx,4\n", "column 'a' must hold real numbers. Got 'x' in row 1"),
    ],
    ids=["empty", "only-names", "no-names", "ragged", "repeated-name", "text"],
)
def test_csv_files_without_a_table_of_numbers_are_refused(tmp_path, text, message):
    (tmp_path / "data.csv").write_text(text)
    assert message in refusal(source=str(tmp_path / "data.csv"))


@pytest.mark.parametrize(
    "line",
    [
        "hello world\n",
        "1 2 3\n",
        "1 1:\n",
        "1 -1:2\n",
        "1 3:1 1:1\n",
        "1,2 1:3\n",
        "1 99999999999999999999:1\n",
        "1 4000000000:1\n",
        "\x00\x01\x02\n",
    ],
)
def test_wrong_svmlight_lines_are_named(tmp_path, line):
    path = tmp_path / "data.svm"
    path.write_text("0 1:1\n" * 300 + line + "0 1:1\n" * 300)
    message = refusal(source=str(path))
    assert f"data.source {str(path)!r} is not an svmlight file" in message
    assert f"in {line!r} in row 300 " in message


@pytest.mark.parametrize(
    ("column", "message"),
    [
        (None, "no such column. It has a, target."),
        (["n", None], "must name the group of every sample. 1 samples have none."),
        ([[1], [2, 3]], "must name groups by text or numbers. Got list"),
        ([{"x": 1}, {"x": 2}], "must name groups by text or numbers. Got struct"),
    ],
    ids=["missing", "gaps", "lists", "records"],
)
def test_unusable_partition_columns_are_refused(tmp_path, column, message):
    path = tmp_path / "data.parquet"
    pa.parquet.write_table(
        pa.table({"a": [1.0, 2.0], "target": [1, 2], **({} if column is None else {"site": column})}), path
    )
    with (
        pytest.raises(InputError) as refused,
        opened(source=str(path), partition="column:site") as source,
    ):
        source.column("site")
    assert message in str(refused.value)


def test_a_missing_library_is_named(tmp_path, monkeypatch):
    (tmp_path / "data.h5").write_bytes(b"")
    monkeypatch.setitem(sys.modules, "h5py", None)
    assert "needs h5py, which is not installed: pip install h5py." in refusal(source=str(tmp_path / "data.h5"))


@array_formats
def test_an_error_on_one_rank_is_raised_on_all(tmp_path, write, monkeypatch):
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    options = write(tmp_path, FEATURES, TARGETS)
    gone = str(tmp_path / f"gone{Path(options['source']).suffix}")

    def open_own(group):
        own = {**options, "source": gone} if group.rank == 1 else options
        with pytest.raises(InputError) as refused:
            open_source(DataConfig(**own), 0, group)
        return str(refused.value)

    n_open = len(list(Path("/dev/fd").iterdir()))
    messages = run_on_ranks(3, open_own)
    assert messages == [f"data.source {gone!r} cannot be read: No such file or directory."] * 3
    assert len(list(Path("/dev/fd").iterdir())) == n_open


@pytest.mark.variants(3)
@all_formats
def test_damaged_bytes_raise_only_input_errors(tmp_path, write):
    options = write(tmp_path, FEATURES, TARGETS)
    path, rng, n_refused = path_of(options), np.random.default_rng(5), 0
    content = path.read_bytes()
    for _ in range(60):
        damaged = bytearray(content)
        for end in (min(600, len(content)), len(content)):  # headers are at the beginning
            damaged[rng.integers(end)] ^= 1 << int(rng.integers(8))
        path.write_bytes(damaged)
        try:
            with opened(**options) as source:
                read_all(source)
        except InputError as error:
            assert "\n" not in str(error)
            n_refused += 1
    assert n_refused
