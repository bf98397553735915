"""Readers of a record do not import the method that it names."""

import sys

import pytest
from own_models import goco

from goco_mpi import load_model
from goco_mpi.config.readable_config import readable_config

METHOD = """
from goco_mpi.core.methods.goco import Goco, GocoOptions

open("imported", "w").close()


class Options(GocoOptions, frozen=True):
    beta: float = 0.5


class Mine(Goco):
    options = Options
"""
EXPERIMENT = """
rounds = 20
data = { source = "breast_cancer", standardize = true }
model.kind = "logistic"
method = { kind = "method_of_others:Mine", beta = 0.1, late_gradients = "wait" }
record = { timeline = true, optimum = true, every = 2 }
checkpoint.every = 10
"""


@pytest.mark.medium
def test_no_reader_imports_the_method_of_a_record(tmp_path, mpiexec, monkeypatch):
    (tmp_path / "method_of_others.py").write_text(METHOD)
    (tmp_path / "e.toml").write_text(EXPERIMENT)
    for n_ranks in (2, 3):
        goco(tmp_path, "run", "e.toml", "--out", f"runs/{n_ranks}", launcher=[*mpiexec, "-n", str(n_ranks)])
    (tmp_path / "imported").unlink()
    (tmp_path / "other.toml").write_text(EXPERIMENT.replace('"method_of_others:Mine", beta = 0.1', '"goco"'))
    for words in (
        ("report", "runs/2", "runs/3", "--html", "page.html"),
        ("report", "runs/2", "--round", 3),
        ("report", "runs/2", "--timeline", "trace.json"),
        ("report", "runs/2", "--figure", "f.svg"),
        ("report", "runs", "--scaling"),
        ("watch", "runs/2"),
        ("simulate", "other.toml", "--time", "--set", "simulate.trace=runs/2", "--out", "traced"),
    ):
        goco(tmp_path, *words)
        assert not (tmp_path / "imported").exists(), words
    page = (tmp_path / "page.html").read_text()
    assert "method_of_others:Mine on breast_cancer" in page
    assert "cannot read the experiment" not in page
    resumed = goco(tmp_path, "run", "other.toml", "--out", "runs/2", "--resume", launcher=[*mpiexec, "-n", "2"], code=2)
    assert "method.kind was 'method_of_others:Mine'" in resumed
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    assert load_model("runs/2").coef_.shape == (1, 30)
    assert "method_of_others" not in sys.modules
    assert not (tmp_path / "imported").exists()
    assert "within" in goco(tmp_path, "replay", "runs/2")  # which computes the run


def test_stand_in_drops_options_with_another_meaning():
    method = readable_config({"method": {"kind": "others:Method", "weights": [1, 2]}}).method
    assert (method.kind, method.weights) == ("goco", "coverage")
