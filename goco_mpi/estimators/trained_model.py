"""Turn a run directory into a fitted estimator."""

import dataclasses
import functools
import warnings
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray
from scipy import special

from goco_mpi.config.readable_config import readable_config
from goco_mpi.errors import InputError
from goco_mpi.estimators.generalized_linear import regressor_for
from goco_mpi.estimators.linear_regression import LinearRegressor
from goco_mpi.estimators.logistic_regression import LogisticRegression
from goco_mpi.estimators.row_offsets import named_roles, take_roles
from goco_mpi.estimators.table_input import classes_of, describe_columns
from goco_mpi.linear import objectives
from goco_mpi.linear.covariance import Covariance
from goco_mpi.linear.objectives.passes import MAX_OUTPUTS
from goco_mpi.linear.preparation import Preparation
from goco_mpi.linear.scores import predicted_classes
from goco_mpi.record import fit_directory
from goco_mpi.record.checkpoint_files import has_one_solver
from goco_mpi.record.endings import UNFINISHED
from goco_mpi.record.outcome import SOLVER_ENDS, strength_of
from goco_mpi.record.run_directory import PREPARATION, read_result_params, read_run

Model = LogisticRegression | LinearRegressor


def load_model(run: str | Path, *, allow_failed: bool = False) -> Model:
    """Return the trained model of a run directory as a fitted estimator.

    Its parameters are the mean of all ranks' parameters. It takes features as they are in the data source: a scaling by
    ``data.standardize`` is part of its coefficients, and the columns of a frame are encoded as those of the table.

    Parameters
    ----------
    run : path
        Written by ``goco run``, or by an estimator with ``out``.
    allow_failed : bool
        Whether to accept a run that was stopped from outside, has diverged, is biased or is far from converged.

    Returns
    -------
    LogisticRegression, LinearRegression, PoissonRegressor, GammaRegressor or TweedieRegressor
        It depends on the loss. ``to_sklearn()`` returns the same as a model of scikit-learn's own class.

    Raises
    ------
    InputError
        If there is no run directory, or no built-in model in it, or if the run has failed.

    Warns
    -----
    UserWarning
        If ``stop.time_limit_s`` has left the run unfinished, or if it has failed and that is allowed.
    """
    trained = read_model(Path(run), None if allow_failed else "allow_failed=True")
    for doubt in trained.doubts:
        warnings.warn(doubt, stacklevel=2)
    model: Model = trained.estimator
    return model


