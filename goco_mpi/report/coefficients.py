"""The coefficients of a trained model by name, in the units of the data."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.errors import InputError, shell_word
from goco_mpi.estimators.contrasts import UNCERTAINTY, contrasts
from goco_mpi.linear.without_events import lacking
from goco_mpi.record.fit_directory import is_fit
from goco_mpi.record.run_directory import PREPARATION, read_run
from goco_mpi.report.console import print_table, printable

MAX_SHOWN = 25
"""Rows of a table for people."""
MAX_SIDE_BY_SIDE = 6
"""Classes that get a column each in that table."""
ROWS_PER_PART = 1 << 16
LARGE_DISPERSION = 1.5
"""Dispersion of counts from which a report doubts classical errors. The true ones are then over a fifth larger."""


@dataclass(frozen=True)
class Shown:
    """A short table of coefficients with the sentences that explain it. The first ``n_texts`` columns hold names.

    ``effects`` has the largest ones for a figure: a name, and the effect with the ends of its interval, if it has one.
    """

    titles: list[str]
    rows: list[list[str]]
    n_texts: int
    notes: list[str]
    effects: Sequence[tuple[str, list[float]]] = ()
    target: str | None = None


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
    deviations : ndarray of shape (n_rows,) or None
        The scale of each feature in training, if it is stored.
    if_missing : ndarray of shape (n_rows,)
        The value of each feature in a row that has a gap in its column. NaN if the model accepts no gaps.
    has_estimate : ndarray of bool, shape (n_rows,)
        False for a category without events, and after `relative_to` for any contrast without an error.
    notes : list of str
    bases : tuple of str
        The categories that `relative_to` has set to 0.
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
    has_estimate: NDArray[np.bool_]
    notes: list[str]
    bases: tuple[str, ...] = ()
    ratio_title: str = ""
    uncertainty: NDArray[np.float64] | None = None
    notices: Sequence[str] = ()
    doubts: Sequence[str] = ()

    def relative_to(self, bases: Sequence[str]) -> Coefficients:
        """Return the same model, in which these categories, such as ``city=Rome``, have the coefficient 0.

        With standard errors, the other columns get a base too.
        """
        found = contrasts(self.model, bases, self.has_intercept, "--base")
        first = int(self.has_intercept)
        order, chosen = np.arange(-first, len(found.table) - 1), self.names[first:][found.bases]
        moved = replace(self, table=found.table[order], bases=tuple(chosen), notices=found.notices)
        if found.uncertainty is None:
            return moved
        return replace(moved, uncertainty=found.uncertainty[order], has_estimate=~np.isnan(found.uncertainty[order, 0]))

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

    def shown(self) -> Shown:
        """Return all coefficients if they are few, and otherwise those with the largest effects."""
        table, first = self.table, int(self.has_intercept)
        notes = [*self.doubts, *self.notes, *self._references(), *self.notices]
        sizes = self._sizes()
        if table.shape[1] <= MAX_SIDE_BY_SIDE:
            largest = [(row, sizes[row].argmax()) for row in _largest(sizes.max(axis=1))]
            is_short = len(table) - first <= MAX_SHOWN
            listed = list(enumerate(sizes.argmax(axis=1))) if is_short else [(0, 0)] * first + largest
            rows = [[printable(self.names[row]), *self._numbers(row)] for row, _ in listed]
            titles, n_texts = ["name", *(map(printable, self.outputs or ["coefficient"]))], 1
        else:
            listed = largest = [divmod(place, table.shape[1]) for place in _largest(sizes.ravel())]
            rows = [[printable(self.names[i]), printable(self.outputs[k]), self._numbers(i)[k]] for i, k in listed]
            titles, n_texts = ["name", self.output_title, "coefficient"], 2
        n_shown = len(rows) * (len(titles) - n_texts)
        titles += self._cells(0, 0).keys()
        for cells, (row, output) in zip(rows, listed, strict=True):
            cells += self._cells(row, output).values()
        if self.uncertainty is not None:
            notes += self._about_errors()
        elif n_zeros := np.count_nonzero(table[first:] == 0.0):
            notes.append(f"Exactly 0: {n_zeros:,} of {table[first:].size:,} coefficients.")
        if n_empty := np.count_nonzero(~self.has_estimate):
            notes.append(
                f"Without an estimate: {n_empty} of {len(table)} coefficients. Their values lack rows or events, or "
                "their columns follow from others."
            )
        order, effects = "in absolute value, with numbers before categories. A new fit ranks them by their effect", []
        if self.deviations is not None:
            order, effects = "effects", [self._effect(*place, self.deviations) for place in largest]
            which = "largest coefficient of a row" if self.outputs and n_texts == 1 else "coefficient"
            notes.append(f"The effect is the {which} times the standard deviation of its feature.")
        if n_shown < table.size:
            notes.append(
                f"These are the largest {order}. For all {table.size:,} numbers: "
                f"goco report {shell_word(self.directory)} --coefficients FILE.csv"
            )
        target = self.model.encoding_.target if hasattr(self.model, "encoding_") else None
        return Shown(titles, rows, n_texts, notes, effects, target)

    def _sizes(self) -> NDArray[np.float64]:
        """Return the numbers by which the coefficients are ranked; 0 for the intercept, and without an estimate."""
        sizes = np.abs(self.table)
        sizes[: int(self.has_intercept)] = 0.0
        sizes[~self.has_estimate] = 0.0
        if self.deviations is not None:
            sizes *= np.maximum(self.deviations[:, None], 1e-150)  # a sample may have missed a rare feature
        elif self.is_category.any():
            sizes += sizes.max() * (sizes > 0.0) * ~self.is_category[:, None]
        return sizes

    def _numbers(self, row: int) -> list[str]:
        return [_number(one, 6) if self.has_estimate[row] else "no estimate" for one in self.table[row]]

    def _cells(self, row: int, output: int) -> dict[str, str]:
        """Return the cells behind a coefficient by their titles. A class is compared with the farthest other one."""
        coefficient, cells = self.table[row, output], {}
        is_intercept = self.has_intercept and row == 0
        if self.uncertainty is not None:
            cells["error"] = _number(self.uncertainty[row, 0])
        if self.outputs and self.output_title == "class":
            farthest = np.argsort(-np.abs(self.table[row] - coefficient), kind="stable")
            other = farthest[farthest != output][0]
            cells[self.ratio_title] = _ratio(coefficient - self.table[row, other])
            cells["classes"] = f"{printable(self.outputs[output])} : {printable(self.outputs[other])}"
        elif self.ratio_title:
            cells[self.ratio_title] = _ratio(coefficient)
        if self.uncertainty is not None:
            cells["95 % from"], cells["to"] = map(_ratio if self.ratio_title else _number, self.uncertainty[row, 1:])
        if self.deviations is not None:
            cells["effect"] = "" if is_intercept else _number(coefficient * self.deviations[row], 3)
        is_empty = not self.has_estimate[row] or (is_intercept and self.uncertainty is None)
        return dict.fromkeys(cells, "") if is_empty else cells

    def _effect(self, row: int, output: int, deviations: NDArray[np.float64]) -> tuple[str, list[float]]:
        name = f"{self.names[row]} ({self.outputs[output]})" if self.outputs else self.names[row]
        ends = () if self.uncertainty is None else self.uncertainty[row, 1:]
        return printable(name), [float(one * deviations[row]) for one in (self.table[row, output], *ends)]

    def _about_errors(self) -> list[str]:
        covariance, subject = self.model._covariance, self.ratio_title or "coefficient"
        notes = [
            f"The standard errors are {covariance.kind}, from {covariance.n_observations:,.0f} observations. The "
            f"interval is that of the {subject}."
        ]
        if not is_fit(self.directory) and read_run(self.directory).run["config"]["data"].get("groups"):
            notes.append("The errors ignore data.groups, and may be far too small if the rows of a group are alike.")
        if (found := covariance.dispersion) is not None and found > LARGE_DISPERSION:
            notes.append(f"The errors assume a dispersion of 1, but the counts have {found:.1f}. Use robust errors.")
        return notes

    def _references(self) -> list[str]:
        """Return what the coefficients of categories are relative to."""
        based = [column for base in self.bases for column in self.columns[self.names == base]]
        notes = [f"The other categories of their columns are relative to {', '.join(map(printable, self.bases))}."]
        notes *= bool(self.bases)
        if self.uncertainty is None and set(self.columns[self.is_category]) - set(based):
            notes.append(
                f"{'Further columns have' if self.bases else 'Columns of words have'} no base category: only the "
                "differences within a column have a meaning. To choose one, add --base COLUMN=VALUE."
            )
        return notes


def shown_of(directory: Path, bases: Sequence[str] = ()) -> Shown | None:
    """Return the table of a run or a fit for a report: None without a built-in model, and a note if it is damaged."""
    if not bases and not (directory / PREPARATION).exists():
        return None
    try:
        return read(directory).relative_to(bases).shown()
    except InputError as error:
        if bases:
            raise
        return Shown([], [], 0, [f"The coefficients cannot be read: {error}"])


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
    deviations = prepared.deviations if prepared.scale is None else prepared.scale
    has_estimate = np.ones(len(table), np.bool_)
    if prepared.category_counts is not None:
        lacks = lacking(prepared.category_counts[n_numbers:], is_regression=not trained.labels)
        has_estimate[first + n_numbers :] = ~lacks.any(axis=1)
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
        deviations=None if deviations is None else np.append(np.ones(first), deviations),
        if_missing=np.append(np.ones(first), if_missing),
        has_estimate=has_estimate,
        notes=notes,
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


def _largest(sizes: NDArray[np.float64]) -> NDArray[np.intp]:
    """Return the places of the largest sizes above 0, in descending order; of those with 7 equal digits the first."""
    n_hidden = max(len(sizes) - MAX_SHOWN, 0)
    places = np.flatnonzero(sizes > (1.0 - 1e-6) * np.partition(sizes, n_hidden)[n_hidden])
    digits, exponents = np.frexp(sizes[places])
    return places[np.argsort(-np.ldexp(digits.astype(np.float32).astype(float), exponents), kind="stable")[:MAX_SHOWN]]


def _number(value: float, n_digits: int = 4) -> str:
    return f"{value + 0.0:.{n_digits}g}"


def _ratio(logarithm: float) -> str:
    """Return the exponential with enough digits to tell it from 1.

    Examples
    --------
    >>> _ratio(0.1), _ratio(1.6e-6), _ratio(0.0), _ratio(1e4)
    ('1.105', '1.0000016', '1', 'inf')
    """
    n_digits = 2 - int(np.floor(np.log10(abs(logarithm)))) if 1e-12 < abs(logarithm) < 0.01 else 4
    with np.errstate(over="ignore"):
        return _number(np.exp(logarithm), n_digits)


def print_shown(shown: Shown | None, said: str = "") -> None:
    """Print a table of coefficients, if there is one, and those of its notes that were not ``said`` before."""
    if shown is not None:
        print_table(shown.titles, shown.rows, shown.n_texts)
        print(*(note for note in shown.notes if note not in said), sep="\n")
