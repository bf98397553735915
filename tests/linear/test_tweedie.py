from decimal import Decimal

import numpy as np
import pytest
from sklearn.metrics import d2_tweedie_score, mean_tweedie_deviance

from goco_mpi.linear import objectives

POWERS = [-1.0, 0.0, 1.0, 1.3, 2.0, 3.0]


def sample(power, link="log"):
    rng = np.random.default_rng(0)
    targets = rng.gamma(2.0, size=40)
    if power < 2:
        targets[::4] = -1.0 if power <= 0 else 0.0
    return objectives.build("tweedie", 1, 0.0, None, power=power, link=link), rng.uniform(0.3, 2.0, 40), targets


def slopes(objective, outputs, targets):
    result = outputs.copy()
    objective.residuals(result, targets, None)
    return result


@pytest.mark.parametrize("link", ["log", "identity"])
@pytest.mark.parametrize("power", POWERS)
def test_loss_is_half_the_deviance_with_its_derivatives(power, link):
    objective, outputs, targets = sample(power, link)
    means = np.exp(outputs) if link == "log" else outputs
    expected = mean_tweedie_deviance(targets, means, power=power)
    assert 2 * objective.losses(outputs, targets).mean() == pytest.approx(expected, rel=1e-12)
    rise = objective.losses(outputs + 1e-6, targets) - objective.losses(outputs - 1e-6, targets)
    np.testing.assert_allclose(slopes(objective, outputs, targets), rise / 2e-6, rtol=1e-6, atol=1e-8)
    at = targets if link == "log" and 1 <= power <= 2 else means
    rise = slopes(objective, outputs + 1e-6, at) - slopes(objective, outputs - 1e-6, at)
    np.testing.assert_allclose(objective.curvatures(outputs.copy(), targets), rise / 2e-6, rtol=1e-6)


def test_large_counts_keep_the_digits_of_their_loss():
    count, output = Decimal(10**9), np.log(1e9 + 3e4)
    expected = Decimal(output).exp() - count + count * (count.ln() - Decimal(output))
    found = objectives.build("poisson", 1, 0.0, None).losses(np.array([output]), np.array([1e9]))
    assert found[0] == pytest.approx(float(expected), rel=1e-9)


@pytest.mark.parametrize("power", POWERS)
def test_the_mean_score_is_the_explained_deviance(power):
    objective, outputs, targets = sample(power)
    objective.prepare_scores(targets, lambda own: [own])
    expected = d2_tweedie_score(targets, np.exp(outputs), power=power)
    assert objective.scores(np.ones(1), outputs[:, None], targets).mean() == pytest.approx(expected)


@pytest.mark.parametrize(
    ("kind", "lowest", "error"),
    [("poisson", 0, None), ("poisson", -1, "must be at least 0. Got -1."), ("gamma", 0, "must be above 0. Got 0.")],
)
def test_targets_out_of_range_are_named(kind, lowest, error):
    assert objectives.build(kind, 1, 0.0, None).target_error(np.array([3.0, lowest])) == error
