"""Calls and experiment files whose results version 0.2.0 has recorded. They read the files of its archive.

Wrong results of that version are left out. These are the default folds of `RidgeCV` and of files with classes, the
default ranges of L2 paths, ``score`` and ``best_score_`` after a choice, and the mean of ranks that are far apart.
"""

import json
import sys
import tomllib
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
from goco_command import goco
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
        if self.kind == "LogisticRegressionCV":  # it also has the names of scikit-learn 1.10, if that is installed
            found = {name: value for name, value in found.items() if not name.startswith("alpha")}
        calls = [call for call in ("predict", "predict_proba", "transform") if hasattr(model, call)]
        found |= {call: getattr(model, call)(rows, **arguments) for call in calls}
        return {name: np.asarray(value).tolist() for name, value in found.items()}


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
PATH_OF_FILE = Fit("LogisticRegressionCV", "table", "churn", {"Cs": [1e-5, 0.03, 100.0], "cv": 2}, source=OF_FILE)
DIRECTORIES = {name: FITS[name] for name in ("logistic", "logistic_l1", "logistic_goco", "poisson", "elastic_net_cv")}
DIRECTORIES["path_of_file"] = PATH_OF_FILE
"""The fits whose directories are stored. A stopped path keeps its folds, whichever a new one would get."""


def simulated(experiment: str, n_ranks: int, *settings: str) -> dict[str, Any]:
    """Return the parameters of the first and the last rank after a simulation; of a large model every tenth."""
    changes = [word for setting in settings for word in ("--set", setting)]
    goco("simulate", experiment, "--ranks", str(n_ranks), "--out", "simulation", "--force", "--quiet", *changes)
    params = np.load("simulation/params.npy")[[0, -1]]
    return {"params": params[:, :: 10 if params.shape[1] > 100 else 1].tolist()}


def member_of_sweep(sweep: str, number: int) -> dict[str, Any]:
    out = Path("members", Path(sweep).parent.name)
    name = goco("sweep", sweep, "--out", str(out), "--member", str(number)).strip()
    (experiment,) = out.rglob(f"{name}.toml")
    return simulated(str(experiment), 6, *SHORT)


def keys_of(experiment: str) -> dict[str, Any]:
    """Return the values that the keys of a file get, for one whose data must be downloaded."""
    config, tables = goco_mpi.read_config(experiment), tomllib.loads(Path(experiment).read_text())
    names = [(table, key) for table, keys in tables.items() if isinstance(keys, dict) for key in keys]
    values = {f"{table}.{key}": getattr(getattr(config, table), key) for table, key in names if key != "source"}
    return json.loads(json.dumps(values))


INITS = {
    "classes": ("--target", "churn"),
    "counts": ("--target", "visits", "--model", "poisson", "--set", "data.exposure=years"),
    "numbers": ("--target", "spent"),
    **{kind: ("--target", "churn", "--method", kind) for kind in ("goco", "goco_exact", "allreduce")},
}
"""The arguments with which ``goco init`` has written the files ``init_NAME.toml``."""
EXAMPLES = ["demo", "quickstart", "plan/communication_bound", "plan/compute_bound", "plan/dead_rank"]
SHORT = ("rounds=8", "record.optimum=false")
EXPERIMENT_FILES: dict[str, Callable[[], dict[str, Any]]] = {
    **{
        f"init_{name}": partial(simulated, f"init_{name}.toml", 3, *SHORT * (name in ("goco", "allreduce")))
        for name in INITS
    },
    **{name: partial(simulated, f"examples/{name}.toml", 4, *SHORT) for name in EXAMPLES},
    "paper": partial(member_of_sweep, "examples/paper/sweep.toml", 72),
    "regimes": partial(member_of_sweep, "examples/regimes/sweep.toml", 350),
    "a9a": partial(keys_of, "examples/a9a.toml"),
}
