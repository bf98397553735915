"""Offsets and exposures, from tables and arrays to the expected counts."""

import json
import pickle

import numpy as np
import pandas as pd
import pytest
from claim_tables import KEYS, claims, expected_counts, simulated
from newton_oracle import newton, sample, slopes_and_curvatures, with_ones
from sklearn.metrics import mean_poisson_deviance

import goco_mpi
from goco_mpi import LinearRegression, LogisticRegression, PoissonRegressor, load_model
from goco_mpi.cli.main import main
from goco_mpi.errors import InputError

TABLE = claims()
X, NAMES, COUNTS = TABLE.drop(columns="y"), {"exposure": "years", "offset": "bonus"}, expected_counts(TABLE)
POISSON = {"kind": "poisson", "l2": 0.0}


@pytest.mark.variants(2)
@pytest.mark.parametrize(
    "method",
    [
        {"kind": "lbfgs"},
        {"kind": "goco_exact"},
        {"kind": "goco", "preconditioned": False},
        {"kind": "goco", "preconditioned": True},
        {"kind": "allreduce"},
    ],
    ids=str,
)
def test_each_kind_of_method_reaches_the_expected_counts(tmp_path, method):
    run, _ = simulated(tmp_path, TABLE, KEYS | {"standardize": True}, POISSON, method=method, rounds=150)
    np.testing.assert_allclose(load_model(run).predict(X), COUNTS, rtol=1e-6)


@pytest.mark.medium
def test_minibatches_keep_the_offsets_of_their_rows(tmp_path):
    method = {"kind": "goco", "preconditioned": False, "batch_size": 30}
    run, _ = simulated(tmp_path, TABLE, KEYS, POISSON, method=method, rounds=100)
    np.testing.assert_allclose(load_model(run).predict(X), COUNTS, rtol=0.1)


def test_a_shard_store_keeps_the_offsets_of_its_rows(tmp_path):
    TABLE.to_csv(table := tmp_path / "t.csv", index=False)
    keys = [f"--set=data.{key}={name}" for key, name in NAMES.items()]
    store = tmp_path / "store"
    assert main(["shard", str(table), str(store), "--shards=3", "--target=y", "--test-fraction=0", *keys]) == 0
    assert json.loads((store / "manifest.json").read_text())["has_offsets"]  # earlier versions refuse this key
    run, _ = simulated(tmp_path, None, {"source": str(store)}, POISSON)
    for model in (load_model(run), PoissonRegressor(alpha=0.0).fit(store)):
        np.testing.assert_allclose(model.predict(X), COUNTS, rtol=1e-6)


def test_frames_files_and_copies_of_a_model_agree(tmp_path):
    TABLE.to_csv(path := tmp_path / "t.csv", index=False)
    model = PoissonRegressor(alpha=0.0, out=tmp_path / "fit").fit(X, TABLE.y, **NAMES)
    of_files = [PoissonRegressor(alpha=0.0).fit(path, "y", **NAMES)]
    of_files.append(PoissonRegressor(alpha=0.0).fit({"source": path, "target": "y", **NAMES}))
    for one in (model, pickle.loads(pickle.dumps(model)), load_model(tmp_path / "fit"), model.to_sklearn(), *of_files):
        np.testing.assert_allclose(one.predict(X), COUNTS, rtol=1e-6)
        with pytest.raises(ValueError, match="years"):
            one.predict(X.drop(columns="years"))
    np.testing.assert_allclose(model.predict(X[["region", "x", "bonus"]], exposure=1), COUNTS / X.years, rtol=1e-6)
    exposed = X.years * np.exp(X.bonus)
    deviances = [mean_poisson_deviance(TABLE.y, one) for one in (COUNTS, exposed * TABLE.y.sum() / exposed.sum())]
    assert model.score(X, TABLE.y) == pytest.approx(1 - deviances[0] / deviances[1])


def test_numbers_as_exposure_are_needed_for_each_prediction(tmp_path, capsys):
    x, y, offsets = sample("poisson")
    model = PoissonRegressor(alpha=0.0, out=tmp_path / "fit").fit(x, y, exposure=np.exp(offsets))
    expected = np.exp(with_ones(x) @ newton("poisson", with_ones(x), y, offsets) + offsets)
    for one in (model, load_model(tmp_path / "fit")):
        np.testing.assert_allclose(one.predict(x, exposure=np.exp(offsets)), expected, rtol=1e-6)
        for call in (lambda one: one.predict(x), lambda one: one.score(x, y), lambda one: one.to_sklearn()):
            with pytest.raises(ValueError, match="argument exposure"):
                call(one)
    np.save(tmp_path / "x.npy", x)
    assert main(["predict", str(tmp_path / "fit"), str(tmp_path / "x.npy")]) == 2
    assert "exposure" in capsys.readouterr().err
    with pytest.raises(ValueError, match="another fit"):
        model.fit(x, y, exposure=np.exp(-offsets))
    assert model.set_params(out=None).fit(x, y).predict(x).shape == y.shape


