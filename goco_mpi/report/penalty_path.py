"""Show how a run or a fit has chosen its penalty: as a sentence, a table and a curve. Report overfitting."""

import warnings
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives import is_regression
from goco_mpi.record import fit_directory
from goco_mpi.record.run_directory import read_run
from goco_mpi.report.console import UNKNOWN, Cells, print_table, without_empty_columns
from goco_mpi.report.engines import engine_of
from goco_mpi.report.findings.facts import Finding

if TYPE_CHECKING:
    from matplotlib.axes import Axes

    from goco_mpi.report.sections import PageFigure


MAX_ROWS, BAR = 25, 20
MAX_LABELLED_VALUES = 6
SCORE_NAMES = {"accuracy": "accuracy", "auc": "AUC", "r2": "R2"}


@dataclass(frozen=True, eq=False)
class PenaltyPath:
    """The table ``path`` of a record, for a ``kind`` of model. See `goco_mpi.linear.paths.plan.PathPlan.summary`."""

    record: Mapping[str, Any]
    kind: str

    @property
    def _criterion(self) -> str:
        """That of the record, or the loss if no fold has a score."""
        return "loss" if np.isnan(np.array(self.record.get("scores", 0.0), float)).all() else self.record["criterion"]

    @property
    def measure(self) -> str:
        """The name of the numbers by which the penalty is chosen."""
        names = SCORE_NAMES | {"loss": loss_measure(self.kind)[0]}
        return names.get(self._criterion, self._criterion)

    def _table(self, name: str) -> Array:
        return np.array(self.record[name], np.float64)

    def curve(self) -> tuple[Array, Array]:
        """Return the mean of the folds for each ratio and value, and its standard error; NaN without enough folds."""
        table = self._table("scores")
        if self._criterion == "loss":
            table = self._table("losses") * loss_measure(self.kind)[1]
        if self.record["best"] is not None:  # a fold without a finite score then has an infinite loss
            table = table[~np.isnan(table).all(axis=(1, 2)) | np.isnan(table).all()]
            means = table.mean(axis=0)
            norms = np.hypot.reduce(table - means)  # the square of a huge loss would overflow
            return means, np.asarray(norms / np.sqrt(len(table) * (len(table) - 1) or np.nan))
        n_scored = np.isfinite(table).sum(axis=(1, 2))  # only folds with the same fits can be averaged
        return table[n_scored == n_scored.max()].mean(axis=0), np.full(table.shape[1:], np.nan)

    def sentence(self) -> str:
        """Return the choice, or the progress towards it."""
        name, record = self.record["parameter"], self.record
        if record["best"] is None:
            return f"{name} is not chosen yet: {record['scored']} of {record['fits']} fits are scored"
        (ratio, place), n_folds = record["best"], len(record["losses"])
        mixture = f" with l1_ratio = {record['l1_ratios'][ratio]:g}" * (len(record["l1_ratios"]) > 1)
        best = record["values"][ratio][place]
        n_values = record["fits"] // n_folds
        among = f"among {n_values}:"
        if record["chosen"] != best:
            among = f"between {n_values} values. The best of them, {best:.4g}, had"
        return (
            f"chose {name} = {record['chosen']:.4g}{mixture} {among} {self.measure} "
            f"{self.curve()[0][ratio, place]:.5g} on {f'{n_folds} folds' if n_folds > 1 else 'the held-out rows'}"
        )

    def table(self) -> Cells:
        """Return the titles and some rows of the path of the best ratio. A bar shows the distance from the best row."""
        if not self.record["scored"]:
            return [], []
        (ratio, best), n = self.record["best"] or (0, -1), len(self.record["values"][0])
        means, errors = (table[ratio] for table in self.curve())
        nonzero = np.fmax.reduce(self._table("nonzero")[:, ratio])
        with warnings.catch_warnings(action="ignore"):  # there may be no number yet, or only equal ones
            bars = np.abs(means - (np.nanmin if self._criterion == "loss" else np.nanmax)(means))
            bars = np.nan_to_num(BAR * np.sqrt(bars / np.nanmax(bars)))
        rows = [
            [
                f"{self.record['values'][ratio][place]:.4g}",
                *(_text(numbers[place], form) for numbers, form in ((means, ".5g"), (errors, ".2g"), (nonzero, ".0f"))),
                "best" if place == best else "*" * round(bars[place]),
            ]
            for place in range(n)
            if place % -(-n // MAX_ROWS) == 0 or place in (best, n - 1)
        ]
        titles = [self.record["parameter"], f"held-out {self.measure}", "standard error", "not 0", "worse by"]
        return without_empty_columns(titles, [row for row in rows if best >= 0 or row[1] != UNKNOWN])

    def draw(self, axes: Axes) -> None:
        """Draw the curve of each ratio with its standard error, and mark the best value."""
        from goco_mpi.report.figures import line_style

        values, (means, errors), ratios = self._table("values"), self.curve(), self.record["l1_ratios"]
        for number, (own, mean, error) in enumerate(zip(values, means, errors, strict=True)):
            style = line_style(number)
            axes.plot(own, mean, marker=".", linewidth=1.7, label=f"l1_ratio = {ratios[number]:g}", **style)
            axes.fill_between(own, mean - error, mean + error, color=style["color"], alpha=0.18, linewidth=0)
        if (best := self.record["best"]) is not None:
            axes.plot(values[*best], means[*best], "o", color=line_style(len(ratios))["color"])
        if (values > 0.0).all():
            axes.set_xscale("log")
        elif values.any():
            axes.set_xscale("symlog", linthresh=values[values > 0.0].min())
        if values.size <= MAX_LABELLED_VALUES:  # they may lie between two powers of 10
            axes.set_xticks(values.ravel(), [f"{value:.2g}" for value in values.ravel()])
        axes.minorticks_off()
        axes.set(xlabel=self.record["parameter"], ylabel=f"held-out {self.measure}")
        if len(ratios) > 1:
            axes.legend()

    def figure(self, name: str) -> PageFigure:
        """Return the curve for a page, in which no other figure has this name."""
        from markupsafe import Markup

        from goco_mpi.report.figures import inline_svg
        from goco_mpi.report.sections import PageFigure

        if not self.record["scored"]:
            return PageFigure(None, "No fit is scored yet.")
        caption = f"The held-out {self.measure} of each penalty."
        if np.isfinite(self.curve()[1]).any():
            caption += " The band is the standard error of the folds' mean."
        return PageFigure(Markup(inline_svg(name, self.draw)), caption, self.sentence())


def loss_measure(kind: str) -> tuple[str, float]:
    """Return the usual measure for the loss of a kind of model, and its ratio to that loss."""
    if not is_regression(kind):
        return "log loss", 1.0
    return "mean squared error" if kind == "least_squares" else "deviance", 2.0


def read(directory: Path) -> PenaltyPath | None:
    """Return the path of a run or a fit; None if its penalty was given."""
    if fit_directory.is_fit(directory):
        fit = fit_directory.read(directory)
        return None if fit.path is None else PenaltyPath(fit.path, fit.kind)
    run = read_run(directory).run
    return PenaltyPath(run["result"]["path"], run["config"]["model"]["kind"]) if "path" in run["result"] else None


def print_path(directory: Path) -> None:
    """Print the sentence and the table of a run or a fit, if it has a path."""
    if (path := read(directory)) is not None:
        print(path.sentence())
        print_table(*path.table())


def _text(number: float, form: str) -> str:
    """Return a number that is rounded by a format, such as 130 for ``.2g``."""
    return f"{float(format(number, form)):.12g}" if np.isfinite(number) else UNKNOWN


def overfitting(run: Mapping[str, Any]) -> list[Finding]:
    """Return a finding for the content of a ``run.json``, if `goco_mpi.linear.model_scores` found overfitting."""
    if (found := run["result"].get("overfitting")) is None:
        return []
    config = run["config"]
    name, factor = loss_measure(config["model"]["kind"])
    subject = f"Without the test rows, its {name} was" if "refit" in run["result"] else f"Its {name} is"
    training_loss = found.get("training_loss", run["result"]["loss"])
    text = (
        f"{subject} {factor * found['test_loss']:.3g} on the test data, and at most "
        f"{factor * training_loss:.3g} in training. A constant has {factor * found['constant_loss']:.3g}."
    )
    penalty = "l1" if config["model"]["l1"] else "l2"
    choice = f"path.penalty={penalty}" if config["model"]["l1"] or config["model"]["positive"] else "model.search=true"
    way = f"a larger `model.{penalty}`"
    if engine_of(config).has_solver and config["stop"]["target_loss"] is None:
        way += f", or choose it with `--set {choice}`"
    if config["model"].get("standard_errors"):
        way = "fewer columns or pairs, or merge rare values, as standard errors allow no penalty"
    return [Finding("overfitting", "The model overfits", text, (way,))]


def sentence(found: Finding) -> str:
    """Return such a finding in one line, with keys between backquotes."""
    return f"{found.title}. {found.text} Try {found.tries[0]}."
