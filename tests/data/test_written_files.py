"""Parquet, HDF5 and svmlight files as their writers leave them."""

import bz2
import datetime
import decimal
from pathlib import Path

import h5py
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from sample_files import open_on_ranks, read_all

from goco_mpi.data import readers
from goco_mpi.errors import InputError


@pytest.fixture(autouse=True)
def read_by_all(monkeypatch):
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)


def features_of(path, **keys):
    first, second = open_on_ranks(2, source=str(path), **keys)
    with first, second:
        names = second.encoding.feature_names() if second.feature_names else range(second.n_features)
        return dict(zip(names, read_all(second)[0].T.tolist(), strict=True))


@pytest.mark.parametrize("name", [None, "customer", "__null_dask_index__"])
def test_the_index_of_pandas_is_no_feature(tmp_path, name):
    pd.DataFrame({"a": [1, 2, 3], "target": 0}, pd.Index([9, 2, 4], name=name)).to_parquet(tmp_path / "x.parquet")
    assert features_of(tmp_path / "x.parquet") == {"a": [1, 2, 3]}


def test_types_of_polars_become_features(tmp_path):
    columns = {
        "price": [decimal.Decimal("0.30"), decimal.Decimal("2.25")],
        "day": [datetime.date(1970, 1, 3), None],
        "time": [datetime.datetime(1970, 1, 1, 6, tzinfo=datetime.UTC)] * 2,
        "stay": [datetime.timedelta(hours=12)] * 2,
        "new": [True, False],
        "side": pl.Series(["b", None], dtype=pl.Enum(["unused", "b"])),
        "zip": ["01", "01"],
    }
    pl.DataFrame(columns | {"target": [0, 1]}).write_parquet(tmp_path / "x.parquet")
    assert features_of(tmp_path / "x.parquet") == {
        **{"price": [0.3, 2.25], "day": [2, 2], "time": [0.25] * 2, "stay": [0.5] * 2, "new": [1, 0]},
        **{"day is missing": [0, 1], "side is missing": [0, 1], "side=b": [1, 0], "zip=01": [1, 1]},
    }


def test_partitions_of_spark_with_unequal_types_are_one_table(tmp_path):
    parts = {
        "year=2023/city=A%2FB": {"a": pa.array([1], pa.int8()), "b": [None], "target": [0]},
        "year=2024/city=__HIVE_DEFAULT_PARTITION__": {"target": [1.0], "b": ["x"], "a": [2.5]},
        "_temporary/0": {"a": [9], "b": ["y"], "target": [9]},
    }
    for name, columns in parts.items():
        (tmp_path / name).mkdir(parents=True)
        pq.write_table(pa.table(columns), tmp_path / name / "part-0.snappy.parquet")
    (tmp_path / "_SUCCESS").touch()
    expected = {"a": [1, 2.5], "year": [2023, 2024], "b is missing": [1, 0], "b=x": [0, 1]}
    for source in (tmp_path, tmp_path / "**/*.parquet"):
        assert features_of(source) == expected | {"city is missing": [0, 1], "city=A/B": [1, 0]}


def test_no_file_of_a_directory_stays_open(tmp_path):
    for number in range(30):
        pq.write_table(pa.table({"a": [number], "target": [0]}), tmp_path / f"{number:02}.parquet")
    n_open = len(list(Path("/dev/fd").iterdir()))
    with open_on_ranks(3, source=str(tmp_path))[1] as source:
        assert read_all(source)[0].ravel().tolist() == list(range(30))
        assert len(list(Path("/dev/fd").iterdir())) < n_open + 5


@pytest.mark.parametrize("name", ["features", "linked", "soft", "group/features"])
def test_hdf5_reaches_other_files_and_notices_missing_ones(tmp_path, name):
    with h5py.File(tmp_path / "part.h5", "w") as file:
        file.create_dataset("features", data=[[1.0], [2.0]], chunks=(1, 1))
    layout = h5py.VirtualLayout((2, 1), float)
    layout[:] = h5py.VirtualSource("part.h5", "features", (2, 1))
    with h5py.File(tmp_path / "all.h5", "w") as file:
        file.create_virtual_dataset("features", layout)
        file["linked"], file["group"] = h5py.ExternalLink("part.h5", "features"), h5py.ExternalLink("part.h5", "/")
        file["soft"], file["targets"] = h5py.SoftLink("/linked"), [0, 1]
    assert features_of(tmp_path / f"all.h5:{name}") == {0: [1, 2]}
    (tmp_path / "part.h5").unlink()
    with pytest.raises(InputError, match=r"cannot be read|no such dataset"):
        features_of(tmp_path / f"all.h5:{name}")


def test_compressed_svmlight_parts_have_one_numbering(tmp_path):
    for number, text in enumerate([b"1 2:5\n", b"-1 0:7\n"]):
        (tmp_path / f"day_{number}.bz2").write_bytes(bz2.compress(text))
    assert features_of(tmp_path) == {0: [0, 7], 1: [0, 0], 2: [5, 0]}
    (tmp_path / "day_2").write_text("1 1:1\n1 2000000000:1\n")
    with pytest.raises(InputError, match=r"day_2' must have feature numbers of at most .* in row 1 "):
        features_of(tmp_path)


def test_the_encoding_has_the_same_bits_on_any_ranks(tmp_path):
    rng = np.random.default_rng(0)
    columns = {
        "a": rng.lognormal(0, 9, 200),
        "few": rng.choice(list("abc"), 200),
        "many": [f"w{n // 9}" for n in range(200)],
    }
    pq.write_table(pa.table(columns | {"target": np.ones(200)}), tmp_path / "x.parquet", row_group_size=20)
    (found,) = {one.encoding for n in (1, 4) for one in open_on_ranks(n, source=str(tmp_path), max_categories=16)}
    assert found.columns[0].mean == pytest.approx(columns["a"].mean(), rel=1e-14)
    assert (found.columns[1].words, found.columns[2].n_hashes) == (("a", "b", "c"), 16)
