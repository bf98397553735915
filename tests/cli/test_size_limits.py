"""Inputs beyond the stated limits get one line, and large ones within them cost no more than their size."""

import tomllib
import tracemalloc
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest

import goco_mpi
from goco_mpi.cli.main import main
from goco_mpi.config import size_limits
from goco_mpi.config.reading import parse_config, recorded_config
from goco_mpi.config.schema import to_dict
from goco_mpi.config.size_limits import MAX_MEMBERS, MAX_NAME_LENGTH, MAX_NESTING, MAX_SHARDS, MAX_SIMULATED_RANKS
from goco_mpi.config.toml_text import parse_toml
from goco_mpi.data.tables import cells
from goco_mpi.errors import InputError

JOB = """rounds = 2
data = {source = "synthetic_regression", synthetic = {n_samples = 400, n_features = 5}}
model.kind = "least_squares"
method.kind = "goco"
"""
DEEP = {
    "lists": "x = " + "[" * 5000 + "]" * 5000,
    "few lists": "x = " + "[" * (MAX_NESTING + 1) + "]" * (MAX_NESTING + 1),
    "tables": "x = " + "{a = " * 5000 + "1" + "}" * 5000,
    "key": "a . " * 100_000 + "a = 1",
    "quoted key": "'a'.\"#\"." * 50_000 + "a = 1",
    "header": "[" + "a." * 100_000 + "a]",
}


