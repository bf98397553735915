"""The coefficients of a trained model by name, in the units of the data."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.estimators.contrasts import UNCERTAINTY, contrasts
from goco_mpi.linear.without_events import lacking
from goco_mpi.record.fit_directory import is_fit

ROWS_PER_PART = 1 << 16


@dataclass(frozen=True, eq=False)
class Coefficients:
    """The coefficients of a model, with a row for the intercept, if there is one, and for each feature.

    Attributes
    ----------
    directory : Path
    model : estimator
    table : ndarray of shape (n_rows, n_outputs)
    names, columns, values : ndarray of str, shape (n_rows,)
        The name of each row, its column of the data, and its category. The last two may be empty.
    outputs : list of str
        The name of each class or target, if there are several outputs.
    output_title : {'class', 'target'}
    has_intercept : bool
    is_category : ndarray of bool, shape (n_rows,)
    deviations : ndarray of shape (n_features,) or None
        The standard deviation of each feature in training, if it is stored.
    if_missing : ndarray of shape (n_rows,)
        The value of each feature in a row that has a gap in its column. NaN if the model accepts no gaps.
    lacks_outcome : ndarray of bool, shape (n_features,)
        True for a category without events, or without a class, whose coefficient has no optimum.
    notes : list of str
    labels : list of str
        The classes; none for a regression.
    ratio_title : {'odds ratio', 'factor', ''}
        The meaning of the exponential of a coefficient, if it has one.
    uncertainty : ndarray of shape (n_rows, 3) or None
        After `relative_to`, if the model has standard errors; see `goco_mpi.estimators.contrasts.Contrasts`.
    notices : sequence of str
        Those of the same contrasts.
    doubts : sequence of str
        The reasons for which the run may not have its final model.
    """

    directory: Path
    model: Any
    table: NDArray[np.float64]
    names: NDArray[np.object_]
    columns: NDArray[np.object_]
    values: NDArray[np.object_]
    outputs: list[str]
    output_title: str
    has_intercept: bool
    is_category: NDArray[np.bool_]
    deviations: NDArray[np.float64] | None
    if_missing: NDArray[np.float64]
    lacks_outcome: NDArray[np.bool_]
    notes: list[str]
    labels: list[str]
    ratio_title: str = ""
    uncertainty: NDArray[np.float64] | None = None
    notices: Sequence[str] = ()
    doubts: Sequence[str] = ()

    def relative_to(self, bases: Sequence[str]) -> Coefficients:
        """Return the same model, in which these categories, such as ``city=Rome``, have the coefficient 0.

        With standard errors, the other columns get a base too.
        """
        found = contrasts(self.model, bases, self.has_intercept, "--base")
        order = np.arange(-self.has_intercept, len(found.table) - 1)
        uncertainty = None if found.uncertainty is None else found.uncertainty[order]
        return replace(self, table=found.table[order], uncertainty=uncertainty, notices=found.notices)

    @property
    def titles(self) -> list[str]:
        """The titles of the columns of `parts`."""
        numbers = ["coefficient", *UNCERTAINTY * (self.uncertainty is not None), "if_missing"]
        return ["name", "column", "value", *[self.output_title] * bool(self.outputs), *numbers]

    def parts(self) -> Iterator[list[NDArray[Any]]]:
        """Yield all coefficients as columns with a row for each, in parts of a bounded size."""
        outputs = np.array(self.outputs, object)
        for start in range(0, self.table.size, ROWS_PER_PART):
            places = np.arange(start, min(start + ROWS_PER_PART, self.table.size))
            rows, output = np.divmod(places, self.table.shape[1])
            texts = [self.names[rows], self.columns[rows], self.values[rows]]
            texts += [outputs[output]] if self.outputs else []
            errors = () if self.uncertainty is None else np.ma.masked_invalid(self.uncertainty[rows].T)
            yield [*texts, self.table[rows, output], *errors, self.if_missing[rows]]


def read(directory: Path) -> Coefficients:
    """Read the coefficients of a run or a fit.

    Raises
    ------
    InputError
        If the directory has no built-in model.
    """
    from goco_mpi.estimators.trained_model import read_model

    trained = read_model(directory)
    model, prepared = trained.estimator, trained.preparation
    first = int(trained.has_intercept or np.any(model.intercept_))  # a shift of the features may give it one
    table = np.vstack([np.atleast_1d(model.intercept_)] * first + [np.atleast_2d(model.coef_).T])
    n_features, notes = len(table) - first, [_meaning(trained.labels, trained.loss.has_log_link)]
    if first and (roles := getattr(model, "offsets_", {})):
        neutral = (f"the {role} {int(role == 'exposure')}" for role in roles)
        notes.append(f"The intercept is that of a row with {' and '.join(neutral)}.")
    if prepared.warning is not None and not is_fit(directory):  # the report of a fit begins with it
        notes.append(str(prepared.warning))
    if hasattr(model, "encoding_"):
        names, (columns, values, n_numbers) = model.encoding_.feature_names(), _origins(model.encoding_)
        if_missing = _features_of_gaps(model.encoding_)
        if any(column.kind in ("date", "duration") for column in model.encoding_.numeric):
            notes.append("Dates are days since 1970, and durations are days.")
        if any(column.n_hashes for column in model.encoding_.categorical):
            notes.append("A name with # stands for all values that are hashed to this number.")
    else:
        if prepared.feature_names is None:
            start = 0 if prepared.first_feature is None else int(prepared.first_feature)
            names = [f"feature {number}" for number in range(start, start + n_features)]
            notes.append(f"The features have no names, and are numbered from {start}.")
        else:
            names = prepared.feature_names.tolist()
        columns, values, n_numbers = names, [""] * n_features, n_features
        if_missing = np.full(n_features, np.nan)
    outputs = trained.labels or [str(number) for number in range(table.shape[1])]
    lacks = np.zeros(n_features, np.bool_)
    if prepared.category_counts is not None:
        lacks[n_numbers:] = lacking(prepared.category_counts[n_numbers:], is_regression=not trained.labels).any(axis=1)
    return Coefficients(
        directory,
        model,
        table,
        names=np.array(["intercept"] * first + names, object),
        columns=np.array([""] * first + columns, object),
        values=np.array([""] * first + values, object),
        outputs=outputs if table.shape[1] > 1 else [],
        output_title="class" if trained.labels else "target",
        has_intercept=bool(first),
        is_category=np.arange(len(table)) >= first + n_numbers,
        deviations=prepared.scale if prepared.deviations is None else prepared.deviations,
        if_missing=np.append(np.ones(first), if_missing),
        lacks_outcome=lacks,
        notes=notes,
        labels=trained.labels,
        ratio_title="odds ratio" if trained.labels else "factor" if trained.loss.has_log_link else "",
        doubts=trained.doubts,
    )


def _origins(encoding: Any) -> tuple[list[str], list[str], int]:
    """Return the column and the category of each feature of a table, and the number of features before categories."""
    columns = [column.name for column in encoding.numeric]
    columns += [column.name for column in encoding.numeric if column.has_gaps]
    values, n_numbers = [""] * len(columns), len(columns)
    for column in encoding.categorical:
        values += [*column.words, *[""] * column.n_hashes]
        columns += [column.name] * (len(values) - len(columns))
    return columns, values, n_numbers


def _features_of_gaps(encoding: Any) -> NDArray[np.float64]:
    """Return the features of a row that has a gap in every column."""
    from goco_mpi.data.tables.arrays import texts
    from goco_mpi.data.tables.cells import Words
    from goco_mpi.data.tables.table_rows import TableRows, Targets

    n_numbers, to_bin = len(encoding.columns) - len(encoding.of_words), np.full(1, np.nan)
    words = [Words(np.zeros(1, np.int32), texts([""]))] * len(encoding.of_words)
    numbers, sums, counts = np.full((n_numbers, 1), np.nan), np.zeros(n_numbers), np.zeros(n_numbers, np.int64)
    row = TableRows(1, 0, Targets(), numbers, words, sums, counts, [])
    features = encoding.features(replace(row, to_bin=dict.fromkeys(encoding.plan.to_bin, to_bin)))
    return np.ravel(features if isinstance(features, np.ndarray) else features.toarray())


def _meaning(labels: list[str], has_log_link: bool) -> str:
    start = "A coefficient is the change of"
    if len(labels) > 2:
        return "The difference of the coefficients of two classes is the change of their log odds per unit of the data."
    if labels:
        return f"{start} the log odds of {labels[1][:60]!r} against {labels[0][:60]!r} per unit of the data."
    if has_log_link:
        return f"{start} the logarithm of the prediction per unit of the data: 0.1 is a factor of 1.105."
    return f"{start} the prediction per unit of the data."
