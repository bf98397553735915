"""All rows decide how a column is read, and new rows are read by the rules of the model."""

import datetime
import io
import tomllib
from pathlib import Path

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from sample_files import open_on_ranks, read_all
from test_table_commands import goco  # noqa: F401

from goco_mpi import InputError, LinearRegression, LogisticRegression, Ridge
from goco_mpi.data import readers
from goco_mpi.data.files import block_files, text_files
from goco_mpi.data.readers import tables
from goco_mpi.data.tables import csv_files, evidence

pytestmark = pytest.mark.usefixtures("goco")


@pytest.fixture(autouse=True)
def small_samples(monkeypatch):
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 500)
    monkeypatch.setattr(csv_files, "FIRST_BYTES", 100)
    monkeypatch.setattr(evidence, "MAX_WORDS", 64)


def read(cells, n_ranks=2, **keys):
    """Return the first column of a CSV file, and its first feature."""
    pd.DataFrame({"a": cells, "target": 1}).to_csv("t.csv", index=False, sep=keys.get("separator", ","))
    source = open_on_ranks(n_ranks, source="t.csv", **keys)[-1]
    return source.encoding.columns[0], read_all(source)[0][:, 0]


def days(*dates):
    return [(np.datetime64(date, "ms") - np.datetime64(0, "ms")) / np.timedelta64(1, "D") for date in dates]


def predicted(goco, text, options="", code=0):  # noqa: F811
    Path("new.csv").write_text(text)
    return [round(float(line), 6) for line in goco(f"predict run new.csv {options}", code).split()[1:]]


def fit(text, target="y", **keys):
    Path("t.csv").write_text(text)
    return LinearRegression(out="run").fit({"source": "t.csv", **keys}, target)


EARLY = [f"{day:02}/{month:02}/2024" for day in range(1, 13) for month in range(1, 13)]
ONE_ROW_DECIDES = {
    "day first": ([*EARLY, "13/01/2024"], "date", days("2024-01-13")[0]),
    "month first": ([*EARLY, "01/13/2024"], "date", days("2024-01-13")[0]),
    "decimal comma": ([f"1,{n}" for n in range(100, 400)] + ["2,5"], "number", 2.5),
    "thousands": ([f"1,{n}" for n in range(100, 400)] + ["1,000,000"], "number", 1e6),
    "code": ([*map(str, range(10000, 10300)), "01067"], "category", 1.0),
    "long code": ([str(10**19 + n % 3) for n in range(1, 31)], "category", 1.0),
    "no code": ([f"{n:05}" for n in range(100, 400)] + ["7"], "number", 7.0),
    "value": ([""] * 300 + ["2024-03-14"], "date", days("2024-03-14")[0]),
}


@pytest.mark.parametrize("name", ONE_ROW_DECIDES)
def test_one_row_decides_wherever_it_stands(name):
    cells, kind, value = ONE_ROW_DECIDES[name]
    (last, at_end), (first, at_start) = read(cells), read(cells[::-1], 3)
    assert (last.kind, first.kind, at_end[-1]) == (kind, kind, value)
    np.testing.assert_allclose(at_end, at_start[::-1], rtol=1e-14)


@pytest.mark.parametrize(
    ("cell", "date"),
    [
        ("03/14/2024 10:00:00.500", "2024-03-14T10:00:00.500"),
        ("14.03.2024 10:00:00+01:00", "2024-03-14T09:00"),
        ("03/14/2024 10:00:00.5000000", "2024-03-14T10:00:00.500"),
        ("14MAR2024", "2024-03-14"),
        ("14MAR2024:10:30:00", "2024-03-14T10:30"),
        ("2024-03", "2024-03-01"),
        ("Mar 2024", "2024-03-01"),
    ],
)
def test_further_forms_of_dates_are_recognised(cell, date):
    assert read([cell] * 3)[1].tolist() == pytest.approx(days(date) * 3, abs=1e-9)


