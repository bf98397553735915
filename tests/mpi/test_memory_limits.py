"""A job without enough memory ends with one message."""

import subprocess
import sys

import numpy as np
import pytest
import scipy.sparse as sp

from goco_mpi import LogisticRegression
from goco_mpi.cli.main import main
from goco_mpi.record import memory


@pytest.fixture
def experiment(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "e.toml").write_text('[data]\nsource = "wide.svm"\n')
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


def test_rows_may_use_the_memory_of_all_ranks(monkeypatch):
    monkeypatch.setattr(memory, "node_bytes", lambda: 1 << 30)
    memory.check_rows("x.npy", 3 << 30, lambda own: [own] * 3)
    with pytest.raises(ValueError, match=r"3 GiB of memory in the job\. Got 2 GiB"):
        memory.check_rows("x.npy", 3 << 30, lambda own: [own] * 2)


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
