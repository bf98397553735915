"""`LogisticRegressionCV` with scikit-learn's parameters and attributes."""

from dataclasses import dataclass, field, replace
from functools import partial
from numbers import Integral
from typing import Any, Self

import numpy as np
from numpy.typing import ArrayLike
from sklearn.utils.validation import check_is_fitted

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.fit_input import FitInput
from goco_mpi.estimators.logistic_regression import LogisticRegression
from goco_mpi.estimators.penalty_choice import PenaltyChoice, checked_values, falling
from goco_mpi.estimators.scorers import scorer_of
from goco_mpi.linear.objectives import LinearLoss
from goco_mpi.linear.paths.plan import PathPlan, PathScores

CRITERIA = {"neg_log_loss": "loss", "accuracy": "accuracy", "roc_auc": "auc", None: "accuracy"}
MAX_KEPT = 1 << 23
"""Number of the parameters of all fits up to which ``coefs_paths_`` is kept."""


class _DefaultScoring(str):
    """The name of a scorer that the user has not given. scikit-learn only allows plain types and callables here."""

    __slots__ = ()

    def __call__(self, *arguments: Any, **options: Any) -> float:
        return float(scorer_of(str(self))(*arguments, **options))


DEFAULT_SCORING = _DefaultScoring("neg_log_loss")