def test_classes_and_least_squares_take_an_offset():
    x, y, offsets = sample("logistic")
    odds = with_ones(x) @ newton("logistic", with_ones(x), y, offsets, l2=np.array([1.0, 1, 1, 0])) + offsets
    model = LogisticRegression().fit(x, y, offset=offsets)
    np.testing.assert_allclose(model.predict_proba(x, offset=offsets)[:, 1], 1 / (1 + np.exp(-odds)), rtol=1e-6)
    assert model.score(x, y, offset=offsets) == np.mean((odds > 0) == y)
    model, plain = LinearRegression().fit(x, y, offset=offsets), LinearRegression().fit(x, y - offsets)
    np.testing.assert_allclose(model.predict(x, offset=offsets), plain.predict(x) + offsets)
    assert model.score(x, y, offset=offsets) == pytest.approx(plain.score(x, y - offsets))


def test_rows_without_exposure_and_events_do_not_count():
    more = pd.concat([TABLE, TABLE[:9].assign(years=0.0, y=0)])
    model, fewer = (PoissonRegressor().fit(rows[X.columns], rows.y, **NAMES) for rows in (more, TABLE))
    np.testing.assert_allclose(model.predict(more), [*fewer.predict(X), *[0.0] * 9], rtol=1e-7)
    assert model.score(more, more.y) == pytest.approx(fewer.score(X, TABLE.y))


@pytest.mark.parametrize(
    ("model", "arguments", "message"),
    [
        (PoissonRegressor(), {"exposure": -1.0}, "not negative. Got -1"),
        (PoissonRegressor(), {"exposure": 0.0}, "above 0 unless the target is 0"),
        (PoissonRegressor(), {"offset": [1.0, 2.0]}, "each of 600 samples"),
        (PoissonRegressor(), {"offset": np.full(600, np.nan)}, "finite numbers. Got nan"),
        (PoissonRegressor(), {"exposure": "days"}, "column 'days' as exposure"),
        (PoissonRegressor(), {"exposure": "region"}, "column 'region'"),
        (goco_mpi.TweedieRegressor(), {"exposure": "years"}, "log link"),
        (goco_mpi.Ridge(), {"exposure": "years"}, "log link"),
        (LogisticRegression(), {"offset": "bonus"}, "one output"),
    ],
)
def test_fit_refuses_offsets_that_have_no_meaning(model, arguments, message):
    with pytest.raises(ValueError, match=message):
        model.fit(X, TABLE.y, **arguments)


@pytest.mark.parametrize(("kind", "key"), [("least_squares", "exposure"), ("softmax", "offset")])
def test_a_run_refuses_offsets_that_its_loss_lacks(tmp_path, kind, key):
    with pytest.raises(InputError, match=f"data.{key} needs a model with"):
        simulated(tmp_path, TABLE, {"target": "y", key: "years"}, {"kind": kind})


@pytest.mark.parametrize("kind", ["poisson", "gamma", "tweedie"])
def test_l1_ratio_gives_the_optimum_of_the_elastic_net(kind):
    (x, y, offsets), options = sample(kind), {"power": 1.5} if kind == "tweedie" else {}
    model = getattr(goco_mpi, f"{kind.title()}Regressor")(alpha=0.2, l1_ratio=0.75, **options).fit(x, y, offset=offsets)
    slopes = slopes_and_curvatures(kind, x @ model.coef_ + model.intercept_ + offsets, y)[0]
    gradient = x.T @ slopes / len(y) + 0.05 * model.coef_
    assert np.sign(model.coef_).tolist() == [1, -1, 0]
    np.testing.assert_allclose([*gradient[:2], slopes.mean()], [-0.15, 0.15, 0.0], atol=1e-7)
    assert abs(gradient[2]) < 0.15


@pytest.mark.parametrize(
    ("target", "options", "kind", "said"),
    [
        ("claims", [], "poisson", "taken as counts"),
        ("y", [], "softmax", "--model poisson, and perhaps --set data.exposure"),
        ("y", ["--set=data.exposure=years"], "poisson", ""),
    ],
)
def test_init_offers_poisson_and_searches_for_its_penalty(tmp_path, capsys, target, options, kind, said):
    X.assign(**{target: TABLE.y.clip(upper=4)}).to_csv(path := tmp_path / "t.csv", index=False)
    assert main(["init", str(path), f"--target={target}", *options]) == 0
    text, notices = capsys.readouterr()
    assert f'kind = "{kind}"' in text
    assert said in notices
    assert "\nsearch = true " in text and "\nl2 = " not in text
    assert ("exposure = " in text) == (kind == "poisson")
