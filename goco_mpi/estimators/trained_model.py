"""Turn a run directory into a fitted estimator."""

from __future__ import annotations

import dataclasses
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.reading import parse_config
from goco_mpi.core.preparation import Preparation
from goco_mpi.errors import InputError
from goco_mpi.estimators.generalized_linear import regressor_for
from goco_mpi.estimators.linear_regression import LinearRegressor
from goco_mpi.estimators.logistic_regression import LogisticRegression
from goco_mpi.estimators.row_offsets import named_roles, take_roles
from goco_mpi.estimators.table_input import classes_of, describe_columns
from goco_mpi.record import fit_directory
from goco_mpi.record.run_directory import PREPARATION, read_params, read_run

Model = LogisticRegression | LinearRegressor


def load_model(run: str | Path) -> Model:
    """Return the trained model of a run directory as a fitted estimator.

    Its parameters are the mean of all ranks' parameters. It takes features as they are in the data source: a scaling by
    ``data.standardize`` is part of its coefficients, and the columns of a frame are encoded as those of the table.

    Parameters
    ----------
    run : path
        Written by ``goco run``, or by an estimator with ``out``.

    Returns
    -------
    LogisticRegression, LinearRegression, PoissonRegressor, GammaRegressor or TweedieRegressor
        It depends on the loss. ``to_sklearn()`` returns the same as a model of scikit-learn's own class.

    Raises
    ------
    InputError
        If there is no run directory, or no built-in model in it.
    """
    directory = Path(run)
    if fit_directory.is_fit(directory):
        fit, table = fit_directory.read(directory), fit_directory.read_table(directory)
        return fitted(fit.kind, table, read_preparation(directory), fit.intercept, **fit.options)
    config, params = parse_config(read_run(directory).run["config"]), read_params(directory).mean(axis=0)
    return fitted(config.model.kind, params, read_preparation(directory), config.data.intercept, **config.model.options)


def read_preparation(directory: Path) -> Preparation:
    """Return the labels, the encoding and the scaling of a run."""
    if not (directory / PREPARATION).exists():
        raise InputError(
            f"The run directory {str(directory)!r} has no {PREPARATION}: only runs of built-in models write it."
        )
    with np.load(directory / PREPARATION, allow_pickle=False) as arrays:
        return Preparation(**{field.name: arrays.get(field.name) for field in dataclasses.fields(Preparation)})


def fitted(kind: str, params: NDArray[np.float64], preparation: Preparation, intercept: bool, **options: Any) -> Model:
    """Return an estimator with the parameters of a model of this kind: a vector, or a table with a column per output.

    ``intercept`` says whether the last feature is a column of ones, and ``options`` are those of the loss.
    """
    labels = preparation.labels
    n_outputs = len(labels) if kind == "softmax" and labels is not None else 1
    table = params if params.ndim == 2 else params.reshape(-1, n_outputs)
    table = preparation.final_table(table, intercept)
    model = regressor_for(kind, **options) if labels is None else LogisticRegression()
    model._take_params(table, np.float64, target_ndim=min(table.shape[1], 2))
    describe_columns(model, len(table) - 1, preparation.feature_names, preparation.encoding)
    arrays = [] if preparation.offset_arrays is None else preparation.offset_arrays.tolist()
    take_roles(model, named_roles(model) | dict.fromkeys(arrays))
    if labels is not None:
        model.classes_ = classes_of(model, labels)
    return model
