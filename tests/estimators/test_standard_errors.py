"""Standard errors of fits and runs beside those of statsmodels, the contrasts without one, and the refusals."""

import pickle
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from real_models import CASES, Case, assert_equal, estimator, expected, experiment, features, fitted, frame_of, glm
from sklearn.exceptions import ConvergenceWarning

import goco_mpi
from goco_mpi.cli.main import main
from goco_mpi.config.reading import parse_config
from goco_mpi.errors import InputError

BOTH = pytest.mark.parametrize("errors", ["classical", "robust"])
pytestmark = pytest.mark.filterwarnings("ignore:Some values:sklearn.exceptions.ConvergenceWarning")


@pytest.fixture
def goco(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def call(*words, code=0):
        found, (out, err) = main(words), capsys.readouterr()
        assert found == code, err
        return " ".join((out + err).replace("│", " ").split())

    return call


def policies(n_rows=900):
    rng = np.random.default_rng(0)
    frame = pd.DataFrame({"zone": rng.choice(list("abcd"), n_rows), "car": rng.choice(list("xyz"), n_rows)})
    frame["age"] = rng.uniform(18, 80, n_rows)
    return frame, rng.poisson(np.exp(0.4 * (frame.zone == "b") - 0.01 * frame.age + 0.3))


def table_of(model, base=()):
    return pd.DataFrame(model.coef_table(base)).set_index("name")


@BOTH
@pytest.mark.variants("all")
@pytest.mark.parametrize("name", CASES)
def test_errors_of_real_tables_are_those_of_statsmodels(name, errors):
    frame = frame_of(case := CASES[name])
    model = fitted(case, frame, standard_errors=errors, weights_are_counts=False)
    assert_equal(model.coef_table(), expected(case, frame, errors))


@BOTH
@pytest.mark.parametrize("kind", ["least_squares", "logistic", "tweedie"])
def test_counts_give_the_errors_of_repeated_rows(kind, errors):
    (frame, y), counts = policies(300), np.random.default_rng(1).integers(4, size=300)
    y, rows = 1 * (y > 0) if kind == "logistic" else y, np.repeat(np.arange(300), counts)
    model = estimator(kind, standard_errors=errors, weights_are_counts=True).fit(frame, y, counts)
    assert_equal(model.coef_table(), glm(kind, features(frame.iloc[rows]), y[rows], errors))


@pytest.mark.parametrize("intercept", [True, False])
def test_attributes_and_intervals_of_arrays_are_those_of_ordinary_least_squares(intercept):
    import statsmodels.api as sm

    x, y = np.hsplit(np.random.default_rng(0).standard_normal((12, 3)), [2])
    right = sm.OLS(y[:, 0], np.column_stack([x, np.ones(12)]) if intercept else x).fit()
    model = goco_mpi.LinearRegression(fit_intercept=intercept, standard_errors="classical").fit(x, y[:, 0])
    model, size = pickle.loads(pickle.dumps(model)), 2 + intercept
    np.testing.assert_allclose([*model.standard_errors_, model.intercept_error_][:size], right.bse)
    np.testing.assert_allclose(model.covariance_[:size, :size], right.cov_params())
    np.testing.assert_allclose(table_of(model)[["lower", "upper"]], np.roll(right.conf_int(), intercept, axis=0))
    assert b"goco" not in pickle.dumps(model.to_sklearn())
    assert not hasattr(model.set_params(standard_errors=None).fit(x, y[:, 0]), "standard_errors_")


def test_a_category_has_an_error_only_beside_a_base():
    frame, y = policies()
    model = estimator("poisson", standard_errors="classical").fit(frame, y)
    assert np.isnan([*model.standard_errors_[1:], model.intercept_error_]).all()
    x = pd.get_dummies(frame, prefix_sep="=", dtype=float).assign(intercept=1.0).drop(columns=["zone=c", "car=x"])
    assert_equal(model.coef_table("zone=c"), right := glm("poisson", x, y, "classical"))
    assert model.standard_errors_[0] == pytest.approx(right.standard_error["age"])
    assert table_of(model, "zone=c").loc["zone=c"].tolist() == [0, 0, 0, 0]
    with pytest.raises(ValueError, match=r"^base needs .* Got 'zone=e'"):
        model.coef_table("zone=e")


def test_without_an_intercept_the_first_column_has_no_base():
    frame, y = policies()
    model = estimator("poisson", standard_errors="robust", fit_intercept=False).fit(frame, y)
    x = pd.get_dummies(frame, prefix_sep="=", dtype=float).drop(columns="car=x")
    assert_equal(model.coef_table(), glm("poisson", x, y, "robust"))


@BOTH
def test_columns_that_follow_from_others_have_no_error(errors):
    frame, y = policies()
    more = frame.assign(half=np.where(frame.zone < "c", "p", "q"), months=12 * frame.age, land="one")
    found = table_of(estimator("poisson", standard_errors=errors).fit(more, y))
    assert set(found.index[found.standard_error.isna()]) == {"age", "months", "zone=c", "zone=d", "half=q"}
    assert_equal(found.reset_index(), glm("poisson", features(frame), y, errors).drop(["age", "zone=c", "zone=d"]))


@BOTH
@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("kind", "tol", "flag"),
    [
        ("poisson", 1e-9, None),
        ("logistic", 1e-4, None),
        ("tweedie", 1e-4, 1),
        ("logistic", 1e-9, 0),
        ("tweedie", 1e-9, 0),
    ],
)
@pytest.mark.filterwarnings("ignore::sklearn.exceptions.ConvergenceWarning")
def test_a_value_without_events_has_no_error_and_spoils_no_other(kind, tol, flag, errors):
    frame, y = policies()
    is_kept, y = frame.zone != "a", y * (frame.zone != "a")
    y = 1 * (y > 0) if kind == "logistic" else y
    x = frame if flag is None else frame.assign(zone=np.where(is_kept, 1.0 - flag, flag))
    found = table_of(estimator(kind, standard_errors=errors, tol=tol).fit(x, y))
    empty = {"zone=a"} if flag is None else {"zone"} if flag else {"zone", "intercept"}
    assert set(found.index[found.standard_error.isna()]) == empty
    right = glm(kind, features((frame if flag is None else frame.drop(columns="zone"))[is_kept]), y[is_kept], errors)
    if (kind, errors) == ("tweedie", "classical"):  # the dispersion has the degrees of freedom of all rows
        right["standard_error"] *= np.sqrt((is_kept.sum() - len(right)) / (len(y) - len(right) - 1))
    assert_equal(found.reset_index(), right.drop(list(empty), errors="ignore"), max(1e-6, 10 * tol))