@pytest.fixture
def refusal(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Path("job.toml").write_text(JOB)

    def refusal(*words):
        capsys.readouterr()
        assert main([*map(str, words)]) == 2
        *_, line = lines = capsys.readouterr().err.splitlines()
        assert len(lines) == 1, lines
        assert len(line) < 300
        return line

    return refusal


@pytest.mark.parametrize("command", ["check", "simulate", "plan"])
def test_too_many_shards_and_ranks_are_refused(refusal, command):
    assert f"at most {MAX_SHARDS}." in refusal(command, "job.toml", f"--set=data.shards={MAX_SHARDS + 1}")
    assert f"and {MAX_SIMULATED_RANKS}." in refusal(command, "job.toml", f"--ranks={MAX_SIMULATED_RANKS + 1}")


@pytest.mark.parametrize("command", ["check", "simulate", "plan"])
def test_more_shards_than_generated_rows_need_no_layout(refusal, command, monkeypatch):
    monkeypatch.setattr("goco_mpi.core.placement.build", None)
    assert "number of training samples" in refusal(command, "job.toml", f"--set=data.shards={MAX_SHARDS}")


def test_a_store_has_the_limit_and_a_record_does_not(refusal):
    assert f"at most {MAX_SHARDS}." in refusal("shard", "digits", "store", f"--shards={MAX_SHARDS + 1}")
    tables = to_dict(parse_config({}))
    tables["data"]["shards"] = MAX_SHARDS + 1
    assert recorded_config(tables).data.shards == MAX_SHARDS + 1


@pytest.mark.parametrize("options", [[], ["--member=0"], ["--collect"]])
@pytest.mark.parametrize(
    ("keys", "limit"),
    [
        (f"grid = {{seed = {list(range(1000))}, rounds = {list(range(1, 1000))}}}", MAX_MEMBERS),
        (f"grid.ranks = [2, {MAX_SIMULATED_RANKS + 1}]", MAX_SIMULATED_RANKS),
        (f"grid.data.shards = [2, {MAX_SHARDS + 1}]", MAX_SHARDS),
        (DEEP["lists"], MAX_NESTING),
    ],
    ids=["members", "ranks", "shards", "nesting"],
)
def test_a_sweep_beyond_a_limit_is_refused(refusal, options, keys, limit):
    Path("s.toml").write_text(f'base = "job.toml"\n{keys}')
    assert f" {limit}" in refusal("sweep", "s.toml", *options)
    assert not Path("runs").exists()


@pytest.mark.parametrize("kind", DEEP)
def test_deep_files_and_options_are_refused(refusal, kind):
    Path("deep.toml").write_text(JOB + DEEP[kind])
    assert f"{MAX_NESTING} levels" in refusal("check", "deep.toml")
    if kind != "header":
        assert f"{MAX_NESTING} levels" in refusal("check", "job.toml", f"--set={DEEP[kind]}")


def test_dots_and_brackets_in_values_are_no_nesting():
    words = "a.[" * 99 + "a." * 99
    text = f"a = '{words}' # {words}\nc = '''\n'{words}'''\n"
    text += f'b = "\\"{words}"\nd = """"{words}\n"""\ne = {[0.5] * 99}'
    assert parse_toml(text, "It") == tomllib.loads(text)


def test_deep_and_circular_dicts_are_refused():
    deep, circular = {}, {}
    for _ in range(5000):
        deep = {"a": [deep]}
    circular |= {"a": circular, "b": circular}
    for table in (deep, circular):
        with pytest.raises(InputError, match="levels"):
            parse_config({"model": {"arguments": table}})
        with pytest.raises(InputError, match="levels"):
            goco_mpi.Ridge(bins=table).fit(frame(), np.arange(600.0))


def frame(cell="a"):
    rng = np.random.default_rng(0)
    words = [*rng.choice(list("abcd"), 599).tolist(), cell]
    return pd.DataFrame({"x": rng.standard_normal(600), "c": words, "y": rng.standard_normal(600)})


@pytest.mark.medium
@pytest.mark.parametrize("suffix", ["csv", "parquet"])
@pytest.mark.parametrize("word", ["ww", "w,"])
def test_every_command_refuses_a_long_cell(refusal, suffix, word, monkeypatch):
    monkeypatch.setattr(cells, "MAX_CELL_BYTES", 1 << 20)
    for name, cell in (("good", "a"), ("long", word * (1 + (1 << 19)))):
        getattr(frame(cell), f"to_{suffix}")(f"{name}.{suffix}", index=False)
    Path("t.toml").write_text(f'data = {{source = "good.{suffix}", target = "y"}}\nmodel.kind = "least_squares"')
    assert main(["simulate", "t.toml", "--out=run", "--quiet"]) == 0
    file = f"long.{suffix}"
    for words in (
        ["init", file, "--target=y"],
        ["check", "t.toml", f"--set=data.source={file}"],
        ["shard", file, "store", "--shards=2", "--target=y"],
        ["predict", "run", file],
        ["score", "run", file],
    ):
        line = refusal(*words)
        assert "a cell must have at most 1 MiB." in line
    if "leave the column out" in line:
        assert main(["check", "t.toml", f"--set=data.source={file}", "--set=data.ignore=['c']"]) == 0


@pytest.mark.parametrize("n_before", range(12))
def test_raw_text_is_refused_exactly_beyond_the_limit(n_before, monkeypatch):
    monkeypatch.setattr(cells, "MAX_CELL_BYTES", 5)
    cells.check_text("It", b"\n" * n_before + b"wwwww,wwwww", b",")
    with pytest.raises(InputError, match=f"Line {n_before + 1} "):
        cells.check_text("It", b"\n" * n_before + b"wwwwww,", b",")


@pytest.mark.parametrize(
    "kind", [pa.string(), pa.large_string(), pa.string_view(), pa.dictionary(pa.int8(), pa.string())]
)
def test_a_frame_with_a_long_cell_is_refused(kind, monkeypatch):
    monkeypatch.setattr(cells, "MAX_CELL_BYTES", 100)
    rows = pa.table({"c": pa.array(["a", "b", None, "w" * 100] * 20 + ["w" * 101], kind)})
    with pytest.raises(InputError, match="has one of 101 bytes"):
        goco_mpi.Ridge().fit(rows, np.arange(81.0))
    if not pa.types.is_dictionary(kind):
        goco_mpi.Ridge().fit(rows[1:80], np.arange(79.0))


def test_long_names_of_columns_and_classes_are_refused(refusal):
    long = "w" * (MAX_NAME_LENGTH + 1)
    frame().rename(columns={"c": long}).to_csv("name.csv", index=False)
    frame(long).to_csv("class.csv", index=False)
    assert f"{MAX_NAME_LENGTH} characters" in refusal("init", "name.csv", "--target=y")
    assert f"{MAX_NAME_LENGTH} characters" in refusal("init", "class.csv", "--target=c")


@pytest.mark.medium
def test_a_long_name_of_a_group_is_not_repeated_for_each_row(refusal):
    frame("w" * (size := 200_000)).to_csv("rows.csv", index=False)
    Path("t.toml").write_text('data = {source = "rows.csv", target = "y", partition = "column:c", shards = 2}')
    tracemalloc.start()
    try:
        assert main(["check", "t.toml", "--ranks=2", "--set=model.kind=least_squares"]) == 0
        assert tracemalloc.get_traced_memory()[1] < 600 * size
    finally:
        tracemalloc.stop()


def test_the_manual_states_each_limit():
    table = (Path(__file__).parents[2] / "docs/limits.md").read_text()
    for name, value in vars(size_limits).items():
        if name.startswith("MAX_"):
            assert (f"| {value >> 20} MiB" if name.endswith("BYTES") else f"| {value:,}") in table
