"""The compiled parser gives the columns of pyarrow, or leaves the text to it."""

import os
import random

import numpy as np
import pyarrow as pa
import pyarrow.csv
import pytest

from goco_mpi.config.schema import DataConfig
from goco_mpi.data.compiled_text import compiled
from goco_mpi.data.readers import open_source
from goco_mpi.data.tables.cells import NO_NUMBER
from goco_mpi.data.tables.plain_text import plain_columns
from goco_mpi.errors import InputError

pytestmark = pytest.mark.skipif(compiled is None, reason="needs the compiled parser")

N_CASES = 10 * int(os.environ.get("GOCO_FUZZ_CASES", "150"))
MARKS = (*NO_NUMBER, "-999", "0.0", "x" * 65)
DAMAGE = [*',;\t| "\n\r\0\x1a-+.e09', "", "\r\n", "\n\n", "\ufeff", "inf", str(2**53 + 1), str(2**64 + 1), "0" * 30]


def number(rng, decimal):
    if rng.random() < 0.2:
        return rng.choice([mark for mark in MARKS if " " not in mark])
    digits = "".join(rng.choices("00123456789", k=rng.choice([1, 2, 3, 7, 8, 9, 15])))
    at = rng.choice([len(digits), rng.randint(1, len(digits))])
    return rng.choice(["", "-"]) + (digits[:at] + decimal + digits[at:]).removesuffix(decimal)


def word(rng):
    return "a" * rng.choice([0, 0, 6, 7, 8, 15, 16, 70]) + "".join(rng.choices(["a", "ä", "NA", "1", "\\", ""], k=2))


def random_table(rng):
    separator, decimal = rng.choice([",.", ";,", ";.", "\t.", "|,", " ."])
    are_numbers, end = rng.choices([True, False], k=rng.randint(2, 5)), rng.choice(["\n", "\r\n"])
    n_rows, width = rng.choices([1, 2, 3, 9, 60, 128, 260], [5, 5, 5, 5, 3, 1, 1])[0], len(are_numbers)
    lines = [separator.join(number(rng, decimal) if one else word(rng) for one in are_numbers) for _ in range(n_rows)]
    places = {at: are_numbers[at] and rng.random() < 0.9 for at in rng.sample(range(width), rng.randint(1, width))}
    return end.join(lines) + rng.choice([end, ""]), (separator, decimal, width, places)


def assert_as_in_pyarrow(found, text, separator, decimal, width, places):
    types = {str(at): pa.float64() if one else pa.dictionary(pa.int32(), pa.string()) for at, one in places.items()}
    expected = pyarrow.csv.read_csv(
        pa.BufferReader(text.encode()),
        pyarrow.csv.ReadOptions(use_threads=False, block_size=1 << 24, column_names=list(map(str, range(width)))),
        pyarrow.csv.ParseOptions(delimiter=separator, newlines_in_values=True),
        pyarrow.csv.ConvertOptions(
            column_types=types, include_columns=list(types), decimal_point=decimal, null_values=MARKS
        ),
    )
    for own, other in zip(found, expected.columns, strict=True):
        own.validate(full=True)
        if other.type == pa.float64():
            other = other.fill_null(np.nan)
        else:
            assert own.equals(other.combine_chunks()), text  # with the order of the dictionary
        assert repr(own.to_pylist()) == repr(other.to_pylist()), text  # with the sign of 0


def test_plain_text_gives_the_columns_of_pyarrow():
    rng = random.Random(0)
    for text, form in (random_table(rng) for _ in range(N_CASES // 4)):
        assert_as_in_pyarrow(plain_columns(text.encode(), *form, MARKS), text, *form)


@pytest.mark.medium
def test_damaged_text_gives_these_columns_or_none():
    rng, n_parsed = random.Random(1), 0
    for text, form in (random_table(rng) for _ in range(N_CASES)):
        for _ in range(rng.randint(1, 2)):
            at = rng.choice([0, len(text), *rng.choices(range(len(text) + 1), k=4)])
            text = text[:at] + rng.choice(DAMAGE) + text[at + rng.choice([0, 0, 1, 5, 10_000]) :]
        if found := plain_columns(text.encode(), *form, MARKS):
            assert_as_in_pyarrow(found, text, *form)
            n_parsed += 1
    assert 0.1 * N_CASES < n_parsed < 0.9 * N_CASES


def test_many_similar_words_are_told_apart():
    text = "".join(f"{k * k % 70_001},the same beginning {k % 66_000}\n" for k in range(70_000))
    form = ",", ".", 2, {0: False, 1: False}
    assert_as_in_pyarrow(plain_columns(text.encode(), *form, MARKS), text, *form)


def test_a_line_may_have_more_cells_than_a_tile():
    text = "".join(",".join(str(row * column) for column in range(9000)) + "\r\n" for row in range(3))
    form = ",", ".", 9000, {0: True, 8191: False, 8192: True, 8999: False}
    assert_as_in_pyarrow(plain_columns(text.encode(), *form, MARKS), text, *form)


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    "keys",
    [[2 << 32 | 9 << 8], [2**64 - 256], [9 << 8, 1 << 32 | 9 << 8], [2**56 + 1, 2**56 + 2]],
    ids=["ends behind it", "begins behind it", "long words overlap", "short words are too many"],
)
def test_cells_outside_their_text_are_refused(keys):
    results = np.empty(2, np.int32), np.empty(3, np.int32), np.empty(10, np.uint8)
    with pytest.raises(ValueError, match="do not fit"):
        compiled.encode_words(b"abcdefghij", np.array(keys, np.uint64), *results)


def test_an_empty_target_is_not_said_to_be_written_as_nan(tmp_path):
    (path := tmp_path / "t.csv").write_text("x,y\n1,2.5\n2,\n3,4.5\n")
    with pytest.raises(InputError, match="1 missing value in 3 rows") as raised:
        open_source(DataConfig(source=str(path), target="y"), 0)
    assert "written as" not in str(raised.value)