@pytest.mark.medium
@BOTH
@pytest.mark.filterwarnings("ignore::sklearn.exceptions.ConvergenceWarning")
def test_separable_classes_no_events_and_a_perfect_fit_have_no_errors(errors):
    x = np.random.default_rng(0).standard_normal((80, 2))
    separable = estimator("logistic", standard_errors=errors).fit(x, x[:, 0] > 0.3)
    perfect = estimator("least_squares", standard_errors=errors).fit(x[:3], x[3:6, 0])
    without_events = estimator("tweedie", standard_errors=errors).fit(x, np.zeros(80))
    assert np.isnan([separable.standard_errors_[0], perfect.standard_errors_, without_events.standard_errors_]).all()
    with pytest.raises(ValueError, match="need an intercept, or a feature"):
        estimator("poisson", standard_errors=errors, fit_intercept=False).fit(0 * x, np.ones(80))


@BOTH
def test_errors_keep_their_digits_for_nearly_equal_columns_in_odd_units(errors):
    x, noise = np.hsplit(np.random.default_rng(0).standard_normal((500, 4)), [3])
    y, mixing = x.sum(axis=1) + noise[:, 0] * x[:, 0], np.array([[1, 1, 0], [0, 1e-6, 0], [0, 0, 1e-12]])
    plain, mixed = (
        estimator("least_squares", standard_errors=errors).fit(one, y) for one in (x, x @ mixing + [0, 0, 1e-8])
    )
    back = np.linalg.inv(mixing)
    np.testing.assert_allclose(mixed.standard_errors_, np.diag(back @ plain.covariance_[:3, :3] @ back.T) ** 0.5, 1e-6)
    np.testing.assert_allclose(mixed.covariance_[:2, :2].sum() ** 0.5, plain.standard_errors_[0], 1e-2)


