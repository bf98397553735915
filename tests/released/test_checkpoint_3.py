"""The checkpoints with a portable part continue in another version. Their writer called itself 0.7.0.dev0."""

import json
from pathlib import Path

import numpy as np
import pytest
from goco_command import goco
from released_files import unpack
from resumed_runs import resumed_in
from sklearn import linear_model

import goco_mpi
from goco_mpi.record.run_directory import read_run

ARCHIVE = Path(__file__).with_name("files-checkpoint-3.tar.xz")


@pytest.fixture
def rows(tmp_path, monkeypatch):
    unpack(ARCHIVE, tmp_path)
    monkeypatch.chdir(tmp_path)
    with np.load("rows.npz") as arrays:
        return arrays["features"], arrays["targets"]


def expected(name):
    return json.loads(Path("expected.json").read_text())[name]


def assert_gossip_went_on(out, rows):
    x, y = rows
    oracle = linear_model.LogisticRegression(C=1.0 / (0.01 * len(y)), tol=1e-10).fit(x / x.std(axis=0), y)
    np.testing.assert_allclose(goco_mpi.load_model(out).coef_, oracle.coef_ / x.std(axis=0), atol=0.01)
    assert read_run(Path(out)).history["round"].tolist() == list(range(0, 201, 5))


def test_a_search_keeps_its_penalty_and_its_test_score(rows):
    result = goco_mpi.train("search.toml", out="search", resume=True)
    assert result.history[0]["round"] == 0 < resumed_in("search") > result.history[-1]["round"] - 15
    assert (result.path["chosen"], result.history[-1]["test_score"]) == (expected("chosen"), expected("test_score"))
    np.testing.assert_allclose(result.x, expected("search"), atol=1e-5)


def test_a_simulation_goes_on(rows):
    goco("simulate", "goco.toml", "--ranks", "3", "--out", "simulated", "--resume", "--quiet")
    assert_gossip_went_on("simulated", rows)


@pytest.mark.mpi(min_size=3)
@pytest.mark.ranks(3)
def test_gossip_goes_on_with_its_history(rows, tmp_path, monkeypatch):
    from mpi4py import MPI

    monkeypatch.chdir(MPI.COMM_WORLD.bcast(tmp_path))
    goco_mpi.train("goco.toml", out="goco", resume=True)
    assert resumed_in("goco") == 12
    assert_gossip_went_on("goco", rows)
    MPI.COMM_WORLD.Barrier()


@pytest.mark.filterwarnings("ignore:The best")
def test_fits_go_on(rows, capsys):
    model = goco_mpi.LogisticRegression(out="fit", verbose=1).fit(*rows)
    assert "resumed after" in capsys.readouterr().out
    np.testing.assert_allclose(model.coef_, linear_model.LogisticRegression(tol=1e-10).fit(*rows).coef_, atol=1e-5)
    assert goco_mpi.LogisticRegressionCV(Cs=[0.1, 1, 10], cv=3, out="path").fit(*rows).coef_.tolist() == expected(
        "path"
    )
