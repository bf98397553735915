"""A table gives the same model in each ordinary form, or a message with the cause. No row vanishes."""

import csv
import datetime
import gzip
import io
import json
import zoneinfo
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from goco_mpi import InputError, LinearRegression, load_model
from goco_mpi.cli.main import main
from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.config.schema import DataConfig
from goco_mpi.data import tasks
from goco_mpi.data.files import text_files
from goco_mpi.data.readers import open_source
from goco_mpi.data.tables import csv_files, quoted_rows

N_ROWS = 3000
EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
BERLIN = zoneinfo.ZoneInfo("Europe/Berlin")


@pytest.fixture(autouse=True)
def small_blocks(tmp_path, monkeypatch):
    """The first rows show nothing of the last ones, as in a large file."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 1 << 14)
    monkeypatch.setattr(csv_files, "FIRST_BYTES", 1 << 12)


@pytest.fixture
def goco(capsys):
    def call(*words, code=0):
        found = main(list(words))
        out, err = capsys.readouterr()
        assert found == code, err
        return out, err

    return call


def features(cells, separator=",", **keys):
    """Return the features of a table with these cells in its column ``x``, and that column."""
    pd.DataFrame({"x": cells, "y": np.arange(len(cells)) % 7}).to_csv("t.csv", sep=separator, index=False)
    with open_source(DataConfig(source="t.csv", target="y", **keys), 0) as source:
        found = source.features(0, source.n_samples)
        return found[:, 0] if isinstance(found, np.ndarray) else None, source.encoding.columns[0]


# --- stray quotes ---


def films(separator="\t", place=1, n_rows=N_ROWS):
    """Return the lines of a table without quoting, whose titles are in this place."""
    rows = [["year", "genre", "y"], *([str(1950 + k % 70), f"g{k % 5}", f"{k % 9}.5"] for k in range(n_rows))]
    return [separator.join([*row[:place], f"Film {k}" if k else "title", *row[place:]]) for k, row in enumerate(rows)]


def with_stray_quotes(lines, first, last):
    lines = list(lines)
    lines[first] = lines[first].replace(f"Film {first}", '"Untitled')
    lines[last] = lines[last].replace(f"Film {last}", 'Live on 12" vinyl' if last % 2 else '7"')
    return lines


def n_rows_read(name="t.csv", **keys):
    with open_source(DataConfig(source=name, target="y", ignore=("title",), **keys), 0) as source:
        return source.n_samples


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("separator", "place", "first", "last", "end", "name"),
    [
        ("\t", 1, 1000, 2800, "\n", "t.tsv"),
        (",", 0, 2990, 2991, "\n", "t.csv"),
        (";", 3, 5, 8, "\r\n", "t.csv"),
        ("|", 2, 2000, N_ROWS, "\n", "t.csv.gz"),
        (",", 1, 1500, 1502, "\r", "t.csv"),
    ],
)
def test_rows_between_stray_quotes_do_not_vanish(separator, place, first, last, end, name):
    text = end.join(with_stray_quotes(films(separator, place), first, last)).encode()
    Path(name).write_bytes(gzip.compress(text) if name.endswith(".gz") else text)
    with pytest.raises(InputError, match=rf"joins {last - first + 1} rows .* row {first - 1} .* = false.*'unchecked'"):
        n_rows_read(name)
    assert n_rows_read(name, quotes=False) == N_ROWS
    assert n_rows_read(name, quotes="unchecked") == N_ROWS - (last - first)


@pytest.mark.variants("all")
@pytest.mark.parametrize("fault", ["words among numbers", "a space", "a short row", "a long row", "a real line break"])
def test_another_oddity_does_not_hide_stray_quotes(fault):
    lines, last = films(), 101 if fault == "a real line break" else 2000
    if fault == "words among numbers":
        lines = [line if k % 10 < 3 else "unknown" + line[4:] for k, line in enumerate(lines)]
    lines = with_stray_quotes(lines, 100, last)
    odd = {"a space": " ", "a short row": "1999\tFilm", "a long row": lines[150] + "\t7"}
    lines[150] = (odd | {"a real line break": '1999\t"Two\nlines"\tg1\t5'}).get(fault, lines[150])
    Path("t.csv").write_text("\n".join(lines))
    with pytest.raises(InputError, match=f"joins {last - 99} rows"):
        n_rows_read()


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("text", "every"),
    [
        ("Via Roma, 5\nMilano", 150),
        ("Via Roma,5\nMilano", 1),
        ("Paid $1,200\nIt broke", 150),
        ("On May 3, 2021\nit came", 150),
    ],
)
def test_an_address_or_a_review_beside_one_number_is_one_cell(text, every):
    titles = [text if k % every == every // 2 else "fine" for k in range(150)]
    pd.DataFrame({"title": titles, "y": range(150)}).to_csv("t.csv", index=False)
    with open_source(DataConfig(source="t.csv", target="y"), 0) as source:
        assert source.n_samples == 150


def test_predictions_do_not_lose_rows_between_stray_quotes(goco):
    Path("t.tsv").write_text("\n".join(films()))
    Path("new.tsv").write_text("\n".join(with_stray_quotes(films(), 2000, 2003)))
    LinearRegression(out="fit").fit({"source": "t.tsv", "ignore": ["title"], "quotes": "unchecked"}, "y")
    assert "data.quotes = false" in goco("predict", "fit", "new.tsv", "--out", "p.csv", code=2)[1]
    assert not Path("p.csv").exists()
    assert goco("predict", "fit", "new.tsv", "--set", "data.quotes=false")[0].count("\n") == 1 + N_ROWS
    assert goco("predict", "fit", "new.tsv", "--set", "data.quotes=unchecked")[0].count("\n") == N_ROWS - 2


@pytest.mark.variants("all")
@pytest.mark.parametrize("place", range(3))
@pytest.mark.parametrize("n_texts", [1, N_ROWS])
def test_prose_with_commas_and_line_breaks_is_one_cell(place, n_texts):
    rng, text = np.random.default_rng(place), io.StringIO()
    parts = ["Main St", ", Apt 4", ", Salem", "1,000 people", "\n", "\n", "\n\n", ", yes", ' "so" ', ", and"]
    like_rows = "St" + ", a" * (2 - place) + "\nb" + ", c" * place
    titles = [like_rows, *("".join(rng.choice(parts, 6)) for _ in range(n_texts - 1))]
    rows = [[k % 70, "yes" if k % 3 else "no"] for k in range(N_ROWS)]
    for row, title in zip(rows, [*["Film"] * (N_ROWS - n_texts), *titles], strict=True):
        row.insert(place, title)
    csv.writer(text).writerows([[*["year", "y"][:place], "title", *["year", "y"][place:]], *rows])
    Path("t.csv").write_text(text.getvalue(), newline="")
    assert n_rows_read() == N_ROWS


@pytest.mark.parametrize("quoting", [csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
def test_the_lines_of_a_clean_file_are_not_examined(monkeypatch, quoting):
    monkeypatch.delattr(quoted_rows, "cut_into_words")
    with Path("t.csv").open("w", newline="") as file:
        csv.writer(file, quoting=quoting).writerows(line.split("\t") for line in films())
    assert n_rows_read() == N_ROWS


# --- times ---


def times():
    """Return times in whole minutes, of which some are at midnight. No hour of a change of clocks has any."""
    minutes = np.random.default_rng(0).integers(4 * 60, 24 * 60, N_ROWS) * (np.arange(N_ROWS) % 10 > 0)
    start = datetime.datetime(2023, 1, 1, tzinfo=datetime.UTC)
    return [start + datetime.timedelta(days=k // 5, minutes=int(one)) for k, one in enumerate(minutes)]


def in_days(values):
    return [(one - EPOCH) / datetime.timedelta(days=1) for one in values]


def without_midnight(time, form):
    return f"{time:{form}}" if time.hour else f"{time:{form.split()[0]}}"


def by_name(time):
    return f"{time.astimezone(BERLIN):%Y-%m-%d %H:%M:%S %Z}"


STRICT = {"reader_options": (ReaderOption.STRICT_FORMS, ReaderOption.FEWER_FORMS)}
MIXED_TIMES = {
    "late rows lack seconds": lambda k, time: f"{time:%m/%d/%Y %H:%M}" + ":00" * (k < 2700),
    "one late row has seconds": lambda k, time: f"{time:%d.%m.%Y %H:%M}" + ":00.000" * (k == 2990),
    "midnight has no time": lambda k, time: without_midnight(time, "%d/%m/%Y %H:%M:%S"),
    "late rows have a time": lambda k, time: without_midnight(time, "%d-%b-%Y %H:%M" + ":%S" * (k % 2)),
    "both clocks": lambda k, time: f"{time:%m/%d/%Y %I:%M %p}" if k % 3 else f"{time:%m/%d/%Y %H:%M}",
    "summer and winter time": lambda k, time: by_name(time),
    "late rows name a zone": lambda k, time: by_name(time) if k > 2900 else f"{time:%Y-%m-%d %H:%M:%S}",
    "a city": lambda k, time: f"{time.astimezone(BERLIN):%d.%m.%Y %H:%M} Europe/Berlin",
    "an offset and a name": lambda k, time: f"{time.astimezone(BERLIN):%Y-%m-%d %H:%M:%S %z %Z}",
}


@pytest.mark.variants("all")
@pytest.mark.parametrize("keys", [{}, {"dates": ("x",)}], ids=["found", "named"])
@pytest.mark.parametrize("form", MIXED_TIMES)
def test_times_of_several_forms_are_read(form, keys):
    found, _ = features([MIXED_TIMES[form](*one) for one in enumerate(times())], **keys)
    np.testing.assert_allclose(found, in_days(times()), rtol=0, atol=1e-9)


@pytest.mark.variants("all")
@pytest.mark.parametrize("form", ["late rows lack seconds", "both clocks", "summer and winter time"])
def test_an_unfinished_run_keeps_its_categories_and_learns_the_key(form, capsys):
    _, column = features([MIXED_TIMES[form](*one) for one in enumerate(times())], **STRICT)
    assert column.kind == "category"
    assert "To read its dates, name it in data.dates." in capsys.readouterr().err


def test_the_form_of_the_day_settles_times_with_a_zone():
    cells = [f"0{1 + k % 9}/01/2023 10:{k:02} CET" for k in range(60)]
    with pytest.raises(InputError, match=r"Set data\.date_format = '%d/%m/%Y'"):
        features(cells)
    found, _ = features(cells, date_format="%d/%m/%Y")
    assert found[1] == pytest.approx(in_days([datetime.datetime(2023, 1, 2, 10, 1, tzinfo=BERLIN)])[0], abs=1e-9)


def test_a_time_that_does_not_exist_is_refused():
    cells = [f"{time:%m/%d/%Y %H:%M}" for time in times()]
    for wrong in ("01/20/2023 13:00 PM", "01/20/2023 25:00", "01/20/2023 10:00 XYZ", "01/20/2023 10:00 Mars/Olympus"):
        with pytest.raises(InputError, match=f"Got '{wrong}' in row {N_ROWS}"):
            features([*cells, wrong], dates=("x",))


def test_a_column_that_is_left_out_gets_its_true_reason(goco, capsys):
    table = pd.DataFrame({"when": [f"{time:%b %d, %Y at %H:%M:%S}" for time in times()], "order_id": range(N_ROWS)})
    table = table.assign(note=[f"note {k}" for k in range(N_ROWS)], size=table.order_id % 9, y=table.order_id % 50)
    table[table.order_id % 10 > 0].to_csv("t.csv", index=False)
    notices = {line.split("'")[1]: line for line in goco("init", "t.csv", "--target", "y")[1].splitlines()[:3]}
    assert "data.date_format" in notices["when"] and "identifies" not in notices["when"]
    assert "identifies rows" in notices["order_id"]
    assert "nearly all its values differ, such as 'note " in notices["note"] and "date" not in notices["note"]
    LinearRegression().fit("t.csv", "y")
    assert "data.date_format" in capsys.readouterr().err


# --- amounts ---


def amounts():
    return np.random.default_rng(0).normal(500, 2000, N_ROWS).round(2)


def with_commas(text):
    return text.translate(str.maketrans(",.", ".,"))


SIGNED = {
    "percent": lambda one: f"{one:.2f}%",
    "dollars": lambda one: f"{'-' * (one < 0)}${abs(one):,.2f}",
    "dollars before the minus": lambda one: f"US$ {one:,.2f}",
    "accounts": lambda one: f"(£{-one:,.2f})" if one < 0 else f"£{one:,.2f}",
    "accounts of a spreadsheet": lambda one: f"$({-one:,.2f})" if one < 0 else f"$ {one:,.2f}",
    "euros": lambda one: with_commas(f"{one:,.2f}\N{NO-BREAK SPACE}€"),
}


@pytest.mark.variants("all")
@pytest.mark.parametrize("keys", [{}, {"numbers": ("x",)}], ids=["found", "named"])
@pytest.mark.parametrize("form", SIGNED)
def test_amounts_lose_their_sign(form, keys):
    found, _ = features([SIGNED[form](one) for one in amounts().tolist()], ";" if form == "euros" else ",", **keys)
    assert found.tolist() == amounts().tolist()


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("form", "last", "keys", "message"),
    [
        ("percent", "5%", STRICT, "To drop a '%' that all its cells have, name the column in data.numbers"),
        ("percent", "0.13", {}, f"with '%'. Got '0.13' in row {N_ROWS}"),
        ("dollars", "€5.00", {"numbers": ("x",)}, f"Got '€5.00' in row {N_ROWS}"),
    ],
)
def test_amounts_without_one_sign_or_without_a_key_are_refused(form, last, keys, message):
    with pytest.raises(InputError, match=message):
        features([*map(SIGNED[form], amounts().tolist()), last], **keys)


def test_a_few_amounts_stay_categories_unless_they_are_named(capsys):
    assert features(["5%", "10%", "0"] * 50)[1].words == ("0", "10%", "5%")
    assert "name it in data.numbers" in capsys.readouterr().err
    assert features(["5%", "10%", "0"] * 50, numbers=("x",))[0][:3].tolist() == [5.0, 10.0, 0.0]


def test_a_frame_may_have_only_amounts_and_numbers():
    frame = pd.DataFrame({"price": list(map(SIGNED["dollars"], amounts().tolist())), "size": np.arange(N_ROWS) % 7})
    model = LinearRegression().fit(frame, 2 * amounts())
    np.testing.assert_allclose(model.predict(frame), 2 * amounts(), atol=1e-4)


def test_init_gives_the_model_of_the_plain_table_for_scores_and_exports(goco):
    rate, days, weights = amounts() / 100, np.array(in_days(times())), 1 + np.arange(N_ROWS) % 20
    plain = pd.DataFrame({"rate": rate.round(2), "when": times(), "w": weights})
    plain["y"] = (3000 + 30 * plain.rate + (days - days[0]) + 100 * np.sin(weights)).round(2)
    written = plain.assign(rate=plain.rate.map(SIGNED["percent"]), when=plain.when.map(by_name))
    written = written.assign(y=plain.y.map(SIGNED["dollars"]), w=plain.w.map(SIGNED["dollars"]))
    scores = []
    for name, table in (("plain", plain), ("written", written)):
        table.to_csv(f"{name}.csv", index=False)
        Path(f"{name}.toml").write_text(goco("init", f"{name}.csv", "--target", "y", "--set", "data.weights=w")[0])
        goco("run", f"{name}.toml")
        scores.append(json.loads(goco("score", f"runs/{name}", f"{name}.csv", "--json")[0]))
    assert scores[1]["model"] == pytest.approx(scores[0]["model"]) and scores[1]["weight"] == weights.sum()
    right, model = load_model("runs/plain").predict(plain), load_model("runs/written")
    for found in (
        model.predict(written),
        model.predict(plain),
        model.to_sklearn().predict(written.assign(when=plain.when)),
    ):
        np.testing.assert_allclose(found, right, rtol=1e-7)


# --- progress ---


def test_a_terminal_shows_the_blocks_that_are_done_in_one_line(monkeypatch, capsys):
    monkeypatch.setattr(tasks, "TERMINAL_PERIOD_S", 0.0)
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    events, show, parse = [], tasks.Progress.show, csv_files.CsvFiles.stored_columns
    monkeypatch.setattr(tasks.Progress, "show", lambda *given: events.append("shown") or show(*given))
    monkeypatch.setattr(
        csv_files.CsvFiles, "stored_columns", lambda *given: (parse(*given), events.append("parsed"))[0]
    )
    Path("t.csv").write_text("\n".join(line.replace("g", "") for line in films(",")))
    assert n_rows_read() == N_ROWS
    assert events[-1] == "shown" and events.count("shown") > 2
    printed = capsys.readouterr().err
    assert "\n" not in printed and "reading 't.csv': 0 %\r" in printed and printed.endswith("%\r\x1b[2K")
