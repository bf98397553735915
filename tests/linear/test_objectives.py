import dataclasses
import pickle
import tracemalloc
import warnings

import numpy as np
import pytest
import scipy.sparse as sp
import scipy.special
from hessians import hessian
from hypothesis import given, settings
from hypothesis import strategies as st
from sklearn.metrics import r2_score

from goco_mpi.errors import InputError
from goco_mpi.linear import objectives
from goco_mpi.linear.objectives import WeightedRows, logistic
from goco_mpi.linear.objectives.passes import moments

NAMES = ("least_squares", "logistic", "softmax")
"""The losses without an exponential link. test_tweedie.py has the others."""
KINDS = st.sampled_from(NAMES)
SEEDS = st.integers(0, 2**32)


def make(kind, seed, n_rows=12, n_features=4, sparse=False, n_classes=3, l2=0.3):
    """Return a random objective with weighted rows, and two random points."""
    rng = np.random.default_rng(seed)
    features = rng.standard_normal((n_rows, n_features))
    if sparse:
        features = sp.csr_array(np.where(rng.random(features.shape) < 0.5, features, 0.0))
    targets = {
        "least_squares": rng.standard_normal(n_rows),
        "logistic": rng.choice([-1.0, 1.0], n_rows),
        "softmax": rng.integers(n_classes, size=n_rows).astype(float),
    }[kind]
    rows = WeightedRows(features, targets, rng.uniform(0.01, 0.2, n_rows), float(rng.uniform(0.1, 2.0)))
    objective = objectives.build(kind, n_features, l2, 2 if kind == "logistic" else n_classes)
    return objective, rows, rng.standard_normal(objective.n_params), rng.standard_normal(objective.n_params)


def central_difference(function, params, step=1e-5):
    """Return the derivative; rounding and truncation errors are 1e-16 / step and step^2, far below 1e-8."""
    columns = [(function(params + step * e) - function(params - step * e)) / (2 * step) for e in np.eye(len(params))]
    return np.array(columns)


@settings(max_examples=30, deadline=None)
@given(KINDS, SEEDS, st.booleans())
def test_gradient_is_the_derivative_of_the_loss(kind, seed, sparse):
    objective, rows, params, _ = make(kind, seed, sparse=sparse)
    numeric = central_difference(lambda x: objective.loss(x, rows), params)
    np.testing.assert_allclose(objective.gradient(params, rows), numeric, rtol=0, atol=1e-8)


@settings(max_examples=30, deadline=None)
@given(KINDS, SEEDS, st.booleans())
def test_hessian_product_is_the_derivative_of_the_gradient(kind, seed, sparse):
    objective, rows, params, direction = make(kind, seed, sparse=sparse)
    numeric = central_difference(lambda x: objective.gradient(x, rows), params) @ direction
    np.testing.assert_allclose(objective.hessian_product(params, rows, direction), numeric, rtol=0, atol=1e-7)


@settings(max_examples=30, deadline=None)
@given(KINDS, SEEDS, st.booleans())
def test_curvatures_give_the_diagonal_of_the_hessian(kind, seed, sparse):
    objective, rows, params, _ = make(kind, seed, sparse=sparse)
    found = moments(objective, params.reshape(objective.n_features, -1), rows)[1].ravel()
    expected = hessian(objective, params, rows).diagonal() - rows.l2_weight * objective.strengths
    np.testing.assert_allclose(found, expected, rtol=0, atol=1e-12)


def test_losses_follow_their_formulas():
    features, x = np.array([[1.0, 2.0], [0.0, -1.0]]), np.array([0.5, -1.0])
    outputs = features @ x  # -1.5 and 1
    weights = np.array([0.25, 2.0])
    regulariser = 0.5 * 0.1 * 3.0 * 1.25
    least = objectives.build("least_squares", 2, 0.1, None)
    expected = 0.25 * 0.5 * (outputs[0] - 1) ** 2 + 2.0 * 0.5 * (outputs[1] + 2) ** 2 + regulariser
    assert least.loss(x, WeightedRows(features, np.array([1.0, -2.0]), weights, 3.0)) == pytest.approx(expected)
    logistic = objectives.build("logistic", 2, 0.1, 2)
    expected = 0.25 * np.log(1 + np.exp(1.5)) + 2.0 * np.log(1 + np.exp(1.0)) + regulariser
    assert logistic.loss(x, WeightedRows(features, np.array([1.0, -1.0]), weights, 3.0)) == pytest.approx(expected)
    softmax = objectives.build("softmax", 2, 0.1, 2)
    matrix = np.array([[0.0, 0.5], [0.0, -1.0]])  # class 0 scores 0, class 1 the outputs above
    rows = WeightedRows(features, np.array([1.0, 0.0]), weights, 3.0)
    assert softmax.loss(matrix.ravel(), rows) == pytest.approx(expected)


