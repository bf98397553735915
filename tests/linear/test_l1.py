import numpy as np
import pytest
import scipy.sparse as sp
import scipy_optimum
from scipy.optimize import nnls
from scipy.special import expit, softmax
from sklearn import datasets, linear_model
from solving import solution_of

from goco_mpi.config.reading import parse_config
from goco_mpi.errors import InputError
from goco_mpi.linear import objectives
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.solvers import l1_solver
from goco_mpi.linear.solvers.state import Ending

RESIDUALS = {
    "least_squares": lambda z, y: z - y,
    "logistic": lambda z, y: -y * expit(-y * z),
    "softmax": lambda z, y: softmax(z, axis=1) - (y == np.arange(z.shape[1])),
    "poisson": lambda z, y: np.exp(z) - y,
    "gamma": lambda z, y: 1 - y / np.exp(z),
    "tweedie": lambda z, y: np.exp(z / 2) - y * np.exp(-z / 2),
}


def sample(kind, n_rows=300, n_features=12, density=None):
    rng = np.random.default_rng(0)
    if density is None:
        x = rng.standard_normal((n_rows, n_features)) + rng.standard_normal((n_rows, 1))
    else:
        x = sp.random_array((n_rows, n_features), density=density, format="csr", random_state=rng)
    z = x @ (rng.standard_normal((n_features, 3)) * (rng.random((n_features, 3)) < 0.4))
    z = z / z.std() + 0.5 * rng.standard_normal(z.shape)
    targets = {"least_squares": z[:, 0], "logistic": np.sign(z[:, 0]), "softmax": z.argmax(axis=1) * 1.0}
    return x, targets.get(kind, np.exp(z[:, 0]))


def terms_of(kind, x, y, l1, l2=0.0, positive=False, intercept=True):
    def padded(value):
        return np.append(np.broadcast_to(value, x.shape[1]), np.zeros(int(intercept)))

    n_classes = len(np.unique(y))
    objective = objectives.build(kind, len(padded(0)), padded(l2), n_classes, l1=padded(l1), positive=padded(positive))
    parts = np.array_split(np.arange(len(y)), 3)
    pieces = [WeightedRows(x[part], y[part] * 1.0, np.ones(len(part)), intercept=intercept) for part in parts]
    return Problem(objective, pieces.__getitem__, 3, intercept)


def solved(terms, start=None, resumes=False, warning=None, max_sums=150):
    found = solution_of(terms, np.zeros(terms.objective.n_params) if start is None else start, 1e-7, max_sums, resumes)
    assert warning in found.ending.warning if warning else found.ending == Ending(converged=True)
    return found


def check_optimal(kind, x, y, l1, l2=0.0, positive=False, accuracy=1e-6, **options):
    """Check the conditions of Karush, Kuhn and Tucker."""
    table = solved(terms_of(kind, x, y, l1, l2, positive), **options).params.reshape(x.shape[1] + 1, -1)
    w, residuals = table[:-1], RESIDUALS[kind](x @ table[:-1] + table[-1], y[:, None])
    gradient = x.T @ (residuals - residuals.mean(axis=0)) + l2 * w
    at_zero = (-gradient if positive else np.abs(gradient)) - l1
    assert np.where(w == 0, at_zero, np.abs(gradient + l1 * np.sign(w))).max() <= accuracy * l1
    assert np.abs(residuals.sum(axis=0)).max() <= accuracy * np.abs(residuals).sum()
    assert not positive or w.min() >= 0
    return w


@pytest.fixture
def orthant_steps(monkeypatch):
    monkeypatch.setattr(l1_solver, "MAX_WHOLE", 20)


@pytest.mark.parametrize(("l2", "positive"), [(0.0, False), (5.0, False), (0.0, True)])
@pytest.mark.parametrize("kind", RESIDUALS)
def test_newton_steps_reach_the_optimum(kind, l2, positive):
    w = check_optimal(kind, *sample(kind), 15.0, l2, positive, max_sums=25)
    assert 0 < np.count_nonzero(w) < w.size


@pytest.mark.usefixtures("orthant_steps")
@pytest.mark.parametrize(("kind", "positive"), [("logistic", False), ("softmax", False), ("poisson", True)])
def test_orthant_steps_reach_the_optimum(kind, positive):
    check_optimal(kind, *sample(kind, 200, 2500, 0.01), 1.0, 0.0, positive, accuracy=1e-4)


def test_thousands_of_coefficients_need_few_sums():
    w = check_optimal("least_squares", *sample("least_squares", 12000, 6000, 0.001), 1.0, accuracy=1e-4, max_sums=80)
    assert np.count_nonzero(w) > 2500


@pytest.mark.parametrize("l1", [20.0, 0.01])
def test_more_columns_than_rows(l1):
    x, y = sample("least_squares", 50, 2500)
    x[:, ::7] += 1000.0
    assert np.count_nonzero(check_optimal("least_squares", x, y, l1)) < 50


