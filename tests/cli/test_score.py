"""``goco score``, test scores and their baselines, against scikit-learn."""

import json
import subprocess
import sys
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from scipy import optimize, special
from sklearn import datasets, metrics

from goco_mpi import LogisticRegression, load_model
from goco_mpi.cli.main import main
from goco_mpi.config.reading import read_config
from goco_mpi.data.files import text_files
from goco_mpi.data.problem import load_problem
from goco_mpi.estimators import trained_model
from goco_mpi.linear import ranking
from goco_mpi.record.result import read_result


@pytest.fixture
def goco(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def call(command, code=0):
        found = main(command.split())
        out, call.said = capsys.readouterr()
        assert found == code, call.said
        return out

    return call


def table(n, seed, kind):
    rng = np.random.default_rng(seed)
    x, city, years = rng.normal(size=n).round(1), rng.choice([*"abc"], n), rng.uniform(0.2, 3, n)
    signal = x + (city == "a")
    y = {
        "logistic": np.where(signal + years + rng.logistic(size=n) > 3, "left", "stayed"),
        "softmax": np.digitize(signal + rng.logistic(size=n), [-1, 0, 2]),
        "least_squares": 1e6 + signal + years + rng.normal(size=n),
        "poisson": rng.poisson(years * np.exp(signal / 2 - 1)),
        "gamma": rng.gamma(2, years * np.exp(signal / 2)),
    }[kind]
    return pd.DataFrame({"x": x, "city": city, "w": rng.integers(0, 5, n), "years": years, "y": y})


def train(goco, kind, keys=""):
    table(400, 0, kind).to_csv("train.csv", index=False)
    data = f'source = "train.csv"\ntarget = "y"\ncolumns = ["x", "city"]\nweights = "w"\n{keys}'
    Path("e.toml").write_text(f'[data]\n{data}\n[model]\nkind = "{kind}"\nsearch = false\nrefit = false\n')
    return goco("simulate e.toml --ranks 2")


def outputs(frame):
    model = load_model("runs/e")
    features = np.column_stack([frame.x, *(frame.city == city for city in "abc")])
    return (features[:, None, :] * np.atleast_2d(model.coef_)).sum(axis=2) + model.intercept_


@pytest.fixture
def small_parts(monkeypatch):
    monkeypatch.setattr(trained_model, "MAX_OUTPUTS", 64)
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 2000)


@pytest.mark.usefixtures("small_parts")
@pytest.mark.parametrize(("kind", "file"), [("logistic", "new.csv"), ("softmax", "new.parquet")])
def test_scores_of_classes_equal_those_of_scikit_learn(goco, kind, file):
    train(goco, kind)
    new = table(300, 1, kind).sort_values("y")
    new.to_csv(file) if file.endswith("csv") else new.to_parquet(file)
    found, linear, weights = json.loads(goco(f"score runs/e {file} --json")), outputs(new), {"sample_weight": new.w}
    chances = special.softmax(linear if kind == "softmax" else np.column_stack([0 * linear, linear]), axis=1)
    shares = new.groupby("y").w.sum() / new.w.sum()
    for name, guess in (("model", chances), ("baseline", np.tile(shares, (len(new), 1)))):
        assert found[name] == pytest.approx(
            {
                "log_loss": metrics.log_loss(new.y, guess, **weights),
                "auc": metrics.roc_auc_score(
                    new.y, guess if kind == "softmax" else guess[:, 1], multi_class="ovr", **weights
                ),
                "accuracy": metrics.accuracy_score(new.y, shares.index[guess.argmax(axis=1)], **weights),
            },
            abs=1e-12,
        )
    assert (found["rows"], found["weight"]) == ((new.w > 0).sum(), new.w.sum())
    assert f"AUC {found['model']['auc']:.4f} 0.5000" in " ".join(goco(f"score runs/e {file}").split())


def best_constant(loss):
    return optimize.minimize_scalar(loss, (0, 1), tol=1e-12).fun


@pytest.mark.variants(2)
@pytest.mark.usefixtures("small_parts")
@pytest.mark.parametrize(
    ("kind", "power", "key"),
    [("least_squares", 0, ""), ("least_squares", 0, "offset"), ("poisson", 1, "exposure"), ("gamma", 2, "exposure")],
)
def test_deviance_and_its_baseline_equal_those_of_scikit_learn(goco, kind, power, key):
    train(goco, kind, f'{key} = "years"' * bool(key))
    new = table(300, 1, kind).sort_values("y")  # the first blocks of counts have only zeros
    new.to_csv("new.csv", index=False)

    def means(linear):
        return np.exp(linear) * new.years if power else linear + new.years * bool(key)

    def deviance(linear):
        return metrics.mean_tweedie_deviance(new.y, means(linear), sample_weight=new.w, power=power)

    own, constant = deviance(outputs(new)[:, 0]), best_constant(lambda c: deviance(c + 1e6 * (not power)))
    found, name = json.loads(goco("score runs/e new.csv --json")), "d2" if power else "r2"
    assert found["model"] == pytest.approx({"deviance": own, name: 1 - own / constant})
    assert found["baseline"] == pytest.approx({"deviance": constant, name: 0})
    predicted = goco("predict runs/e new.csv").split()[1:]
    np.testing.assert_allclose(np.array(predicted, float), means(outputs(new)[:, 0]), rtol=1e-12)


