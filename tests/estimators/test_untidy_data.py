"""The solver is right, or warns, whatever the units, offsets and dependencies of the columns are."""

import numpy as np
import pytest
import scipy.sparse as sp
import sklearn.linear_model as sk
import untidy_problems
from sklearn.datasets import load_digits
from sklearn.exceptions import ConvergenceWarning

from goco_mpi import LinearRegression, LogisticRegression, Ridge

LAYOUTS = [np.asarray, np.asfortranarray, sp.csr_array]


def sample(n=2000, n_columns=2):
    rng = np.random.default_rng(0)
    x = rng.normal(size=(n, n_columns))
    outputs = x[:, :2] @ [2.0, -1.0]
    return x, 5 + outputs + 0.1 * rng.normal(size=n), rng.logistic(size=n) < outputs, rng


def lapack(x, y):
    return np.linalg.lstsq(x - x.mean(axis=0), y - y.mean(), rcond=1e-10)[0]


def newton(x, labels, strength=1.0):
    return sk.LogisticRegression(C=strength, solver="newton-cholesky", tol=1e-11).fit(x, labels)


def close(found, expected, tolerance=1e-6):
    np.testing.assert_allclose(found, expected, rtol=0, atol=tolerance * np.abs(expected).max())


@pytest.mark.medium
@pytest.mark.parametrize("seeds", [range(4), pytest.param(range(4, 24), marks=pytest.mark.medium)])
def test_exact_goco_misses_no_untidy_optimum_in_silence(tmp_path, seeds):
    verdicts = {seed: untidy_problems.judge(seed, tmp_path, "goco") for seed in (*seeds, 61, 63, 403, 1017)}
    doubted = {seed: verdict.partition(":")[0] for seed, verdict in verdicts.items() if verdict != "right"}
    assert set(doubted.values()) == {"warning"}
    assert not any(untidy_problems.make(seed).intercept for seed in doubted)  # offsets can only be centred with one


def test_random_untidy_problems_have_the_exact_optimum(tmp_path):
    seeds = range(16)
    assert {seed: untidy_problems.judge(seed, tmp_path) for seed in seeds} == dict.fromkeys(seeds, "right")


@pytest.mark.parametrize("layout", LAYOUTS)
def test_units_and_offsets_do_not_matter_with_many_rows(layout):
    x, y, labels, rng = sample(30_000, 10)
    x[:, 2], x[:, 3] = np.sin(2 * np.pi * np.arange(len(x)) / 7), np.arange(len(x)) < 12
    scales, offsets = 2.0 ** rng.integers(-40, 40, 10), np.r_[1e9, 0, 0, 0, 1e5, np.zeros(5)]
    x = x + offsets - offsets
    untidy = layout((x + offsets) * scales)
    close(LinearRegression().fit(untidy, y + 1.7e9).coef_ * scales, lapack(x, y + 1.7e9), 1e-9)
    close(LogisticRegression(C=np.inf).fit(untidy, labels).coef_ * scales, newton(x, labels, 1e30).coef_)


@pytest.mark.parametrize("n_classes", [2, 3])
def test_the_difference_of_two_times_is_found(n_classes):
    x, _, _, rng = sample()
    start, length = 1.7e9 + rng.integers(0, 3e7, len(x)), rng.integers(0, 60, len(x))
    labels = np.digitize(length + 10 * x[:, 0], [30, 45][: n_classes - 1])
    expected = newton(np.c_[(start - 1.7e9) / 1e7, length], labels, 1e6).coef_[:, 1]
    close(LogisticRegression(C=np.inf).fit(np.c_[start, start + length], labels).coef_[:, 1], expected, 1e-5)


def test_a_polynomial_keeps_the_digits_of_qr():
    x = np.arange(21.0)[:, None] ** np.arange(1, 6)  # NIST's Wampler1
    model = LinearRegression().fit(x, 1 + x.sum(axis=1))
    close(np.r_[model.intercept_, model.coef_], np.ones(6), 1e-8)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_complete_categories_get_the_smallest_coefficients(layout):
    x, y, _, rng = sample()
    x = np.c_[x * [100, 1], np.eye(40)[np.minimum(rng.zipf(1.5, len(x)), 39)], np.eye(3)[rng.integers(3, size=len(x))]]
    close(LinearRegression().fit(layout(x), y).coef_, lapack(x, y), 1e-9)


@pytest.mark.parametrize("n_columns", [100, pytest.param(2500, marks=pytest.mark.medium)])
@pytest.mark.parametrize("alpha", [0.0, 1e-8])
def test_more_columns_than_rows_get_the_smallest_coefficients(n_columns, alpha):
    x, y, _, rng = sample(30, n_columns)
    x = x * rng.uniform(0.1, 10, n_columns) + 3
    close(Ridge(alpha).fit(x, y).coef_, lapack(x, y))


