"""A recognised fault of a table is mended or refused. A key overrules that, and healthy tables are unharmed."""

import datetime
import json
import zipfile
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from goco_mpi import InputError, LinearRegression
from goco_mpi.cli.main import main
from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.config.reading import read_config
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.files import block_files, text_files
from goco_mpi.data.first_look import look_at
from goco_mpi.data.readers import open_source
from goco_mpi.data.tables import csv_files
from goco_mpi.upgrade.tables import with_reader_options

pytestmark = pytest.mark.variants("all")

N_ROWS = 600
ROWS = np.arange(N_ROWS)
NOISE = np.random.default_rng(0).normal(size=(2, N_ROWS)).round(3)
OF_0_6_0 = tuple(map(ReaderOption, with_reader_options({"data": {"table_rules": 7}})["data"]["reader_options"]))


@pytest.fixture(autouse=True)
def small_blocks(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 1 << 12)
    monkeypatch.setattr(csv_files, "FIRST_BYTES", 1 << 10)


def write(path="t.csv", **columns):
    frame = pd.DataFrame({**columns, "load": NOISE[0]})
    frame = frame if "y" in columns else frame.assign(y=NOISE[1])
    frame.to_parquet(path) if path.endswith("parquet") else frame.to_csv(path, index=False)
    return path


def look(source, **keys):
    return look_at(DataConfig(source=source, target="y", **keys))


def read(source, **keys):
    """Return the first feature, the targets, and the first column."""
    with open_source(DataConfig(source=source, target="y", **keys), 0) as found:
        return found.features(0, found.n_samples)[:, 0], found.targets(0, found.n_samples), found.encoding.columns[0]


# --- row numbers and codes ---


@pytest.mark.parametrize("path", ["t.csv", "t.parquet"])
@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("X", ROWS + 1),
        ("No", ROWS + 1),
        ("Obs", ROWS[::-1]),
        ("record", 70001 + ROWS),
        ("V1", np.random.default_rng(1).permutation(2 * N_ROWS)[:N_ROWS]),
        ("policy_no", 100_000 + 1499 * ROWS),
    ],
)
def test_row_numbers_are_left_out(path, name, values):
    write(path, **{name: values})
    assert look(path).config.ignore == (name,)
    for keys in ({"numbers": (name,)}, {"ignore": ()}, {"time": name}, {"bins": (name,)}, {"reader_options": OF_0_6_0}):
        assert look(path, **keys).config.ignore == ()


def test_a_sample_of_blocks_shows_row_numbers(monkeypatch):
    monkeypatch.setattr(block_files, "UNSAMPLED_BYTES", 0)
    rows = np.arange(30_000)
    pd.DataFrame({"X": rows, "load": rows % 7, "y": rows % 5}).to_csv("t.csv", index=False)
    found = look("t.csv")
    assert found.left_out > 0.8 and found.config.ignore == ("X",)


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("anno", 1500 + ROWS),
        ("DayOfStudy", ROWS + 1),
        ("t", ROWS),
        ("score", ROWS),
        ("week_no", ROWS + 1),
        ("V5", ROWS + 1),
        ("price", 200 + np.random.default_rng(1).permutation(800)[:N_ROWS]),
        ("population", 50_000 + 37 * ROWS),
        ("children", ROWS % 6),
        ("lines_of_code", ROWS % 90),
        ("valid_id", ROWS % 2),
        ("index", ROWS % 50),
        ("reaction_id", ROWS % 50 / 4),
    ],
)
def test_quantities_stay_numbers(name, values):
    found = look(write(**{name: values}))
    assert (found.encoding.columns[0].name, found.encoding.columns[0].kind) == (name, "number")


@pytest.mark.parametrize("path", ["t.csv", "t.parquet"])
@pytest.mark.parametrize(("name", "n_codes"), [("store_id", 40), ("ZipCode", 200)])
def test_codes_get_one_effect_each(path, name, n_codes):
    codes, effects = 100 + ROWS % n_codes, NOISE[1][ROWS % n_codes]
    write(path, **{name: codes}, y=effects)
    model = LinearRegression().fit(path, "y")
    np.testing.assert_allclose(model.predict(pd.DataFrame({name: codes, "load": NOISE[0]})), effects, atol=1e-3)
    assert read(path, numbers=(name,))[2].kind == read(path, reader_options=OF_0_6_0)[2].kind == "number"


