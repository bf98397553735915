"""The scores of a trained model and of the best constant, from blocks of rows in bounded memory.

Any rank may ``compute`` the sums of a block. One rank must ``take`` them in the order of the rows, so that the scores
do not depend on the number of ranks.
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.data.new_samples import NewRows
from goco_mpi.errors import InputError
from goco_mpi.estimators.trained_model import TrainedModel
from goco_mpi.linear.ranking import Points, Quantiles, Ranking
from goco_mpi.linear.scores import ScoreSums, Spread, best_constant, joined, loss_of_constant, spread_of

AUC_TOLERANCE = 1e-4
"""Error of the AUC from which its bound is reported."""


@dataclass(frozen=True)
class Scores:
    """The scores of a model and of the best constant, by name. NaN stands for a score that is not defined."""

    n_rows: int
    weight: float
    is_weighted: bool
    model: dict[str, float]
    baseline: dict[str, float]
    explanation: str
    notices: list[str]


class _Sums(ABC):
    """The sums that all models have."""

    def __init__(self, model: TrainedModel) -> None:
        self._model = model

    def begin(self) -> None:
        """Forget all rows."""
        self._sums, self._is_weighted, self._has_offsets = ScoreSums(), False, False

    def compute(self, rows: NewRows) -> Any:
        """Return the sums of a block."""
        sums = ScoreSums()
        summaries = [self._summary(sums, *part) for part in _counted(self._model, rows)]
        return rows.weights is not None, rows.offsets is not None, sums, summaries

    def take(self, result: Any) -> None:
        """Add the sums of the next block."""
        self._is_weighted, self._has_offsets, sums, summaries = result
        self._sums.values += sums.values
        for summary in summaries:
            self._add(summary)

    def check(self) -> None:
        """Raise an InputError if no row has counted."""
        if not self._sums.n_rows:
            raise InputError("goco score needs a row whose weight and exposure are above 0. Got none.")

    @abstractmethod
    def _summary(self, sums: ScoreSums, outputs: Array, targets: Array, weights: Array, offsets: Array | None) -> Any:
        """Add some rows to the ``sums``, and return the facts about them that are no sums."""

    @abstractmethod
    def _add(self, summary: Any) -> None:
        """Add a `_summary`."""

    def _result(self, model: dict[str, float], baseline: dict[str, float], text: str, notices: list[str]) -> Scores:
        return Scores(self._sums.n_rows, self._sums.weight, self._is_weighted, model, baseline, text, notices)


def _counted(model: TrainedModel, rows: NewRows) -> Iterator[tuple[Array, Array, Array, Array | None]]:
    """Yield outputs, targets, weights and offsets in parts, without the rows whose weight or exposure is 0."""
    features, targets, offsets = rows.features, np.asarray(rows.targets), rows.offsets
    weights = np.ones(len(targets)) if rows.weights is None else rows.weights
    counts = weights > 0.0
    if offsets is not None:
        if targets[counts & np.isneginf(offsets)].any():
            raise InputError("A row with the exposure 0 must have the target 0. Correct or remove such rows.")
        counts &= ~np.isneginf(offsets)
    if not counts.all():
        features, targets, weights = features[counts], targets[counts], weights[counts]
        offsets = None if offsets is None else offsets[counts]
    for part, outputs in model.outputs(features, offsets, keep_ties=True):
        yield outputs, targets[part], weights[part], None if offsets is None else offsets[part]


class RegressionScores(_Sums):
    """The mean deviance, and the part of the deviance of a constant that the model explains."""

    def begin(self) -> None:
        """Forget all rows."""
        super().begin()
        self._spread = Spread()

    def _summary(self, sums: ScoreSums, outputs: Array, targets: Array, weights: Array, offsets: Array | None) -> Any:
        loss = self._model.loss
        if error := loss.target_error(targets):
            raise InputError(f"The targets of a model of the kind '{loss.name}' {error} Leave out these samples.")
        sums.add(loss, outputs, targets, weights)
        return spread_of(loss, targets, weights, offsets)

    def _add(self, summary: Spread) -> None:
        self._spread = joined(self._model.loss, [self._spread, summary])

    def scores(self) -> Scores:
        """Return the scores of all rows."""
        loss, notices = self._model.loss, []
        name, constant = loss.score_name.lower(), loss_of_constant(loss, self._spread) / self._sums.weight
        explained = 1.0 - self._sums.loss / constant if constant > 0.0 else math.nan
        if not math.isfinite(self._sums.loss):
            notices.append("the deviance is not finite: some predictions are too large, or out of the targets' range.")
        elif math.isnan(explained):
            reason = "goco score has no baseline for this loss" if math.isnan(constant) else "a constant fits all rows"
            notices.append(f"{loss.score_name} is not defined, as {reason}.")
        baseline = "the mean of these rows"
        if self._has_offsets:
            baseline = "a constant rate" if loss.has_log_link else "a constant plus the offset"
            baseline += ", fitted to these rows"
        deviance = "the mean squared error" if loss.quadratic else "the mean of all rows"
        return self._result(
            {"deviance": 2.0 * self._sums.loss, name: explained},
            {"deviance": 2.0 * constant, name: 0.0 if constant > 0.0 else math.nan},
            f"The baseline predicts {baseline}. The deviance is {deviance}.",
            notices,
        )


class ClassScores(_Sums):
    """Log loss, AUC and accuracy. The AUC of more than two classes needs a second pass, `ClassWins`."""

    def begin(self) -> None:
        """Forget all rows."""
        super().begin()
        n_classes = len(self._model.labels)
        self._totals = np.zeros(n_classes)
        self._scores, self._offsets = Quantiles(n_classes), Quantiles(n_classes)

    def _summary(self, sums: ScoreSums, outputs: Array, targets: Array, weights: Array, offsets: Array | None) -> Any:
        classes = targets.astype(np.intp)
        sums.add(self._model.loss, outputs, 2.0 * targets - 1.0 if outputs.ndim == 1 else targets, weights)
        scores = outputs if outputs.ndim == 1 else self._model.probabilities(outputs)[np.arange(len(classes)), classes]
        return Points(classes, scores, weights), offsets

    def _add(self, summary: tuple[Points, Array | None]) -> None:
        points, offsets = summary
        self._totals += np.bincount(points.classes, points.weights, len(self._totals))
        self._scores.add(points)
        if offsets is not None:
            self._offsets.add(points._replace(scores=offsets))

    def ranking(self) -> Ranking:
        """Return the scores that the rows have for their own class; of two classes, those for the second one."""
        return self._scores.ranking()

    def scores(self, wins: ClassWins | None) -> Scores:
        """Return the scores of all rows."""
        shares, notices = self._totals[self._totals > 0.0] / self._totals.sum(), []
        auc, error = math.nan, 0.0
        baseline = {"log_loss": abs(float(shares @ np.log(shares))), "auc": 0.5, "accuracy": float(shares.max())}
        text = "The baseline predicts the frequencies of the classes in these rows."
        if len(shares) == 1:
            baseline["auc"] = math.nan
            notices.append("the AUC is not defined, as all rows have the same class.")
        elif wins is not None:
            auc, error = wins.auc(self._totals > 0.0)
            text += " The AUC is the mean of each class against the rest."
            if n_absent := len(self._totals) - len(shares):
                notices.append(f"the AUC leaves out classes without rows: {n_absent} of {len(self._totals)}.")
        else:
            ranking = self.ranking()
            auc, error = ranking.auc_of_two(), float(ranking.errors.sum())
            if self._has_offsets:
                baseline, text = self._of_offsets(), "The baseline is a constant plus the offset, fitted to these rows."
        if error > AUC_TOLERANCE:
            notices.append(f"with so many rows and classes, the AUC may be wrong by up to {error:.2g}.")
        model = {"log_loss": self._sums.loss, "auc": auc, "accuracy": self._sums.accuracy}
        return self._result(model, baseline, text, notices)

    def _of_offsets(self) -> dict[str, float]:
        """Return the scores of the best constant plus the offsets, from the summary of these."""
        ranking, loss = self._offsets.ranking(), self._model.loss
        classes, offsets, weights = ranking.points
        signs = 2.0 * classes - 1.0
        sums = ScoreSums()
        sums.add(loss, best_constant(loss, signs, weights, offsets), signs, weights)
        return {"log_loss": sums.loss, "auc": ranking.auc_of_two(), "accuracy": sums.accuracy}


class ClassWins:
    """For each class, the weight of the rows of other classes, and the part of it that its own rows outrank."""

    def __init__(self, model: TrainedModel, ranking: Ranking) -> None:
        self._model, self._ranking, self._classes = model, ranking, np.arange(len(model.labels))

    def begin(self) -> None:
        """Forget all rows."""
        self._totals = np.zeros((2, len(self._classes)))

    def compute(self, rows: NewRows) -> Any:
        """Return the sums of a block."""
        return sum(self._sums(*part[:3]) for part in _counted(self._model, rows))

    def take(self, result: Any) -> None:
        """Add the sums of the next block."""
        self._totals += result

    def _sums(self, outputs: Array, targets: Array, weights: Array) -> Array:
        others = weights[:, None] * (targets[:, None] != self._classes)
        above = self._ranking.above(self._classes, self._model.probabilities(outputs))
        return np.stack([others.sum(axis=0), (others * above).sum(axis=0)])

    def auc(self, has_rows: Any) -> tuple[float, float]:
        """Return the mean AUC of the classes that have rows, and a bound for its error."""
        others, wins = self._totals[:, has_rows]
        return float((wins / others).mean()), float(self._ranking.errors[has_rows].mean())