@pytest.mark.medium
def test_correlated_columns_of_few_rows_converge_soon():
    x, y, labels, rng = sample(60, 10)
    x = x @ rng.normal(size=(10, 5000)) + 0.1 * rng.normal(size=(60, 5000))
    x[:, 0] *= 1e3
    close(Ridge(max_iter=60).fit(x, y).coef_, sk.Ridge(solver="svd").fit(x, y).coef_)
    span = np.linalg.qr(x.T)[0]
    close(LogisticRegression().fit(x, labels).coef_, newton(x @ span, labels).coef_ @ span.T)


def categories(n_rows=12_000):
    rng = np.random.default_rng(1)
    codes = np.column_stack([(float(k) ** rng.random(n_rows)).astype(int) + 2 * k for k in (4, 30, 200, 2e3, 2e4, 5e4)])
    x = sp.csr_array((np.ones(codes.size), codes.ravel().astype(int), np.arange(n_rows + 1) * 6))
    time = rng.integers(-1000, 1000, (n_rows, 1)) / 512
    outputs = x @ rng.normal(size=x.shape[1]) + time[:, 0] + rng.logistic(size=n_rows)
    return sp.hstack([x, time], format="csr"), sp.hstack([x, time + 1.7e9], format="csr"), outputs


@pytest.mark.medium
@pytest.mark.parametrize("n_classes", [2, 3])
def test_wide_categories_beside_a_time_reach_the_optimum(n_classes):
    tidy, untidy, outputs = categories()
    labels = np.digitize(outputs, np.quantile(outputs, [0.4, 0.7][: n_classes - 1]))
    model, used = LogisticRegression().fit(untidy, labels), np.unique(tidy.indices)
    close(model.coef_[:, used], sk.LogisticRegression(solver="newton-cg", tol=1e-11).fit(tidy[:, used], labels).coef_)
    assert not np.delete(model.coef_, used, axis=1).any()
    assert model.n_iter_[0] < 100


def test_wide_least_squares_says_if_it_may_not_be_smallest():
    rng = np.random.default_rng(0)
    x = sp.hstack([sp.eye(2500, format="csr")[np.arange(10_000) % 2500], rng.normal(size=(10_000, 1))], format="csr")
    y = x @ rng.normal(size=2501)
    with pytest.warns(ConvergenceWarning, match="may not be the smallest"):
        close(LinearRegression().fit(x, y).predict(x), y)


def test_separable_classes_are_named_as_the_cause():
    x, _, labels, _ = sample(200)
    with pytest.warns(ConvergenceWarning, match="features separate the classes"):
        assert LogisticRegression(C=np.inf).fit(x, x[:, 0] > 0).score(x, x[:, 0] > 0) == 1.0
    with pytest.warns(ConvergenceWarning, match="lack a class in the training rows: 1 in feature 2"):
        LogisticRegression(C=np.inf).fit(np.c_[x, labels & (np.arange(200) < 9)], labels)


@pytest.mark.medium
def test_rare_columns_without_a_penalty_do_not_stall_the_steps():
    x, labels = load_digits(return_X_y=True)  # some pixels are 0 in nearly all images
    # There is no optimum, and rounding decides whether the steps prove that within their limit.
    with pytest.warns(ConvergenceWarning, match="Use a stronger L2 penalty"):
        model = LogisticRegression(C=np.inf, max_iter=400).fit(x, labels)
    assert model.predict_proba(x)[np.arange(len(x)), labels].min() > 1 - 1e-6


def test_columns_that_float32_cannot_separate_share_their_effect():
    x, y, _, _ = sample()
    x = np.c_[x, x.sum(axis=1)]
    close(LinearRegression().fit(x.astype(np.float32), y).coef_, lapack(x, y), 1e-5)


@pytest.mark.parametrize(("factor", "message"), [(1e200, "smaller values: feature 1"), (1e-200, "larger values")])
def test_values_beyond_the_arithmetic_are_refused(factor, message):
    x, y, _, _ = sample(50)
    with pytest.raises(ValueError, match=message):
        LinearRegression().fit(x * [1.0, factor], y)


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("n_columns", [3, 3000])
def test_features_without_values_give_the_mean(layout, n_columns):
    x, y = layout(np.zeros((4, n_columns))), np.arange(4.0)
    close(Ridge().fit(x, y).predict(x), np.full(4, 1.5))
    assert not Ridge(fit_intercept=False).fit(x, y).coef_.any()