@dataclasses.dataclass(frozen=True, eq=False)
class TrainedModel:
    """The model of a run or fit directory, for rows that are encoded already.

    Attributes
    ----------
    estimator : Model
        As `load_model` returns it.
    preparation : Preparation
    has_intercept : bool
    loss : Objective
    labels : list of str
        The classes as the training data wrote them; none for a regression.
    doubts : sequence of str
        The reasons for which the run may not have its final model.
    lacks_latest_rows : bool
        Whether a smooth fit has left out the latest rows. A category that only they have then has the coefficient 0.
    """

    estimator: Any
    preparation: Preparation
    has_intercept: bool
    loss: objectives.Objective
    labels: list[str]
    doubts: Sequence[str] = ()
    lacks_latest_rows: bool = False

    def unlearned(self) -> list[str]:
        """Return the categories that only the latest rows have, if these were not fitted."""
        if not self.lacks_latest_rows or self.preparation.category_counts is not None:  # usual values have 0, too
            return []
        encoding = self.estimator.encoding_
        is_zero = np.asarray(~np.atleast_2d(self.estimator.coef_).any(axis=0))
        if self.preparation.category_sizes is not None:  # a pair may have given all of an effect to its columns
            is_zero &= self.preparation.category_sizes == 0.0
        return [
            f"{column.name}={column.words[place]}"
            for column, start in zip(encoding.categorical, encoding.starts, strict=False)
            for place in np.flatnonzero(is_zero[start : start + len(column.words)])
        ]

    @property
    def rows_at_a_time(self) -> int:
        """Number of rows of each part of `outputs`."""
        return max(1, MAX_OUTPUTS // max(1, len(self.labels)))

    @functools.cached_property
    def _table(self) -> NDArray[np.float64]:
        """The coefficients: a vector, or a column for each of more than two classes."""
        coefficients = self.estimator.coef_
        return np.ascontiguousarray(coefficients.T if len(self.labels) > 2 else coefficients.reshape(-1))

    def outputs(
        self, features: Any, offsets: NDArray[np.float64] | None, keep_ties: bool = False
    ) -> Iterator[tuple[slice, NDArray[np.float64]]]:
        """Yield parts of some rows with their linear outputs, which have a column for each of more than two classes.

        With ``keep_ties`` equal rows get equal outputs, whereas BLAS rounds a row according to its place.
        """
        for start in range(0, features.shape[0], self.rows_at_a_time):
            part = slice(start, start + self.rows_at_a_time)
            with np.errstate(over="ignore", invalid="ignore"):
                if keep_ties and isinstance(features, np.ndarray) and self._table.ndim == 1:
                    outputs = np.einsum("ij,j->i", np.ascontiguousarray(features[part], np.float64), self._table)
                else:
                    outputs = features[part] @ self._table
                outputs += self.estimator.intercept_
            if not np.isfinite(outputs).all():
                raise InputError("The output of the model is not finite for a row. Correct its features, or remove it.")
            yield part, outputs if offsets is None else outputs + offsets[part]

    def classes(self, outputs: NDArray[np.float64]) -> NDArray[np.intp]:
        """Return the position of the most probable class of each row."""
        return predicted_classes(outputs)

    def probabilities(self, outputs: NDArray[np.float64]) -> NDArray[np.float64]:
        """Return the probability of each class, shape (n_rows, n_classes)."""
        if outputs.ndim == 1:
            return np.asarray(special.expit(np.column_stack([-outputs, outputs])))
        return np.asarray(special.softmax(outputs, axis=1))


def read_model(directory: Path, override: str | None = None) -> TrainedModel:
    """Return the model of a run or fit directory; see `load_model`.

    A failed run is refused with the advice to pass the option ``override``. Without one it is accepted, with a doubt.
    """
    doubts, lacks_latest, has_asked, way = [], False, False, " Continue it with --resume."
    if fit_directory.is_fit(directory):
        fit, params = fit_directory.read(directory), fit_directory.read_table(directory)
        kind, options, intercept = fit.kind, fit.options, fit.intercept
    else:
        record = read_run(directory)
        run = record.run
        if record.has_own_model:
            raise InputError(
                f"The run {str(directory)!r} has a model of your own, which only your code can apply. Load "
                "it with goco_mpi.torch.load_run(module, directory). "
                "goco_mpi.record.run_directory.read_result_params returns its parameters as a vector."
            )
        if (path := run["result"].get("path")) is not None and strength_of(path) is None:
            raise InputError(
                f"The run {str(directory)!r} has no model yet: it stopped before it chose its penalty. Continue it "
                "with --resume."
            )
        verdict = record.verdict
        if override is not None:
            verdict.check_model(directory, override)
        if doubt := record.unfinished or verdict.problem:
            doubts, way = [doubt], ""
        if path is not None and path["chosen"] is None:
            doubts.append(f"The run {str(directory)!r} has the best model so far of a search that was stopped.{way}")
        config, params = readable_config(run["config"]), read_result_params(directory)
        if run["result"].get("provisional"):
            doubts.append(f"{str(directory)!r}: {_provisional_warning(run['result'], has_one_solver(config))}")
        kind, options, intercept = config.model.kind, config.model.options, config.data.intercept
        lacks_latest = bool(config.data.time and config.data.test_fraction) and not (config.refits or config.sets_zeros)
        has_asked = config.model.standard_errors is not None
    preparation = read_preparation(directory)
    if has_asked and preparation.covariance is None:
        doubts.append(f"The run {str(directory)!r} stopped before its standard errors.{way}")
    model: Any = fitted(kind, params, preparation, intercept, **options)
    if preparation.labels is None:
        return TrainedModel(
            model, preparation, intercept, objectives.build(kind, 1, 0.0, None, **options), [], doubts, lacks_latest
        )
    spellings = dict(model.encoding_.spellings) if hasattr(model, "encoding_") else {}
    labels = [spellings.get(label, str(label)) for label in model.classes_.tolist()]
    loss = objectives.Softmax(1, 0.0, len(labels)) if len(labels) > 2 else objectives.Logistic(1, 0.0)
    return TrainedModel(model, preparation, intercept, loss, labels, doubts, lacks_latest)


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
    model._take_errors(Covariance.stored(preparation))
    describe_columns(model, len(table) - 1, preparation.feature_names, preparation.encoding)
    arrays = [] if preparation.offset_arrays is None else preparation.offset_arrays.tolist()
    take_roles(model, named_roles(model) | dict.fromkeys(arrays))
    if labels is not None:
        model.classes_ = classes_of(model, labels)
    return model


def _provisional_warning(result: dict[str, Any], has_solver: bool) -> str:
    """Return the warning of a provisional result, and add if its rounds may not have sufficed."""
    warning: str = result["warning"]
    if result["stopped_by"] in (*UNFINISHED, *SOLVER_ENDS, "target_loss", "gradient_norm"):
        return warning
    if not has_solver:  # only the evaluation would show it
        return f"{warning} The run may not have converged."
    advice = "--resume and more rounds" if result["stopped_by"] == "rounds" else "--resume"
    return f"{warning} The run has not converged. Continue it with {advice}."
