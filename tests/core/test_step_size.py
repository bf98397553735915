from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from goco_mpi.core.custom_objective import CustomObjective
from goco_mpi.core.step_size import StepSchedule, from_curvature, noisy_curvature
from goco_mpi.linear.objectives import curvature

SIZES = st.floats(1e-6, 1e6)


@settings(max_examples=40, deadline=None)
@given(SIZES, st.integers(0, 2**52))
def test_without_tau_the_step_is_constant(size, round_):
    assert StepSchedule(size)(round_) == size


@settings(max_examples=40, deadline=None)
@given(SIZES, st.floats(0.1, 1e6), st.integers(0, 2**40))
def test_with_tau_the_step_follows_the_formula(size, tau, round_):
    schedule = StepSchedule(size, tau)
    assert schedule(0) == size
    assert schedule(round_) == pytest.approx(size * tau / (tau + round_))
    assert 0.0 < schedule(round_ + 1) <= schedule(round_)


def test_after_tau_rounds_the_step_is_half():
    assert StepSchedule(3.0, 7.0)(7) == 1.5


@settings(max_examples=40, deadline=None)
@given(SIZES, st.floats(1e-3, 10.0))
def test_automatic_step_is_the_inverse_curvature_to_six_digits(curvature, scale):
    # Rounding to six digits changes a value by at most 5e-6 of it.
    assert from_curvature(curvature, scale) == pytest.approx(scale / curvature, rel=5.1e-6)


def test_automatic_step_does_not_depend_on_the_summation_order():
    total = np.cumsum([0.1] * 10)[-1]  # Python's own sum is exact
    assert total != 1.0
    assert from_curvature(3 * total, 1.0) == from_curvature(3.0, 1.0) == 0.333333


def curvatures(gradient, n_params=5):
    """Return the curvature at 0 from plain differences, and the one for the learning rate."""
    objective, start = SimpleNamespace(gradient=lambda x, shard, out: gradient(x)), np.zeros(n_params)
    local = CustomObjective(objective, n_params, [None], np.ones(1), np.ones(1))
    plain = curvature(partial(local.hessian_product, start), n_params)
    return plain, noisy_curvature(local.gradient, start, plain, local.is_rounded(start))


def gradients(seed):
    """Return gradients of regressions, each with the curvature of its loss."""
    rng = np.random.default_rng(seed)
    rows = rng.standard_normal((400, 5))
    y, largest = rows @ rng.standard_normal(5), np.linalg.eigvalsh(rows.T @ rows / 400)[-1]

    def squares(x, rows=rows, y=y):
        return rows.T @ (rows @ x - y) / len(y)

    def single(x):
        return squares(*(array.astype(np.float32) for array in (x, rows, 1e4 * y)))

    def batch(x, scale=1.0):
        drawn = rng.integers(400, size=32)
        return squares(x, rows[drawn], scale * y[drawn])

    def logistic(x):
        drawn = rng.integers(400, size=32)
        return rows[drawn].T @ (np.tanh(rows[drawn] @ x / 2) - np.sign(y[drawn])) / 64

    return {
        "batch": (batch, largest),
        "large targets": (partial(batch, scale=1e6), largest),
        "logistic": (logistic, largest / 4),
        "small noise": (lambda x: squares(x) + 1e-3 * rng.standard_normal(5), largest),
        "dropout": (lambda x: squares(x, rows * 2.0 * rng.integers(2, size=rows.shape)), 2 * largest),
        "float32": (single, largest),
        "float32 and a penalty": (lambda x: single(x) + 1e-3 * x, largest),
    }


@pytest.mark.parametrize("seed", [0, 1])
@pytest.mark.parametrize("name", list(gradients(0)))
def test_curvature_is_found_despite_noise(name, seed):
    gradient, expected = gradients(seed)[name]
    assert 0.6 * expected < curvatures(gradient)[1] < 3.0 * expected


@pytest.mark.parametrize(
    "gradient",
    [
        lambda x: np.exp(x) - np.arange(5.0),
        lambda x: x - np.arange(5.0) + np.sign(x),
        lambda x: (x - np.linspace(0.1, 0.7, 5)).astype(np.float32),
        np.ones_like,
    ],
    ids=["smooth", "kink", "harmless float32", "linear"],
)
def test_deterministic_gradients_keep_their_plain_curvature(gradient):
    plain, found = curvatures(gradient)
    assert found == plain


def test_noise_alone_is_no_curvature():
    rng = np.random.default_rng(0)
    assert curvatures(lambda x: 1.0 + rng.standard_normal(5))[1] == 0.0
