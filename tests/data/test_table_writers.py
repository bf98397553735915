"""Tables as pandas, polars, pyarrow and Spark write them. The targets are exact, so that a model must return them."""

import bz2
import csv
import datetime
import gzip
import lzma
import subprocess
import sys
from pathlib import Path

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from sample_files import open_on_ranks, read_all

from goco_mpi import InputError, LogisticRegression, Ridge
from goco_mpi.cli.main import main
from goco_mpi.data import readers
from goco_mpi.data.files import text_files
from goco_mpi.data.tables import arrays, csv_files, parquet_files
from goco_mpi.data.tables.pandas_types import as_printed

X = np.random.default_rng(0).normal(size=120).round(3)
K = np.arange(120) % 3
Y = X + 5 * (K == 1)
TIMES = [datetime.time(0), datetime.time(10, 20, 30), datetime.time(10, 20, 30, 500_000)]
TYPED = {
    "integers": pd.Categorical([10, 20, 30]),
    "gaps": pd.Categorical([10, 20, None]),
    "floats": pd.Categorical([0.5, 1.0, 2.25]),
    "booleans": pd.Categorical([True, False, None]),
    "days": pd.Categorical(pd.date_range("2024-01-01", periods=3)),
    "text": pd.array(["10", "20", "30"], "string"),
    "objects": np.array(["10", "20", "30"], object),
    "times": np.array(TIMES),
    "quarters": pd.PeriodIndex(["2024Q1", "2024Q2", None], freq="Q"),
    "months": pd.PeriodIndex(["2024-01", "2024-05", "2024-01"], freq="M"),
    "intervals": pd.interval_range(0, 3),
    "open intervals": pd.IntervalIndex.from_tuples([(0, 0.5), None, (1, np.inf)], closed="left"),
    "durations": pd.to_timedelta(["-90min", "50h 1500ms", "-90min"]),
    "whole days": pd.to_timedelta(["1 days", None, "1 days"]),
}


@pytest.fixture(autouse=True)
def goco(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)

    def call(command):
        capsys.readouterr()
        assert main(command.split()) == 0, capsys.readouterr().err
        return capsys.readouterr().out

    return call


@pytest.fixture
def small_blocks(monkeypatch):
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 150)
    monkeypatch.setattr(text_files, "WINDOW_BYTES", 40)
    monkeypatch.setattr(csv_files, "FIRST_BYTES", 200)


def frame_of(values):
    return pd.DataFrame({"c": values, "x": X, "y": Y})


def fit(source, target="y"):
    return Ridge(alpha=1e-9, out="fit").fit(source, target)


def check_predictions(goco, source, wanted=Y):
    np.testing.assert_allclose(np.array(goco(f"predict fit {source}").split()[1:], float), wanted, atol=1e-3)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "partitions"), [*((name, None) for name in TYPED), *((name, ["c"]) for name in list(TYPED)[:8])]
)
def test_parquet_files_keep_the_types_of_pandas(goco, name, partitions):
    frame = frame_of(TYPED[name][K])
    frame.to_parquet("t.parquet", partition_cols=partitions)
    frame.to_parquet("new.parquet")
    frame.to_csv("new.csv", index=False)
    model = fit("t.parquet")
    assert len(model.coef_) == len(Ridge().fit(frame[["c", "x"]], Y).coef_)
    for rows in frame, pa.table(frame), pq.read_table("new.parquet"):
        np.testing.assert_allclose(model.predict(rows), Y, atol=1e-3)
    if name != "months":  # the pipeline needs timestamps for dates
        np.testing.assert_allclose(model.to_sklearn().predict(frame), Y, atol=1e-3)
    check_predictions(goco, "new.csv")
    check_predictions(goco, "new.parquet")


@pytest.mark.filterwarnings("ignore:Period.*B")
@pytest.mark.parametrize(
    "unit", ["Y", "Q", "Q-MAR", "M", "2M", "W", "W-MON", "W-SAT", "B", "D", "h", "min", "s", "ms", "us", "ns"]
)
def test_periods_have_the_text_that_pandas_prints(unit):
    periods = pd.Series(pd.to_datetime(["1931-05-06 07:08:09.5", "2024-12-31 00:00:00.0"]).to_period(unit))
    assert as_printed(pa.array(periods)).to_pylist() == list(map(str, periods))


def test_periods_and_intervals_need_no_pandas():
    frame_of(TYPED["quarters"][K]).assign(d=TYPED["intervals"][K]).to_parquet("t.parquet")
    program = """
import sys
from goco_mpi.data.readers import keys_of_source, open_source
print(open_source(keys_of_source("t.parquet", "y"), 0).categories, "pandas" in sys.modules)
"""
    printed = subprocess.check_output([sys.executable, "-c", program], text=True)
    assert printed == "(('', '2024Q1', '2024Q2'), ('(0, 1]', '(1, 2]', '(2, 3]')) False\n"


