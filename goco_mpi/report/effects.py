"""The table of a model for people: its columns in the order of their importance, each with a few of its values.

The *contribution* of a column to a row's output is the sum of its coefficients times their features. Its standard
deviation over the rows is the *spread* of the column. All other numbers are changes of the output from a base row.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import InputError, shell_word
from goco_mpi.estimators.contrasts import INTERCEPT
from goco_mpi.record.fit_directory import is_fit
from goco_mpi.record.run_directory import PREPARATION, read_run
from goco_mpi.report import coefficients
from goco_mpi.report.base_row import changes
from goco_mpi.report.console import print_table, printable

MAX_SHOWN, MAX_DRAWN, FEW_VALUES = 25, 15, 4
"""Coefficients in the table and in the figure, and those that one column may always have."""
MAX_SIDE_BY_SIDE = 6
"""Classes that get a column each in the table."""
INFINITE = 5.0
"""The size with which a coefficient without an optimum counts in a spread. Its own depends on the solver's end."""
UNSAMPLED = 1e-150
"""Keeps a coefficient in the order if the sample for the deviations has missed its feature."""
LARGE_DISPERSION = 1.5
"""Dispersion of counts from which a report doubts classical errors. The true ones are then over a fifth larger."""


@dataclass(frozen=True)
class Shown:
    """A short table of coefficients with the sentences that explain it. The first ``n_texts`` columns hold names.

    Attributes
    ----------
    nested : sequence of int
        The rows that stand under the row of their column.
    effects : sequence of (str, list of float)
        For a figure: a name, and the effect with the ends of its interval, if it has one.
    sides : (str, str)
        The meaning of a negative effect, and of a positive one.
    """

    titles: list[str]
    rows: list[list[str]]
    n_texts: int
    notes: list[str]
    nested: Sequence[int] = ()
    effects: Sequence[tuple[str, list[float]]] = ()
    sides: tuple[str, str] = ("", "")
    target: str | None = None


class _Column(NamedTuple):
    """A column of the data, with the features that are shown of it. ``n_values`` is 0 for a number."""

    name: str
    spread: float
    n_values: int
    features: list[int]


def shown_of(directory: Path, bases: Sequence[str] = ()) -> Shown | None:
    """Return the table of a run or a fit for a report: None without a built-in model, and a note if it is damaged."""
    if not bases and not (directory / PREPARATION).exists():
        return None
    try:
        return _Table(coefficients.read(directory), bases).shown()
    except InputError as error:
        if bases:
            raise
        return Shown([], [], 0, [f"The coefficients cannot be read: {error}"])


def print_shown(shown: Shown | None, said: str = "") -> None:
    """Print a table of coefficients, if there is one, and those of its notes that were not ``said`` before."""
    if shown is not None:
        rows = [["  " * (place in shown.nested) + name, *cells] for place, (name, *cells) in enumerate(shown.rows)]
        print_table(shown.titles, rows, shown.n_texts)
        print(*(note for note in shown.notes if note not in said), sep="\n")


