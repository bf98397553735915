"""Text is UTF-8 unless ``data.encoding`` says otherwise. Any other file gets one message with its line and the key."""

import gzip
import json
import sys
from pathlib import Path

import numpy as np
import pytest
from sample_files import open_on_ranks, read_all

from goco_mpi import InputError, load_model
from goco_mpi.cli.main import main
from goco_mpi.data import readers
from goco_mpi.data.files import text_files
from goco_mpi.data.tables import csv_files

pytestmark = pytest.mark.variants("all")

CITIES = {"cp1252": "Köln €", "cp1251": "Псков", "shift_jis": "東京"}
WIDE = "utf-16", "utf-16-le", "utf-16-be", "utf-32"
N_ROWS, FIRST_OTHER = 400, 300
X = np.arange(N_ROWS) % 7
IS_OTHER = (np.arange(N_ROWS) >= FIRST_OTHER) & (np.arange(N_ROWS) % 2 == 0)
Y = 2.5 * X + 10.0 * IS_OTHER


@pytest.fixture(autouse=True)
def small_blocks(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 500)
    monkeypatch.setattr(csv_files, "FIRST_BYTES", 500)


def table(city="Köln €", end="\n"):
    rows = (f"{x},{city if is_other else 'Bonn'},{y}" for x, is_other, y in zip(X, IS_OTHER, Y, strict=True))
    return "".join(line + end for line in ("x,city,target", *rows))


def write(content, name="t.csv"):
    Path(name).write_bytes(gzip.compress(content) if name.endswith(".gz") else content)
    return name


def refusal(line, name="t.csv"):
    return rf"^data\.source '{name}' is not text in the encoding '[-\w]+': see line {line}\. Set data\.encoding "


@pytest.mark.parametrize("name", ["t.csv", "t.txt", "t.csv.gz"])
@pytest.mark.parametrize("encoding", [*CITIES, *WIDE])
def test_other_encodings_are_refused_until_the_key_names_them(encoding, name):
    city = CITIES.get(encoding, "Köln 東京")
    write(table(city).encode(encoding), name)
    with pytest.raises(InputError, match=refusal(1 if encoding in WIDE else FIRST_OTHER + 2, name)):
        open_on_ranks(3, source=name)
    for source in open_on_ranks(3, source=name, encoding=encoding):
        features, targets = read_all(source)
        assert source.categories == (("Bonn", city),)
        np.testing.assert_array_equal(np.c_[features, targets], np.c_[X, ~IS_OTHER, IS_OTHER, Y])


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("line", [1, 2, 250, N_ROWS + 1])
@pytest.mark.parametrize(("encoding", "wrong"), [(None, b"\xe9"), ("cp1252", b"\x81"), ("utf-16", b"\xdc\x00")])
def test_the_message_has_the_first_wrong_line(encoding, wrong, line, end):
    codec, mark = ("utf-16-be", b"\xfe\xff") if encoding == "utf-16" else (encoding or "utf-8", b"")
    lines = [one.encode(codec) for one in table(end=end).splitlines(keepends=True)]
    lines[line - 1] = wrong + lines[line - 1]
    with pytest.raises(InputError, match=refusal(line)):
        open_on_ranks(2, source=write(mark + b"".join(lines)), encoding=encoding)


@pytest.mark.parametrize("keys", [{}, {"encoding": "cp1252"}])
def test_ascii_in_utf_16_is_not_read_with_its_zeros(keys):
    with pytest.raises(InputError, match=refusal(1)):
        open_on_ranks(1, source=write(table("Ulm").encode("utf-16-le")), **keys)


@pytest.mark.parametrize("name", ["t.svm", "t.txt"])
def test_svmlight_files_have_an_encoding(name):
    write("1 1:0.5\n-1 2:3\n".encode("utf-16"), name)
    with pytest.raises(InputError, match=refusal(1, name)):
        open_on_ranks(2, source=name)
    for source in open_on_ranks(2, source=name, encoding="utf-16"):
        assert source.features(0, 2).toarray().tolist() == [[0.5, 0], [0, 3]]


@pytest.mark.parametrize("encoding", ["windows", "hex", "", "a\0"])
def test_an_unknown_encoding_is_refused(encoding):
    with pytest.raises(InputError, match=r"data\.encoding must be a name"):
        open_on_ranks(1, source=write(table().encode()), encoding=encoding)


def test_totals_are_recognised_in_any_encoding():
    write((table("Псков") + f"{X.sum()},Итого,0\n").encode("cp1251"))
    assert open_on_ranks(1, source="t.csv", encoding="cp1251")[0].n_samples == N_ROWS


def test_a_python_without_a_compression_says_so(monkeypatch):
    monkeypatch.setitem(sys.modules, "compression.gzip", None)
    with pytest.raises(InputError, match="needs gzip, which this Python was built without"):
        open_on_ranks(1, source=write(table().encode(), "t.csv.gz"))


def test_each_command_names_the_key_and_accepts_it(capsys):
    def printed(command, code=0):
        assert main(command.split()) == code
        return capsys.readouterr()[bool(code)]

    def with_key(command):
        assert "Set data.encoding" in (message := printed(command, 2))
        assert message.count("'t.csv'") == 1
        return printed(f"{command} --set data.encoding=cp1252")

    write(table().encode("cp1252"))
    write(table().encode(), "utf8.csv")
    Path("windows.toml").write_text(with_key("init t.csv"))
    with_key("shard t.csv store --shards 2")
    Path("usual.toml").write_text(printed("init utf8.csv"))
    for name in "usual", "windows":
        printed(f"run {name}.toml --out {name} --set model.l2=0")
        assert load_model(name).encoding_.feature_names() == ["x", "city=Bonn", "city=Köln €"]
    assert json.loads(with_key("score usual t.csv --json"))["model"]["r2"] == pytest.approx(1.0)
    assert "looks like UTF-8, but the training had data.encoding = 'cp1252'" in printed("predict windows utf8.csv", 2)
    for found in (
        with_key("predict usual t.csv"),
        printed("predict windows t.csv"),
        printed("predict windows utf8.csv --set data.encoding=utf-8"),
    ):
        np.testing.assert_allclose(np.array(found.split()[1:], float), Y, atol=1e-4)


def test_a_resumed_run_refuses_an_encoding_that_changes_its_words(monkeypatch, capsys):
    monkeypatch.setattr("goco_mpi.run.same_data.COARSEST_TIME_S", 0.0)  # the file counts as unchanged
    write(table().encode("cp1252"))
    Path("e.toml").write_text("data = { source = 't.csv', encoding = 'cp1252' }\ncheckpoint.every = 1\nmodel.l2 = 0.1")
    assert main(["run", "e.toml", "--out=run", "--set=rounds=1"]) == 0
    assert main(["run", "e.toml", "--out=run", "--resume", "--set=data.encoding=cp1251"]) == 2
    assert main(["run", "e.toml", "--out=run", "--resume"]) == 0