@pytest.mark.parametrize("kind", NAMES)
@pytest.mark.parametrize("sparse", [False, True])
def test_results_do_not_depend_on_the_block_size(kind, sparse):
    objective, rows, params, direction = make(kind, 1, n_rows=50, sparse=sparse)

    def results():
        assert [i for block in rows.blocks(objective.block_bytes) for i in range(50)[block]] == list(range(50))
        steps = sum(1 for _ in objective.gradient_blocks(params, rows, np.empty(objective.n_params)))
        return steps, [
            objective.loss(params, rows),
            objective.gradient(params, rows),
            objective.hessian_product(params, rows, direction),
        ]

    n_blocks, whole = results()
    assert n_blocks == 1
    seen = set()
    for nbytes in (1, 100, 400):
        objective.block_bytes = nbytes
        n_blocks, parts = results()
        seen.add(n_blocks)
        for one, other in zip(whole, parts, strict=True):
            # Only the order of 50 additions changes.
            np.testing.assert_allclose(one, other, rtol=0, atol=1e-13)
    assert max(seen) == 50
    assert len(seen) > 1


@settings(max_examples=30, deadline=None)
@given(KINDS, SEEDS)
def test_dense_and_csr_features_give_the_same_results(kind, seed):
    objective, rows, params, direction = make(kind, seed, sparse=True)
    dense = WeightedRows(rows.features.toarray(), rows.targets, rows.weights, rows.l2_weight)
    tolerance = {"rtol": 1e-12, "atol": 1e-13}
    np.testing.assert_allclose(objective.loss(params, dense), objective.loss(params, rows), **tolerance)
    np.testing.assert_allclose(objective.gradient(params, dense), objective.gradient(params, rows), **tolerance)
    np.testing.assert_allclose(
        objective.hessian_product(params, dense, direction),
        objective.hessian_product(params, rows, direction),
        **tolerance,
    )
    if kind != "least_squares":
        np.testing.assert_array_equal(
            objective.scores(params, dense.features, rows.targets),
            objective.scores(params, rows.features, rows.targets),
        )


@pytest.mark.parametrize("kind", NAMES)
def test_a_gradient_can_be_stopped_and_started_again(kind):
    objective, rows, params, _ = make(kind, 2)
    objective.block_bytes = 1
    before = params.copy(), rows.weights.copy(), rows.targets.copy(), rows.features.copy()
    expected = objective.gradient(params, rows)
    out = np.full(objective.n_params, np.nan)
    blocks = objective.gradient_blocks(params, rows, out)
    next(blocks)
    next(blocks)
    blocks.close()
    assert not np.allclose(out, expected)  # the first pass was not complete
    assert objective.gradient(params, rows, out=out) is out
    np.testing.assert_array_equal(out, expected)
    for old, new in zip(before, (params, rows.weights, rows.targets, rows.features), strict=True):
        np.testing.assert_array_equal(old, new)


@pytest.mark.parametrize("kind", NAMES)
@pytest.mark.parametrize("sparse", [False, True])
def test_without_rows_only_the_regulariser_counts(kind, sparse):
    objective, _, params, direction = make(kind, 0)
    features = sp.csr_array((0, 4)) if sparse else np.empty((0, 4))
    rows = WeightedRows(features, np.empty(0), np.empty(0), 2.0)
    assert objective.loss(params, rows) == pytest.approx(0.3 * params @ params)
    np.testing.assert_allclose(objective.gradient(params, rows), 0.6 * params)
    np.testing.assert_allclose(objective.hessian_product(params, rows, direction), 0.6 * direction)


@settings(max_examples=30, deadline=None)
@given(KINDS, SEEDS)
def test_power_iteration_gives_a_lower_bound(kind, seed):
    objective, rows, params, _ = make(kind, seed)
    found = objectives.curvature(lambda v: objective.hessian_product(params, rows, v), objective.n_params)
    largest = np.linalg.eigvalsh(hessian(objective, params, rows))[-1]
    assert found <= largest * (1 + 1e-12)


@pytest.mark.parametrize("kind", NAMES)
def test_power_iteration_is_as_accurate_as_theory_predicts(kind):
    # The start vector is always the same, so the Hessian is rotated at random.
    n_steps, errors = 50, []
    for seed in range(100):
        objective, rows, params, _ = make(kind, seed)
        n_params = objective.n_params
        turn, _ = np.linalg.qr(np.random.default_rng(seed).standard_normal((n_params, n_params)))
        turned = turn @ hessian(objective, params, rows) @ turn.T
        found = objectives.curvature(turned.__matmul__, n_params, n_steps)
        errors.append(1.0 - found / np.linalg.eigvalsh(turned)[-1])
    assert min(errors) >= -1e-12
    # Kuczynski & Wozniakowski, 1992: the mean relative error is at most 0.871 ln(n) / (k - 1) (theorem 3.1). It is
    # larger than e with probability at most 0.824 sqrt(n) (1 - e)^(k - 1/2) (theorem 4.1), which is 6e-3 for e = 0.12.
    assert np.mean(errors) <= 0.871 * np.log(n_params) / (n_steps - 1) + 3.0 * np.std(errors) / np.sqrt(len(errors))
    assert np.mean(np.array(errors) > 0.12) <= 6e-3 + 3.0 * np.sqrt(6e-3 / len(errors))