class _Table:
    """The numbers of a model by feature. Those of the intercept come last."""

    def __init__(self, found: coefficients.Coefficients, bases: Sequence[str]) -> None:
        self._found, self._encoding, first = found, getattr(found.model, "encoding_", None), int(found.has_intercept)
        self._names, self._saved = found.names[first:], found.table[first:]
        self._has_classes = bool(found.outputs) and found.output_title == "class"
        self._starts: list[int] = self._encoding.starts if self._encoding else [len(self._names)]
        self._columns = np.arange(len(self._names))  # the first feature of the column of each
        self._shares, self._deviations = np.zeros(len(self._names)), np.ones(len(self._names))
        if found.deviations is not None:
            self._deviations = found.deviations
        for own in map(slice, self._starts, self._starts[1:], strict=False):
            self._columns[own], self._shares[own] = own.start, _shares(self._deviations[own])
        numeric = self._encoding.numeric if self._encoding else []
        gaps = [place for place, column in enumerate(numeric) if column.has_gaps]
        self._columns[self._starts[0] - len(gaps) : self._starts[0]], self._has_gaps = gaps, bool(gaps)

        is_finite = ~found.lacks_outcome
        merits = self._shares.round(6) + 2.0 * (found.values[first:] != "") + 4.0 * is_finite
        self._changes = changes(found.model, bases, merits, found.lacks_outcome)
        self._has_estimate = self._changes.has_estimate
        self._spreads = self._spreads_of(
            np.where(is_finite[:, None], self._saved, self._saved.clip(-INFINITE, INFINITE))
        )

    @property
    def _shows_effects(self) -> bool:
        """Whether there are numbers with known deviations, and one target."""
        has_one_target = self._has_classes or not self._found.outputs
        return self._found.deviations is not None and self._starts[0] > 0 and has_one_target

    @property
    def _shows_spreads(self) -> bool:
        """Whether they are known, and say more than the effects of single numbers."""
        is_plain = len(self._starts) == 1 and not self._found.outputs and not self._has_gaps
        return self._found.deviations is not None and not is_plain

    def _spreads_of(self, table: Array) -> Array:
        """Return the spread of each column at its first feature; with several outputs, the largest one.

        A gap gets the mean of its number, so that the two are not correlated.
        """
        table = table - table.mean(axis=1, keepdims=True) if self._has_classes else table.copy()
        for own in map(slice, self._starts, self._starts[1:], strict=False):
            table[own] -= self._shares[own] @ table[own]
        is_number = np.arange(len(table)) < self._starts[0]
        variances = np.where(is_number, self._deviations**2, self._shares)[:, None] * np.square(table)
        np.add.at(totals := np.zeros_like(variances), self._columns, variances)
        return np.asarray(np.sqrt(totals.max(axis=1)))

    def shown(self) -> Shown:
        """Return all coefficients if they are few, and otherwise some of the most important columns."""
        found, columns = self._found, self._chosen(MAX_SHOWN)
        has_intercept = found.has_intercept or bool(self._changes.bases)
        rows, nested = [self._row(INTERCEPT)] * has_intercept, list[int]()
        hashed = {one.name for one in self._encoding.categorical if one.n_hashes} if self._encoding else set()
        for column in columns:
            own = [self._row(feature) for feature in column.features]
            if column.n_values:
                values = f"{column.n_values:,} value{'s' * (column.n_values > 1)}"
                if column.name in hashed:
                    values = f"hashed into {column.n_values:,} features"
                own.insert(0, {"name": f"{printable(column.name)} ({values})"})
            nested += range(len(rows) + 1, len(rows) + len(own))
            rows += [own[0] | {"spread": _number(column.spread, 3)}, *own[1:]]
        titles = [*self._row(0), *["spread"] * self._shows_spreads]
        drawn = [] if found.deviations is None else self._chosen(MAX_DRAWN)
        return Shown(
            [title.removeprefix(_OUTPUT) for title in titles],
            [[row.get(title, "") for title in titles] for row in rows],
            1 + (len(found.outputs) > MAX_SIDE_BY_SIDE),
            [*found.doubts, *found.notes, *self._notes(columns)],
            nested,
            [one for column in drawn for feature in column.features if (one := self._effect(feature))],
            self._sides(),
            self._encoding and self._encoding.target,
        )

    def _chosen(self, limit: int) -> list[_Column]:
        """Return the columns with the largest spreads, and about so many features: those far from their base."""
        table, bases, first = self._changes.table[:-1], set(self._changes.bases), int(self._found.has_intercept)
        ends = dict(zip(self._starts, self._starts[1:], strict=False))
        is_all, ranks = len(table) <= limit + len(bases), self._spreads.copy()
        ranks += UNSAMPLED * np.bincount(self._columns, np.abs(self._saved).max(axis=1), len(ranks))
        if self._found.deviations is None:  # numbers first
            ranks[: self._starts[0]] += ranks.max() * (ranks[: self._starts[0]] > 0.0)
        order = _largest(ranks, limit)
        if is_all:
            order += sorted(set(self._columns.tolist()).difference(order))
        most = limit if is_all else max(FEW_VALUES, limit // max(len(order), 1))

        chosen, n_left = [], limit
        for start in order:
            features = np.flatnonzero(self._columns == start)
            if self._is_hashed_pair(start):
                features = features[:0]
            elif start in ends and not is_all:
                sizes = np.square(table[features]).mean(axis=1) * self._has_estimate[features]
                largest = start + np.array(_largest(sizes * (self._shares[features] + UNSAMPLED), most), np.intp)
                features = np.union1d(largest, [base for base in bases if self._columns[base] == start])
            name, n_values = self._found.columns[first + start], ends.get(start, start) - start
            chosen.append(_Column(name, self._spreads[start], n_values, features.astype(np.intp).tolist()))
            n_left -= len(set(chosen[-1].features) - bases)
            if n_left <= 0 and not is_all:
                break
        return chosen

    def _is_hashed_pair(self, feature: int) -> bool:
        """Return whether a feature stands for combinations of any values, so that it has no base."""
        pairs = self._encoding.pairs if self._encoding else ()
        starts = self._starts[len(self._starts) - 1 - len(pairs) :]
        return any(pair.n_hashes and start == feature for pair, start in zip(pairs, starts, strict=False))

    def _row(self, feature: int) -> dict[str, str]:
        """Return the cells of a feature by their titles."""
        found, uncertainty, numbers = self._found, self._changes.uncertainty, self._changes.table[feature]
        change, output, other = self._change(feature)
        texts = [_number(one, 6) if self._has_estimate[feature] else "no estimate" for one in numbers]
        row = {"name": "intercept" if feature == INTERCEPT else printable(self._names[feature])}
        if len(found.outputs) > MAX_SIDE_BY_SIDE:
            row |= {found.output_title: printable(found.outputs[output]), "coefficient": texts[output]}
        else:
            row |= zip([_OUTPUT + printable(one) for one in found.outputs] or ["coefficient"], texts, strict=True)

        cells = {} if uncertainty is None else {"error": _number(uncertainty[feature, 0])}
        if found.ratio_title:
            cells[found.ratio_title] = _ratio(change)
        if self._has_classes:
            cells["classes"] = self._classes(output, other) if change else ""
        if uncertainty is not None:
            cells["95 % from"], cells["to"] = map(_ratio if found.ratio_title else _number, uncertainty[feature, 1:])
        if self._shows_effects:
            cells["effect"] = _number(change * self._deviations[feature], 3) if self._has_slope(feature) else ""
        is_empty = not self._has_estimate[feature] or (feature == INTERCEPT and uncertainty is None)
        return row | (dict.fromkeys(cells, "") if is_empty else cells)

    def _has_slope(self, feature: int) -> bool:
        """Return whether a feature is a number, and all its steps change the output alike. In a pair they do not."""
        is_number = 0 <= feature < self._starts[0] and self._columns[feature] == feature
        return is_number and self._names[feature] not in self._changes.base_bins

    def _change(self, feature: int) -> tuple[float, int, int]:
        """Return the change of the output that changes most, and that output.

        Of classes, the two that differ most are compared: always the later one with the earlier one.
        """
        numbers = self._changes.table[feature]
        output = int(np.abs(numbers).argmax())
        if not self._has_classes:
            return numbers[output], output, output
        other, output = sorted(np.argsort(numbers, kind="stable")[[0, -1]].tolist())
        return numbers[output] - numbers[other], output, other

    def _classes(self, *places: int) -> str:
        return " : ".join(printable(self._found.outputs[place]) for place in places)

    def _effect(self, feature: int) -> tuple[str, list[float]] | None:
        """Return the entry of the figure. A number rises by its deviation."""
        name, step, uncertainty = printable(self._names[feature]), 1.0, self._changes.uncertainty
        change, output, other = self._change(feature)
        if self._has_slope(feature):
            is_boolean = self._encoding is not None and self._encoding.numeric[feature].kind == "boolean"
            step = 1.0 if is_boolean else float(_number(self._deviations[feature], 3))
            name += "=true" if is_boolean else f" + {step:g}"
        elif self._names[feature] in self._changes.base_bins:
            return None
        if self._found.outputs:
            name += f" ({self._classes(output, other) if self._has_classes else self._classes(output)})"
        ends = () if uncertainty is None else uncertainty[feature, 1:]
        return (
            (name, [float(one * step) for one in (change, *ends)]) if change and self._has_estimate[feature] else None
        )

    def _sides(self) -> tuple[str, str]:
        labels = self._found.labels
        if len(labels) == 2:
            return printable(labels[0]), printable(labels[1])
        return ("the second class", "the first class") if labels else ("lower predictions", "higher predictions")

    def _notes(self, columns: list[_Column]) -> list[str]:
        found, shown = self._found, [feature for column in columns for feature in column.features]
        notes = []
        if bases := [printable(self._names[feature]) for feature in shown if feature in self._changes.bases]:
            notes.append(f"Categories are relative to {', '.join(bases)}. For another base, add --base COLUMN=VALUE.")
        if any(self._columns[feature] != feature < self._starts[0] for feature in shown):
            notes.append("A missing number is relative to the mean of its column.")
        if self._encoding and self._encoding.pairs:
            notes.append("A column in a pair is shown at the base of the other one. A combination adds to both.")
        for name, position in self._changes.base_bins.items():
            base = found.model.encoding_.parts[name].words[position] or "(missing)"
            notes.append(f"The slope of {printable(name)} holds within each of its bins. Their base is {base}.")
        notes += self._changes.notices
        if self._changes.uncertainty is not None:
            notes += self._about_errors()
        elif n_zeros := np.count_nonzero(self._saved == 0.0):
            notes.append(f"Exactly 0: {n_zeros:,} of {self._saved.size:,} coefficients.")
        if n_empty := np.count_nonzero(~self._has_estimate):
            notes.append(
                f"Without an estimate: {n_empty} of {len(found.table)} coefficients. Their values lack rows or events, "
                "or their columns follow from others."
            )
        if found.deviations is None:
            notes.append("Numbers come before categories. A new fit ranks the columns by their contribution.")
        if self._shows_effects:
            notes.append("The effect is the change by one standard deviation of a number.")
        if self._shows_spreads:
            notes.append("The spread ranks the columns. It is the standard deviation of all that one adds to a row.")
        if len(shown) < len(self._saved) or len(found.outputs) > MAX_SIDE_BY_SIDE:
            command = f"goco report {shell_word(found.directory)} --coefficients FILE.csv"
            notes.append(f"For all {found.table.size:,} numbers: {command}")
        return notes

    def _about_errors(self) -> list[str]:
        directory, covariance = self._found.directory, self._found.model._covariance
        notes = [
            f"The standard errors are {covariance.kind}, from {covariance.n_observations:,.0f} observations. The "
            f"interval is that of the {self._found.ratio_title or 'coefficient'}."
        ]
        if not is_fit(directory) and read_run(directory).run["config"]["data"].get("groups"):
            notes.append("The errors ignore data.groups, and may be far too small if the rows of a group are alike.")
        if (found := covariance.dispersion) is not None and found > LARGE_DISPERSION:
            notes.append(f"The errors assume a dispersion of 1, but the counts have {found:.1f}. Use robust errors.")
        return notes


_OUTPUT = "\0"
"""Begins the key of a class in a row, as a class may be called like another title."""


def _shares(deviations: Array) -> Array:
    """Return the part of the rows in each category of a column, given the deviations of their indicators.

    Only the largest can be above a half. A constant has the deviation 1 if the features were standardized.

    Examples
    --------
    >>> _shares(np.array([0.3, 0.4, 0.3, 1.0])).round(6).tolist()
    [0.1, 0.8, 0.1, 0.0]
    """
    if (deviations == 1.0).all():
        return np.full(len(deviations), 1.0 / len(deviations))
    shares = np.where(deviations < 1.0, 0.5 - np.sqrt(np.maximum(0.25 - deviations**2, 0.0)), 0.0)
    shares[shares.round(6).argmax()] += max(1.0 - shares.sum(), 0.0)
    return shares


def _largest(sizes: NDArray[np.float64], n: int) -> list[int]:
    """Return the places of the largest sizes above 0, in descending order; of those with 7 equal digits the first."""
    n_hidden = max(len(sizes) - n, 0)
    places = np.flatnonzero(sizes > (1.0 - 1e-6) * np.partition(sizes, n_hidden)[n_hidden])
    digits, exponents = np.frexp(sizes[places])
    order = np.argsort(-np.ldexp(digits.astype(np.float32).astype(float), exponents), kind="stable")
    return list(places[order[:n]].tolist())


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