def test_a_dictionary_of_pyarrow_stays_categorical(goco):
    pq.write_table(pa.table({"c": pa.array(K).dictionary_encode(), "x": X, "y": Y}), "t.parquet")
    fit("t.parquet")
    check_predictions(goco, "t.parquet")


def test_targets_and_named_numbers_stay_numbers():
    pd.DataFrame({"c": pd.Categorical(K), "q": TYPED["quarters"][K % 2], "y": pd.Categorical(K)}).to_parquet("t.pq")
    model = LogisticRegression().fit({"source": "t.pq", "numbers": ["c", "q"]}, "y")
    assert (model.classes_.tolist(), model.coef_.shape) == ([0, 1, 2], (3, 2))


@pytest.mark.parametrize("max_categories", [8, 100])
def test_times_match_in_every_unit(goco, max_categories):
    table = pa.table({"c": pa.array(np.arange(120, dtype=np.int32) % 12 * 250, pa.time32("ms")), "x": X, "y": Y})
    pq.write_table(table, "t.parquet")
    pl.read_parquet("t.parquet").write_csv("new.csv")
    model = fit({"source": "t.parquet", "max_categories": max_categories})
    np.testing.assert_allclose(model.predict(pl.read_parquet("t.parquet")), model.predict(table))
    check_predictions(goco, "new.csv", model.predict(table))


@pytest.mark.parametrize("first", [0, 110])
@pytest.mark.parametrize("is_dictionary", [False, True])
def test_bytes_are_left_out_or_named(first, is_dictionary, capsys):
    values = pa.array([b"a"] * first + [b"\xff\x00"] * (120 - first))
    table = pa.table({"c": values.dictionary_encode() if is_dictionary else values, "x": X, "y": [*2 * X[:-1], None]})
    pq.write_table(table, "t.parquet", row_group_size=50)
    assert fit("t.parquet").coef_ == pytest.approx([2])
    assert "not used as features: 'c'" in capsys.readouterr().err
    with pytest.raises(InputError, match=r"column 'c'.*bytes.*data\.ignore"):
        open_on_ranks(2, source="t.parquet", target="y")
    with pytest.raises(ValueError, match="column 'c'"):
        Ridge().fit(table, X)
    with pytest.raises(ValueError, match="column 'c'"):
        Ridge().fit(frame_of("a"), X).predict(table)


def test_strings_that_are_not_utf8_stay_different(goco):
    values = pa.array([b"\xfe", b"\xff", b"a"]).view(pa.string()).take(K)
    pq.write_table(pa.table({"c": values, "x": X, "y": Y}), "t.parquet")
    fit("t.parquet")
    check_predictions(goco, "t.parquet")


def test_a_row_group_of_long_text_is_read_in_parts(monkeypatch):
    for module in arrays, parquet_files:
        monkeypatch.setattr(module, "MAX_TEXT_BYTES", 5000)
    monkeypatch.setattr(parquet_files, "FIRST_ROWS", 7)
    frame_of([str(k) + 100 * "a" for k in K]).to_parquet("t.parquet", use_dictionary=False)
    for source in open_on_ranks(3, source="t.parquet", target="y"):
        assert len(source.blocks) > 2
        np.testing.assert_array_equal(read_all(source)[0], np.column_stack([X, np.eye(3)[K]]))


@pytest.mark.parametrize("kind", [pa.binary(), pa.large_binary(), pa.binary(16)])
def test_bytes_serve_as_groups(kind):
    values = pa.array([16 * b"\xff", 16 * b"a", None], kind).take(K)
    pq.write_table(pa.table({"c": values, "x": X, "y": Y}), "t.parquet", row_group_size=59)
    (source,) = open_on_ranks(1, source="t.parquet", target="y", groups="c")
    np.testing.assert_array_equal(pd.factorize(source.values("fold_keys", 0, 120))[0], K)


@pytest.mark.parametrize("unit", "YQMWDh")
def test_periods_serve_as_time(unit):
    frame_of(pd.period_range("2023-12-30", periods=3, freq=unit)[K]).to_parquet("t.parquet")
    (source,) = open_on_ranks(1, source="t.parquet", target="y", time="c")
    np.testing.assert_array_equal(np.unique(source.values("fold_keys", 0, 120), return_inverse=True)[1], K)


OF_SPARK = {
    '27" monitor, black': r'"27\" monitor, black"',
    '27"': r'"27\""',
    '27", black': r'"27\", black"',
    '{"a":"b\\"","c":""}': r'"{\"a\":\"b\\\"\",\"c\":\"\"}"',
    '"a"\nb': '"\\"a\\"\nb"',
    "a,\\": r'"a,\\"',
    r"\\host\a": r"\\host\a",
}


