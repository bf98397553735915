"""The report of one run with the default method, on the console and as a page."""

import json
import re
import shutil
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from goco_mpi.cli.main import main
from goco_mpi.record.verdict import refit_text
from goco_mpi.report import figures, rank_figures, run_report, sections
from goco_mpi.report.findings import find

pytest.importorskip("matplotlib", reason="pages need the extra [report]")
pytest.importorskip("jinja2", reason="pages need the extra [report]")

N_RANKS = 2
EXPERIMENT = """\
data = {target = "y", test_fraction = 0.2}
model = {kind = "least_squares", search = true, refit = false, scaled_penalty = false}
"""
GOSSIP = re.compile(r"(?i)gossip|consensus|mix|neighbo|message|\bages\b|deadline|learning.rate|suspect|topology|graph")


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    """The setting for a table with so many categories that it needs a penalty."""
    path, rng = tmp_path_factory.mktemp("data") / "t.csv", np.random.default_rng(0)
    size, street = rng.normal(size=300), rng.integers(0, 100, 300)
    y = size + rng.normal(size=100)[street] + rng.normal(size=300)
    pd.DataFrame({"size": size, "street": [f"s{one}" for one in street], "y": y}).to_csv(path, index=False)
    return f"data.source={path}"


@pytest.fixture(scope="module")
def searched(run_experiment, source):
    return run_experiment("searched", source)


@pytest.fixture(scope="module")
def given(run_experiment, source):
    """A run with a given penalty, which has recorded as much as possible."""
    settings = ["model.l2=0.01", "record.timeline=true", "record.every=1", "record.optimum=true"]
    return run_experiment("given", source, *settings)


@pytest.fixture
def report(tmp_path, monkeypatch, capsys):
    """A function that returns the texts of the console and of the page. Figures are not drawn."""
    for module in (figures, sections, rank_figures):
        monkeypatch.setattr(module, "inline_svg", lambda *arguments: "<svg></svg>")

    def texts(*runs):
        capsys.readouterr()
        assert main(["report", *map(str, runs), "--html", str(tmp_path / "page.html")]) == 0
        body = (tmp_path / "page.html").read_text().partition("<body>")[2]
        found = capsys.readouterr().out.partition("\n")[2], re.sub(r"(?s)<nav.*</nav>|</?code>", "", body)
        return [" ".join(re.sub(r"<[^>]*>|[│┃]", " ", text).split()) for text in found]

    return texts


@pytest.fixture
def changed(tmp_path):
    """A function that copies a run with other entries of its result."""

    def copy(run, **entries):
        path = Path(shutil.copytree(run, tmp_path / "changed", dirs_exist_ok=True))
        document = json.loads((path / "run.json").read_text())
        document["result"] |= entries
        (path / "run.json").write_text(json.dumps(document))
        return path

    return copy


def result_of(run):
    return json.loads((run / "run.json").read_text())["result"]


def test_report_begins_with_score_baseline_penalty_and_coefficients(report, searched):
    result = result_of(searched)
    wanted = [f"test score R2 {result['test_score']:.3f}", "baseline 0.000", f"model.l2 = {result['path']['chosen']:g}"]
    for text in report(searched):
        places = [text.index(words) for words in (*wanted, "name coefficient", "chose model.l2", "t.csv, 2 ranks")]
        assert places == sorted(places)


def test_report_has_no_words_of_gossip(report, given, searched):
    for text in (*report(given), *report(searched)):
        assert GOSSIP.findall(text) == []


def test_only_a_history_of_one_fit_gets_curves(report, given, searched):
    assert "Progress" not in report(searched)[1]
    page = report(given)[1]
    assert re.findall(r"Remaining error against (\w+)", page) == ["rounds", "seconds"]
    assert "and the remaining error is" in page


def test_one_held_out_part_has_no_standard_error(report, run_experiment, source, searched):
    assert all("held-out mean squared error standard error not 0" in text for text in report(searched))
    for text in report(run_experiment("one_part", source, "path.penalty=l2", "path.folds=1", "path.count=3")):
        assert "held-out mean squared error not 0" in text
        assert "standard error" not in text


