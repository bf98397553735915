"""The files of version 0.1.0 open, and give what that version gave."""

import contextlib
import pickle
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from released_files import FIRST, check_predictions, check_replay
from sklearn.base import clone

from goco_mpi.cli.main import main

pytestmark = pytest.mark.filterwarnings("ignore::sklearn.exceptions.InconsistentVersionWarning")


@pytest.fixture(scope="module", autouse=True)
def among_the_files(tmp_path_factory):
    with contextlib.chdir(FIRST.unpack(tmp_path_factory.mktemp("released"))):
        yield


@pytest.mark.variants(10)
@pytest.mark.parametrize("run", FIRST.expected["runs"])
def test_an_old_run_predicts_the_same(run, capsys):
    check_predictions(FIRST, run, capsys)


@pytest.mark.variants(10)
@pytest.mark.parametrize("run", FIRST.runs)
def test_an_old_run_is_reported(run, capsys):
    assert main(["report", run]) == 0
    assert run.split("_")[0] in capsys.readouterr().out


def test_an_old_simulation_is_compared_by_rounds(capsys):
    assert main(["report", "simulated", "--targets", "0.5"]) == 0
    assert "rounds" in capsys.readouterr().out


@pytest.mark.medium
def test_old_runs_give_a_page_and_a_timeline():
    assert main(["report", "slow_rank", "lbfgs_standardized", "--html", "page.html", "--timeline", "times.json"]) == 0
    assert "lbfgs standardized" in Path("page.html").read_text()
    assert "node1" in Path("times.json").read_text()


@pytest.mark.variants(10)
@pytest.mark.parametrize("run", FIRST.runs)
def test_the_replay_of_an_old_run_is_refused(run):
    assert not check_replay(run)


def test_an_old_job_can_be_watched(capsys):
    for file in Path("running.status").iterdir():
        file.touch()
    assert main(["watch", "running", "--once"]) == 0
    assert "of 12" in capsys.readouterr().out


@pytest.mark.parametrize("estimator", FIRST.expected["estimators"])
def test_a_pickled_estimator_predicts_the_same(estimator):
    model = pickle.loads(Path(f"{estimator}.pickle").read_bytes())
    rows = pd.read_csv("labels.csv").drop(columns="churn")[:20]
    assert clone(model).get_params() == model.get_params()
    assert repr(model).startswith(type(model).__name__)
    for call, expected in FIRST.expected["estimators"][estimator].items():
        for one in (model, model.to_sklearn()) if estimator != "pca" else (model,):
            assert getattr(one, call)(rows).ravel().tolist() == pytest.approx(np.ravel(expected).tolist(), abs=1e-9)
