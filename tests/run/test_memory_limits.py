"""A job without enough memory ends with one message."""

import subprocess
import sys
from functools import partial

import numpy as np
import pytest
import scipy.sparse as sp

from goco_mpi import InputError, LogisticRegression, train
from goco_mpi.cli.main import main
from goco_mpi.record import memory


@pytest.fixture
def experiment(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "e.toml").write_text('[data]\nsource = "wide.svm"\n[model]\nkind = "softmax"\nsearch = false\n')
    (tmp_path / "wide.svm").write_text("".join(f"{row % 4} {2**24}:1\n" for row in range(100)))
    return "e.toml"


def test_model_beyond_the_memory_is_refused_before_its_allocation(experiment, monkeypatch, capsys):
    monkeypatch.setattr(memory, "node_bytes", lambda: 1 << 30)
    assert main(["check", experiment]) == 2
    assert (
        "4 classes and 16777216 features needs at least 4 GiB of memory on each rank. Got 1 GiB."
        in capsys.readouterr().err
    )
    with pytest.raises(ValueError, match="at least 2 GiB"):
        LogisticRegression().fit(sp.eye_array(8, 2**24, format="csr"), np.arange(8) % 4)


def on_nodes(nodes):
    """Return a gather for ranks that are like this one, on these nodes."""
    return lambda own: [(node, *own[1:]) for node in nodes]


def test_ranks_of_a_node_share_its_memory(monkeypatch):
    monkeypatch.setattr(memory, "node_bytes", lambda: 1 << 30)
    memory.check_rows("x.npy", 3 << 30, on_nodes("abc"))
    with pytest.raises(ValueError, match=r"3 GiB of memory in the job\. Got 2 GiB"):
        memory.check_rows("x.npy", 3 << 30, on_nodes("aab"))
    for check in partial(memory.check_model, 2**24, 1, 8), partial(memory.check_columns, "t.csv", 500_000):
        check(on_nodes("ab"))
        with pytest.raises(ValueError, match=r"on each rank\. Got 0\.5 GiB"):
            check(on_nodes("abb"))


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
def test_a_model_for_one_rank_is_refused_on_several(experiment, monkeypatch):
    monkeypatch.setattr(memory, "node_bytes", lambda: 5 << 30)
    with pytest.raises(InputError, match="4 classes and 16777216 features needs at least 4 GiB"):
        train(experiment)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces ulimit -v")
def test_limit_of_the_address_space_counts(experiment):
    command = f"ulimit -v {3 << 20}; exec '{sys.executable}' -m goco_mpi check {experiment}"
    ended = subprocess.run(["sh", "-c", command], capture_output=True, text=True, timeout=60, check=False)
    assert (ended.returncode, ended.stderr.count("\n")) == (2, 1)
    assert "at least 4 GiB" in ended.stderr


HUGE = ["--set", "data.source=synthetic", "--set", "model.kind=least_squares"]
HUGE += ["--set", f"data.synthetic.n_samples={2**52}"]


@pytest.mark.parametrize("n_features", [50, 1000])
def test_failed_allocation_gives_one_line(experiment, capsys, n_features):
    assert main(["check", experiment, *HUGE, "--set", f"data.synthetic.n_features={n_features}"]) == 1
    said = capsys.readouterr().err
    assert said.startswith("goco: There is not enough memory")
    assert said.count("\n") == 1


@pytest.mark.slow
def test_failed_allocation_ends_all_ranks_with_one_message(experiment, mpiexec):
    command = [*mpiexec, "-n", "2", sys.executable, "-m", "goco_mpi", "run", experiment, *HUGE]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode
    assert ended.stderr.count("There is not enough memory") == 1
    assert "Traceback" not in ended.stderr