@pytest.mark.medium
@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("word", list(OF_SPARK)[:5])
@pytest.mark.parametrize("rows", [range(0, 120, 2), [60], [119]], ids=["many", "middle", "last"])
@pytest.mark.parametrize(("n_rows", "pack"), [(120, bytes), (120, gzip.compress), (60, bytes)])
def test_the_escapes_of_spark_are_found_anywhere(goco, word, rows, n_rows, pack):
    words = [word if row in rows else list(OF_SPARK)[5 + (row % 3 > 0)] for row in range(120)]
    targets = X + [len(one) for one in words]
    lines = [f"{x},{OF_SPARK[one]},{y}\n" for x, one, y in zip(X, words, targets, strict=True)]
    Path("t").mkdir()
    for start in range(0, 120, n_rows):
        Path(f"t/part-{start}.csv").write_bytes(pack("".join(["x,c,y\n", *lines[start : start + n_rows]]).encode()))
    for source in open_on_ranks(3, source="t", target="y"):
        assert source.categories == (tuple(sorted(set(words))),)
        np.testing.assert_array_equal(read_all(source)[0], np.column_stack([X, pd.get_dummies(words)]))
    fit("t")
    frame_of(words).to_csv("new.csv", index=False)
    check_predictions(goco, "t", targets)
    check_predictions(goco, "new.csv", targets)


@pytest.mark.usefixtures("small_blocks")
def test_new_rows_may_have_the_first_escape(goco):
    fit(pd.DataFrame({"c": np.where(K == 1, '27"', "a")}), 5.0 * (K == 1))
    Path("new.csv").write_text("x,c\n" + 200 * "1,a\n" + '1,"27\\""\n1,a\n')
    check_predictions(goco, "new.csv", [*[0] * 200, 5, 0])


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize(
    "cells", [r'"C:\dir\",a', r'"C:\","D:\"', r'"C:\dir\",27"', r'"C:\",","', r"5\" nail,a", r'"a\""b",a', r'"\\a,b",a']
)
def test_ordinary_backslashes_stay(cells, capsys):
    Path("t.csv").write_text("c,d,y\n" + "".join(f"{cells},{y}\n" for y in Y))
    (source,) = open_on_ranks(1, source="t.csv", target="y")
    assert (source.n_samples, source.categories) == (120, tuple(zip(*csv.reader([cells]), strict=True)))
    assert "backslash" not in capsys.readouterr().err


@pytest.mark.usefixtures("small_blocks")
def test_contradicting_backslashes_name_the_key(capsys):
    Path("t.csv").write_text('c,y\n"5\\" nail",1\n' + 200 * "a,2\n" + '"a\\b",3\n')
    assert open_on_ranks(2, source="t.csv", target="y")[1].categories == (('5\\ nail"', "a", "a\\b"),)
    assert "data.backslashes" in capsys.readouterr().err
    assert open_on_ranks(1, source="t.csv", target="y", backslashes=True)[0].categories == (('5" nail', "a", "a\\b"),)


@pytest.mark.parametrize("header", [False, True])
@pytest.mark.parametrize("suffix", [".csv.gz", ".csv.bz2", ".xz", ".csv.zst"])
def test_empty_compressed_parts_are_skipped(goco, suffix, header):
    packers = {"gz": gzip.compress, "bz2": bz2.compress, "xz": lzma.compress}
    pack = packers.get(suffix.rpartition(".")[2], lambda text: pa.compress(text, "zstd", asbytes=True))
    text = frame_of(np.array([*"abc"])[K]).to_csv(index=False, header=header).encode()
    Path("t").mkdir()
    for number, part in enumerate([b"", b"\n", text, b"", text, b""]):
        Path(f"t/part-{number}{suffix}").write_bytes(pack(part))
    fit("t", "y" if header else "column_3")
    check_predictions(goco, "t", np.tile(Y, 2))


@pytest.mark.parametrize(
    ("title", "first", "n_rows"),
    [("", "a,,", 1), ("", "new,,\nb,,", 2), ("", "Sales\na,,", 1), ("Sales,,,\n", "Sales,,\na,,", 1)],
)
def test_first_new_rows_with_gaps_are_no_titles(goco, title, first, n_rows):
    Path("t.csv").write_text(title + "".join(f"{'abc'[k]},u,{x},{y}\n" for k, x, y in zip(K, X, Y, strict=True)))
    fit({"source": "t.csv", "header": False}, "column_4")
    Path("new.csv").write_text(f"{first}\nb,u,1.0\nc,u,2\n")
    assert len(goco("predict fit new.csv").split()[1:]) == n_rows + 2
