"""Turn a run directory into a fitted estimator."""

from __future__ import annotations

import dataclasses
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.reading import parse_config
from goco_mpi.core.preparation import Preparation
from goco_mpi.errors import InputError
from goco_mpi.estimators.linear_regression import LinearRegression
from goco_mpi.estimators.logistic_regression import LogisticRegression
from goco_mpi.estimators.table_input import classes_of, describe_columns
from goco_mpi.record.run_directory import PREPARATION, read_params, read_run

Model = LogisticRegression | LinearRegression


def load_model(run: str | Path) -> Model:
    """Return the trained model of a run directory as a fitted estimator.

    Its parameters are the mean of all ranks' parameters. It takes features as they are in the data source: a scaling by
    ``data.standardize`` is part of its coefficients, and the columns of a frame are encoded as those of the table.

    Parameters
    ----------
    run : path

    Returns
    -------
    LogisticRegression or LinearRegression
        For a classification and a regression. ``to_sklearn()`` returns the same as a model of scikit-learn's own class.

    Raises
    ------
    InputError
        If there is no run directory, or no built-in model in it.
    """
    directory = Path(run)
    config = parse_config(read_run(directory).run["config"])
    return fitted(
        config.model.kind, read_params(directory).mean(axis=0), read_preparation(directory), config.data.intercept
    )


def read_preparation(directory: Path) -> Preparation:
    """Return the labels, the encoding and the scaling of a run."""
    if not (directory / PREPARATION).exists():
        raise InputError(
            f"The run directory {str(directory)!r} has no {PREPARATION}: only runs of built-in models write it."
        )
    with np.load(directory / PREPARATION, allow_pickle=False) as arrays:
        return Preparation(**{field.name: arrays.get(field.name) for field in dataclasses.fields(Preparation)})


def fitted(kind: str, params: NDArray[np.float64], preparation: Preparation, intercept: bool) -> Model:
    """Return an estimator with the parameters of a model of this kind.

    ``intercept`` says whether the last feature is a column of ones.
    """
    labels = preparation.labels
    n_outputs = len(labels) if kind == "softmax" and labels is not None else 1
    table = params.reshape(-1, n_outputs)
    coefficients, constants = (table[:-1], table[-1]) if intercept else (table, np.zeros(n_outputs))
    if preparation.scale is not None and preparation.shift is not None:
        coefficients = coefficients / preparation.scale[:, None]
        constants = constants - preparation.shift @ coefficients
    if n_outputs == 2:  # scikit-learn keeps the difference of two classes
        coefficients, constants = np.diff(coefficients), np.diff(constants)
    model: Model
    if labels is None:
        model = LinearRegression()
        model.coef_, model.intercept_ = coefficients[:, 0], float(constants[0])
    else:
        model = LogisticRegression()
        model.coef_, model.intercept_ = coefficients.T.copy(), constants
    describe_columns(model, len(coefficients), preparation.feature_names, preparation.encoding)
    if labels is not None:
        model.classes_ = classes_of(model, labels)
    return model
