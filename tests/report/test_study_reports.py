"""Reports of a study: the costs to a test score, the side on which a score is better, differences, and figures."""

import csv
import re

import numpy as np
import pytest

from goco_mpi.cli.main import main
from goco_mpi.report.curves import sign_of_score

pytestmark = pytest.mark.variants("all")
MODEL = """
import numpy as np


class Halving:
    '''With a learning rate of 0.5, the score is 2 ** -round.'''

    def __init__(self, seed):
        self.x0, self.targets = np.ones(1), np.zeros(8)

    def loss(self, x, rows, weights):
        return weights.sum() * x[0] ** 2 / 2

    def gradient(self, x, rows, weights, out, seed):
        return weights.sum() * x

    def score(self, x, part):
        return x[0], 1
"""
BASE = """
[base]
rounds = 10
model.kind = "halving.py:Halving"
data.shards = 8
method = { learning_rate = 0.5, batch_size = 1 }
record.every = 1
"""


@pytest.fixture
def report(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "200")
    (tmp_path / "halving.py").write_text(MODEL)

    def printed(sweep, *words):
        (tmp_path / "s.toml").write_text(sweep + BASE)
        assert main(["sweep", "s.toml", "--out", "out", "--jobs", "1"]) == 0
        capsys.readouterr()
        assert main(["report", "out", *words]) == 0
        return capsys.readouterr().out

    return printed


def rows_of(printed):
    return [[cell.strip() for cell in line.split("│")[1:-1]] for line in printed.splitlines() if "│" in line]


def test_best_takes_the_lowest_score_if_that_is_an_error(report):
    sweep = "ranks = 2\ngrid.method.learning_rate = [0.1, 0.5]\n"
    printed = report(sweep, "--test-score", "--targets", "0.13", "--best", "method.learning_rate")
    assert "test score is at most the target" in " ".join(printed.split())
    assert rows_of(printed)[0][:3] == ["0.13", "method.learning_rate=0.5", "3"]


@pytest.mark.parametrize(
    ("name", "scores", "sign"),
    [
        ("score", [0.1, 0.8, 0.9], 1),
        ("score", [2.3, 0.9, 3.0], -1),
        ("RMSE", [1, 2, 3], -1),
        ("neg_log_loss", [3, 2, 1], 1),
        ("negative log-likelihood loss", [1, 2, 3], -1),
        ("inaccuracy", [3, 2, 1], -1),
    ],
)
def test_the_better_side_follows_from_the_name_or_the_first_progress(name, scores, sign):
    assert sign_of_score(name, [{"loss": np.array([2.0, 0.5, 0.1]), "test_score": np.array(scores, float)}]) == sign


def test_a_report_names_the_settings_in_which_variants_differ(report):
    printed = report(
        'ranks = 4\nvariant = [{name = "coded"}, {name = "plain", method.kind = "dgd", method.max_age = 9}]\n'
    )
    assert "method.max_age: 2 (coded); 9 (plain)" in printed
    assert "rows_per_gradient: 4 (coded); 2 (plain)" in printed
    assert "method.learning_rate" not in printed


def test_a_momentum_differs_from_a_method_without_one(report):
    variants = '[{name = "heavy", method.momentum = 0.5}, {name = "plain", method.kind = "dgd"}]'
    assert "method.momentum: 0.5 (heavy); 0.0 (plain)" in report(f"ranks = 4\nvariant = {variants}\n")


def test_a_scaling_study_has_the_names_the_scores_and_the_time_to_one(report, tmp_path):
    sweep = 'mode = "time"\nscaling = "strong"\ngrid.ranks = [2, 4]\n'
    sweep += 'variant = [{name = "good"}, {name = "stuck", method.learning_rate = 1e-9}]\n'
    rows = rows_of(report(sweep, "--scaling", "--test-score", "--targets", "0.13"))
    with (tmp_path / "out/results.csv").open() as file:
        third = next(row for row in csv.DictReader(file) if (row["variant"], row["round"]) == ("good", "3"))
    assert [row[0] for row in rows] == ["good", "", "stuck", ""]
    assert float(rows[0][2]) == pytest.approx(float(third["wall_s"]), rel=0.01)
    assert [rows[2][2], float(rows[2][5]), float(rows[0][5])] == ["never", 1.0, pytest.approx(2**-10, rel=1e-3)]


@pytest.mark.parametrize(("panels", "inches"), [([], 7.0), (["--panels", "rounds"], 3.4)])
def test_a_pdf_fits_a_page_and_has_no_font_of_type_3(report, tmp_path, panels, inches):
    report("ranks = 2\ngrid.seed = [0]\n", "--test-score", "--figure", "f.pdf", *panels)
    pdf = (tmp_path / "f.pdf").read_bytes()
    assert float(re.search(rb"/MediaBox \[ *0 0 ([\d.]+)", pdf)[1]) / 72 == pytest.approx(inches)
    assert b"/Type3" not in pdf
    assert b"/FontFile2" in pdf
