"""A table gives the same samples however it was saved as text, or a message with the cause."""

import bz2
import csv
import datetime
import gzip
import io
import lzma

import numpy as np
import pyarrow as pa
import pytest
from reader_groups import run_on_ranks
from sample_files import open_on_ranks, read_all

from goco_mpi.config.schema import DataConfig
from goco_mpi.data import readers, tasks
from goco_mpi.data.files import text_files
from goco_mpi.data.read_rows import read_features, read_values
from goco_mpi.data.readers.tables import TableSource
from goco_mpi.data.tables import csv_files, csv_layout, plain_text
from goco_mpi.errors import InputError

NAMES = ["size", "day", "city", "target"]
SIZES = np.where(np.arange(40) == 7, np.nan, np.arange(40) * 100.25 - 300)
DAYS = [datetime.date(2024, 1, 1) + datetime.timedelta(row) for row in range(40)]
CITIES = np.array(["Köln", "Bonn, Rhein", "Köln", "Ulm"] * 10)
FEATURES = np.column_stack(
    [
        np.nan_to_num(SIZES, nan=np.nanmean(SIZES)),
        19723 + np.arange(40),
        np.isnan(SIZES),
        CITIES[:, None] == np.unique(CITIES),
    ]
)


def saved(number=str, day="%Y-%m-%d", gap="", **dialect):
    out = io.StringIO()
    rows = [
        [gap if np.isnan(size) else number(size), date.strftime(day), city, ["no", "yes"][date.toordinal() % 2]]
        for size, date, city in zip(SIZES, DAYS, CITIES, strict=True)
    ]
    csv.writer(out, **{"lineterminator": "\n", **dialect}).writerows([NAMES, *rows])
    return out.getvalue()


CLEAN = saved()
HEADER, BODY = CLEAN.split("\n", 1)
GERMAN = str.maketrans(".,", ",.")
FORMS = {
    "clean": CLEAN,
    **{f"separator {mark}": saved(delimiter=mark) for mark in ";\t|"},
    **{f"line end {end}": saved().replace("\n", end) for end in ("\r\n", "\r", ",\n", "\n\n", "\n  \n", "\n,,,\n")},
    **{f"gap {mark}": saved(gap=mark) for mark in ("NA", " ? ", "\\N", "#DIV/0!", "-")},
    **{f"date {form}": saved(day=form) for form in ("%d.%m.%Y", "%m/%d/%y", "%d %b %Y", "%Y-%m-%dT01:00:00+01:00")},
    "byte order mark": CLEAN.encode("utf-8-sig"),
    **{module.__name__: module.compress(CLEAN.encode()) for module in (gzip, bz2, lzma)},
    "zstd": pa.compress(CLEAN.encode(), "zstd", asbytes=True),
    "decimal comma": saved(lambda size: str(size).translate(GERMAN), delimiter=";"),
    "quoted decimal comma": saved(lambda size: f"{size:,}".translate(GERMAN)),
    "thousands": saved("{:,}".format),
    "all quoted": saved(quoting=csv.QUOTE_ALL),
    "spaces": saved(delimiter=";").replace(";", " ; "),
    "title": "Sales, 2024\nby region\n\n" + CLEAN,
    "padded title": "Sales,,,\nRows,40,,\n,,,\n" + CLEAN,
    "hint for Excel": "sep=;\n" + saved(delimiter=";"),
    "separator behind the rows": HEADER + "\n" + BODY.replace("\n", ",\n"),
    "separator behind the header": HEADER + ",\n" + BODY,
    "capitals": HEADER.upper() + "\n" + BODY.rstrip(),
    "decomposed accent": CLEAN.replace("ö", "o\u0308", 3),
    "no header": BODY,
}


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 500)


def written(tmp_path, content, name="data.csv"):
    (tmp_path / name).write_bytes(content.encode() if isinstance(content, str) else content)
    return str(tmp_path / name)


def assert_clean(**keys):
    for source in open_on_ranks(2, **keys):
        with source:
            features, targets = read_all(source)
            np.testing.assert_allclose(features, FEATURES, rtol=1e-15)
            assert source.words[targets.astype(int)].tolist() == ["no", "yes"] * 20
            assert source.encoding.columns[-1].words == ("Bonn, Rhein", "Köln", "Ulm")


@pytest.mark.parametrize("name", FORMS)
def test_every_form_gives_the_clean_samples(tmp_path, name):
    assert_clean(source=written(tmp_path, FORMS[name]), target="column_4" if name == "no header" else None)


@pytest.mark.parametrize("pattern", ["", "/part*.gz"])
def test_parts_are_read_in_the_order_of_their_numbers(tmp_path, pattern):
    lines = BODY.splitlines(keepends=True)
    for number, start, header in ((2, 0, True), (9, 10, False), (10, 20, True), (100, 30, True)):
        text = f"{HEADER}\n" * header + "".join(lines[start : start + 10])
        written(tmp_path, gzip.compress(text.encode()), f"part-{number}.csv.gz")
    written(tmp_path, gzip.compress(HEADER.encode()), "part-11.csv.gz")
    written(tmp_path, gzip.compress(b""), "part-12.csv.gz")
    written(tmp_path, CLEAN, ".backup.csv")
    assert_clean(source=f"{tmp_path}{pattern}")