def test_baseline_of_two_classes_includes_the_offset(goco):
    train(goco, "logistic", 'offset = "years"')
    new = table(400, 0, "logistic")
    wanted = best_constant(lambda c: metrics.log_loss(new.y, special.expit(new.years + c), sample_weight=new.w))
    found = json.loads(goco("score runs/e train.csv --json"))["baseline"]
    assert found["log_loss"] == pytest.approx(wanted)
    assert found["auc"] == pytest.approx(metrics.roc_auc_score(new.y, new.years, sample_weight=new.w))


@pytest.mark.parametrize("file", ["new.svm", "new.npz"])
def test_fit_directory_is_scored_on_arrays(goco, file):
    x, y = datasets.make_classification(100, 4, random_state=0)
    model = LogisticRegression(out="fit").fit(x, y)
    datasets.dump_svmlight_file(x, y, "new.svm", zero_based=False)
    np.savez("new.npz", features=x, targets=y)
    found = json.loads(goco(f"score fit {file} --json"))["model"]
    assert found["log_loss"] == pytest.approx(metrics.log_loss(y, model.predict_proba(x)))


def test_scores_that_are_not_defined_are_named(goco):
    train(goco, "logistic")
    new = table(50, 1, "logistic")
    new.assign(y="left").to_csv("one.csv", index=False)
    assert json.loads(goco("score runs/e one.csv --json"))["model"]["auc"] is None
    assert "all rows have the same class" in goco.said
    for frame, words in ((new.assign(w=0), "above 0"), (new.drop(columns="y"), "'y'"), (new.assign(y="?!"), "'?!'")):
        frame.to_csv("bad.csv", index=False)
        assert goco("score runs/e bad.csv", 2) == ""
        assert words in goco.said


def test_long_quoted_cells_leave_the_scores_unchanged(goco, monkeypatch):
    train(goco, "logistic")
    table(30, 1, "logistic").assign(note=[""] * 25 + ["1,a,1,1,left,x\n" * 40] * 5).to_csv("new.csv", index=False)
    whole = goco("score runs/e new.csv")
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 200)
    monkeypatch.setattr(text_files, "WINDOW_BYTES", 20)
    assert goco("score runs/e new.csv") == whole


@pytest.mark.usefixtures("small_parts")
def test_probabilities_in_parts_stay_with_their_keys(goco):
    train(goco, "softmax")
    new = table(100, 1, "softmax").assign(id=range(100))
    new.to_csv("new.csv", index=False)
    goco("predict runs/e new.csv --probabilities --key id --out p.parquet")
    found = pd.read_parquet("p.parquet")
    assert found.id.astype(int).tolist() == list(range(100))
    np.testing.assert_allclose(found.iloc[:, 2:], special.softmax(outputs(new), axis=1))


@pytest.mark.medium
@pytest.mark.slow
def test_three_ranks_print_the_scores_of_one_process(goco, mpiexec):
    train(goco, "softmax")
    Path("parts").mkdir()
    for part in range(5):
        table(40, part, "softmax").to_csv(f"parts/{part}.csv", index=False)
    command = [*mpiexec, "-n", "3", sys.executable, "-m", "goco_mpi", "score", "runs/e", "parts", "--json"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=100, check=True)
    assert ended.stdout == goco("score runs/e parts --json")


@pytest.mark.parametrize(("kind", "key"), [("logistic", ""), ("softmax", ""), ("poisson", 'exposure = "years"')])
def test_run_shows_weighted_test_score_and_baseline(goco, kind, key):
    printed, result = train(goco, kind, key), read_result(Path("runs/e"))
    test = load_problem(read_config("e.toml", [], quiet=True)).test
    linear, weights = test.features @ result.x.reshape(5, -1), {"sample_weight": test.weights}
    if kind == "poisson":
        years = np.exp(test.offsets)
        rate = (test.weights @ test.targets) / (test.weights @ years)
        own, constant = (
            metrics.mean_poisson_deviance(test.targets, years * one, **weights) for one in (np.exp(linear[:, 0]), rate)
        )
        score, baseline, text = 1 - own / constant, 0.0, "a constant rate: 0.000"
    else:
        guess = linear.argmax(axis=1) if kind == "softmax" else np.sign(linear[:, 0])
        score = metrics.accuracy_score(test.targets, guess, **weights)
        baseline = max(np.average(test.targets == one, weights=test.weights) for one in set(test.targets))
        text = f"a constant: {100 * baseline:.1f} %"
    assert (result.test_score, result.test_baseline) == pytest.approx((score, baseline))
    assert f"on the test data (baseline of {text})" in printed


