"""scikit-learn's own checks of estimators."""

from typing import Any

import pytest
from sklearn.utils.estimator_checks import parametrize_with_checks

import goco_mpi as goco

ESTIMATORS = [goco.LogisticRegression(), goco.Ridge(), goco.PCA(), goco.StandardScaler()]
OTHERS = [goco.LinearRegression(), goco.ElasticNet(), goco.PoissonRegressor(), goco.RidgeCV([1.0], cv=2)]
OTHERS += [goco.LogisticRegressionCV(Cs=2, cv=2), goco.LassoCV(alphas=2, cv=2), goco.PoissonRegressorCV(alphas=2, cv=2)]


@pytest.mark.filterwarnings("ignore")
@parametrize_with_checks(ESTIMATORS)
def test_estimators_pass_the_checks_of_scikit_learn(estimator: Any, check: Any) -> None:
    check(estimator)


@pytest.mark.medium
@pytest.mark.filterwarnings("ignore")
@parametrize_with_checks(OTHERS)
def test_other_estimators_pass_the_checks_of_scikit_learn(estimator: Any, check: Any) -> None:
    check(estimator)
