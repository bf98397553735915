"""The fits whose pickles and directories the releases from 0.2.0 on have stored. They read the files of an archive."""

import sys
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
from sklearn.datasets import load_svmlight_file
from sklearn.model_selection import GroupKFold

import goco_mpi

TABLE = "policies.csv"
FEATURES = ["town", "zip", "month", "age", "income", "member"]
NUMBERS = ["age", "income", "years", "bonus", "weight"]
OFFSETS = {"exposure": "years", "offset": "bonus"}
ALPHAS = [1000.0, 1.0, 0.03, 0.0001]
ATTRIBUTES = (
    *("coef_", "intercept_", "classes_", "feature_names_in_", "alpha_", "l1_ratio_", "C_", "mse_path_"),
    *("deviance_path_", "components_", "explained_variance_", "mean_", "scale_"),
)


def frame() -> pd.DataFrame:
    return pd.read_csv(TABLE, dtype={"zip": str})


def rows_of(form: str) -> Any:
    """Return the features in one of the forms that ``fit`` and ``predict`` take."""
    if form == "sparse":
        return load_svmlight_file("words.svm")[0]
    if form in ("array", "float32"):
        return frame()[NUMBERS].fillna(50.0).to_numpy(np.float32 if form == "float32" else np.float64)
    return frame()[FEATURES + [*OFFSETS.values()] * (form == "with offsets")]


class Fit(NamedTuple):
    """A call of ``fit``. With a ``source``, the rows of that form are only predicted."""

    kind: str
    form: str
    target: str | list[str] | None
    parameters: dict[str, Any] = {}  # noqa: RUF012
    arguments: dict[str, str] = {}  # noqa: RUF012
    """Names of columns. Those that are not among the rows are passed as arrays."""
    source: str | dict[str, Any] | None = None

    def fitted(self, **more: Any) -> Any:
        model = getattr(goco_mpi, self.kind)(**self.parameters, **more)
        if self.source is not None:
            return model.fit(self.source, self.target)
        rows, table = rows_of(self.form), frame()
        if model.distributed and (mpi := sys.modules.get("mpi4py.MPI")):
            own = np.array_split(np.arange(len(table)), mpi.COMM_WORLD.size)[mpi.COMM_WORLD.rank]
            rows, table = rows[own], table.iloc[own]
        named = getattr(rows, "columns", ())
        arguments = {key: name if name in named else table[name].to_numpy() for key, name in self.arguments.items()}
        return model.fit(rows, None if self.target is None else table[self.target], **arguments)

    def described(self, model: Any) -> dict[str, Any]:
        """Return the attributes of a model, and its outputs for the first rows."""
        rows = rows_of(self.form)[:8]
        arrays = {key: frame()[name][:8] for key, name in self.arguments.items() if key in OFFSETS}
        arguments = {} if self.form == "with offsets" else arrays
        found = {name: getattr(model, name) for name in ATTRIBUTES if hasattr(model, name)}
        if self.kind == "LogisticRegressionCV":  # it has these names only in some releases
            found = {name: value for name, value in found.items() if not name.startswith("alpha")}
        calls = [call for call in ("predict", "predict_proba", "transform") if hasattr(model, call)]
        found |= {call: getattr(model, call)(rows, **arguments) for call in calls}
        return {name: np.asarray(value).tolist() for name, value in found.items()}


class FitWithErrors(Fit):
    def described(self, model: Any) -> dict[str, Any]:
        return super().described(model) | {"errors": np.asarray(model.coef_table()["standard_error"]).tolist()}


