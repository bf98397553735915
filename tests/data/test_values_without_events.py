"""A value whose rows have no events, or lack a class, gets a warning, and does not decide the rate of new values."""

import re
import warnings

import numpy as np
import pandas as pd
import pytest
from claim_tables import KEYS, claims, expected_counts, simulated
from sklearn.exceptions import ConvergenceWarning

from goco_mpi import LogisticRegression, PoissonRegressor, TweedieRegressor, load_model
from goco_mpi.data.named_warnings import explained

pytestmark = pytest.mark.filterwarnings("ignore:X has values that training has not seen")

USUAL = claims()
TABLE = pd.concat([USUAL, USUAL[:7].assign(region="Small", y=0), USUAL[:3].assign(region="Tiny", y=0)])
X, NAMES = TABLE.drop(columns="y"), {"exposure": "years", "offset": "bonus"}
NEW = pd.DataFrame({"region": [*"ABCD", "New", None, "Small"], "x": 0.0, "years": 1.0, "bonus": 0.0})
WITHOUT_PENALTY = {"kind": "poisson", "l2": 0.0}
NAMED = r"'Small' in column 'region' \(7 rows.*'Tiny' in column 'region' \(3 rows"


def check(rates):
    """Check that new values and gaps have the rate of a middle region, and that the small one has nearly none."""
    assert rates[4] == rates[5]
    assert np.sort(rates[:4])[1] * (1 - 1e-9) <= rates[4] <= np.sort(rates[:4])[2] * (1 + 1e-9)
    assert rates[6] < 0.02 * rates[4]


@pytest.mark.parametrize(
    ("model", "kind"),
    [
        (PoissonRegressor(alpha=0.0), "poisson"),
        (TweedieRegressor(alpha=0.0, power=1.5), "tweedie"),
    ],
)
def test_fit_warns_and_gives_new_values_a_usual_rate(tmp_path, model, kind):
    with pytest.warns(ConvergenceWarning, match=NAMED) as found:
        model.set_params(out=tmp_path / "fit").fit(X, TABLE.y, **NAMES)
    assert len(found) == 1
    check(model.predict(NEW))
    np.testing.assert_allclose(model.predict(USUAL), expected_counts(USUAL, kind), rtol=1e-6)
    np.testing.assert_allclose(load_model(tmp_path / "fit").predict(NEW), model.predict(NEW))


@pytest.mark.medium
@pytest.mark.parametrize("n_classes", [2, 3])
def test_a_value_that_lacks_a_class_is_named(n_classes):
    with pytest.warns(ConvergenceWarning, match=NAMED + ", none of class 1"):
        model = LogisticRegression(C=np.inf).fit(X[["region", "x"]], TABLE.y.clip(upper=n_classes - 1))
    found = model.predict_proba(NEW)
    assert (found[:4].min(axis=0) < found[4]).all()
    assert (found[4] < found[:4].max(axis=0)).all()
    assert found[6, 0] > 0.9999


def test_a_weak_penalty_gives_new_values_a_usual_rate_without_a_warning():
    check(PoissonRegressor(alpha=1e-11).fit(X, TABLE.y, **NAMES).predict(NEW))


def test_a_usual_penalty_keeps_the_optimum_without_a_warning():
    model = LogisticRegression().fit(X[["region", "x"]], TABLE.y > 0)
    assert model.coef_[0, 1:].sum() == pytest.approx(0.0, abs=1e-7)


@pytest.mark.medium
@pytest.mark.parametrize("data", [{}, {"standardize": True}], ids=str)
def test_a_run_warns_and_gives_new_values_a_usual_rate(tmp_path, data):
    run, outcome = simulated(tmp_path, TABLE, KEYS | data, WITHOUT_PENALTY)
    assert re.search(NAMED, outcome.warning)
    check(load_model(run).predict(NEW))


@pytest.mark.medium
def test_a_hash_without_events_keeps_its_rate_and_the_warning_says_so(tmp_path):
    rare = USUAL[:40].assign(region=[f"rare {row}" for row in range(40)], y=0)
    run, outcome = simulated(tmp_path, pd.concat([USUAL, rare]), KEYS | {"max_categories": 32}, WITHOUT_PENALTY)
    assert re.search(r"those of hash \d+ in column 'region'.* A new value with such a hash", outcome.warning)
    assert np.median(load_model(run).predict(rare)) < 1e-6


@pytest.mark.medium
def test_the_test_rows_get_the_usual_rate_too(tmp_path):
    unique = USUAL[:60].assign(region=[f"only {row}" for row in range(60)])
    _, outcome = simulated(tmp_path, pd.concat([TABLE, unique]), KEYS | {"test_fraction": 0.3}, WITHOUT_PENALTY)
    assert outcome.history[-1]["test_score"] > 0.1


@pytest.mark.parametrize("bad", [False, True])
def test_a_gap_gets_the_boolean_that_has_events(bad):
    flags = np.append(np.full(len(USUAL), not bad), np.full(10, bad))
    with pytest.warns(ConvergenceWarning, match=rf"{str(bad).lower()} in column 'flag' \(10 rows\)"):
        model = PoissonRegressor(alpha=0.0).fit(X[["x", "years"]].assign(flag=flags), TABLE.y, exposure="years")
    rates = model.predict(pd.DataFrame({"x": 0.0, "years": 1.0, "flag": [None, not bad]}))
    assert rates[0] == pytest.approx(rates[1])


@pytest.mark.medium
def test_a_table_without_any_event_gets_a_warning():
    with pytest.warns(ConvergenceWarning, match="No training row has a target above 0"):
        PoissonRegressor(alpha=0.0).fit(X, 0 * TABLE.y, **NAMES)


def test_columns_of_ones_in_an_array_get_a_warning():
    with pytest.warns(ConvergenceWarning, match="feature [45]"):
        PoissonRegressor(alpha=0.0).fit(pd.get_dummies(TABLE.region).to_numpy(float), TABLE.y)


@pytest.mark.parametrize("n_outcomes", [0, 2, 3], ids=["counts", "two classes", "three classes"])
@pytest.mark.parametrize("one", [1.0, 2.5])
@pytest.mark.parametrize("seed", range(8))
@pytest.mark.variants(8)
def test_no_order_of_rows_blames_another_feature(n_outcomes: int, one: float, seed: int) -> None:
    """Each order has other rounding errors. Only columns of 0 and 1 are counted, and so must be named."""
    random = np.random.default_rng(seed)
    groups, order = random.permutation(np.r_[np.arange(60) % 4, [4] * 7, [5] * 3]), random.permutation(6)
    rows, targets = one * np.eye(6)[groups][:, order], random.integers(3, size=70) * (groups < 4)
    model = LogisticRegression(C=np.inf) if n_outcomes else PoissonRegressor(alpha=0.0)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        model.fit(rows, targets.clip(max=n_outcomes - 1) if n_outcomes else targets)
    named = {int(number) for found in caught for number in re.findall(r"feature (\d+)", str(found.message))}
    outcomes = targets.clip(max=max(n_outcomes - 1, 1))
    assert named <= {k for k in range(6) if set(outcomes[rows[:, k] > 0]) != set(outcomes)}
    assert named or one != 1.0


def test_a_warning_of_the_solver_names_the_column():
    rows = X[["x"]].assign(dose=np.where(TABLE.region == "Small", 2.5, 0.0))
    with pytest.warns(ConvergenceWarning, match="coefficient of feature 'dose' does not settle"):
        assert PoissonRegressor(alpha=0.0).fit(rows, TABLE.y).n_iter_ < 60
    assert explained("feature 1 does not settle", None) == "feature 1 does not settle"
