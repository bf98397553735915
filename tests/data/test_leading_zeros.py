"""The search for leading zeros in CSV text, against Python's reader of CSV."""

import csv
import io
import re

import numpy as np
import pytest

from goco_mpi.config.schema import DataConfig
from goco_mpi.data.compiled_text import compiled
from goco_mpi.data.readers import open_source
from goco_mpi.data.tables import csv_files

PLAIN = ["0", "10", "1005", "0.05", "", "-3", "2024-01-05 09:00", "0a1", "01x", "abc" * 20]
PADDED = ["01067", "007", " 01", "00.5", "012 "]


@pytest.mark.skipif(compiled is None, reason="the kernels for text are missing")
@pytest.mark.parametrize("separator", ",;\t|")
def test_exactly_the_columns_with_leading_zeros_are_flagged(separator):
    rng = np.random.default_rng(ord(separator))
    for _ in range(200):
        shape = rng.integers(1, 12, 2)
        rows = np.where(
            rng.random(shape) < rng.choice([0.02, 0.3]), rng.choice(PADDED, shape), rng.choice(PLAIN, shape)
        )
        end = str(rng.choice(["\n", "\r\n", "\r"]))
        text = end.join(map(separator.join, rows)) + end * int(rng.integers(2))
        expected, flags = np.zeros((2, shape[1]), bool)
        for row in csv.reader(io.StringIO(text, newline=""), delimiter=separator):
            expected[[place for place, cell in enumerate(row) if re.fullmatch(r" ?0\d[\d. ]*", cell)]] = True
        compiled.padded(text.encode(), separator.encode(), flags)
        assert flags.tolist() == expected.tolist(), text


@pytest.mark.parametrize(
    ("word", "keys"),
    [("a", {}), ('"a|b"', {}), ('"a\nb"', {}), ("\u30dd", {"encoding": "shift_jis"})],  # its second byte is that of |
    ids=["plain", "quoted separator", "quoted line", "two bytes"],
)
@pytest.mark.parametrize("has_kernels", [True, False])
def test_a_late_leading_zero_makes_a_column_of_codes(tmp_path, monkeypatch, word, keys, has_kernels):
    monkeypatch.setattr(csv_files, "FIRST_BYTES", 200)
    monkeypatch.setattr(csv_files, "compiled", compiled if has_kernels else None)
    rows = [f"{word}|{10000 + row % 7}|{row % 9}|{row % 2}\n" for row in range(100)]
    first, second = ["word|zip|n|target\n", *rows], ["zip|word|n|target\n", f"10001|{word}|1|0\n"]
    (tmp_path / "1.csv").write_bytes("".join(first).encode("shift_jis"))
    (tmp_path / "2.csv").write_bytes("".join(second).encode("shift_jis"))
    (tmp_path / "3.csv").write_bytes(f"n|word|zip|target\n1|{word}|01067|1\n".encode("shift_jis"))
    source = open_source(DataConfig(source=str(tmp_path), separator="|", **keys), 0)
    source.close()
    assert [column.kind for column in source.encoding.columns] == ["category", "category", "number"]
    assert "01067" in source.encoding.columns[1].words