@pytest.mark.parametrize("names", [("Crime", "Wealth"), ("V1", "V2")])
def test_ranks_stay_features_with_a_notice(names, capsys):
    write(**{name: 1 + np.random.default_rng(seed).permutation(N_ROWS) for seed, name in enumerate(names)})
    assert main(["init", "t.csv", "--target=y"]) == 0
    assert "is used as a feature" in capsys.readouterr().err
    assert look("t.csv").config.ignore == ()


def test_codes_in_a_pair_are_categories():
    write(store_id=ROWS % 40, shift=np.where(ROWS % 3, "a", "b"))
    assert look("t.csv", pairs=(("store_id", "shift"),)).encoding.columns[0].kind == "category"
    assert look("t.csv", bins=("store_id",)).encoding.columns[0].kind == "number"


# --- totals ---


@pytest.mark.parametrize("path", ["t.csv", "t.csv.gz"])
@pytest.mark.parametrize("n_rows", [12, 3000])
@pytest.mark.parametrize("labels", [["Total"], ["Grand Total:"], [""], ["All shops"], ["Sum", "Average"]], ids=str)
def test_rows_of_totals_are_left_out(path, n_rows, labels):
    rows = np.arange(n_rows)
    frame = pd.DataFrame({"size": 1 + rows % 7, "y": 2.5 + rows % 5})
    below = [(frame.mean() if label == "Average" else frame.sum()).to_dict() | {"shop": label} for label in labels]
    whole = pd.concat([frame.assign(shop="a"), pd.DataFrame(below)])
    whole[["shop", "size", "y"]].to_csv(path, index=False)
    np.testing.assert_array_equal(read(path)[1], frame.y)
    for keys in ({"skip_totals": False}, {"reader_options": OF_0_6_0}):
        np.testing.assert_array_equal(read(path, **keys)[1], whole.y)


def test_a_usual_category_is_no_total():
    assert len(read(write(brand=np.where(ROWS % 3 == 2, "Total", "Shell")))[1]) == N_ROWS


@pytest.mark.parametrize("most_bytes", [0, 1 << 20])
@pytest.mark.parametrize("n_rows", [5, 3000])
@pytest.mark.parametrize(
    ("last", "n_totals"),
    [("Total,Paris,3,4.5", 0), ("average,Paris,1,6.5", 0), ("c,Paris,9000,9000", 0), ("Total,,3,4.5", 1), (None, 1)],
)
def test_totals_need_more_than_a_label_or_large_numbers(monkeypatch, most_bytes, n_rows, last, n_totals):
    monkeypatch.setattr(csv_files, "MAX_SUMMED_BYTES", most_bytes)
    rows = np.arange(n_rows)
    frame = pd.DataFrame({"firm": "a", "city": "Rome", "size": 1 + rows % 7, "y": 2.5 + rows % 5})
    last = last or f"Total,all,{frame['size'].sum()},{frame.y.sum()}"
    Path("t.csv").write_text(f"{frame.to_csv(index=False)}{last}\n")
    assert len(read("t.csv")[1]) == n_rows + 1 - n_totals


def test_the_notice_counts_the_totals_of_all_files(capsys):
    for part in range(3):
        Path(f"p{part}.csv").write_text("shop,size,y\na,1,2.5\nb,2,3\na,4,1\nTotal,7,6.5\n")
    assert main(["init", "p*.csv", "--target=y"]) == 0
    assert "totals below the table: 3 rows" in capsys.readouterr().err


