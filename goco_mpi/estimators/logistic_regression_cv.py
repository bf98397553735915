"""`LogisticRegressionCV` with scikit-learn's parameters and attributes."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial
from numbers import Integral
from typing import Any, Self

import numpy as np
from numpy.typing import ArrayLike

from goco_mpi.core.paths.plan import PathPlan, PathScores
from goco_mpi.core.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.fit_input import FitInput
from goco_mpi.estimators.logistic_regression import LogisticRegression
from goco_mpi.estimators.penalty_choice import PenaltyChoice, checked_criterion, checked_values, falling

CRITERIA = {"neg_log_loss": "loss", "accuracy": "accuracy", "roc_auc": "auc", None: "accuracy"}
MAX_KEPT = 1 << 23
"""Number of the parameters of all fits up to which ``coefs_paths_`` is kept."""


@dataclass(eq=False, repr=False, kw_only=True)
class LogisticRegressionCV(PenaltyChoice, LogisticRegression):
    """`LogisticRegression` that chooses ``C``, as `sklearn.linear_model.LogisticRegressionCV`. See `PenaltyChoice`.

    Parameters
    ----------
    Cs : int or array_like
        The values of ``C``, or their number from 1e-4 to 1e4.
    l1_ratios : array_like, optional
        The parts of the L1 penalty to choose from. Default: 1 with ``penalty = 'l1'``, and otherwise 0.
    scoring : {'neg_log_loss', 'accuracy', 'roc_auc'}
        None is the accuracy. The AUC is for two classes.
    refit : bool
        Must be true.
    use_legacy_attributes : bool
        Whether the attributes have the shapes of scikit-learn up to 1.9, or those of later versions.

    Attributes
    ----------
    C_, l1_ratio_, Cs_, l1_ratios_, scores_, n_iter_, coefs_paths_
        As in scikit-learn. The last is left out if it has more than 2^23 numbers.

    Examples
    --------
    >>> from sklearn.datasets import load_iris
    >>> X, y = load_iris(return_X_y=True)
    >>> LogisticRegressionCV(Cs=[0.001, 10.0, 1e6]).fit(X, y).C_.tolist()
    [10.0, 10.0, 10.0]
    """

    penalty: str | None = "l2"
    Cs: Any = 10
    l1_ratios: Any = None
    scoring: str | None = "neg_log_loss"
    refit: bool = True
    use_legacy_attributes: bool = True
    C: float = field(default=1.0, init=False)
    alpha: float = field(default=1.0, init=False)
    multi_class: str = field(default="auto", init=False)
    l1_ratio: float | None = field(default=0.0, init=False)

    def fit(
        self,
        X: Any,  # noqa: N803
        y: Any = None,
        sample_weight: ArrayLike | None = None,
        *,
        offset: Any = None,
        exposure: Any = None,
        groups: ArrayLike | None = None,
    ) -> Self:
        """Choose ``C`` and fit the model, with the arguments of `LogisticRegression.fit` and those of a splitter."""
        if not self.refit or self.penalty is None:
            given = "penalty = None" if self.refit else "refit = False"
            raise ArgumentError(f"{given} does not go with LogisticRegressionCV. Leave it out.")
        self._values(), self._ratios(), checked_criterion(self.scoring, CRITERIA)
        try:
            with self._splitting(X, y, groups):
                super().fit(X, y, sample_weight, offset=offset, exposure=exposure)
                self.n_iter_ = self._n_passes
        finally:
            for name in ("_unweighted", "_n_passes"):
                self.__dict__.pop(name, None)
        return self

    def _values(self) -> Array:
        if isinstance(self.Cs, Integral) and int(self.Cs) > 0:
            return np.logspace(-4.0, 4.0, int(self.Cs))
        return checked_values("Cs", self.Cs, or_zero=False)

    def _ratios(self) -> tuple[float, ...]:
        if self.penalty == "l1" or (self.l1_ratios is None and self.penalty != "elasticnet"):
            return (float(self.penalty == "l1"),)
        return tuple(checked_values("l1_ratios", self.l1_ratios, at_most=1.0).tolist())

    def _weighted(self, data: FitInput) -> FitInput:
        """Keep the rows without the weights of their classes, too, as these do not count in the scores."""
        self._unweighted = data
        return super()._weighted(data)

    def _plan(self, data: FitInput, first: partial[PathPlan]) -> PathPlan:
        if self.scoring == "roc_auc" and len(self.classes_) > 2:
            raise ArgumentError(f"scoring = 'roc_auc' needs two classes. Got {len(self.classes_)}. Use 'neg_log_loss'.")
        strengths, (folds, unit), plain = falling(1.0 / self._values())[0], first.args, self.__dict__.get("_unweighted")
        return first(
            self._ratios(),
            strengths,
            criterion=CRITERIA[self.scoring],
            is_per_weight=False,
            keeps_params=folds.n_folds * len(self._ratios()) * len(strengths) * len(unit.l2) <= MAX_KEPT,
            scored_weights=None if plain is None else lambda piece: plain.piece(piece).weights,
            name="C",
            shown=np.reciprocal,
        )

    def _take_scores(self, plan: PathPlan, scores: PathScores) -> None:
        self.Cs_, self.l1_ratios_ = self._values(), np.array(plan.l1_ratios)
        places, (ratio, best) = falling(1.0 / self.Cs_)[1], scores.best()
        tables: dict[str, Any] = {
            "scores_": scores.table("score"),
            "_n_passes": scores.table("n_passes").astype(np.int32),
        }
        self.__dict__.pop("coefs_paths_", None)
        if plan.keeps_params:
            params = np.array([fit.params for fit in scores.fits])
            n_outputs = len(self.classes_) if len(self.classes_) > 2 else 1
            tables["coefs_paths_"] = params.reshape(*scores.shape, -1, n_outputs).swapaxes(-1, -2)
        tables = {name: table[:, :, places] for name, table in tables.items()}
        chosen = {"C_": float(self.Cs_[np.argmax(places == best)]), "l1_ratio_": plan.l1_ratios[ratio]}
        self.__dict__.update(self._legacy(tables, chosen) if self.use_legacy_attributes else tables | chosen)

    def _legacy(self, tables: dict[str, Any], chosen: dict[str, float]) -> dict[str, Any]:
        """Return the attributes by class. The ratios come after the values of C, if they were given."""
        labels = self.classes_[int(len(self.classes_) == 2) :].tolist()
        has_ratios = self.l1_ratios is not None and self.penalty != "l1"
        tables = {name: table.swapaxes(1, 2) if has_ratios else table[:, 0] for name, table in tables.items()}
        found: dict[str, Any] = {name: np.full(len(labels), value) for name, value in chosen.items()}
        found |= {"scores_": dict.fromkeys(labels, tables["scores_"]), "_n_passes": tables["_n_passes"][None]}
        if "coefs_paths_" in tables:
            found["coefs_paths_"] = dict(zip(labels, np.moveaxis(tables["coefs_paths_"], -2, 0), strict=True))
        return found

    def _loss_parameters(self) -> dict[str, Any]:
        chosen = {"C": float(np.ravel(self.__dict__["C_"])[0]), "l1_ratio": float(np.ravel(vars(self)["l1_ratio_"])[0])}
        names = ("class_weight", "solver", "intercept_scaling")
        plain = LogisticRegression(**chosen, **{name: getattr(self, name) for name in names})  # type: ignore[arg-type]
        plain.classes_ = self.classes_
        return plain._loss_parameters()
