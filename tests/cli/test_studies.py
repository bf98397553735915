"""Experiments for studies of gossip: their files, notices and records."""

from pathlib import Path

import numpy as np
import pytest
from sklearn.datasets import dump_svmlight_file

from goco_mpi.cli.main import main
from goco_mpi.record.run_directory import read_run

SIMULATE = ["simulate", "e.toml", "--ranks", "7", "--out", "out"]


@pytest.fixture(autouse=True)
def rows(tmp_path, monkeypatch):
    """A year, an age, an income and ones; and their targets."""
    monkeypatch.chdir(tmp_path)
    normal = np.random.default_rng(0).normal(size=(280, 4))
    features, targets = normal[:, :3] * [5, 12, 20000] + [2010, 40, 50000], normal @ [1, 2, 3, 1]
    np.savetxt("t.csv", np.c_[features, targets], delimiter=",", header="a,b,c,target", comments="")
    dump_svmlight_file(features, targets, "t.svm")
    return np.c_[features, np.ones(280)], targets


def init(capsys, method, source="t.csv"):
    assert main(["init", source, "--method", method, "--set", "data.test_fraction=0"]) == 0
    Path("e.toml").write_text(capsys.readouterr().out)


def simulate(*settings, options=()):
    return main([*SIMULATE, *options, *(f"--set={setting}" for setting in settings)])


@pytest.mark.parametrize(("method", "source"), [("choco", "t.csv"), ("choco", "t.svm"), ("gradient_coding", "t.csv")])
def test_the_file_of_init_fits_badly_scaled_data(rows, capsys, method, source):
    init(capsys, method, source)
    assert simulate() == 0
    lowest = np.linalg.lstsq(*rows, rcond=None)[1][0] / 280 / 2
    assert read_run(Path("out")).history["loss"][-1] == pytest.approx(lowest, rel=0.01)


@pytest.mark.parametrize("rounds", [5, 200], ids=["higher loss", "overflow"])
def test_choco_on_raw_features_names_the_scaling(capsys, rounds):
    init(capsys, "choco")
    assert simulate("data.standardize=false", f"rounds={rounds}") != 0
    message = capsys.readouterr().err
    assert "data.standardize = true" in message
    assert "learning rate" not in message
