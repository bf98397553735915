"""A run names the sites into which a column has divided the rows."""

import json
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from goco_mpi.cli.main import main

EXPERIMENT = """
rounds = 1
data = {{ {data} }}
model.kind = "least_squares"
method = {{ kind = "goco", learning_rate = 0.1 }}
topology = {{ kind = "edges", edges = {edges} }}
placement = {{ kind = "in_order", replication = 1 }}
"""
TABLE = 'source = "sites.csv", target = "y", partition = "column:site", shards = 12, test_fraction = 0.0'


def write(name, data=TABLE, n_ranks=12):
    """The slope of each site is its number."""
    rows = (f"{name}{site},{x},{site * x}" for site in range(1, 13) for x in np.linspace(-1, 1, 20))
    Path("sites.csv").write_text("\n".join(["site,x,y", *rows, ""]))
    Path("job.toml").write_text(EXPERIMENT.format(data=data, edges=[[rank, rank + 1] for rank in range(n_ranks - 1)]))


def sites():
    return json.loads(Path("run/run.json").read_text())["result"]["sites"]


@pytest.fixture(autouse=True)
def in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.variants("all")
@pytest.mark.parametrize(("name", "order"), [("node", [1, 10, 11, 12, *range(2, 10)]), ("", [*range(1, 13)])])
def test_the_record_and_the_output_name_the_site_of_each_rank(capsys, name, order):
    write(name)
    assert main(["simulate", "job.toml", "--ranks", "12", "--out", "run"]) == 0
    assert sites() == [[f"{name}{site}"] for site in order]
    assert f"Sites: '{name}1' on rank 0; '{name}{order[1]}' on rank 1;" in capsys.readouterr().out
    slopes = np.load("run/params.npy")[:, 0]  # after one step, the mean of a site and its neighbours
    assert (slopes.argmax() < 4) == bool(name)


def test_a_store_keeps_the_names(capsys):
    write("node", 'source = "store"')
    assert main(["shard", "sites.csv", "store", "--target", "y", "--shards", "12", "--partition", "column:site"]) == 0
    assert main(["simulate", "job.toml", "--ranks", "12", "--out", "run"]) == 0
    assert sites()[:2] == [["node1"], ["node10"]]


@pytest.mark.medium
def test_real_ranks_name_the_sites_and_the_whole_time(mpiexec):
    write("node", TABLE.replace("12", "3"), n_ranks=3)
    command = [*mpiexec, "-n", "3", sys.executable, "-m", "goco_mpi", "run", "job.toml", "--out", "run"]
    command += ["--set", "method.late_gradients=wait"]  # on a busy machine it would be biased
    printed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert sorted(name for names in sites() for name in names) == sorted(f"node{site}" for site in range(1, 13))
    assert f"{sites()[2][0]!r}, ... on rank 2." in printed
    assert "The whole job took" in printed
