"""``goco check`` sizes large files from a sample."""

import re
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from goco_mpi.cli.main import main
from goco_mpi.data import readers
from goco_mpi.data.files import block_files, text_files
from goco_mpi.linear import useful_nodes

N_ROWS = 40_000


@pytest.fixture
def table(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 8000)
    monkeypatch.setattr(block_files, "UNSAMPLED_BYTES", 0)
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    rng = np.random.default_rng(0)
    words = pd.DataFrame({"user": rng.zipf(1.3, N_ROWS), "shop": rng.integers(900, size=N_ROWS)})
    table = ("w" + words.astype(str)).assign(x=rng.random(N_ROWS).round(2), y=rng.integers(2, size=N_ROWS))
    table.to_csv("t.csv", index=False)
    assert main(["init", "t.csv"]) == 0
    Path("e.toml").write_text(capsys.readouterr().out)
    return table


def test_a_sample_gives_the_size_of_all_rows(table, capsys):
    assert main(["check", "e.toml"]) == 0
    printed = capsys.readouterr().out
    n_rows, n_features = map(int, re.search(r"about (\d+) samples, about (\d+) features", printed).groups())
    assert n_rows == pytest.approx(N_ROWS, rel=0.05)
    assert n_features == pytest.approx(table.user.nunique() + table.shop.nunique(), rel=0.2)
    assert "rows; to check every row, add --all-rows" in printed


def estimates(capsys, *options):
    assert main(["check", "e.toml", *options]) == 0
    return list(map(int, re.search(r"about (\d+) samples, about (\d+) features", capsys.readouterr().out).groups()))


@pytest.mark.variants("all")
@pytest.mark.parametrize("n_adjacent", [3, 100, 5000])
def test_a_sample_gives_the_features_of_a_sorted_table(table, capsys, n_adjacent):
    table.assign(user=[f"w{row // n_adjacent:05}" for row in table.index], shop="a").to_csv("t.csv", index=False)
    assert estimates(capsys)[1] == pytest.approx(N_ROWS / n_adjacent + 2, rel=0.25)


def test_a_sample_gives_the_features_of_a_pair(table, capsys):
    n_features = table.user.nunique() + table.shop.nunique() + table.groupby(["user", "shop"]).ngroups
    assert estimates(capsys, '--set=data.pairs=[["user", "shop"]]')[1] == pytest.approx(n_features, rel=0.25)


def test_a_sample_gives_the_rows_of_plain_and_compressed_files(table, capsys):
    Path("parts").mkdir()
    table[:36_000].to_csv("parts/a.csv.gz", index=False)
    table[36_000:].to_csv("parts/b.csv", index=False)
    assert estimates(capsys, "--set=data.source=parts")[0] == pytest.approx(N_ROWS, rel=0.1)


def test_an_option_checks_the_rows_outside_the_sample(table, capsys):
    table.loc[3000, "x"] = np.inf
    table.to_csv("t.csv", index=False)
    assert [main(["check", *words.split()]) for words in ("e.toml", "e.toml --all-rows")] == [0, 2]
    assert capsys.readouterr().err.count("in row 3000 ") == 1


def test_a_sample_without_a_rare_label_refuses_nothing(table, capsys):
    table.assign(y=table.index == 3000).to_csv("t.csv", index=False)
    assert main(["check", "e.toml", "--set", "model.guessed=false"]) == 0
    assert f"  {N_ROWS} samples" in capsys.readouterr().out


def test_several_ranks_are_advised_if_the_rows_take_the_time(table, capsys, monkeypatch):
    for n_entries, is_advised in (useful_nodes.ENTRIES_PER_JOB, False), (100, True):
        monkeypatch.setattr(useful_nodes, "ENTRIES_PER_JOB", n_entries)
        assert main(["check", "e.toml", "--ranks", "1", "--set", "data.max_categories=100"]) == 0
        assert ("--ranks-per-node" in capsys.readouterr().out) == is_advised


def test_a_run_names_the_row_of_an_error_in_its_sample(table, capsys):
    table.loc[N_ROWS - 1, "x"] = np.inf
    table.to_csv("t.csv", index=False)
    Path("e.toml").write_text('data = {source = "t.csv", target = "y"}')
    assert main(["run", "e.toml"]) == 2
    assert f"in row {N_ROWS - 1} " in capsys.readouterr().err


def test_rows_outside_the_sample_settle_the_form_of_its_dates(table, capsys):
    days = pd.Timestamp("2024-01-01") + pd.to_timedelta(table.index // 2000, "D")
    table.assign(day=days.strftime("%d/%m/%Y")).to_csv("t.csv.gz", index=False)
    assert main(["init", "t.csv.gz", "--target", "y"]) == 0
    assert "Dates (%d/%m/%Y)" in capsys.readouterr().out