WEIGHTED = {"sample_weight": "weight"}
OF_FILE = {"source": TABLE, "columns": FEATURES}
FITS = {
    "logistic": Fit("LogisticRegression", "table", "churn"),
    "softmax": Fit("LogisticRegression", "array", "town", {}, WEIGHTED),
    "logistic_l1": Fit("LogisticRegression", "sparse", "churn", {"l1_ratio": 1.0}),
    "logistic_float32": Fit("LogisticRegression", "float32", "member", {"class_weight": "balanced"}),
    "logistic_offset": Fit("LogisticRegression", "array", "churn", {"standardize": True}, {"offset": "bonus"}),
    "logistic_goco": Fit("LogisticRegression", "table", "churn", {"solver": "goco"}),
    "linear": Fit("LinearRegression", "table", "spent", {}, WEIGHTED),
    "ridge": Fit("Ridge", "table", ["spent", "visits"]),
    "lasso": Fit("Lasso", "table", "spent"),
    "elastic_net": Fit("ElasticNet", "table", "spent", {"standardize": True}),
    "poisson": Fit("PoissonRegressor", "with offsets", "visits", {}, OFFSETS | WEIGHTED),
    "gamma": Fit("GammaRegressor", "table", "spent"),
    "tweedie": Fit("TweedieRegressor", "array", "visits", {"power": 1.5}, {"exposure": "years"}),
    "logistic_cv": Fit("LogisticRegressionCV", "array", "churn"),
    "ridge_cv": Fit("RidgeCV", "array", "spent", {"cv": 3, "scoring": "neg_mean_squared_error"}),
    "lasso_cv": Fit("LassoCV", "array", "spent"),
    "elastic_net_cv": Fit(
        "ElasticNetCV", "table", "spent", {"alphas": ALPHAS, "l1_ratio": [0.5, 1.0], "cv": 2}, WEIGHTED
    ),
    "poisson_cv": Fit("PoissonRegressorCV", "with offsets", "visits", {"alphas": ALPHAS, "cv": 2}, OFFSETS),
    "gamma_cv": Fit(
        "GammaRegressorCV", "array", "spent", {"alphas": ALPHAS, "cv": GroupKFold(2)}, {"groups": "member"}
    ),
    "tweedie_cv": Fit("TweedieRegressorCV", "table", "visits", {"alphas": ALPHAS, "cv": 2, "power": 1.5}),
    "pca": Fit("PCA", "array", None),
    "scaler": Fit("StandardScaler", "array", None),
    "csv": Fit("LogisticRegression", "table", "churn", source=OF_FILE | {"weights": "weight"}),
    "parquet": Fit("Ridge", "table", "spent", source=OF_FILE | {"source": "policies.parquet"}),
    "store": Fit("PoissonRegressor", "with offsets", None, source="store"),
}
CS = {"Cs": [1e-5, 0.03, 100.0], "cv": 2}
DERIVED = {"bins": {"age": 3, "income": [45.0, 55.0]}, "pairs": [["town", "member"]]}
FITS |= {
    "leave_one_out_cv": Fit("RidgeCV", "array", ["spent", "visits"], {"alphas": [1e-3, 1.0, 1e4]}),
    "by_group_cv": Fit("LassoCV", "array", "spent", {"alphas": ALPHAS, "cv": 2}, {"groups": "age"}),
    "by_time_cv": Fit("LassoCV", "array", "spent", {"alphas": ALPHAS, "cv": 2}, {"time": "age"}),
    "scorer_cv": Fit("LogisticRegressionCV", "array", "churn", CS | {"scoring": "neg_brier_score"}),
    "path_of_file": Fit("LogisticRegressionCV", "table", "churn", CS, source=OF_FILE),
    "derived": Fit("Ridge", "table", "spent", DERIVED, source=OF_FILE),
    "robust": FitWithErrors(
        "PoissonRegressor", "with offsets", "visits", DERIVED | {"alpha": 0.0, "standard_errors": "robust"}, OFFSETS
    ),
    "classical": FitWithErrors("LinearRegression", "array", "spent", {"standard_errors": "classical"}),
}
_WITH_DIRECTORIES = "logistic", "logistic_l1", "logistic_goco", "poisson", "elastic_net_cv", "path_of_file"
DIRECTORIES = {name: FITS[name] for name in (*_WITH_DIRECTORIES, "robust")}
"""The fits whose directories one process has written."""
OF_THREE_RANKS = {
    **{name: FITS[name] for name in _WITH_DIRECTORIES},
    **{name: FITS[name] for name in ("softmax", "ridge", "csv", "store", "by_time_cv", "scorer_cv")},
    "grouped_of_file": Fit("LogisticRegressionCV", "table", "churn", CS, source=OF_FILE | {"groups": "years"}),
    "distributed": Fit("LogisticRegression", "array", "churn", {"distributed": True}),
    "distributed_cv": Fit("LogisticRegressionCV", "array", "churn", CS | {"distributed": True}),
}
"""The fits whose directories 3 ranks have written."""