@pytest.mark.parametrize("alpha", [0.01, 0.5, 100.0])
def test_the_lasso_has_the_zeros_of_least_angle_regression(alpha):
    x, y = datasets.load_diabetes(return_X_y=True)
    found = solved(terms_of("least_squares", x, y, alpha * len(y)), max_sums=6).params
    np.testing.assert_allclose(found[:-1], linear_model.LassoLars(alpha).fit(x, y).coef_, rtol=1e-8)


def test_positive_least_squares_agree_with_scipy():
    x, y = sample("least_squares")
    x[:, -1], y = 1.0, y - 3.0  # this column is no intercept
    found = solved(terms_of("least_squares", x, y, 0.0, positive=True, intercept=False)).params
    np.testing.assert_allclose(found, nnls(x, y)[0], rtol=1e-9)


@pytest.mark.parametrize("kind", ["least_squares", "logistic", "poisson"])
def test_units_and_offsets_change_nothing(kind):
    (x, y), units = sample(kind), np.geomspace(1e-30, 1e30, 12)
    found = solved(terms_of(kind, (x + 1e6) * units, y, 15.0 * units)).params
    np.testing.assert_allclose(found[:-1] * units, check_optimal(kind, x, y, 15.0)[:, 0], rtol=1e-6)


@pytest.mark.parametrize("kind", ["least_squares", "softmax"])
def test_dependent_columns(kind):
    x, y = sample(kind)
    check_optimal(kind, np.hstack([x, x, 1.001 * x[:, :3], np.eye(5)[np.arange(300) % 5], np.ones((300, 1))]), y, 0.01)


def test_an_outlier_does_not_hide_its_column():
    x, y = sample("logistic")
    w = check_optimal("logistic", x[1:], y[1:], 1.0)[:, 0]
    x[0, w.argmax()] = 1e15 * y[0]
    np.testing.assert_allclose(solved(terms_of("logistic", x, y, 1.0)).params[:-1], w, rtol=1e-6)


def test_a_coefficient_without_bound_is_named():
    x = sample("logistic")[0][:, :1]
    solved(terms_of("logistic", x, np.sign(x[:, 0]), 0.0, positive=True), warning="feature 0 does not settle")


@pytest.mark.parametrize(("l1", "intercept"), [(0.0, True), (1e-9, True), (1e-9, False)])
@pytest.mark.parametrize("mean", [0.01, 1.0, 100.0, 1e4, 1e6])
def test_poisson_converges_for_any_mean_count(mean, l1, intercept):
    rng = np.random.default_rng(1)
    x = np.column_stack([np.ones(3000), rng.standard_normal((3000, 3))])
    y = rng.poisson(mean * np.exp(x @ [-0.2, 0.5, -0.3, 0.2]))
    expected = linear_model.PoissonRegressor(alpha=0, solver="newton-cholesky", tol=1e-12).fit(x[:, 1:], y / mean)
    found = solved(terms_of("poisson", x, y, l1, intercept=intercept), max_sums=60).params
    np.testing.assert_allclose(found[1:4], expected.coef_, rtol=1e-6)


@pytest.mark.parametrize("factor", [1.0, -300.0])
def test_any_start_leads_to_the_optimum(factor):
    terms = terms_of("logistic", *sample("logistic"), 5.0)
    expected = solved(terms).params
    found = solved(terms, factor * expected, max_sums=4 if factor == 1.0 else 150).params
    np.testing.assert_allclose(found, expected, rtol=1e-7)


@pytest.mark.parametrize("most", [20, 2048])
def test_a_checkpoint_after_each_iteration_changes_no_bit(most, monkeypatch):
    monkeypatch.setattr(l1_solver, "MAX_WHOLE", most)
    terms = terms_of("logistic", *sample("logistic", 200, 3000, 0.02), 1.2)
    found = solved(terms, resumes=True)
    np.testing.assert_array_equal(found.params, solved(terms).params)


@pytest.mark.parametrize("positive", [False, True])
def test_the_recorded_optimum_includes_the_penalty(positive):
    x, y = sample("least_squares")
    model = linear_model.Lasso(0.05, positive=positive, tol=1e-12).fit(x, y)
    expected = 0.5 * np.square(model.predict(x) - y).sum() + 15.0 * np.abs(model.coef_).sum()
    terms = terms_of("least_squares", x, y, 15.0, positive=positive)
    _, value = scipy_optimum.minimize(terms.objective, WeightedRows(x, y, np.ones(300), 1.0, True))
    found = terms.objective.loss(solved(terms).params, WeightedRows(x, y, np.ones(300), 1.0, True))
    assert [value, found] == pytest.approx([expected] * 2, rel=1e-10)


@pytest.mark.parametrize("model", [{"l1": 0.1}, {"positive": True}])
@pytest.mark.parametrize("method", ["goco", "allreduce"])
def test_other_methods_refuse_the_penalty(model, method):
    with pytest.raises(InputError, match=f"'{method}' needs a smooth penalty"):
        parse_config({"model": model, "method": {"kind": method}})
