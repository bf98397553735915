"""The files of gossip with edition 4."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from goco_command import goco
from released_files import assert_similar_loss, assert_similar_outputs, unpack

from goco_mpi.config.reading import read_config
from goco_mpi.record.run_directory import read_run

SCRIPTED = [
    *("method.gradient_deadline_s=inf", "method.message_deadline_s=inf", "method.tolerance=1e-6"),
    *("inject.kind=bernoulli", "inject.probability=0.3", "data.shards=12"),
]


@pytest.fixture(autouse=True)
def among_the_files(tmp_path, monkeypatch):
    unpack(Path(__file__).with_name("files-edition-4.tar.xz"), tmp_path)
    monkeypatch.chdir(tmp_path)


def result(out):
    return json.loads(Path(out, "run.json").read_text())["result"]


def test_a_run_keeps_its_chosen_penalty():
    run = read_run(Path("whole"))
    assert read_config("goco.toml").model.l2 == run.run["config"]["model"]["l2"] > 1 / 300


def test_a_run_resumes_on_one_host_with_the_holders_of_two(mpiexec):
    settings = [f"--set={key}" for key in (*SCRIPTED, "rounds=8")]
    command = [sys.executable, "-m", "goco_mpi", "run", "goco.toml", "--out", "stopped", "--resume", *settings]
    subprocess.run([*mpiexec, "-n", "4", *command], check=True, capture_output=True)
    assert result("stopped")["resumed_from"] is not None
    assert result("stopped")["holders"] == result("whole")["holders"]
    assert all(first % 2 != second % 2 for first, second in result("stopped")["holders"])
    assert_similar_loss("stopped", read_run(Path("whole")).history["loss"])
    assert_similar_outputs("stopped", "whole", "shops.csv")


def test_a_store_keeps_its_sites():
    Path("store.toml").write_text('rounds = 1\ndata.source = "store"\nmodel.kind = "logistic"')
    goco("simulate", "store.toml", "--ranks", "2", "--out", "run")
    assert result("run")["sites"][:2] == [["node1"], ["node10"]]
