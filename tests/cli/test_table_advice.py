"""``goco init`` and a run name the cause of a poor model, in words that can be used as they are."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from goco_mpi.cli.main import main


@pytest.fixture
def goco(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def call(command, code=0):
        found = main(command.split())
        out, err = capsys.readouterr()
        assert found == code, err
        if command.startswith("init"):
            Path("e.toml").write_text(out)
        return err

    return call


def test_init_lists_codes_among_the_categories(goco):
    k = np.arange(300)
    pd.DataFrame({"userId": k % 20, "movieId": k % 31, "hall": k % 3, "y": np.sin(k)}).to_csv("t.csv", index=False)
    text = goco("init t.csv --target y")
    assert "'userId' has the name of a code" in text
    text = Path("e.toml").read_text()
    assert "userId (20), movieId (31)" in text and "# Numbers: hall" in text


@pytest.mark.parametrize("n_titles", [5, 200])
def test_scaling_of_many_rare_categories_gets_a_notice(goco, n_titles):
    k = np.arange(600)
    pd.DataFrame({"title": [f"t{one}" for one in k % n_titles], "y": np.sin(k)}).to_csv("t.csv", index=False)
    goco("init t.csv --target y")
    notice = "data.standardize weakens the penalty of 200 categories"
    assert (notice in goco("run e.toml --set data.standardize=true")) == (n_titles == 200)
    assert "standardize" not in goco("run e.toml --force")


def test_a_fixed_penalty_says_that_it_replaces_the_search(goco):
    pd.DataFrame({"x": np.arange(60), "y": np.arange(60) % 2}).to_csv("t.csv", index=False)
    goco("init t.csv --target y")
    printed = goco("run e.toml --set model.l2=0.1")
    assert "does not search for one" in printed and "not used" not in printed


def test_init_checks_the_targets_of_a_given_model(goco):
    k = np.arange(200)
    pd.DataFrame({"share": k / 200, "count": k % 5 - 1, "x": np.sin(k)}).to_csv("t.csv", index=False)
    assert "For proportions" in goco("init t.csv --target share --model logistic", 2)
    for model in ("poisson", "logistic"):  # -1 may be a mark for a gap
        assert "the run will be refused" in goco(f"init t.csv --target count --model {model}")
        goco("run e.toml", 2)
    assert "refused" not in goco("init t.csv --target count --model softmax") + goco(
        "init t.csv --target share --model tweedie"
    )
