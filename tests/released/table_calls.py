"""Calls on frames and files whose results commit 3e35bb6 has recorded. They read the files of its archive."""

import numpy as np
import pandas as pd
import polars
import pyarrow.parquet
from sklearn.datasets import load_svmlight_file

import goco_mpi

WITH_WORDS = ["town", "age", "income", "joined", "member"]
NUMBERS = ["age", "visits", "spent"]

# The class, its parameters, the columns of the features, and those of the targets.
ESTIMATORS = {
    "logistic": ("LogisticRegression", {"C": 0.5, "class_weight": "balanced"}, WITH_WORDS, "churn"),
    "softmax": ("LogisticRegression", {}, ["churn", "age", "income"], "town"),
    "linear": ("LinearRegression", {}, WITH_WORDS, "spent"),
    "ridge": ("Ridge", {"alpha": 2.0}, WITH_WORDS, ["spent", "visits"]),
    "lasso": ("Lasso", {"alpha": 0.3}, WITH_WORDS, "spent"),
    "elastic_net": ("ElasticNet", {"alpha": 0.1, "positive": True}, WITH_WORDS, "spent"),
    "poisson": ("PoissonRegressor", {"alpha": 0.01}, WITH_WORDS, "visits"),
    "gamma": ("GammaRegressor", {"alpha": 0.01}, WITH_WORDS, "spent"),
    "tweedie": ("TweedieRegressor", {"alpha": 0.01, "power": 1.5}, WITH_WORDS, "visits"),
    "pca": ("PCA", {"n_components": 2}, NUMBERS, None),
    "scaler": ("StandardScaler", {}, ["age", "income"], None),
}
FITS = {
    **{name: ESTIMATORS[name] for name in ("logistic", "softmax", "linear", "ridge", "lasso", "poisson")},
    "orthants": ("LogisticRegression", {"l1_ratio": 1.0}, None, None),
}


def frame():
    return pd.read_csv("customers.csv", parse_dates=["joined"])


def fitted(kind, parameters, columns, targets, **more):
    model = getattr(goco_mpi, kind)(**parameters, **more)
    if columns is None:
        return model.fit(*load_svmlight_file("words.svm"))
    return model.fit(frame()[columns], None if targets is None else frame()[targets])


def predictions(model, columns):
    rows = frame()[columns][:20]
    if "town" in columns:
        rows.loc[0, "town"] = "Zug"  # an unseen word
    calls = [call for call in ("predict", "predict_proba", "transform") if hasattr(model, call)]
    return {call: getattr(model, call)(rows).tolist() for call in calls}


def described(model, rows):
    return {
        "columns": model.feature_names_in_.tolist(),
        "classes": getattr(model, "classes_", np.empty(0)).tolist(),
        "coef": model.coef_.tolist(),
        "predicted": model.predict(rows[:20]).tolist(),
        "by scikit-learn": model.to_sklearn().predict(frame()[model.feature_names_in_][:20]).tolist(),
    }


def of_file(kind, source, target):
    model = getattr(goco_mpi, kind)().fit(source, target)
    return described(model, frame()[model.feature_names_in_])


def of_table(table):
    return described(goco_mpi.LogisticRegression().fit(table, frame()["churn"]), table)


CALLS = {
    "csv": lambda: of_file("LogisticRegression", "customers.csv", "churn"),
    "parquet": lambda: of_file("Ridge", "customers.parquet", "spent"),
    "store": lambda: of_file("LogisticRegression", "store", None),
    "keys": lambda: of_file("PoissonRegressor", {"source": "customers.csv", "columns": WITH_WORDS}, "visits"),
    "weights": lambda: of_file("Lasso", {"source": "customers.csv", "weights": "age"}, "spent"),
    "pandas": lambda: of_table(frame()[WITH_WORDS]),
    "categorical": lambda: of_table(frame()[WITH_WORDS].astype({"town": "category"})),
    "numbers": lambda: of_table(frame()[NUMBERS]),
    "polars": lambda: of_table(polars.read_parquet("customers.parquet", columns=WITH_WORDS)),
    "arrow": lambda: of_table(pyarrow.parquet.read_table("customers.parquet", columns=WITH_WORDS)),
}
