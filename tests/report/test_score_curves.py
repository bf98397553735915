"""The table and the figure of ``goco report --test-score``."""

import json

import numpy as np
import pytest

from goco_mpi.cli.main import main
from goco_mpi.errors import InputError
from goco_mpi.report import figures, score_curves
from goco_mpi.report.comparison import Variant

NAN = np.nan
EXPERIMENT = """\
rounds = 4
record.every = 1
data.source = "digits"
model.search = false
method.kind = "goco"
method.preconditioned = false
"""


def history(scores, seconds=1.0):
    rounds = np.arange(float(len(scores)))
    return {"round": rounds, "wall_s": seconds * rounds, "bytes_sent": 1e6 * rounds, "test_score": np.array(scores)}


@pytest.fixture
def panels(monkeypatch):
    """The panels of the saved figure."""
    found = []
    monkeypatch.setattr(figures, "save", lambda figure, path: found.extend(figure.axes))
    return found


@pytest.fixture
def simulate(tmp_path):
    def simulated(name, text=""):
        (tmp_path / "e.toml").write_text(EXPERIMENT + text)
        assert main(["simulate", str(tmp_path / "e.toml"), "--ranks", "2", "--out", str(tmp_path / name)]) == 0
        return str(tmp_path / name)

    return simulated


def test_scores_have_a_linear_axis_and_their_range(panels, tmp_path):
    seeds = [history([-30.0, 0.1, end]) for end in (0.5, 0.6, 0.9)]
    slow = Variant("slow", histories=[history([-30.0, NAN, 0.7], seconds=10.0)])
    score_curves.save_scores([Variant("a", histories=seeds, score_name="R2"), slow], tmp_path / "a.png")
    assert [(axes.get_xlabel(), axes.get_xscale(), axes.get_yscale()) for axes in panels] == [
        ("seconds", "log", "linear"),
        ("rounds", "linear", "linear"),
        ("MB sent per rank", "linear", "linear"),
    ]
    assert panels[0].get_ylabel() == "test R2" and panels[0].get_ylim() == pytest.approx((-0.045, 0.945))
    assert [line.get_ydata().tolist() for line in panels[1].lines] == [[-30.0, 0.1, 0.6], [0.7]]
    assert set(panels[1].collections[0].get_paths()[0].vertices[:, 1]) == {-30.0, 0.1, 0.5, 0.9}


def test_the_floor_is_any_score_below_the_highest(panels, tmp_path):
    variants = [Variant("a", histories=[history([-3.0, 0.5])])]
    score_curves.save_scores(variants, tmp_path / "a.png", floor=-1.0)
    assert panels[0].get_ylim()[0] == -1.0
    for floor in (80.0, NAN):
        with pytest.raises(InputError, match=r"below the highest test score, 0\.5"):
            score_curves.save_scores(variants, tmp_path / "a.png", floor=floor)


def test_the_best_value_has_the_highest_last_score():
    curves = {"1": [0.1, 0.8, 0.7], "2": [0.1, 0.2, 0.9], "3": [0.1, 0.2, 1.0]}
    variants = [
        Variant("a", {"step": step}, [history(one)], 2 * (step == "3"), score_name="R2") for step, one in curves.items()
    ]
    assert [one.settings for one in score_curves.best(variants, "step")] == [{"step": "2"}]


def test_the_label_is_the_recorded_name_or_the_models(simulate, panels, tmp_path):
    words = ["report", simulate("a"), "--figure", str(tmp_path / "a.png"), "--test-score"]
    assert main(words) == 0
    run = json.loads((file := tmp_path / "a" / "run.json").read_text())
    run["result"]["score_name"] = "F1"
    file.write_text(json.dumps(run))
    assert main(words) == 0
    assert [axes.get_ylabel() for axes in panels] == ["test accuracy", "", "test F1", ""]


def test_runs_without_a_score_get_one_message(simulate, panels, tmp_path, capsys):
    scored, bare = simulate("scored"), simulate("bare", "data.test_fraction = 0.0")
    options = ["--test-score", "--figure", str(tmp_path / "a.png")]
    assert main(["report", scored, bare, *options]) == 0
    assert "without a test score: bare." in capsys.readouterr().out
    assert main(["report", bare, *options]) == 2
    out, error = capsys.readouterr()
    assert not out and "needs runs with a test score" in error


def test_different_scores_are_not_mixed():
    with pytest.raises(InputError, match="Got R2 and accuracy"):
        score_curves.scored([Variant(name, histories=[history([0.5])], score_name=name) for name in ("accuracy", "R2")])


def test_simulations_without_time_are_compared_in_rounds(simulate, tmp_path, capsys):
    runs = [simulate(name, f"record.optimum = true\nmethod.learning_rate_scale = {name}") for name in ("1.0", "0.001")]
    assert main(["report", *runs, "--gap", "0.99"]) == 0
    assert "Only 1.0 reached a remaining error of 99 % in 1 rounds" in capsys.readouterr().out