def test_a_far_test_row_spoils_only_the_test_score(goco):
    frame = table(400, 0, "poisson").assign(x=lambda rows: rows.x + 1e-5 * rows.index)[["x", "y"]]
    frame.to_csv("train.csv", index=False)
    data = 'source = "train.csv"\ntarget = "y"\nstandardize = false'
    Path("e.toml").write_text(f'[data]\n{data}\n[model]\nkind = "poisson"\nsearch = false\nrefit = false\n')
    held_out = load_problem(read_config("e.toml", [], quiet=True)).test.features[:, 0]
    test_rows = [(frame.x - x).abs().idxmin() for x in held_out]
    frame.loc[test_rows[0], "x"] = 1000.0
    frame.to_csv("train.csv", index=False)

    printed = goco("simulate e.toml --ranks 2")
    test = frame.loc[test_rows]
    expected = metrics.d2_tweedie_score(test.y, load_model("runs/e").predict(test[["x"]]), power=1)
    assert -np.inf < expected < -1e160  # its square overflows
    assert read_result(Path("runs/e")).test_score == pytest.approx(expected)
    assert f"D2 {expected:.3g} on the test data" in printed


SCORES = {
    "normal": lambda z: z,
    "ties": np.round,
    "tiny range": lambda z: 1 + 1e-12 * z,
    "huge": lambda z: np.sign(z) * 10 ** np.minimum(60 * abs(z), 300),
    "two scales": lambda z: np.where(z > 0, 5 + 1e-9 * z, 1e6 * z),
}


@pytest.mark.parametrize("scores", SCORES)
@pytest.mark.parametrize(("share", "is_sorted"), [(0.5, True), (0.001, False)])
def test_thinned_scores_keep_the_auc_within_their_bound(monkeypatch, scores, share, is_sorted):
    monkeypatch.setattr(ranking, "MAX_QUANTILES", 500)
    rng, summary = np.random.default_rng(0), ranking.Quantiles(2)
    classes = (rng.random(40000) < share).astype(np.intp)
    values, weights = SCORES[scores](classes + rng.normal(size=40000)), rng.lognormal(0, 2, 40000)
    for part in np.split(np.argsort(values) if is_sorted else np.arange(40000), 100):
        summary.add(ranking.Points(classes[part], values[part], weights[part]))
    found = summary.ranking()
    error = abs(found.auc_of_two() - metrics.roc_auc_score(classes, values, sample_weight=weights))
    assert error <= found.errors.sum() + 1e-12 < 0.012
    assert len(found.points.scores) <= 3000


@pytest.mark.usefixtures("small_parts")
@pytest.mark.parametrize(
    ("kind", "label", "file"), [("logistic", "moved", "new.csv"), ("softmax", 9, "new.pq"), ("softmax", "x", "new.csv")]
)
def test_rows_with_unseen_labels_can_be_left_out(goco, kind, label, file):
    train(goco, kind)
    known, other = table(200, 1, kind), table(150, 2, kind).assign(y=label, w=1)
    write = pd.DataFrame.to_csv if file.endswith("csv") else pd.DataFrame.to_parquet
    write(pd.concat([known[:70], other, known[70:]]), file)
    goco(f"score runs/e {file}", 2)
    assert "--leave-out-unseen" in goco.said
    found = json.loads(goco(f"score runs/e {file} --json --leave-out-unseen"))
    assert "unseen label are left out: 150" in goco.said
    assert (found["rows"], found["unseen_labels"]) == ((known.w > 0).sum(), 150)
    wanted = metrics.log_loss(known.y, load_model("runs/e").predict_proba(known), sample_weight=known.w)
    assert found["model"]["log_loss"] == pytest.approx(wanted)
    write(other, file)
    goco(f"score runs/e {file} --leave-out-unseen", 2)
    assert "no rows with a label of the training data" in goco.said


def test_the_auc_of_separated_classes_never_exceeds_one():
    for n_rows in range(2, 60):
        summary, classes = ranking.Quantiles(2), np.arange(n_rows) % 2
        summary.add(ranking.Points(classes, classes + np.linspace(0, 0.5, n_rows), np.ones(n_rows)))
        assert 1 - 1e-12 < summary.ranking().auc_of_two() <= 1