@dataclass(eq=False, repr=False, kw_only=True)
class LogisticRegressionCV(PenaltyChoice, LogisticRegression):
    """`LogisticRegression` that chooses ``C``, as `sklearn.linear_model.LogisticRegressionCV`. See `PenaltyChoice`.

    Parameters
    ----------
    Cs : int or array_like
        The values of ``C``, or their number from 1e-4 to 1e4.
    alphas : int or array_like
        Instead of ``Cs``: the values of 1 / ``C``.
    l1_ratios : array_like, optional
        The parts of the L1 penalty to choose from. Default: 1 with ``penalty = 'l1'``, and otherwise 0.
    scoring : str or scorer
        None is the accuracy. A file, or ``distributed``, allows 'neg_log_loss', 'accuracy' and 'roc_auc'. If it is
        given, `score` returns it too.
    refit : bool
        If false, the model and ``C_`` are the means of the best ones of each fold.
    use_legacy_attributes : bool
        Whether the attributes have the shapes of scikit-learn up to 1.9, or those of later versions.

    Attributes
    ----------
    C_, l1_ratio_, Cs_, l1_ratios_, scores_, n_iter_, coefs_paths_
        As in scikit-learn. The last is left out if it has more than 2^23 numbers.
    alpha_, alphas_
        The inverses of ``C_`` and ``Cs_``.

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
    scoring: Any = DEFAULT_SCORING
    refit: bool = True
    use_legacy_attributes: Any = True
    alphas: Any = 10
    C: float = field(default=1.0, init=False)
    alpha: float = field(default=1.0, init=False)
    l1_ratio: float | None = field(default=0.0, init=False)

    def __setstate__(self, state: dict[str, Any]) -> None:
        is_unknown = "alphas" not in state and state.get("scoring") == DEFAULT_SCORING  # a pickle of version 0.2.0
        super().__setstate__(state | {"scoring": DEFAULT_SCORING} if is_unknown else state)

    def fit(
        self,
        X: Any,  # noqa: N803
        y: Any = None,
        sample_weight: ArrayLike | None = None,
        *,
        offset: Any = None,
        exposure: Any = None,
        groups: Any = None,
        time: Any = None,
        **params: Any,
    ) -> Self:
        """Choose ``C`` and fit the model, with the arguments of `LogisticRegression.fit`.

        Parameters
        ----------
        groups : array_like or str, optional
            The group of each sample, or the name of a column, which is then no feature. Each group is in one fold.
            If ``cv`` is a splitter, that gets them.
        time : array_like or str, optional
            The date or the number of each sample, or the name of a column. Each fold is trained on earlier samples.
        **params
            With metadata routing: for the splitter and the scorer.
        """
        if self.penalty is None:
            raise ArgumentError("penalty = None does not go with LogisticRegressionCV. Leave it out.")
        self._values(), self._ratios(), scorer_of(self._scoring)
        try:
            with self._splitting(X, y, sample_weight, groups, time, params):
                super().fit(X, y, sample_weight, offset=offset, exposure=exposure)
                self.n_iter_ = self._n_passes
        finally:
            for name in ("_unweighted", "_n_passes"):
                self.__dict__.pop(name, None)
        return self

    def score(
        self,
        X: Any,  # noqa: N803
        y: Any,
        sample_weight: ArrayLike | None = None,
        *,
        offset: Any = None,
        **params: Any,
    ) -> float:
        """Return the measure that ``scoring`` names, or the accuracy if that is not given."""
        weights = {} if sample_weight is None else {"sample_weight": sample_weight}
        others = self._routed("score", weights, params).get("score", weights)
        if self._scoring is None or isinstance(self._scoring, _DefaultScoring):
            return super().score(X, y, sample_weight, offset=offset)
        check_is_fitted(self)
        model, x = self, X
        if offset is not None:  # a scorer cannot pass it on, and gets the outputs as the only feature
            model, x = type(self)(), self.decision_function(X, offset=offset)[:, None]
            model.coef_, model.intercept_, model.classes_ = np.ones((1, 1)), 0.0, self.classes_
        try:
            return float(scorer_of(self._scoring)(model, x, y, **others))
        except ValueError:  # the rows may lack a class, or the metric a positive one
            return float(scorer_of(self._scoring, self.classes_)(model, x, y, **others))

    @property
    def _scoring(self) -> Any:
        return None if _is_left_out(self.scoring) else self.scoring

    @property
    def _has_ratios(self) -> bool:
        return self.l1_ratios is not None and not _is_left_out(self.l1_ratios) and self.penalty != "l1"

    def _values(self) -> Array:
        """Return those of ``C``."""
        has_alphas = self.alphas is not None and not np.array_equal(self.alphas, 10)
        if has_alphas and not (_is_left_out(self.Cs) or np.array_equal(self.Cs, 10)):
            raise ArgumentError(f"Only one of Cs and alphas = 1 / Cs may be set. Got {self.Cs} and {self.alphas}.")
        given = self.alphas if has_alphas or _is_left_out(self.Cs) else self.Cs
        if isinstance(given, Integral) and int(given) > 0:
            return np.logspace(-4.0, 4.0, int(given))
        return _inverse(checked_values("alphas", given)) if has_alphas else checked_values("Cs", given, or_zero=False)

    def _ratios(self) -> tuple[float, ...]:
        if not self._has_ratios and self.penalty != "elasticnet":
            return (float(self.penalty == "l1"),)
        return tuple(checked_values("l1_ratios", self.l1_ratios, at_most=1.0).tolist())

    def _weighted(self, data: FitInput) -> FitInput:
        """Keep the rows without the weights of their classes, too, as these do not count in the scores."""
        self._unweighted = data
        return super()._weighted(data)

    def _plan(self, data: FitInput, loss: LinearLoss, first: partial[PathPlan]) -> PathPlan:
        if self.scoring == "roc_auc" and len(self.classes_) > 2:
            raise ArgumentError(f"scoring = 'roc_auc' needs two classes. Got {len(self.classes_)}. Use 'roc_auc_ovr'.")
        strengths, folds, plain = falling(1.0 / self._values())[0], self._folds(data), self.__dict__.get("_unweighted")
        unit = first.keywords["unit"]
        if self.multi_class == "multinomial" and len(self.classes_) == 2:  # each class has half of the coefficients
            unit = replace(unit, l2=0.5 * unit.l2)
        n_numbers = folds.n_folds * len(self._ratios()) * len(strengths) * len(unit.l2)
        return first(
            folds,
            unit=unit,
            l1_ratios=self._ratios(),
            strengths=strengths,
            **self._criterion(data, self._scoring, CRITERIA),
            is_per_weight=False,
            keeps_params=n_numbers <= MAX_KEPT or not self.refit,
            scored_weights=None if plain is None else lambda piece: plain.piece(piece).weights,
            name="C",
            shown=_inverse,
            range_key="Cs",
        )

    def _final_table(self, table: Array, scores: PathScores) -> Array:
        if self.refit:
            return table
        numbers = np.ravel_multi_index(self._best_of_folds(scores), scores.shape)
        return np.reshape(np.mean([np.asarray(scores.fits[k].params) for k in numbers], axis=0), table.shape)

    def _best_of_folds(self, scores: PathScores) -> tuple[Any, Any, Any]:
        """Return the folds with a score, and the numbers of their best ratios and strengths, in the given order."""
        places, name = falling(1.0 / self._values())[1], "score" if scores.has_numbers("score").any() else "loss"
        folds = np.flatnonzero(scores.has_numbers(name))
        table = scores.table(name)[folds][:, :, places].swapaxes(1, 2) * (1.0 if name == "score" else -1.0)
        best, ratios = np.divmod(np.nanargmax(table.reshape(len(folds), -1), axis=1), len(scores.l1_ratios))
        return folds, ratios, places[best]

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
        alphas = np.array([1.0 / chosen["C_"]])
        if not self.refit:
            _, ratios, bests = self._best_of_folds(scores)
            alphas = scores.strengths[0, bests]
            chosen = {"C_": float(_inverse(alphas).mean()), "l1_ratio_": float(self.l1_ratios_[ratios].mean())}
        self.alphas_, self.alpha_ = 1.0 / self.Cs_, float(alphas.mean())
        is_legacy = self.use_legacy_attributes and self.use_legacy_attributes != "deprecated"
        self.__dict__.update(self._legacy(tables, chosen) if is_legacy else tables | chosen)

    def _legacy(self, tables: dict[str, Any], chosen: dict[str, float]) -> dict[str, Any]:
        """Return the attributes by class. The ratios come after the values of C, if they were given."""
        labels = self.classes_[int(len(self.classes_) == 2) :].tolist()
        tables = {name: table.swapaxes(1, 2) if self._has_ratios else table[:, 0] for name, table in tables.items()}
        found: dict[str, Any] = {name: np.full(len(labels), value) for name, value in chosen.items()}
        found |= {"scores_": dict.fromkeys(labels, tables["scores_"]), "_n_passes": tables["_n_passes"][None]}
        if "coefs_paths_" in tables:
            found["coefs_paths_"] = dict(zip(labels, np.moveaxis(tables["coefs_paths_"], -2, 0), strict=True))
        return found

    def _loss_parameters(self) -> dict[str, Any]:
        chosen = {"C": float(np.ravel(self.__dict__["C_"])[0]), "l1_ratio": float(np.ravel(vars(self)["l1_ratio_"])[0])}
        names = ("class_weight", "solver", "intercept_scaling", "multi_class")
        plain = LogisticRegression(**chosen, **{name: getattr(self, name) for name in names})  # type: ignore[arg-type]
        plain.classes_ = self.classes_
        return plain._loss_parameters()


def _is_left_out(value: Any) -> bool:
    """Return whether this is a text that ``get_params`` of scikit-learn has in the place of a default."""
    return isinstance(value, str) and value in ("warn", "deprecated")


def _inverse(values: Array) -> Array:
    with np.errstate(divide="ignore"):
        return 1.0 / values