def test_curvature_of_a_vanishing_hessian_is_zero():
    assert objectives.curvature(np.zeros_like, 3) == 0.0


@pytest.mark.parametrize("kind", NAMES)
def test_very_large_parameters_do_not_overflow(kind):
    objective, rows, params, _ = make(kind, 4)
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        assert np.isfinite(objective.loss(1e90 * params, rows))
        assert np.isfinite(objective.gradient(1e90 * params, rows)).all()


@settings(max_examples=30, deadline=None)
@given(KINDS, SEEDS, st.booleans(), st.sampled_from([1, 100, 1 << 20]))
def test_loss_and_gradient_agree_with_separate_passes(kind, seed, sparse, block_bytes):
    objective, rows, params, _ = make(kind, seed, sparse=sparse)
    objective.block_bytes = block_bytes
    out = np.full(objective.n_params, np.nan)
    assert objective.loss_and_gradient(params, rows, out) == pytest.approx(objective.loss(params, rows), rel=1e-13)
    np.testing.assert_allclose(out, objective.gradient(params, rows), rtol=1e-13, atol=1e-15)


@given(st.lists(st.floats(allow_nan=False, allow_infinity=False), min_size=1))
def test_logistic_function_agrees_with_scipy(values):
    outputs = np.array(values)
    # Values below 1 / exp(700) need not agree.
    np.testing.assert_allclose(logistic.expit(outputs), scipy.special.expit(outputs), rtol=1e-15, atol=1e-300)


def reference(kind, params, rows):
    """Return the losses and residuals of the rows, computed with scipy."""
    outputs = rows.features @ params.reshape(rows.features.shape[1], -1)
    if kind == "softmax":
        one_hot = rows.targets[:, None] == np.arange(outputs.shape[1])
        losses = scipy.special.logsumexp(outputs, axis=1) - outputs[one_hot]
        return losses, scipy.special.softmax(outputs, axis=1) - one_hot
    outputs = outputs[:, 0]
    if kind == "logistic":
        margins = rows.targets * outputs
        return np.logaddexp(0.0, -margins), -rows.targets * scipy.special.expit(-margins)
    return 0.5 * (outputs - rows.targets) ** 2, outputs - rows.targets


@settings(max_examples=60, deadline=None)
@given(KINDS, SEEDS, st.booleans(), st.sampled_from([1e-3, 1.0, 30.0, 1e3]))
def test_losses_and_gradients_agree_with_scipy(kind, seed, sparse, scale):
    objective, rows, params, _ = make(kind, seed, sparse=sparse)
    params = scale * params
    losses, residuals = reference(kind, params, rows)
    regulariser = objective.strengths[0] * rows.l2_weight
    expected = rows.weights @ losses + 0.5 * regulariser * params @ params
    assert objective.loss(params, rows) == pytest.approx(expected, rel=1e-12)
    weighted = rows.weights.reshape(-1, *(1,) * (residuals.ndim - 1)) * residuals
    gradient = (rows.features.T @ weighted).ravel() + regulariser * params
    # Outputs of 1e3 have rounding errors of 1e-13, and so have the probabilities.
    np.testing.assert_allclose(objective.gradient(params, rows), gradient, rtol=1e-10, atol=1e-12)


@settings(max_examples=30, deadline=None)
@given(KINDS, SEEDS, st.booleans(), st.sampled_from([1, 100, 1 << 20]))
def test_features_in_float32_are_multiplied_in_float64(kind, seed, sparse, block_bytes):
    objective, rows, params, direction = make(kind, seed, sparse=sparse)
    objective.block_bytes = block_bytes
    single = dataclasses.replace(rows, features=rows.features.astype(np.float32))
    rounded = dataclasses.replace(rows, features=single.features.astype(np.float64))
    assert objective.loss(params, single) == pytest.approx(objective.loss(params, rounded), rel=1e-13)
    for of in (
        lambda rows: objective.gradient(params, rows),
        lambda rows: objective.hessian_product(params, rows, direction),
    ):
        np.testing.assert_allclose(of(single), of(rounded), rtol=1e-12, atol=1e-14)
    # The difference from float64 features is only that of rounding the features.
    close = 1e-5 * (1.0 + np.abs(params).max())
    np.testing.assert_allclose(objective.gradient(params, single), objective.gradient(params, rows), atol=close)