def test_seasons_are_not_months():
    assert read(["2009-10", "2010-11", "2011-12"])[0].kind == "category"


def test_years_of_two_digits_need_their_century(capsys):
    cells = ["16/07/55", "29/02/00", "31/12/75"]
    with pytest.raises(InputError, match=r"'16/07/55' as 2055-07-16, .*\. Set data\.first_year"):
        read(cells)
    read(cells[:1] * 2)
    assert "2055-07-16" in capsys.readouterr().err
    wanted = days("1955-07-16", "2000-02-29", "1975-12-31")
    assert read(cells, first_year=1925)[1].tolist() == wanted
    model = fit("a,y\n" + "".join(map("{},{}\n".format, cells, wanted, strict=False)), first_year=1925)
    np.testing.assert_allclose(model.to_sklearn().predict(pd.DataFrame({"a": cells})), wanted)


def test_typed_values_match_marks_in_every_entrance():
    end, last = datetime.datetime(2024, 1, 1), datetime.datetime.max
    table = pa.table(
        {
            "end": pa.array([end, last, end + datetime.timedelta(2), end], pa.timestamp("us")),
            "size": pa.array([1, 3, -999.9, 2], pa.float32()),
            "code": [1.0, 2.0, 1.0, -999.0],
            "y": [0.0, 1.0, 2.0, -999.9],
        }
    )
    pq.write_table(table, "t.parquet", use_deprecated_int96_timestamps=True, store_schema=False)
    keys = {"source": "t.parquet", "categories": ["code"], "missing": {"*": ["-999.9", "-999"], "end": ["9999-12-31"]}}
    model = Ridge().fit(keys, "y")
    assert [(one.mean, one.words) for one in model.encoding_.columns] == [
        (pytest.approx(19723 + 2 / 3), ()),
        (2.0, ()),
        (0.0, ("", "1", "2")),
    ]
    clean = pd.DataFrame({"end": [end, None], "size": [1.0, 3.0], "code": [1, 2]})
    for one in (model, model.to_sklearn()):
        np.testing.assert_allclose(one.predict(table.to_pandas())[:2], model.predict(clean))
        assert one.predict(table.to_pandas()).mean() == pytest.approx(-996.9 / 4)


def test_a_long_mark_takes_no_neighbouring_number():
    assert read([10**9, 999_999_999, 0], missing=("999999999",))[1].tolist() == [1e9, 5e8, 0]


def test_a_list_of_marks_takes_no_class_unnoticed(goco):  # noqa: F811
    pd.DataFrame({"the age": [0, 30, 40, 50] * 9, "y": [0, 1, 2] * 12}).to_csv("t.csv", index=False)
    goco('init t.csv --set data.missing=["0"]')
    assert "data.missing makes the target '0' a missing value" in goco.said
    Path("e.toml").write_text(text := goco('init t.csv --set data.missing={"*"=["0"]}'))
    assert tomllib.loads(text)["data"]["missing"] == {"*": ["0"]}
    assert "2 features, labels 0, 1, 2" in text
    goco("run e.toml")
    with pytest.raises(InputError, match=r"data\.missing = 'age'.* no such column"):
        read([1, 2], missing={"age": ("0",)})


def test_na_is_a_category_by_type_or_by_key(capsys):
    cells = ["NA", "EU", ""]
    assert read(cells)[0].words == ("", "EU")
    assert "'', 'NA', which are all read as missing values" in capsys.readouterr().err
    assert read(cells, missing={"a": ()})[0].words == ("", "EU", "NA")
    frame = pd.DataFrame({"a": ["NA", "EU", None] * 3})
    model = LinearRegression().fit(frame, [1, 2, 3] * 3)
    for one in (model, model.to_sklearn()):
        np.testing.assert_allclose(one.predict(pd.DataFrame({"a": ["NA", None, "null"]})), [1, 3, 3])


