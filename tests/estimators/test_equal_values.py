"""Rounding errors do not choose among values that are equal in exact arithmetic. Each order of rows has other ones."""

import re
from pathlib import Path

import numpy as np
import pytest

from goco_mpi import PCA, LassoCV, PoissonRegressorCV, Ridge
from goco_mpi.cli.main import main


@pytest.mark.parametrize(("kind", "options"), [(LassoCV, {}), (PoissonRegressorCV, {"l1_ratio": 1.0})])
def test_the_strongest_penalty_without_coefficients_is_chosen(kind: type, options: dict[str, float]) -> None:
    for seed in range(5):
        random = np.random.default_rng(seed)
        x, y = random.uniform(-1.0, 1.0, (40, 2)), random.uniform(0.0, 3.0, 40)  # no gradient is above 3
        assert kind(alphas=[40.0, 20.0, 10.0, 5.0], cv=2, **options).fit(x, y).alpha_ == 40.0, seed


def test_components_of_two_standardized_features_begin_positive() -> None:
    for seed in range(20):
        x = np.random.default_rng(seed).normal(size=(50, 2)) @ [[1.0, 2.0], [0.0, 1.0]]
        found = PCA().fit((x - x.mean(axis=0)) / x.std(axis=0)).components_
        np.testing.assert_allclose(found, np.sqrt(0.5) * np.array([[1.0, 1.0], [1.0, -1.0]]), rtol=1e-9)


def test_equal_coefficients_are_reported_in_their_order(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    random = np.random.default_rng(0)
    x = random.normal(size=(200, 60))
    x /= x.std(axis=0)
    Ridge(alpha=0.0, out=tmp_path / "fit").fit(x, x @ np.append(random.choice([-0.3, 0.3], 59), 0.4))
    assert main(["report", str(tmp_path / "fit")]) == 0
    assert list(map(int, re.findall(r"feature (\d+)", capsys.readouterr().out))) == [59, *range(24)]
