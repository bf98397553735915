"""The report shows what a model has learned. The right numbers follow from counts, or come from scikit-learn."""

import json
import re
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from sklearn.metrics import log_loss

from goco_mpi import LinearRegression, LogisticRegression, PoissonRegressor, load_model
from goco_mpi.cli.main import main

pytest.importorskip("matplotlib", reason="pages need the extra [report]")
pytest.importorskip("jinja2", reason="pages need the extra [report]")

WITH_ERRORS = ("model.standard_errors=classical", "model.l2=0")


@pytest.fixture(autouse=True)
def without_drawings(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for module in ("figures", "sections", "rank_figures"):
        monkeypatch.setattr(f"goco_mpi.report.{module}.inline_svg", lambda *arguments: "<svg></svg>")


@pytest.fixture
def train(capsys):
    """A function that writes the run directory ``out``, and returns what the command has printed."""

    def printed(frame, kind, *settings, command="run"):
        frame.to_csv("t.csv", index=False)
        Path("e.toml").write_text(
            f'data = {{source = "t.csv", target = "y"}}\nmodel = {{kind = "{kind}", search = false}}'
        )
        assert main([*command.split(), "e.toml", "--out", "out", *(f"--set={one}" for one in settings)]) == 0
        return capsys.readouterr().out

    return printed


@pytest.fixture
def report(capsys):
    """A function that returns the texts of the console and of the page about ``out``."""

    def texts():
        assert main(["report", "out", "--html", "page.html"]) == 0
        page = re.sub(r"<[^>]*>", " ", Path("page.html").read_text().partition("<body>")[2])
        found = re.sub("[│┃]", " ", capsys.readouterr().out), page.replace("&#39;", "'")
        return [" ".join(text.split()) for text in found]

    return texts


def counted(**counts):
    """Return a table in which each city has so many rows of the classes p, q and r."""
    rows = [(city, "pqr"[place]) for city, own in counts.items() for place, n in enumerate(own) for _ in range(n)]
    return pd.DataFrame(rows, columns=["city", "y"])


@pytest.mark.parametrize(
    ("kind", "setting", "command"),
    [
        ("logistic", "model.refit=true", "run"),
        ("softmax", "model.refit=true", "run"),
        ("softmax", "model.refit=false", "simulate --ranks 1"),
    ],
)
def test_classifier_shows_its_log_loss_beside_a_constant(train, report, kind, setting, command):
    n_classes = 2 if kind == "logistic" else 3
    early = counted(a=[30, 4, 6][:n_classes], b=[10, 20, 10][:n_classes])
    late = counted(a=[7, 1, 2][:n_classes], b=[3, 5, 2][:n_classes])
    frame = pd.concat([early, late], ignore_index=True).reset_index()
    settings = setting, "model.l2=0", "data.time=index", "data.columns=['city']"
    printed = train(frame, kind, *settings, command=command)
    loss = log_loss(late.y, pd.crosstab(early.city, early.y, normalize="index").loc[late.city])
    constant = log_loss(late.y, [late.y.value_counts(normalize=True).sort_index()] * len(late))
    console, page = report()
    for text in (printed, page, console) if command == "run" else (printed, page):
        assert f"log loss {loss:.4g} on the test data (baseline of a constant: {constant:.4g})" in text


@pytest.mark.parametrize("settings", [("method.kind=allreduce", "rounds=9"), ("path.penalty=l2", "path.values=[1,2]")])
def test_log_loss_without_refit_is_of_the_saved_model(train, report, settings):
    frame = counted(a=[40, 10], b=[20, 30]).sample(frac=1, random_state=0).assign(day=range(100))
    train(frame, "logistic", "model.refit=false", "data.time=day", "data.columns=['city']", *settings)
    loss = log_loss(frame.y[80:], load_model("out").predict_proba(frame[80:]))
    assert json.loads(Path("out/run.json").read_text())["result"]["test_log_loss"]["model"] == pytest.approx(loss)
    for text in report():
        top = text.partition("intercept")[0]
        assert "logistic regression of 'y', from 100 rows" in top and f"log loss {loss:.4g}" in top


def test_odds_ratio_and_figure_have_the_interval_of_woolf(report):
    counted(a=[40, 10], b=[20, 30]).to_csv("t.csv", index=False)
    LogisticRegression(C=np.inf, standard_errors="classical", out="out").fit("t.csv", "y")
    error = np.sqrt(1 / 40 + 1 / 10 + 1 / 20 + 1 / 30)
    logs = np.log(6) + 1.959964 * error * np.array([0, -1, 1])
    for text in report():
        assert "LogisticRegression of 'y' on 100 rows" in text
        assert " ".join(f"{one:.4g}" for one in (error, *np.exp(logs))) in text
        assert f"city (2 values) {logs[0] / 2:.3g} city=a 0 " in text
    page = Path("page.html").read_text()
    limit = float(re.search(r"<span>0</span><span>(.*?)<", page)[1])
    places = re.search(r"--effect: (.*)%; --lower: (.*)%; --upper: (.*)%", page).groups()
    assert (np.array(places, float) / 50 - 1) * limit == pytest.approx(logs, abs=0.006)
    assert "<span>&larr; p</span><span>q &rarr;</span>" in page


def test_odds_ratio_of_several_classes_names_two_of_them(report):
    frame = counted(a=[10, 10, 10], b=[3, 4, 24])
    LogisticRegression(C=np.inf, tol=1e-9, out="out").fit(pd.DataFrame({"is_b": 1.0 * (frame.city == "b")}), frame.y)
    assert all(" 8 r : p " in text for text in report())


def test_pair_of_classes_has_one_order(report):
    frame = counted(a=[10, 10, 10], b=[24, 4, 3])
    LogisticRegression(C=np.inf, tol=1e-9, out="out").fit(pd.DataFrame({"is_b": 1.0 * (frame.city == "b")}), frame.y)
    assert all(" 0.125 r : p " in text for text in report())


def test_table_shows_the_effects_by_which_it_is_sorted(report):
    x = np.random.default_rng(0).normal(size=(80, 30))
    effects, units = np.arange(1, 31) * (-1) ** np.arange(30), np.logspace(0, 3, 30)
    x /= x.std(axis=0)
    names = [f"<i>${k}$ #010203 {'w' * 200}" for k in range(30)]
    LinearRegression(out="out").fit(pd.DataFrame(x * units, columns=names), x @ effects)
    for text in report():
        assert list(map(float, re.findall(r"w -?[\d.]+ (-?[\d.]+)", text)[-25:])) == list(effects[:4:-1])
    figure = Path("page.html").read_text().partition("<figure")[2].partition("</figure>")[0]
    assert ">&lt;i&gt;$29$ #010203 w" in figure and "<i>" not in figure and "w" * 80 not in figure


@pytest.mark.medium
@pytest.mark.parametrize("n_rare", [1, 30])
@pytest.mark.parametrize("settings", [WITH_ERRORS, ["model.l2=0"]], ids=["with errors", "without"])
def test_features_without_an_estimate_get_no_number(train, report, n_rare, settings):
    train(counted(a=[40, 10], b=[20, 30], **{f"z{k}": [4] for k in range(n_rare)}), "logistic", *settings)
    for text in report():
        assert "city=b 1.791" in text
        assert re.findall(r"city=z\d+ (\S+ \S+)", text) == (["no estimate"] if n_rare == 1 else [])
        assert text.count("lack a class") == 1
        assert "ignore data.groups" not in text


@pytest.mark.parametrize(("factor", "kind"), [(1, "classical"), (9, "classical"), (9, "robust")])
def test_report_says_when_errors_may_be_too_small(train, report, factor, kind):
    y = factor * np.random.default_rng(0).poisson(5, 100)
    frame = pd.DataFrame({"city": ["a", "b"] * 50, "house": np.arange(100) // 4, "y": y})
    settings = f"model.standard_errors={kind}", "model.l2=0", "data.groups=house", "data.columns=['city']"
    train(frame, "poisson", *settings)
    means = frame.groupby("city").y.transform("mean")
    dispersion = np.sum((y - means) ** 2 / means) / 98
    for text in report():
        assert "ignore data.groups" in text
        wanted = [f"{dispersion:.1f}"] if (factor, kind) == (9, "classical") else []
        assert re.findall(r"dispersion of 1, but the counts have (\d+\.\d)", text) == wanted


def test_poisson_fit_names_the_assumed_dispersion(report):
    PoissonRegressor(alpha=0, standard_errors="classical", out="out").fit([[0], [0], [1], [1]], [1, 9, 4, 28])
    assert all("dispersion of 1, but the counts have 12.2" in text for text in report())
