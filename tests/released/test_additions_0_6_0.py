"""The files that version 0.6.0 was the first to store."""

import json
import runpy
import shutil
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from goco_command import goco
from released_files import assert_similar_loss, check_replay, contents_of, write
from resumed_runs import resumed_in
from waiting_ranks import wait_for_all_ranks

from goco_mpi import load_model, train
from goco_mpi.cli.main import main
from goco_mpi.record.run_directory import read_model_state, read_result_params, read_run
from goco_mpi.report.curves import progress_of

CONTENTS = contents_of(Path(__file__).with_name("files-additions-0.6.0.tar.xz"))
REPLAY = "replay", "own", "--model", "median.py:Median"


@pytest.fixture(autouse=True)
def among_the_files(tmp_path, monkeypatch):
    write(CONTENTS, tmp_path)
    monkeypatch.chdir(tmp_path)


def write_clicks():
    """Write the smallest table that counts as large. The numbers of this generator never change."""
    random, n_rows = np.random.RandomState(0), 100_000
    user, age = random.randint(3000, size=n_rows), random.randint(18, 80, size=n_rows)
    click = random.randint(30, size=3000)[user] + age // 2 > random.randint(100, size=n_rows)
    pd.DataFrame({"user": [f"u{k}" for k in user], "age": age, "click": click * 1}).to_csv("clicks.csv", index=False)


def stored(run):
    return json.loads(CONTENTS[f"{run}/run.json"])


def resumed(run):
    """Return the result of a run that goes on from its kept checkpoint."""
    shutil.copytree(f"{run}@kept.checkpoints", "resumed.checkpoints")
    result = train(f"{run}.toml", out="resumed", resume=True)
    assert result.success and resumed_in("resumed") > 0
    return result


def test_a_run_of_an_own_model_keeps_its_state_and_score():
    model, slopes = runpy.run_path("median.py")["Median"](0, 0.5), read_model_state(Path("own"))["slopes"]
    np.testing.assert_allclose(slopes, read_result_params(Path("own")), rtol=1e-12)
    assert stored("own")["result"]["test_score"] == pytest.approx(np.divide(*model.score(slopes, slice(None))))
    report = " ".join(goco("report", "own").split())
    assert "absolute error" in report
    assert "with the loss of 100 rows" in report
    assert check_replay(*REPLAY[1:])


def test_the_checksum_of_an_own_model_notices_an_edit(capsys):
    Path("median.py").write_bytes(CONTENTS["median.py"].replace(b"A regression", b"A fit"))
    assert main(REPLAY) != 0
    assert "changed" in capsys.readouterr().err


def test_the_sketches_of_an_own_model_notice_other_data(capsys):
    record = stored("own")
    record["config"]["model"]["arguments"]["noise"] = 0.51
    Path("own/run.json").write_text(json.dumps(record))
    assert main(REPLAY) != 0
    assert "its targets" in capsys.readouterr().err


def test_a_history_keeps_its_gap():
    history = progress_of(read_run(Path("gap")))
    assert history["round"].tolist() == [0, 2, 4, 8, 10, 12]
    assert history["rows_missing"].tolist() == [0, 0, 0, 1, 0, 0]


@pytest.mark.mpi(min_size=3)
@pytest.mark.ranks(3)
def test_an_own_model_resumes_to_its_result_and_continues_its_history(monkeypatch):
    from mpi4py import MPI

    monkeypatch.chdir(MPI.COMM_WORLD.bcast(Path.cwd()))
    result = train("own.toml", out="gap", resume=True)
    np.testing.assert_allclose(result.x, read_model_state(Path("own"))["slopes"], atol=0.02)
    if MPI.COMM_WORLD.rank == 0:
        run, whole = read_run(Path("gap")), read_run(Path("own"))
        assert resumed_in("gap") == 12
        assert run.run["environment"]["first_job"] == stored("gap")["environment"]["first_job"]
        assert run.run["result"]["rows_missing_before"] == [8]
        assert run.history["round"].tolist() == [0, 2, 4, 8, 10, 12, 14, 16]
        np.testing.assert_allclose(run.history["loss"][:5], whole.history["loss"][[0, 1, 2, 4, 5]], rtol=1e-9)
        assert_similar_loss("gap", whole.history["loss"])
    wait_for_all_ranks()


def test_a_run_keeps_the_sign_of_its_target():
    model, table = load_model("signs"), pd.read_csv("shops.csv")
    assert model.encoding_.other_signs == (("spent", "$"),)
    spent = table.spent.str.replace("[$,]", "", regex=True).astype(float)
    scores = json.loads(goco("score", "signs", "shops.csv", "--json"))["model"]
    assert scores["r2"] == pytest.approx(1.0 - ((model.predict(table) - spent) ** 2).mean() / spent.var(ddof=0))


def test_a_path_on_nested_columns_resumes_to_its_model():
    assert resumed("nested").path["chosen"] == stored("nested")["result"]["path"]["chosen"]
    np.testing.assert_allclose(load_model("resumed").coef_, load_model("nested").coef_, atol=1e-5)


def test_an_approximate_search_resumes_with_its_penalty_between_the_scored_ones():
    write_clicks()
    assert "its predictions have settled" in " ".join(goco("report", "large").split())
    before, result = stored("large")["result"], resumed("large")
    assert result.path["chosen"] == before["path"]["chosen"] not in before["path"]["values"][0]
    assert result.fun == pytest.approx(before["loss"], rel=3e-4)
    rows = pd.read_csv("clicks.csv", nrows=200)
    np.testing.assert_allclose(*(load_model(run).predict_proba(rows) for run in ("resumed", "large")), atol=0.01)
    assert load_model("resumed").coef_.size == 2101  # the hashes of the users, and the age