def test_time_of_the_solver_counts_as_computing(given):
    run = run_report.read(given)
    for row in run.record.ranks:
        row |= {"compute_s": 0.1, "wait_s": 0.1, "wall_s": 10.0}
    found = find(run.facts())[0]
    assert "99 % of its time computing, and 1 % waiting. The solver took 98 %" in found.text
    assert {name: seconds[0] for name, seconds in run.seconds.items()} == {"computing": 9.9, "waiting": 0.1}


def test_one_rank_gets_no_findings_about_its_time(searched, source, tmp_path):
    words = ["--ranks=1", "--time", f"--out={tmp_path / 'one'}", f"--set={source}"]
    assert main(["simulate", str(searched.with_name("experiment.toml")), *words]) == 0
    assert [found.kind for found in find(run_report.read(tmp_path / "one").facts())] == ["good"]


@pytest.mark.parametrize(
    ("stopped_by", "advice"),
    [
        ("rounds", "The run had not converged. Try more rounds, with model.search = true"),
        ("signal", "by a signal. Continue it by goco run --resume"),
        ("no_progress", "The run had not converged. Try a larger model.l2"),
    ],
)
def test_advice_keeps_the_search_for_the_penalty(report, changed, searched, stopped_by, advice):
    run = changed(searched, stopped_by=stopped_by, far_from_converged=True)
    for text in report(run):
        assert advice in text
    for text in (*report(run), *report(run, searched)):
        assert not re.search(r"record\.optimum ?=", text)


def test_comparison_of_default_runs_has_no_empty_columns(report, changed, searched):
    console, page = report(changed(searched), searched)
    assert "run rounds/s waiting loss test score" in console
    assert "run ranks rounds time loss test score baseline waiting rounds/s" in page


@pytest.mark.parametrize(
    ("penalty", "wanted"),
    [
        ({"l2": 0.0, "l1": 0.0, "scales_numbers": True}, "none"),
        ({"l2": 0.5, "l1": 0.25, "scales_numbers": False}, "model.l2 = 0.5 and model.l1 = 0.25"),
        ({"l2": 0.5, "l1": 0.0, "scales_numbers": True}, "model.l2 = 0.5, for numbers divided by their standard"),
    ],
)
def test_recorded_penalty_is_shown(report, changed, given, penalty, wanted):
    for text in report(changed(given, penalty=penalty)):
        assert f"penalty {wanted} " in text


def test_unfinished_search_shows_only_scored_fits(report, changed, searched):
    path = {"best": None, "chosen": None, "fits": 6, "scored": 2, "values": [[913.0, 0.3, 0.1]]}
    path |= {name: [[[None, value, None]] for value in (2.0, 3.0)] for name in ("losses", "scores", "nonzero")}
    for text in report(changed(searched, path=result_of(searched)["path"] | path)):
        assert "test score none, as the run has no model yet" in text
        assert re.search(r"not 0 \W*0\.3 5 3 ", text)
        assert " 913 " not in text  # unlike 0.9, it is no time of this run


@pytest.mark.medium
def test_score_is_attributed_to_the_fit_without_test_rows(report, changed, run_experiment, source, searched):
    run = run_experiment("all_rows", source, "model.refit=true")
    sentence = refit_text(result_of(run))
    for text in report(run):
        assert text.index("test score R2") < text.index(sentence) < text.index("name coefficient")
    assert all(text.count(sentence) == 1 for text in report(run, searched))
    losses = {"test_loss": 3.0, "training_loss": 0.5, "constant_loss": 2.0}
    for text in report(changed(run, overfitting=losses)):
        assert "Without the test rows, its mean squared error was 6 on the test data, and at most 1 in" in text


@pytest.mark.medium
def test_stopped_search_shows_its_best_model_so_far(report, run_experiment, source):
    run = run_experiment("stopped", source, "model.refit=true", "rounds=40")
    strength = result_of(run)["path"]["so_far"]
    for text in report(run):
        assert f"penalty model.l2 = {strength:g} (the best so far)" in text
        assert "test score R2" in text and "name coefficient" in text
        assert "the best model so far of a search that was stopped" in text
