"""The estimators and fits whose files commit 3e35bb6 has stored. They read the table of its archive."""

import pandas as pd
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
