"""Five real tables that come with statsmodels, a model for each, and its standard errors by statsmodels."""

import warnings
from typing import NamedTuple

import numpy as np
import pandas as pd

import goco_mpi


class Case(NamedTuple):
    table: str
    target: str
    numbers: list
    categories: list
    kind: str
    roles: dict


CASES = {
    "grunfeld": Case("grunfeld", "invest", ["value", "year"], ["firm"], "least_squares", {"weights": "capital"}),
    "anes96": Case("anes96", "vote", ["age", "popul"], ["PID", "educ"], "logistic", {"offset": "logpopul"}),
    "randhie": Case("randhie", "mdvis", ["lpi", "fmde"], ["lncoins", "hlthg"], "poisson", {"offset": "physlm"}),
    "modechoice": Case("modechoice", "gc", ["invt", "hinc"], ["mode", "psize"], "gamma", {"exposure": "invc"}),
    "fair": Case("fair", "affairs", ["age"], ["occupation", "religious"], "tweedie", {"weights": "educ"}),
}


def frame_of(case):
    """Return the used columns, sorted by the target, with words as categories."""
    import statsmodels.api as sm

    frame = getattr(sm.datasets, case.table).load_pandas().data
    frame = frame.assign(**{name: "v" + frame[name].astype(str) for name in case.categories})
    used = [case.target, *case.numbers, *case.categories, *case.roles.values()]
    return frame[used].sort_values(case.target, ignore_index=True, kind="stable")


def estimator(kind, **parameters):
    return {
        "least_squares": lambda: goco_mpi.LinearRegression(**parameters),
        "logistic": lambda: goco_mpi.LogisticRegression(penalty=None, **parameters),
        "poisson": lambda: goco_mpi.PoissonRegressor(alpha=0, **parameters),
        "gamma": lambda: goco_mpi.GammaRegressor(alpha=0, **parameters),
        "tweedie": lambda: goco_mpi.TweedieRegressor(alpha=0, power=1.5, **parameters),
    }[kind]()


def fitted(case, frame, **parameters):
    weights, roles = case.roles.get("weights"), {key: name for key, name in case.roles.items() if key != "weights"}
    x = frame.drop(columns=[case.target, *filter(None, [weights])])
    return estimator(case.kind, **parameters).fit(x, frame[case.target], weights and frame[weights], **roles)


def experiment(case, source, errors, **tables):
    data = {"source": str(source), "target": case.target, **case.roles, **tables.pop("data", {})}
    model = {"kind": case.kind, "l2": 0.0, "standard_errors": errors}
    return {"data": data, "model": model, "path": {"weights_are_counts": False}, **tables}


def glm(kind, x, y, errors, weights=None, offset=None):
    """Return the coefficients and their errors for a frame of features."""
    import statsmodels.api as sm

    log, families = sm.families.links.Log(), sm.families
    family = {"least_squares": families.Gaussian(), "logistic": families.Binomial(), "poisson": families.Poisson()}
    family |= {"gamma": families.Gamma(log), "tweedie": families.Tweedie(log, 1.5)}
    with warnings.catch_warnings(action="ignore"):
        model = sm.GLM(y, x, family[kind], offset, var_weights=weights)
        found = model.fit(atol=1e-12, tol_criterion="params", cov_type="HC0" if errors == "robust" else "nonrobust")
    return pd.DataFrame({"coefficient": found.params, "standard_error": found.bse})


def features(frame):
    """Return the columns with the first category as the base, under the names that goco gives them."""
    return pd.get_dummies(frame, prefix_sep="=", drop_first=True, dtype=float).assign(intercept=1.0)


def expected(case, frame, errors):
    roles = {key: frame[name] for key, name in case.roles.items()}
    offset = np.log(roles["exposure"]) if "exposure" in roles else roles.get("offset")
    x = features(frame[case.numbers + case.categories])
    return glm(case.kind, x, frame[case.target], errors, roles.get("weights"), offset)


def assert_equal(table, right, tolerance=1e-6):
    """Compare the result of ``coef_table``, or a file of coefficients, with that of `glm`."""
    found = pd.DataFrame(table).set_index("name").loc[right.index]
    np.testing.assert_allclose(found.standard_error, right.standard_error, rtol=tolerance, equal_nan=False)
    np.testing.assert_array_less(abs(found.coefficient - right.coefficient), 100 * tolerance * right.standard_error)