@pytest.mark.variants("all")
@pytest.mark.parametrize("keys", [{}, {"bins": {"age": [40]}}])
def test_a_pair_has_the_errors_of_differences_of_differences(keys):
    frame, y = policies()
    first = "age" if keys else "zone"
    model = estimator("poisson", standard_errors="classical", pairs=[(first, "car")], **keys).fit(frame, y)
    x = features(frame.assign(age=np.where(frame.age <= 40, "(-inf, 40]", "(40, inf)")) if keys else frame)
    cells = [(a, b) for a in x if a.startswith(first) for b in x if b.startswith("car")]
    x = x.assign(**{f"{first} & car={a.partition('=')[2]} & {b[4:]}": x[a] * x[b] for a, b in cells})
    assert_equal(model.coef_table(), glm("poisson", x, y, "classical"))
    assert not table_of(model).standard_error.isna().any()


@pytest.mark.parametrize("name", ["age", "is_old"])
def test_a_number_in_a_pair_keeps_an_estimate(name):
    frame, y = policies()
    frame = frame.assign(is_old=frame.age > 60).drop(columns="age" if name == "is_old" else "is_old")
    found = table_of(estimator("poisson", standard_errors="classical", pairs=[(name, "car")]).fit(frame, y))
    assert not found.standard_error.isna().any()


def test_a_fit_that_has_not_converged_has_no_errors():
    with pytest.warns(ConvergenceWarning):
        model = estimator("poisson", standard_errors="robust", max_iter=1).fit(*policies())
    with pytest.raises(ValueError, match="needs a fit that has converged"):
        model.coef_table()


def test_errors_can_be_added_to_the_directory_of_a_fit(goco):
    frame, y = policies()
    frame = frame.assign(zone=np.where(y == 0, frame.zone.replace("d", "e"), frame.zone))
    estimator("poisson", out="fit").fit(frame, y)
    right = table_of(
        estimator("poisson", out="fit", standard_errors="robust", weights_are_counts=True).fit(frame, y), "car=y"
    )
    pd.testing.assert_frame_equal(table_of(goco_mpi.load_model("fit"), "car=y"), right)
    for file, read in (("c.csv", pd.read_csv), ("c.parquet", pd.read_parquet)):
        goco("report", "fit", "--coefficients", file, "--base", "car=y")
        pd.testing.assert_frame_equal(read(file).set_index("name")[right.columns], right, check_index_type=False)
    assert [line[:6] for line in Path("c.csv").read_text().splitlines() if ",,,," in line] == ["zone=e"]
    printed, (_, error, *ends) = goco("report", "fit", "--base", "car=y", "--html", "page.html"), right.loc["zone=b"]
    cells = [f"{one:.4g}" for one in (error, *np.exp([right.coefficient["zone=b"], *ends]))]
    assert " ".join(cells) in printed and all(cell in Path("page.html").read_text() for cell in cells)
    assert "relative to zone=a, car=y" in printed and "Without an estimate: 1 of 10" in printed


@pytest.mark.variants("all")
@pytest.mark.parametrize("data", [{"standardize": True}, {"dtype": "float32", "test_fraction": 0.0}])
def test_a_run_has_the_errors_of_all_rows_in_the_units_of_the_data(goco, data):
    (frame := frame_of(case := CASES["anes96"])).to_csv("t.csv", index=False)
    goco_mpi.train(experiment(case, "t.csv", "robust", data=data), out="run")
    goco("report", "run", "--coefficients", "c.csv")
    assert_equal(pd.read_csv("c.csv"), expected(case, frame, "robust"))
    assert "robust, from 944 observations" in goco("report", "run")
    goco("replay", "run")


