"""Ranges of one-hot columns: which ones the solver finds, and what it gains from them."""

from functools import partial

import numpy as np
import pytest
import scipy.sparse as sp
import sklearn.linear_model

from goco_mpi import LogisticRegression, Ridge
from goco_mpi.linear.objectives import LinearLoss, WeightedRows
from goco_mpi.linear.one_hot import ranges_with_all_rows
from goco_mpi.linear.problem import Problem, measure_columns
from goco_mpi.pieces.sums import Computation, in_one_piece

N_ROWS = 30_000
N_VALUES = [3, 700, 1500, 40, 900, 2000, 300, 1200]


def category(rng, n_values):
    codes = np.unique((n_values ** rng.random(N_ROWS)).astype(int), return_inverse=True)[1]
    return sp.csr_array((np.ones(N_ROWS), codes, np.arange(N_ROWS + 1)))


def table(seed=0):
    """Return a number and some categories for each row, and scores that depend on them."""
    rng = np.random.default_rng(seed)
    blocks = [sp.csr_array(rng.standard_normal((N_ROWS, 1))), *(category(rng, n) for n in N_VALUES)]
    x = sp.hstack(blocks, format="csr")
    return blocks, x, x @ rng.normal(0.0, 0.4, x.shape[1]) + rng.logistic(size=N_ROWS)


def found_ranges(x, intercept=True):
    rows = WeightedRows(x, np.ones(N_ROWS), np.ones(N_ROWS), intercept=intercept)
    problem = Problem(
        LinearLoss("least_squares", 1.0, 0.0).objective(x.shape[1], intercept), lambda _: rows, 1, intercept
    )
    ranges = in_one_piece(Computation("columns", partial(measure_columns, problem))).one_hot
    return [] if ranges is None else ranges.tolist()


def test_categories_are_found_among_other_columns():
    blocks, rng = table()[0], np.random.default_rng(1)
    moved, with_zero, with_two = (blocks[2].copy() for _ in range(3))
    moved.indptr[5] += 1  # one row has two entries, and the next none
    moved.indices[4:6] = 0, 1
    with_zero.data[7], with_two.data[7] = 0.0, 2.0
    words = sp.random_array((N_ROWS, 2000), density=0.002, random_state=rng).sign()
    parts = [blocks[1], blocks[0], blocks[3], moved, words, blocks[5], with_zero, with_two, blocks[4]]
    ends = np.cumsum([0, *(part.shape[1] for part in parts)]).tolist()
    assert found_ranges(sp.hstack(parts, format="csr")) == [ends[place : place + 2] for place in (0, 2, 5, 8)]


def test_a_model_without_intercept_has_no_ranges():
    assert found_ranges(table()[1], intercept=False) == []


def test_balanced_steps_reach_the_optimum_in_fewer_passes(monkeypatch):
    _, x, scores = table()
    model = LogisticRegression(tol=1e-6).fit(x, scores > 0)
    expected = sklearn.linear_model.LogisticRegression(solver="newton-cg", tol=1e-10).fit(x, scores > 0)
    np.testing.assert_allclose(model.coef_, expected.coef_, atol=1e-4)
    np.testing.assert_allclose(model.intercept_, expected.intercept_, atol=1e-4)
    monkeypatch.setattr("goco_mpi.linear.solvers.lbfgs.Balance.of", lambda *_: None)
    assert model.n_iter_ < 0.8 * LogisticRegression(tol=1e-6).fit(x, scores > 0).n_iter_


@pytest.mark.parametrize("alpha", [1e-2, 10.0])
def test_weighted_least_squares_solves_its_normal_equations(alpha):
    _, x, scores = table()
    weights = np.random.default_rng(2).integers(0, 3, N_ROWS)
    model = Ridge(alpha=alpha, tol=1e-9).fit(x, scores, sample_weight=weights)
    residuals = weights * (x @ model.coef_ + model.intercept_ - scores)
    assert np.abs([*(x.T @ residuals + alpha * model.coef_), residuals.sum()]).max() < 1e-5


def test_a_warm_start_need_not_be_balanced():
    _, x, scores = table()
    classes = np.digitize(scores, [-1.0, 1.0])
    model = LogisticRegression(tol=1e-6, warm_start=True).fit(x, classes)
    expected = model.coef_.copy()
    model.coef_[0, 1:400] += 0.5
    np.testing.assert_allclose(model.fit(x, classes).coef_, expected, atol=1e-4)


def test_a_range_is_found_behind_any_number_of_other_columns():
    for n_others in 0, 1, 16, 17, 18, 273, 70_000:
        counts, tags = [*[2] * n_others, 1, 2, 3], [*[11] * n_others, 1, 110, 111]  # the rows have 1, 10 and 100
        assert ranges_with_all_rows(np.array(counts), np.array(tags)).tolist() == [[n_others, n_others + 2]]