@pytest.mark.parametrize("kind", NAMES)
@pytest.mark.parametrize("dtype", [np.float64, np.float32])
def test_a_gradient_uses_no_new_memory_after_the_first(kind, dtype):
    objective, rows, params, _ = make(kind, 5, n_rows=60_000, n_features=20)
    rows = dataclasses.replace(rows, features=rows.features.astype(dtype))
    objective.block_bytes = 20_000 * 20 * rows.features.itemsize
    out = np.empty(objective.n_params)
    for _ in range(2):
        tracemalloc.start()
        objective.gradient(params, rows, out)
        objective.loss_and_gradient(params, rows, out)
        used = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
    # A block has 20000 rows, so a vector with one number per row would take 160 kB. The rest are views, and for softmax
    # numpy's own two buffers of 8192 numbers.
    assert used < (140_000 if kind == "softmax" else 16_000)


def test_pickled_objectives_contain_no_buffers():
    objective, rows, params, _ = make("softmax", 5, n_rows=4000, sparse=True)
    before = len(pickle.dumps((objective, rows)))
    objective.block_bytes = 1000
    expected = objective.gradient(params, rows)
    data = pickle.dumps((objective, rows))
    assert abs(len(data) - before) < 10
    copy, copied_rows = pickle.loads(data)
    np.testing.assert_array_equal(copy.gradient(params, copied_rows), expected)


def test_each_row_has_a_score():
    features = np.array([[1.0], [2.0], [-1.0]])
    logistic = objectives.build("logistic", 1, 0.0, 2)
    assert logistic.scores(np.array([1.0]), features, np.array([1.0, -1.0, -1.0])).tolist() == [1.0, 0.0, 1.0]
    # An output of 0 predicts the first class.
    assert logistic.scores(np.array([0.0]), features, np.array([1.0, -1.0, -1.0])).tolist() == [0.0, 1.0, 1.0]
    softmax = objectives.build("softmax", 1, 0.0, 3)
    found = softmax.scores(np.array([-1.0, 0.0, 2.0]), features, np.array([2.0, 1.0, 0.0]))
    assert found.tolist() == [1.0, 0.0, 1.0]
    regression, targets = objectives.build("least_squares", 1, 0.0, None), np.array([1.5, 1.0, -1.0])
    assert regression.scores(np.ones(1), features, targets) is None  # without the variance of all test rows
    regression.test_variance = float(targets.var())
    expected = r2_score(targets, features[:, 0])
    assert regression.scores(np.ones(1), features, targets).mean() == pytest.approx(expected)


@pytest.mark.parametrize("kind", ["logistic", "softmax"])
def test_optimum_of_scikit_learn_has_zero_gradient_here(kind):
    from sklearn.linear_model import LogisticRegression

    objective, rows, _, _ = make(kind, 7, n_rows=80)
    l2, n = 0.3, 80
    # scikit-learn minimises C sum(losses) + |w|^2 / 2, which is the same problem for C = 1 / (l2 n).
    peer = LogisticRegression(C=1.0 / (l2 * n), fit_intercept=False, tol=1e-10, max_iter=1000)
    peer.fit(rows.features, rows.targets)
    params = peer.coef_.T.ravel()
    pooled = WeightedRows(rows.features, rows.targets, np.full(n, 1.0 / n), 1.0)
    start = np.linalg.norm(objective.gradient(np.zeros_like(params), pooled))
    # L-BFGS stops if a step no longer changes the loss in float64, with a gradient of about sqrt(eps).
    assert np.linalg.norm(objective.gradient(params, pooled)) < 1e-6 * start


def test_targets_that_do_not_fit_the_objective_are_rejected():
    with pytest.raises(InputError, match="'softmax' needs whole-number class labels"):
        objectives.build("softmax", 3, 0.1, None)
    with pytest.raises(InputError, match="'logistic' needs whole-number class labels"):
        objectives.build("logistic", 3, 0.1, None)
    with pytest.raises(InputError, match=r"'logistic' needs two classes. Got 3. Use 'softmax'"):
        objectives.build("logistic", 3, 0.1, 3)
    with pytest.raises(InputError, match=r"model.kind must be one of least_squares, logistic, soft.*. Got 'hinge'"):
        objectives.build("hinge", 3, 0.1, 2)


@pytest.mark.parametrize("kind", ["logistic", "softmax"])
def test_a_single_class_is_rejected(kind):
    # With a single class F(0) = F*, and there is nothing to learn.
    with pytest.raises(InputError, match=r"two classes|at least two|at least 2"):
        objectives.build(kind, 3, 0.1, 1)