@BOTH
def test_a_run_on_counts_has_the_errors_of_repeated_rows(goco, errors):
    (frame, y), counts = policies(300), np.random.default_rng(1).integers(4, size=300)
    frame.assign(y=y, n=counts).to_csv("t.csv", index=False)
    case, rows = Case("", "y", [], [], "poisson", {"weights": "n"}), np.repeat(np.arange(300), counts)
    goco_mpi.train(experiment(case, "t.csv", errors, path={"weights_are_counts": True}), out="run")
    assert_equal(goco_mpi.load_model("run").coef_table(), glm("poisson", features(frame.iloc[rows]), y[rows], errors))


def test_a_simulation_says_that_it_has_no_errors(goco):
    Path("e.toml").write_text('data.source = "diabetes"\nmodel = {kind = "least_squares", standard_errors = "robust"}')
    assert "computes no standard errors" in goco("simulate", "e.toml", "--ranks=2")
    assert "standard errors" not in goco("report", "runs/e")


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("tables", "said"),
    [
        ({"model": {"kind": "logistic"}}, "a penalty, which biases the coefficients: set model.l2 = 0. Or leave"),
        ({"model": {"kind": "poisson"}}, "set model.l2 = 0."),
        ({"model": {"search": True}}, ": set model.search = false."),
        ({"model": {"l1": 0.1, "positive": True}}, "set model.l1 = 0, and set model.positive = false"),
        ({"stop": {"target_loss": 1.0}}, "leave out stop.target_loss"),
        ({"path": {"penalty": "l2"}}, "leave out [path] penalty"),
        ({"model": {"kind": "softmax", "l2": 0.0}}, "set model.kind = 'logistic'"),
        (
            {"method": {"kind": "goco"}, "data": {"weights": "n"}},
            "'lbfgs'. Nor with weights of an unstated kind: set path.",
        ),
    ],
)
def test_keys_without_errors_are_refused_with_those_to_change(tables, said):
    model = {"kind": "least_squares", "standard_errors": "robust", **tables.get("model", {})}
    with pytest.raises(InputError, match=r"^model.standard_errors does not go with") as error:
        parse_config({**tables, "model": model})
    assert said in str(error.value)


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("key", "said"),
    [
        ("data.max_categories=100", "the hashes of 'zip'"),
        ("data.ignore=[]", "2050 features: leave out columns"),
        ("data.source=store", "set path.weights_are_counts = true"),
    ],
)
def test_data_without_errors_are_refused_before_the_training(goco, key, said):
    rows = pd.DataFrame({"zip": [f"z{k % 2049}" for k in range(4100)], "n": 2, "target": np.arange(4100.0) % 7})
    rows.to_csv("t.csv", index=False)
    goco("shard", "t.csv", "store", "--shards=2", "--set=data.weights=n", "--set=data.max_categories=9")
    Path("e.toml").write_text('data.source = "t.csv"\nmodel = {kind = "least_squares", standard_errors = "robust"}')
    assert said in goco("check", "e.toml", "--ranks=2", "--set", key, code=2)


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("name", "parameters", "arguments", "said"),
    [
        ("LogisticRegression", {}, {}, "set penalty = None"),
        ("LogisticRegression", {"C": np.inf}, {}, "more than two classes"),
        ("LogisticRegression", {"C": np.inf, "class_weight": "balanced"}, {}, "set class_weight = None"),
        ("PoissonRegressor", {"solver": "goco"}, {}, "set alpha = 0. Nor with .*: set solver = 'lbfgs'"),
        ("LinearRegression", {"positive": True}, {}, "set positive = False"),
        ("RidgeCV", {}, {}, "use Ridge without one"),
        ("LogisticRegressionCV", {}, {}, "use LogisticRegression without one"),
        ("LinearRegression", {}, {"sample_weight": np.full(900, 2)}, "set weights_are_counts = True"),
        ("LinearRegression", {}, {"y": np.ones((900, 2))}, "several targets"),
        ("LinearRegression", {"standard_errors": True}, {}, "must be 'classical', 'robust' or None"),
    ],
)
def test_fits_without_errors_are_refused_with_the_parameters_to_change(name, parameters, arguments, said):
    (frame, y), model = policies(), getattr(goco_mpi, name)(**{"standard_errors": "robust", **parameters})
    with pytest.raises(ValueError, match=said):
        model.fit(frame, **{"y": y, **arguments})
    assert not hasattr(model, "coef_")
