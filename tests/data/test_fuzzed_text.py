"""Random text: our parsers agree with those of Python and scikit-learn, or refuse it in one line."""

import csv
import io
import os
import random

import numpy as np
import pytest
from sample_files import read_all
from sklearn.utils import murmurhash3_32

from goco_mpi.config.schema import DataConfig
from goco_mpi.data.files import text_files
from goco_mpi.data.files.block_files import WrongCutError
from goco_mpi.data.files.listing import list_files
from goco_mpi.data.parsed_source import CellError
from goco_mpi.data.readers import open_source, svmlight
from goco_mpi.data.tables import arrays
from goco_mpi.errors import InputError

N_CASES = int(os.environ.get("GOCO_FUZZ_CASES", "150"))


def mutated(rng, text, pieces):
    for _ in range(rng.randrange(4)):
        at = rng.randrange(len(text) + 1)
        text = text[:at] + rng.choice(pieces) + text[at + rng.choice([0, 0, 1, 5]) :]
    return text


def test_blocks_never_end_within_quotes(tmp_path, monkeypatch):
    def rows(text):
        return [row for row in csv.reader(io.StringIO(text.decode(), newline="")) if row]

    def in_blocks():
        return [row for block, _ in files.share() for row in rows(files.fetch(block)())]

    rng, path, n_wrong = random.Random(0), tmp_path / "data", 0
    monkeypatch.setattr(text_files, "WINDOW_BYTES", 8)
    for _ in range(N_CASES):
        text = b"".join(rng.choices([b'"', b',"', b",", b"\n", b"\r\n", b"a", b"bcd", b'""'], k=60)) + b'z"\n'
        path.write_bytes(text)
        files = text_files.TextFiles(list_files(str(path)))
        files.separators, files.block_bytes = b",", rng.randrange(5, 40)
        try:
            found = in_blocks()
        except WrongCutError:
            files.from_beginning, n_wrong = True, n_wrong + 1
            found = in_blocks()
        assert found == rows(text), text
    assert 0 < n_wrong < N_CASES


@pytest.mark.medium
def test_damaged_tables_are_read_or_refused_in_one_line(tmp_path):
    rng, path, n_refused = random.Random(1), tmp_path / "data.csv", 0
    pieces = [
        *(bytes([byte]) for byte in b',;\t"\n\r \0\xff-.e9'),
        b"",
        b"\xef\xbb\xbf",
        b"NA",
        b"inf",
        b"sep=",
        b"1,5",
    ]
    for _ in range(N_CASES):
        body = b'1.5,2024-01-13,"x,y",0\n,2024-02-01,z,1\n' * rng.randrange(3)
        path.write_bytes(mutated(rng, b"a,b,c,target\n" + body, pieces))
        try:
            with open_source(DataConfig(source=str(path)), 0) as source:
                assert np.isfinite(read_all(source)[0]).all()
        except InputError as error:
            assert "\n" not in str(error)
            n_refused += 1
    assert 0 < n_refused < N_CASES


@pytest.mark.skipif(svmlight.compiled is None, reason="no compiled parser")
def test_compiled_svmlight_parser_has_the_bits_of_scikit_learn(monkeypatch):
    def outcome(text, parser):
        monkeypatch.setattr(svmlight, "compiled", parser)
        try:
            lines = svmlight.parse_lines(text, np.dtype(float))
        except CellError as error:
            return error.args
        return [array.tobytes() for array in (lines.targets, lines.values, lines.indices, lines.indptr)]

    rng, compiled = random.Random(2), svmlight.compiled
    pieces = [*(bytes([byte]) for byte in b" \t:#\n\r\0+-.e09x,"), b"", b" qid:3", b"nan", b"9" * 20, b"e-400"]
    for _ in range(N_CASES):
        numbers = [
            format(rng.gauss() * 10 ** rng.randint(-5, 9), f".{rng.randrange(20)}{rng.choice('efg')}") for _ in range(6)
        ]
        text = mutated(rng, "{} 1:{} 20:{}\n{} 0:{} 7:{}".format(*numbers).encode(), pieces)
        assert outcome(text, compiled) == outcome(text, None), text


def test_hashes_are_those_of_scikit_learn():
    rng = random.Random(3)
    words = ["".join(rng.choices("ab0ü字", k=rng.randrange(12))) for _ in range(N_CASES)]
    assert arrays.hashes(arrays.texts(words)[1:]).tolist() == [murmurhash3_32(word) for word in words[1:]]


def test_words_are_found_and_told_apart_as_by_a_dict():
    rng = random.Random(4)
    for _ in range(N_CASES // 3):
        given, asked = (
            ["a" * rng.choice([0, 0, 64]) + "".join(rng.choices("ab\0ü", k=rng.randrange(5))) for _ in range(n)]
            for n in rng.choices([1, 5, 70, 400], k=2)
        )
        places, cut = {word: place for place, word in enumerate(dict.fromkeys(given))}, rng.randrange(len(given))
        known = arrays.different_words([arrays.texts(given)[:cut], arrays.texts(given)[cut:]])
        assert known.to_pylist() == list(places)
        assert arrays.WordIndex(known).find(arrays.texts(asked)).tolist() == [places.get(word, -1) for word in asked]