@pytest.mark.parametrize(
    ("text", "n_rows", "first"),
    [
        ("0,1,2\n" + "0.5,4,1\n" * 9, 9, "0"),
        ("land,2019,2020\n" + "a,4,1\nb,4,2\n" * 9, 18, "land"),
        ("land,2019,2020,2021\na,4,1,0\nb,4,2,0\n", 2, "land"),
        (",400,450\n0,4,1\n1,4,2\n", 2, "Unnamed: 0"),
        ("1,,\n,,2\n" + "3,4,1\n" * 9, 11, "column_1"),
        ("a,x\nb,y\n" * 9, 18, "column_1"),
        ("kind,side\n" + "a,x\nb,y\n" * 9, 18, "kind"),
        ("a,,c\n" + "3,4,1\n" * 9, 9, "a"),
        ('"a","b"\n"1",5,6\n"2",5,7\n', 2, "Unnamed: 0"),
        ("a;b, in m\n" + "1;2,5\n" * 9, 9, "a"),
    ],
)
def test_the_header_is_found_and_no_row_lost(text, n_rows, first):
    layout = csv_layout.find_layout("", text.encode(), True, DataConfig(), ())
    assert (text[layout.first_row :].count("\n"), layout.names[0]) == (n_rows, first)


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        ("a;target\n1,234;1\n5,678;0\n", "data.decimal"),
        ("a,target\n01/02/2024,1\n03/02/2024,0\n", "data.date_format"),
        (saved("{} kg".format), "'-300.0 kg' in row 0 "),
        (CLEAN + "about 5,2024-01-01,Ulm,no\n", "'about 5' in row 40 "),
        (CLEAN + "5,2024-02-30,Ulm,no\n", "'2024-02-30' in row 40 "),
        (CLEAN + "5,2024-01-01,Ulm,\n", "in row 40 .* data.skip_unlabelled"),
        (CLEAN + '5,2024-01-01,Ulm,"no\n' + "5,2024-01-01,Ulm,no\n" * 50, "never closed"),
        (FORMS["gzip"][:-9], "damaged"),
        (FORMS["zstd"][:-9], "damaged"),
        ("a b target\n1 2 3\n", "data.separator"),
        ("a,target\n" + "1,2\n" * 40 + "1" * 200_000, "lines of at most"),
        ("a," * 200 + "target\n", "at most 190 columns"),
    ],
    ids=range(12),
)
def test_all_ranks_refuse_with_the_cause(tmp_path, monkeypatch, content, cause):
    monkeypatch.setattr(text_files, "MAX_LINE_BYTES", 50_000)
    monkeypatch.setattr(csv_layout, "MAX_COLUMNS", 190)
    monkeypatch.setattr(csv_files, "FIRST_BYTES", 1000)
    config = DataConfig(source=written(tmp_path, content))

    def refused(group):
        with pytest.raises(InputError, match=cause) as caught:
            readers.open_source(config, 0, group)
        return str(caught.value)

    assert len(set(run_on_ranks(3, refused))) == 1


def test_wide_text_gives_the_same_samples(tmp_path, monkeypatch):
    monkeypatch.setattr(plain_text, "MIN_WIDE_COLUMNS", 2)
    monkeypatch.delattr(csv_files.pyarrow.csv, "read_csv")
    assert_clean(source=written(tmp_path, saved(delimiter=";", gap="NA", lineterminator="\r\n")))


def test_a_column_may_begin_without_values(tmp_path, monkeypatch):
    monkeypatch.setattr(csv_files, "FIRST_BYTES", 100)
    path = written(tmp_path, "a,b,c,target\n" + ",,,1\n" * 300 + "x,,,0\n" * 200 + "y,2.5,,0\n")
    for source in open_on_ranks(3, source=path):
        assert source.encoding.feature_names() == ["b", "b is missing", "a is missing", "a=x", "a=y"]
        assert read_all(source)[0][[0, -1]].tolist() == [[2.5, 1, 1, 0, 0], [2.5, 0, 0, 0, 1]]


def test_a_rank_parses_its_rows_once_and_shows_progress(tmp_path, monkeypatch, capsys):
    path, parse, parsed = written(tmp_path, CLEAN + BODY * 39), TableSource.parse, []
    monkeypatch.setattr(TableSource, "parse", lambda *given: parsed.append(given) or parse(*given))
    monkeypatch.setattr(tasks, "PROGRESS_PERIOD_S", 0.0)
    sources = open_on_ranks(4, source=path)
    for rank, source in enumerate(sources):
        for read in (read_values, lambda *given: read_features(*given, False, last_use=True)):
            read(source, [slice(400 * rank, 400 * rank + 400)])
        assert 0.9 < sum(len(given[2]) for given in parsed if given[0] is source) / len(BODY.encode() * 10) < 1.1
    assert "data.csv': 0 %" in capsys.readouterr().err


def test_characters_that_only_windows_has_are_kept(tmp_path):
    words = ("Škoda", "„5 €“")  # Latin-1 has control codes in their places
    text = "name,target\n" + "".join(f"{words[row % 2]},{row}\n" for row in range(20))
    for source in open_on_ranks(2, source=written(tmp_path, text.encode("cp1252")), encoding="cp1252"):
        with source:
            assert source.categories == (words,)