@pytest.mark.medium
def test_score_and_predict_leave_out_totals(capsys):
    write(day=DAYS, y=2 * NOISE[0] + 9)
    total = NOISE[0].sum()
    Path("t.csv").write_text(Path("t.csv").read_text() + f"Total,{2 * total + 9 * N_ROWS},{total}\n")
    Path("e.toml").write_text("[data]\nsource = 't.csv'\ntarget = 'y'")
    assert main(["run", "e.toml", "--out=run"]) == 0
    assert "left out as totals" in capsys.readouterr().err
    assert main(["score", "run", "t.csv", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["model"]["r2"] > 0.999
    assert main(["predict", "run", "t.csv", "--out=p.csv", "--set=data.skip_totals=true"]) == 0
    assert len(pd.read_csv("p.csv")) == N_ROWS and "left out as totals" in capsys.readouterr().err
    assert main(["predict", "run", "t.csv", "--out=q.csv"]) == 2
    assert "set data.skip_totals = true" in capsys.readouterr().err


# --- tables with versions ---


def delta_table(*commits):
    Path("table/_delta_log").mkdir(parents=True)
    write("table/a.parquet"), write("table/b.parquet")
    for number, actions in enumerate(commits):
        Path(f"table/_delta_log/{number:020}.json").write_text("\n".join(map(json.dumps, actions)))


FIRST, SECOND = ({"path": name} for name in ("a.parquet", "b.parquet"))


@pytest.mark.parametrize("source", ["table", "table/*.parquet"])
@pytest.mark.parametrize(
    "later",
    [
        [{"remove": FIRST}, {"add": SECOND}],
        [{"add": SECOND}, {"add": FIRST | {"deletionVector": {"cardinality": 3}}}, {"remove": FIRST}],
        [],
    ],
)
def test_delta_table_with_deleted_rows_is_refused(source, later):
    delta_table([{"add": FIRST}], later)
    with pytest.raises(InputError, match=r"Delta table .* data\.all_versions = true"):
        read(source)
    assert len(read(source, all_versions=True)[1]) == len(read(source, reader_options=OF_0_6_0)[1]) == 2 * N_ROWS


def test_delta_table_that_only_grew_is_read():
    delta_table([{"add": FIRST}], [{"add": SECOND}])
    assert len(read("table")[1]) == 2 * N_ROWS


@pytest.mark.parametrize("source", ["table", "table/data"])
def test_iceberg_table_is_refused(source):
    Path("table/data").mkdir(parents=True), Path("table/metadata").mkdir()
    Path("table/metadata/v2.metadata.json").write_text("{}")
    write("table/data/a.parquet")
    with pytest.raises(InputError, match="Iceberg table"):
        read(source)


def test_other_metadata_are_no_iceberg_table():
    Path("study/data").mkdir(parents=True), Path("study/metadata").mkdir()
    Path("study/metadata/train.metadata.json").write_text('{"author": "me"}')
    write("study/data/a.parquet")
    assert len(read("study/data")[1]) == N_ROWS
    Path("study/metadata/train.metadata.json").write_text('{"format-version": 2}')
    with pytest.raises(InputError, match="Iceberg table"):
        read("study/data")


# --- dates and amounts ---

DAYS = [datetime.date(2021, 1, 1) + datetime.timedelta(int(row) // 2) for row in ROWS]


@pytest.mark.parametrize(
    "form",
    ["%Y-%-m-%-d", "%b %d %Y", "%d %b %y", "%Y年%-m月%-d日", "%A, %B %-d, %Y", "%d-%B-%Y", "%a %b %d 00:00:00 %Y"],
)
def test_days_of_further_forms_are_dates(form):
    write(day=[day.strftime(form) for day in DAYS])
    np.testing.assert_array_equal(read("t.csv")[0], [(day - datetime.date(1970, 1, 1)).days for day in DAYS])
    assert read("t.csv", reader_options=OF_0_6_0)[2].kind == "category"


def test_months_of_a_spreadsheet_are_dates():
    months = [datetime.date(2011 + row // 120, 1 + row % 12, 1) for row in range(N_ROWS)]
    write(month=[month.strftime("%b-%y") for month in months])
    np.testing.assert_array_equal(read("t.csv")[0], [(month - datetime.date(1970, 1, 1)).days for month in months])


@pytest.mark.parametrize("form", ["%B %-dth, %Y", "%d_%m_%Y", "%-d de %b de %Y"])
def test_days_of_unknown_forms_are_refused(form):
    write(day=[day.strftime(form) for day in DAYS])
    with pytest.raises(InputError, match=r"'day' has dates such as .* data\.date_format"):
        read("t.csv")
    assert read("t.csv", categories=("day",))[2].kind == "category"


def test_days_of_months_are_no_years():
    words = [f"{('Jan', 'Feb', 'Mar')[row % 3]}-{1 + row % 4 * 7:02}" for row in ROWS]
    assert read(write(born=words))[2].kind == "category"


def test_dates_among_several_words_stay_categories():
    words = ["open", "pending", "unknown", "tbd", "never"]
    assert read(write(closed=[*words, *map(str, DAYS[5:])]))[2].kind == "category"
    assert read("t.csv", missing=tuple(words))[2].kind == "date"


def test_a_refusal_quotes_a_wrong_date():
    write(closed=[*(f"{year}-02-30" for year in range(2001, 2006)), *map(str, DAYS[5:])])
    with pytest.raises(InputError, match=r"such as '200.-02-30'.* data\.missing"):
        read("t.csv")


@pytest.mark.parametrize(
    "form", ["v1.{}.10", "10-{}-A", "Mayfield {} 2021", "AB-{}-2021", "AUD-{}", "PLN{}", "USD {:03}", "{}CAD"]
)
def test_words_with_digits_stay_categories(form):
    assert read(write(word=[form.format(row % 25) for row in ROWS]))[2].kind == "category"


AMOUNTS = (ROWS % 3 > 0) * (ROWS % 40 * 51.25 - 300)


@pytest.mark.parametrize(
    ("positive", "negative", "zero"),
    [
        (" ${:,.2f} ", " $({:,.2f})", " $-   "),
        ("{:.2f} €", "-{:.2f} €", " -   € "),
        ("{:,.2f}", "({:,.2f})", "0.00"),
        ("USD {:.2f}", "USD -{:.2f}", "USD 0.00"),
    ],
)
def test_accounting_formats_are_numbers(positive, negative, zero):
    words = [(positive if one > 0 else negative if one < 0 else zero).format(abs(one)) for one in AMOUNTS]
    feature, target, _ = read(write(paid=words, y=words))
    np.testing.assert_array_equal([feature, target], [AMOUNTS, AMOUNTS])
    model = LinearRegression().fit("t.csv", "y")
    np.testing.assert_allclose(model.to_sklearn().predict(pd.read_csv("t.csv")), AMOUNTS, atol=1e-2)


def test_dashes_in_a_target_without_zeros_are_refused():
    write(y=[one or "-" for one in AMOUNTS])
    with pytest.raises(InputError, match=r"a dash may mean 0.* data\.skip_unlabelled = true"):
        look("t.csv")
    for keys in ({"skip_unlabelled": True}, {"missing": ("-",)}, {"reader_options": OF_0_6_0}):
        assert look("t.csv", **keys).n_samples == np.count_nonzero(AMOUNTS)
    assert look(write(y=np.where(ROWS % 50 == 1, "-", AMOUNTS.astype(str)))).n_samples == N_ROWS - 12


# --- names of files and columns ---


@pytest.mark.parametrize(("path", "member"), [("t.csv.zip", "t.csv"), ("t.xlsx", "[Content_Types].xml")])
def test_archives_are_not_taken_for_arrays(path, member):
    with zipfile.ZipFile(path, "w") as archive:
        archive.write(write(), member)
    with pytest.raises(InputError, match="zip archive or a workbook"):
        read(path)


def test_arrays_are_found_without_their_suffix():
    with Path("arrays").open("wb") as file:
        np.savez(file, features=NOISE.T, targets=NOISE[0])
    with open_source(DataConfig(source="arrays"), 0) as source:
        assert source.n_samples == N_ROWS


def test_a_source_in_both_directories_is_refused():
    Path("study").mkdir()
    Path("study/e.toml").write_text("[data]\nsource = 't.csv'")
    write(), write("study/t.csv")
    with pytest.raises(InputError, match=r"data\.source = 't.csv' names both"):
        read_config("study/e.toml")
    assert read_config("study/e.toml", ["data.source=t.csv"]).data.source == "t.csv"


def test_example_data_do_not_hide_a_directory():
    Path("diabetes").mkdir()
    write("diabetes/a.csv")
    with pytest.raises(InputError, match=r"write '\./diabetes'"):
        look_at(DataConfig(source="diabetes"))
    assert look("./diabetes").n_samples == N_ROWS
    Path("diabetes/run.json").write_text("{}")
    assert look_at(DataConfig(source="diabetes")).n_samples == 442


def test_n_categories_must_name_columns():
    with pytest.raises(InputError, match=r"data\.n_categories = 'usr'.* no such column"):
        read(write(user=ROWS % 9), n_categories={"usr": 9})
    assert len(read("t.csv", n_categories={"usr": 9}, reader_options=OF_0_6_0)[1]) == N_ROWS
