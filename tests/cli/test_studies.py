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


@pytest.mark.parametrize("options", [[], ["--time"]], ids=["lockstep", "time"])
def test_a_simulation_names_ignored_keys_and_a_thin_torus(capsys, options):
    init(capsys, "dgd")
    assert simulate("rounds=2", "stop.target_loss=0", "topology.kind=torus", options=options) == 0
    text = "".join(capsys.readouterr())
    assert text.count("torus of 7 ranks is a ring") == 1
    assert text.count("ignores") == text.count("ignores stop.target_loss") == (not options)
    assert "rank_loss" not in read_run(Path("out")).history


def test_history_and_reports_have_the_median_rank(rows, capsys):
    init(capsys, "dgd")
    keys = "rounds=5", "topology.kind=ring", "data.partition=by_label", "record.rank_loss=true", "record.optimum=true"
    assert simulate(*keys, options=["--time"]) == 0
    median = np.median(np.mean((np.load("out/params.npy") @ rows[0].T - rows[1]) ** 2, axis=1) / 2)
    assert read_run(Path("out")).history["rank_loss"][-1] == pytest.approx(median)
    lowest = np.linalg.lstsq(*rows, rcond=None)[1][0] / 280 / 2
    text = f"loss {median:.6g}, with {100 * (median - lowest) / (rows[1].var() / 2 - lowest):.3g} %"
    assert text in capsys.readouterr().out
    assert main(["report", "out"]) == 0
    assert text in capsys.readouterr().out


@pytest.mark.medium
def test_a_sweep_in_simulated_time_freezes_ranks(capsys):
    init(capsys, "dgd")
    grid = 'rounds = [6]\ntopology.kind = ["torus"]\ninject.freezes = [[], [[1, 0]]]'
    Path("s.toml").write_text(f'mode = "time"\nranks = 3\nbase = "e.toml"\n[grid]\n{grid}')
    main(["sweep", "s.toml", "--jobs", "1"])
    assert capsys.readouterr().out.count("is a ring") == 1
    assert sorted(read_run(run).ranks[1]["gradients"] for run in Path("runs/s/runs").iterdir()) == [0, 6]