@pytest.mark.parametrize("labels", [["042", "0042", "250"], [str(2**53 + n) for n in range(3)]], ids=["zeros", "long"])
def test_labels_are_neither_merged_nor_rounded(labels):
    pd.DataFrame({"x": np.repeat([0.0, 1.0, 2.0], 150), "y": np.repeat(labels, 150)}).to_csv("t.csv", index=False)
    assert LogisticRegression().fit("t.csv", "y").predict(pd.DataFrame({"x": [0.0, 1.0, 2.0]})).tolist() == labels


def test_hashed_codes_get_their_zeros_back_or_are_refused():
    text = "a,y\n" + "".join(f"{n:04},{n % 7}\n" for n in range(900, 1100))
    model = fit(text, max_categories=50)
    for one in (model, model.to_sklearn()):
        np.testing.assert_allclose(one.predict(pd.read_csv("t.csv")), model.predict(pd.read_csv("t.csv", dtype=str)))
    Path("t.csv").write_text(text + "".join(f"{n:06},0\n" for n in range(100)))
    with pytest.raises(ValueError, match="'a' must hold its codes as text"):
        Ridge().fit({"source": "t.csv", "max_categories": 50}, "y").predict(pd.read_csv("t.csv"))


@pytest.mark.medium
def test_identifiers_follow_from_all_rows(goco, monkeypatch):  # noqa: F811
    monkeypatch.setattr(block_files, "UNSAMPLED_BYTES", 0)
    monkeypatch.setattr(evidence, "MAX_WORDS", 1024)
    rows = np.arange(1500)
    frame = pd.DataFrame({"sku": [f"p{n % 750}" for n in rows], "shop_id": rows % 750, "serial": 30 * rows + 7})
    frame.assign(ticket=[f"t{max(n, 20)}" for n in rows], y=rows / 7).to_csv("t.csv", index=False)
    assert tomllib.loads(goco("init t.csv"))["data"]["ignore"] == ["ticket"]
    assert Ridge().fit("t.csv", "y").feature_names_in_.tolist() == ["sku", "shop_id", "serial"]
    monkeypatch.setattr(tables, "EXAMINED_BYTES", 0)
    assert "sku" not in tomllib.loads(goco("init t.csv"))["data"].get("ignore", ())


def test_parts_of_other_types_give_one_kind():
    Path("parts").mkdir()
    for number, values in enumerate([pa.array([np.nan]), pa.array(["1.5", "?"]), pa.array([2, 4])]):
        pq.write_table(pa.table({"a": values, "target": np.ones(len(values))}), f"parts/{number}.parquet")
    for source in open_on_ranks(3, source="parts"):
        assert read_all(source)[0][:, 0].tolist() == [2.5, 1.5, 2.5, 2, 4]


@pytest.mark.parametrize("library", [pd.DataFrame, pl.DataFrame, pa.table], ids=["pandas", "polars", "arrow"])
def test_a_gap_among_only_numbers_gets_the_mean(library):
    frame = library({"a": [1.0, np.nan, 2.0, 6.0], "b": [1, 0, 0, 3]})
    model = LinearRegression().fit(frame, [1, 5, 2, 6])
    assert model.encoding_.columns[0].mean == 3
    np.testing.assert_allclose(model.predict(frame), [1, 5, 2, 6])
    model.fit(library({"a": [1.0, 3.0, 2.0, 6.0], "b": [True, False, False, True]}), [1, 3, 2, 6])
    with pytest.warns(UserWarning, match="1 in 'a', 1 in 'b'"):
        np.testing.assert_allclose(model.predict(library({"a": [None, 4.0], "b": [1, None]})), [3, 4])


def test_a_frame_keeps_the_encoding_that_it_needs():
    for columns in ({"a": ["1,5", "2,5"]}, {"a": ["TRUE", "FALSE"]}, {"a": [1.0, 2.0], "b": [np.nan] * 2}):
        frame = pd.DataFrame(columns)
        np.testing.assert_allclose(LinearRegression().fit(frame, [3, 4]).predict(frame), [3, 4])


