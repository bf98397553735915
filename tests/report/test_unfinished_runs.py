"""Everything that uses an unfinished run warns of it, or refuses it."""

import csv
import json
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from goco_mpi import InputError, load_model, train
from goco_mpi.cli.main import main
from goco_mpi.record.result import STATUS
from goco_mpi.report import figures, rank_figures, sections

FINISHED = ("rounds", "tolerance", "no_progress", "target_loss", "gradient_norm", "callback")
STOPPED = [reason for reason in STATUS if reason not in FINISHED]
SWEEP = """\
mode = "mpi"
ranks = 2
[base]
rounds = 10
data = {source = "synthetic", synthetic = {n_samples = 100, n_features = 4}}
model.kind = "least_squares"
method = {kind = "goco", preconditioned = false}
[grid]
seed = [1, 2]
"""


@pytest.fixture(
    scope="module", params=[{"kind": "lbfgs"}, {"kind": "goco", "preconditioned": False}], ids=["lbfgs", "goco"]
)
def trained(request, tmp_path_factory):
    """A directory with a table, and with a run that its time limit has stopped at its start."""
    directory, rng = tmp_path_factory.mktemp("stopped"), np.random.default_rng(0)
    rows = np.c_[rng.normal(size=(100, 2)), rng.random(100) < 0.3]
    np.savetxt(directory / "t.csv", rows, "%g", ",", header="a,b,y", comments="")
    experiment = {
        "data": {"source": str(directory / "t.csv"), "target": "y", "test_fraction": 0.2},
        "model": {"kind": "logistic", "search": False},
        "method": request.param,
        "stop": {"time_limit_s": 1e-9},
    }
    train(experiment, out=directory / "run")
    return directory


@pytest.fixture
def stopped(trained, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(trained, tmp_path / "copy"))
    return Path("run")


@pytest.fixture
def goco(capsys):
    def run(*words):
        capsys.readouterr()
        assert main([str(word) for word in words]) == 0
        return capsys.readouterr()

    return run


def change(run, table, **entries):
    document = json.loads((run / "run.json").read_text())
    document[table] |= entries
    (run / "run.json").write_text(json.dumps(document))


def test_load_model_warns_of_each_unfinished_ending_only(stopped):
    for reason in STOPPED:
        change(stopped, "result", stopped_by=reason)
        with pytest.warns(UserWarning, match="'run' is unfinished: .* Continue it by goco run --resume") as caught:
            load_model(stopped, allow_failed=True)
        assert len(caught) == 1
        if reason != "time_limit_s":
            with pytest.raises(InputError, match="is refused"):
                load_model(stopped)
    for reason in FINISHED:
        change(stopped, "result", stopped_by=reason)
        load_model(stopped)  # a warning is an error in these tests


def test_predictions_scores_and_exports_warn_on_standard_error(stopped, goco):
    for words in (("predict", "t.csv"), ("score", "t.csv", "--json"), ("report", "--coefficients", "c.csv")):
        printed = goco(words[0], stopped, *words[1:])
        assert (printed.out.count("is unfinished"), printed.err.count("is unfinished")) == (0, 1), words


@pytest.mark.medium
@pytest.mark.variants(1)
def test_several_ranks_warn_once(stopped, mpiexec):
    command = [*mpiexec, "-n", "2", sys.executable, "-m", "goco_mpi", "score", "run", "t.csv"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr.count("is unfinished")) == (0, 1), done.stderr


def test_reports_and_comparisons_warn_once(stopped, goco):
    other = shutil.copytree(stopped, Path("other"))
    change(other, "result", stopped_by="rounds")
    change(other, "environment", n_ranks=2)
    for words in ((), (other,), (other, "--targets", "0.5"), (other, "--scaling")):
        text = " ".join(goco("report", stopped, *words).out.split())
        assert (text.count("is unfinished"), text.count("'run' is unfinished")) == (1, 1), words
    assert "never" in text  # a time limit is no time of a whole run
    assert "is unfinished" not in goco("report", other).out


@pytest.mark.medium
def test_the_times_of_an_unfinished_run_come_with_a_warning(tmp_path, monkeypatch, goco, mpiexec):
    monkeypatch.chdir(tmp_path)
    # Without waiting, it would be biased on a busy machine.
    method = 'method = {kind = "goco", preconditioned = false, late_gradients = "wait"}'
    Path("e.toml").write_text(f'rounds = 20\ndata.source = "synthetic"\n{method}\nrecord.timeline = true')
    command = [*mpiexec, "-n", "2", sys.executable, "-m", "goco_mpi", "run", "e.toml", "--out", "other"]
    subprocess.run(command, capture_output=True, timeout=60, check=True)
    change(run := shutil.copytree(Path("other"), Path("run")), "result", stopped_by="signal")
    for words in (("report", "other", "--reference", run), ("report", run, "--round", 1), ("plan", run)):
        assert "".join(goco(*words)).count("'run' is unfinished") == 1, words


def test_a_report_does_not_call_lost_shards_finished(stopped, goco):
    change(stopped, "result", stopped_by="lost_shard", failed_ranks=[{"rank": 1, "round": 1, "noticed": {"0": 1}}])
    text = goco("report", stopped).out
    assert "because ranks failed. Continue it by goco run --resume. Rank 1 failed. Look" in text


@pytest.mark.medium
def test_a_page_warns_in_its_headline(stopped, goco, monkeypatch):
    pytest.importorskip("jinja2")
    pytest.importorskip("matplotlib")
    for module in (figures, sections, rank_figures):
        monkeypatch.setattr(module, "inline_svg", lambda *arguments: "<svg></svg>")
    goco("report", stopped, "--html", "page.html")
    assert "is unfinished" in Path("page.html").read_text().partition("</header>")[0]


def test_the_table_of_a_sweep_names_unfinished_members(tmp_path, monkeypatch, goco):
    monkeypatch.chdir(tmp_path)
    Path("study.toml").write_text(SWEEP)
    for member, reason in enumerate(("time_limit_s", "signal")):
        name = goco("sweep", "study.toml", "--out=out", "--member", member).out.strip()
        goco("simulate", f"out/experiments/{name}.toml", "--ranks", 2, "--out", run := Path("out/runs", name))
        change(run, "result", stopped_by=reason)
        change(run, "environment", simulated=False)
    assert goco("sweep", "study.toml", "--out=out", "--collect").out.count("is unfinished") == 2
    with Path("out/results.csv").open(newline="") as file:
        found = {(row["status"], "is unfinished" in row["reason"]) for row in csv.DictReader(file)}
    assert found == {("done", True), ("missing", True)}
    assert goco("report", "out").out.count("is unfinished") == 1
