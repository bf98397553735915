"""Times, accents and printed cells are converted as whole arrays, to what Python makes of each one."""

import contextlib
import csv
import datetime
import io
import unicodedata

import numpy as np
import pyarrow as pa
import pytest

from goco_mpi.cli.prediction_files import Output
from goco_mpi.data.compiled_text import compiled, contains
from goco_mpi.data.tables import cells, kinds, times

FORMS = (*kinds._ALL_FORMS[::7], *kinds._MONTHS, "%d.%m.%Y %H:%M:%S", "%Y%m%d%H%M", "%Y-%d-%m", "%Y-%m-%dT%H:%MZ")
ISO_FORMS = "%Y-%m-%d", "%Y-%m-%d %H:%M:%S UTC", "%Y-%m-%dT%H:%M:%S.%f9", "%Y-%m-%dT%H:%M%z"


def random_times(rng, form, n=70):
    zones = (datetime.timezone(datetime.timedelta(minutes=int(one))) for one in rng.integers(-700, 700, n))
    return [datetime.datetime.fromtimestamp(rng.uniform(1e5, 3e9), zone).strftime(form) for zone in zones]


def days(time):
    return time.replace(tzinfo=time.tzinfo or datetime.UTC).timestamp() / 86400


def test_usual_times_need_no_python_for_each_word(monkeypatch):
    class WithoutParsers(datetime.datetime):
        strptime = fromisoformat = None

    rng = np.random.default_rng(0)
    words = {form: random_times(rng, form) for form in FORMS}
    expected = {form: [days(datetime.datetime.strptime(word, form)) for word in words[form]] for form in FORMS}
    words[cells.ISO] = [word for form in ISO_FORMS for word in random_times(rng, form)]
    expected[cells.ISO] = [days(datetime.datetime.fromisoformat(one.removesuffix(" UTC"))) for one in words[cells.ISO]]
    with monkeypatch.context() as patch:
        patch.setattr(datetime, "datetime", WithoutParsers)
        found = {form: times.read_dates(pa.array(own), form).tolist() for form, own in words.items()}
    assert found == expected


def test_damaged_times_are_read_as_one_by_one(monkeypatch):
    rng = np.random.default_rng(1)
    for written in FORMS + ISO_FORMS:
        form, words = written if written in FORMS else cells.ISO, ["", "29.02.00", "29/02/1900", "31/04/2024"]
        for word in random_times(rng, written, 100):
            at = rng.integers(len(word))
            words.append(word[:at] + ["", *"0012369 :x"][rng.integers(11)] + word[at + 1 :])
        found = []
        for least in 1, 1000:
            monkeypatch.setattr(times, "MIN_ARRAY_WORDS", least)
            found.append(times.read_dates(pa.array(words), form, first_year=1900))
        np.testing.assert_array_equal(*found, err_msg=form)


def random_words(rng, parts, n):
    return [parts[0][:0].join(parts[k] for k in rng.integers(len(parts), size=rng.integers(5))) for _ in range(n)]


def test_words_are_composed_and_stripped_as_in_python():
    rng = np.random.default_rng(2)
    parts = [one.encode() for one in "e é\0\x1f\x85\xa0\u0301\u2003\u200b\u212b\u1100\u1161ж"] + [b"\xc3", b"\xa9"]
    for _ in range(300):
        words = random_words(rng, [parts[k] for k in rng.integers(len(parts), size=4)], 6)
        codes, found = cells.words_of(pa.array(words, pa.binary()).view(pa.string()))
        expected = [unicodedata.normalize("NFC", word.decode(errors="backslashreplace")).strip() for word in words]
        assert found.take(codes).to_pylist() == expected


def test_searches_and_counts_are_those_of_python():
    for rng in map(np.random.default_rng, range(200)):
        *text, part = random_words(rng, [b"a", b"\0", b"\xff"], 4)
        assert contains(b"".join(text), part) == (part in b"".join(text))
        codes = rng.integers(3, size=rng.integers(9), dtype=np.uint16)[::2]
        assert cells.Words(codes, "abc").counts().tolist() == [codes.tolist().count(code) for code in range(3)]
    for wrong in (-1, 3) if compiled else ():
        with pytest.raises(ValueError, match="has no word"):
            cells.Words(np.array([0, wrong]), "abc").counts()


def written(columns, raw=False):
    output = Output(None, list(map(str, range(len(columns)))), raw)
    with contextlib.redirect_stdout(io.StringIO(newline="")) as file, output.opened() as write:
        rows = output.rows(columns)
        write(rows[:1])
        write(rows[1:])
    file.seek(0)
    return [list(column[1:]) for column in zip(*csv.reader(file), strict=True)]


def test_numbers_are_printed_as_by_python():
    rng = np.random.default_rng(3)
    short = [float(f"{digits}e{power}") for digits in (1, 25, 100001) for power in range(-20, 20)]
    sizes = np.r_[short, 10.0 ** rng.uniform(-12, 18, 5000), 2.0 ** np.arange(-1074, 1024), 0.0, np.inf, np.nan]
    numbers = np.r_[sizes, -sizes, np.nextafter(sizes, 0.0)]
    for own in numbers, rng.random(100, np.float32)[::2]:
        assert written([own]) == [list(map(str, own.tolist()))]


def test_keys_stay_text():
    words = ["plain", "é", "=1+1", "\xa0@x", "-5", "-x", 'a"b', "a,b", "a\nb", "\tb", "", None]
    marked = ["plain", "é", "'=1+1", "'\xa0@x", "-5", "'-x", 'a"b', "a,b", "a\nb", "'\tb", "", ""]
    column = pa.chunked_array([words[:3], words[3:]])
    columns = [column, column.dictionary_encode(), column.cast(pa.large_string())]
    assert written(columns) == [marked] * 3
    assert written(columns, raw=True) == [[word or "" for word in words]] * 3
    of_groups = [pa.array(own).dictionary_encode("encode") for own in (words[:3], words[3:])]
    assert written([pa.chunked_array(of_groups), column]) == [marked] * 2
    typed = [[-1, None], [True, None], [1.0, None], [datetime.date(2024, 1, 31), None], [None, None]]
    assert written(list(map(pa.array, typed))) == [[cell, ""] for cell in ("-1", "True", "1.0", "2024-01-31", "")]