def test_repeated_names_and_header_lines_name_their_cause():
    assert fit("a,n,n,y\n1,0,0,2\n2,0,0,4\n", ignore=["n"]).predict(
        pd.DataFrame([[3, 0, 0]], columns=list("ann"))
    ) == pytest.approx(6)
    with pytest.raises(InputError, match="Several are called 'n'"):
        Ridge().fit("t.csv", "y")
    Path("t.csv").write_text("kind,y\n" + "a,no\nb,yes\n" * 100 + "\ufeffkind,y\na,no\n")
    with pytest.raises(InputError, match="repeats the names of its columns in row 200 "):
        LogisticRegression().fit("t.csv", "y")


def test_init_says_that_a_name_chose_the_target(goco):  # noqa: F811
    pd.DataFrame({"class": [1, 2, 3] * 9, "fare": np.arange(27) / 2, "survived": [0, 1, 1] * 9}).to_csv(
        "t.csv", index=False
    )
    goco("init t.csv")
    assert "'class' is taken as the target because of its name, not the last column, 'survived'" in goco.said


def test_new_rows_are_never_a_thousand_times_off(goco):  # noqa: F811
    model = fit("kg;cost;y\n1,5;1.200;1.201,5\n2;2.500;2.502\n7;900;907\n")
    assert predicted(goco, "kg;cost\n2;1.300\n") == [1302]
    assert predicted(goco, "kg,cost\n2.5,1.300\n") == [3.8]
    assert predicted(goco, "kg,cost\n2,1.300\n", "--set data.decimal=.") == [3.3]
    for text in ("kg;cost\n2.125;5\n", "kg,cost\n2,1.300\n"):
        predicted(goco, text, code=2)
        assert "Set data.decimal" in goco.said
    assert model.predict(pd.DataFrame({"kg": ["2,5"], "cost": [1.0]})) == pytest.approx(3.5)
    with pytest.raises(ValueError, match=r"'kg' has '2\.125' in row 0"):
        model.predict(pd.DataFrame({"kg": ["2.125"], "cost": [1.0]}))


def test_each_new_row_gets_one_prediction(goco):  # noqa: F811
    fit("2,1\n4,2\n12,6\n", "column_1", header=False)
    assert predicted(goco, "\n1\n\n4\r\n\r\n") == [6, 2, 6, 8, 6]
    assert predicted(goco, "0,1\n0,2\n") == [2, 4]


def test_a_model_of_arrays_loses_no_empty_line(goco):  # noqa: F811
    LinearRegression(out="run").fit([[1.0], [2.0]], [2.0, 4.0])
    predicted(goco, "x\n1\n\n3\n", code=2)
    assert "missing value in row 1 " in goco.said


def test_new_rows_inherit_the_keys_that_fit_them(goco):  # noqa: F811
    Path("t.csv").write_bytes("1 2 3\nгород x y\nТверь 1 2\nПсков 1 4\nПсков 2 5\n".encode("cp1251"))  # noqa: RUF001
    LinearRegression(out="run").fit(
        {"source": "t.csv", "encoding": "cp1251", "separator": "space", "skip_rows": 1}, "y"
    )
    assert np.loadtxt(io.StringIO(goco("predict run t.csv")), skiprows=1).round(6).tolist() == [2, 4, 5]
    Path("new.csv").write_bytes("x,город\n3,Псков\n".encode("cp1251"))
    assert float(goco("predict run new.csv").split()[1]) == pytest.approx(6)


@pytest.mark.parametrize("name", ["plain", '"a,b"'])
@pytest.mark.parametrize("n_padded", [1, 300])
def test_short_code_in_a_late_row_is_not_merged(name, n_padded):
    rows = [f"{name},{n % 5},{n % 9},{n % 9}\n" for n in range(900)] + [f"{name},1,07,50\n"] * n_padded
    model = fit("name,size,code,y\n" + "".join(rows))
    assert {"code=07", "code=7", "size"} <= set(model.encoding_.feature_names())
