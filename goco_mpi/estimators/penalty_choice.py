"""The common part of the estimators that choose their penalty: the folds, the plan of the path, and the last fit."""

import contextlib
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, cast

import numpy as np
import sklearn.linear_model
from numpy.typing import NDArray
from sklearn import get_config
from sklearn.base import is_classifier
from sklearn.model_selection import GroupKFold
from sklearn.utils.metadata_routing import MetadataRouter, MethodMapping, get_routing_for_object, process_routing

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.fit_folds import FitArguments, FoldColumn, folds_of_scikit_learn, spread_folds
from goco_mpi.estimators.fit_input import FitInput
from goco_mpi.estimators.fit_preparation import with_lacking_outcomes
from goco_mpi.estimators.linear_model import MAX_ITERATIONS, TOLERANCE, LinearModel, doubts
from goco_mpi.estimators.linear_solver import TargetFit, problems_of, solve
from goco_mpi.estimators.scorers import RowScorer, scorer_of
from goco_mpi.estimators.table_input import is_source
from goco_mpi.linear.objectives import LinearLoss
from goco_mpi.linear.paths import range_check
from goco_mpi.linear.paths.folds import Folds
from goco_mpi.linear.paths.plan import TOLERANCE as PATH_TOLERANCE
from goco_mpi.linear.paths.plan import PathPlan, PathScores
from goco_mpi.linear.preparation import Preparation
from goco_mpi.linear.scored_model import saved_preparation
from goco_mpi.pieces.sums import Computation


@dataclass(eq=False, repr=False, kw_only=True)
class PenaltyChoice(LinearModel, ABC):
    """Fits a path of penalties on each fold, and then the best one to all rows. See also `LinearModel`.

    Parameters
    ----------
    cv : int, float, splitter or iterable of splits
        The number of folds, or a fraction of the rows that is held out once. If every rank has all rows, the folds are
        those of scikit-learn, and its splitters work. Those of a file, or with ``distributed``, are spread evenly over
        the rows of each class. The arguments ``groups`` and ``time`` of ``fit`` work with any rows.
    weights_are_counts : bool, optional
        Whether the weights count observations, which are then divided among the folds. Default: found from the rows,
        with a warning.
    tol : float, optional
        Default: 1e-4 for the fits on the folds, and 1e-9 for the last one.
    max_iter : int or None
        Of each fit.
    n_jobs
        Not used.

    Attributes
    ----------
    path_ : dict
        The values, and the held-out losses and scores of all fits, as in the table ``path`` of a run's record.
    """

    cv: Any = None
    tol: Any = None
    n_jobs: int | None = None
    warm_start: bool = field(default=False, init=False)

    @abstractmethod
    def _plan(self, data: FitInput, loss: LinearLoss, first: partial[PathPlan]) -> PathPlan:
        """Return the plan of the path. ``first`` has the arguments that all models share."""

    @abstractmethod
    def _take_scores(self, plan: PathPlan, scores: PathScores) -> None:
        """Set the attributes of the choice."""

    def _without_penalty(self) -> str:
        return f"use {type(self).__name__.removesuffix('CV')} without one"

    def get_metadata_routing(self) -> Any:
        """Return the requests of this model, of its splitter, and of its scorer if that is an object."""
        own, router = get_routing_for_object(self._get_metadata_request()), MetadataRouter(type(self).__name__)
        if hasattr(self.cv, "split"):
            router.add(splitter=self.cv, method_mapping=MethodMapping().add(caller="fit", callee="split"))
        if own.fit.requests.get("groups") is None:  # only splitters ask for them, as in scikit-learn
            own.fit.requests.pop("groups", None)
        if not isinstance(scoring := getattr(self, "scoring", None), str | None):
            calls = MethodMapping().add(caller="fit", callee="score")
            router.add(
                scorer=scoring,
                method_mapping=calls.add(caller="score", callee="score") if is_classifier(self) else calls,
            )
        return router.add_self_request(own)

    def _routed(self, method: str, usual: Mapping[str, Any], further: Mapping[str, Any]) -> dict[str, Any]:
        """Return the arguments that the splitter and the scorer ask for, by their methods, if metadata are routed."""
        if not get_config()["enable_metadata_routing"]:
            for name in further:
                raise ArgumentError(
                    f"{method} has no argument {name!r}. For a splitter or scorer, enable metadata routing."
                )
            return {}
        given = {name: value for name, value in usual.items() if value is not None} | dict(further)
        found = process_routing(self, method, **given).values() if given else ()
        return {callee: arguments for of_object in found for callee, arguments in of_object.items()}

    @contextlib.contextmanager
    def _splitting(self, x: Any, y: Any, weights: Any, groups: Any, time: Any, params: Any) -> Iterator[None]:
        """Keep the arguments of ``fit`` for the folds and the scorer."""
        if self.solver == "goco":
            raise ArgumentError(f"solver = 'goco' does not go with {type(self).__name__}. Leave it out.")
        if groups is not None and time is not None:
            raise ArgumentError("groups does not go with time. Keep groups for new groups, or time for later rows.")
        column = FoldColumn("groups", groups) if time is None else FoldColumn("time", time)
        is_for_splitter = groups is not None and hasattr(self.cv, "split") and not (self.distributed or is_source(x))
        groups = column.values(x) if is_for_splitter else None
        has_scorer = not isinstance(getattr(self, "scoring", None), str | None)
        routed = self._routed("fit", {"sample_weight": weights} if has_scorer or params else {}, params)
        of_splitter = {"groups": groups, **routed.get("split", {})}
        self._arguments = FitArguments(x, y, weights is not None, of_splitter, routed.get("score"))
        self._fold_column = column if column.is_named or (column.given is not None and not is_for_splitter) else None
        try:
            yield
        finally:
            for name in ("_arguments", "_fold_column", "_prepared"):
                self.__dict__.pop(name, None)

    def _solve(
        self, data: FitInput, losses: Sequence[LinearLoss], with_singular_values: bool = False
    ) -> list[TargetFit]:
        """Return the optimum with the best penalty, which replaces that of the loss."""
        loss, intercept = replace(losses[0], l2=0.0, l1=0.0), bool(self.fit_intercept)
        unit = replace(loss, l2=1.0, l1=1.0).objective(data.n_features, intercept).penalty
        max_rounds = MAX_ITERATIONS if self.max_iter is None else self.max_iter
        of_folds, of_last = (PATH_TOLERANCE, TOLERANCE) if self.tol is None else (self.tol, self.tol)
        first = partial(
            PathPlan,
            unit=unit,
            tolerance=of_folds,
            max_passes=max_rounds,
            range_key="alphas",
            counts_key="weights_are_counts",
            weights_are_counts=self.weights_are_counts,
            held_out_by=self._held_out_by(data),
        )
        plan = self._plan(data, loss, first)
        with self._progress(data, [loss], max_rounds, plan) as progress:
            options: dict[str, Any] = {
                "intercept": intercept,
                "tolerance": of_last,
                "max_rounds": max_rounds,
            }
            (fit,) = solve(data, [loss], None, progress, **options)
            scores = cast("PathScores", fit.path)
            strength, ratio = scores.chosen()
            chosen = replace(loss, l2=strength * (1.0 - ratio), l1=strength * ratio)
            self._prepared = prepared = self._prepared_for(data, chosen)
            warning = " ".join(filter(None, [*range_check.doubts(scores, plan), fit.warning])) or None
            fit = replace(fit, warning=warning, table=self._final_table(fit.table, scores))
            progress.finish(fit.table, doubts([fit], prepared), prepared)
        self.path_ = plan.summary(scores)
        self._take_scores(plan, scores)
        return [fit]

    def _prepared_for(self, data: FitInput, chosen: LinearLoss) -> Preparation:
        """Return the preparation that a fit would have had with this penalty from its start. Collective."""
        prepared = with_lacking_outcomes(data.preparation, self, data, chosen)
        if prepared.category_counts is None:
            return prepared
        problem = problems_of(replace(data, preparation=prepared), bool(self.fit_intercept))(0, chosen)
        return data.ranks.run(Computation("saved model", partial(saved_preparation, problem)))

    def _final_preparation(self, data: FitInput, loss: LinearLoss, found: Sequence[TargetFit]) -> Preparation:
        return self._prepared

    def _final_table(self, table: Array, scores: PathScores) -> Array:
        """Return the parameters of the model, given those of the fit to all rows."""
        return table

    def _held_out_by(self, data: FitInput) -> str | None:
        """Return the meaning of the fold keys, unless a splitter takes the groups."""
        return data.held_out_by if self._arguments.of_splitter["groups"] is None else None

    def _has_own_folds(self, data: FitInput) -> bool:
        """Return whether scikit-learn cannot divide these rows."""
        return data.whole is None or bool(self.weights_are_counts or self._held_out_by(data))

    def _folds(self, data: FitInput) -> Folds:
        """Return the same folds on all ranks, also if the splitter draws random numbers. Collective."""
        if not self._has_own_folds(data):
            return data.on_time.from_root(
                lambda: folds_of_scikit_learn(self.cv, self._arguments, is_classifier(self)), any_error=True
            )
        is_alike = type(self.cv) is GroupKFold and self._held_out_by(data) == "groups"
        return data.on_time.from_root(lambda: spread_folds(self.cv.n_splits if is_alike else self.cv), any_error=True)

    def _criterion(self, data: FitInput, scoring: Any, summed: Mapping[Any, str]) -> dict[str, Any]:
        """Return the ``criterion`` of a plan, and its ``scorer`` unless the score is ``summed`` over the ranks."""
        if isinstance(scoring, str | None) and scoring in summed:
            return {"criterion": summed[scoring]}
        scorer = scorer_of(scoring, getattr(self, "classes_", None))
        if data.whole is None:
            raise ArgumentError(
                f"scoring must be one of {', '.join(map(repr, filter(None, summed)))} for a file, or with distributed. "
                f"Got {scoring!r}, which needs all rows on each rank. Pass the same arrays or frame on all ranks."
            )
        model = getattr(sklearn.linear_model, self._counterpart)(fit_intercept=bool(self.fit_intercept))
        if is_classifier(self):
            model.classes_ = self.classes_
        of_fit = partial(RowScorer(scorer, data.whole(), self._arguments).of_fit, model)
        return {"criterion": scoring if isinstance(scoring, str) else "score", "scorer": of_fit}


def checked_values(name: str, values: Any, or_zero: bool = True, at_most: float = np.inf) -> Array:
    """Return a parameter that lists some numbers."""
    try:
        found = np.atleast_1d(np.asarray(values, np.float64))
    except TypeError, ValueError:
        found = np.empty(0)
    if found.ndim != 1 or not len(found) or not ((found >= 0.0 if or_zero else found > 0.0) & (found <= at_most)).all():
        lowest, highest = "at least 0" if or_zero else "above 0", f" and at most {at_most:g}" * (at_most < np.inf)
        raise ArgumentError(f"{name} must have numbers that are {lowest}{highest}. Got {values!r}.")
    return found


def falling(strengths: Array) -> tuple[Array, NDArray[np.intp]]:
    """Return the different strengths in falling order, and the place of each given one among them."""
    if not np.isfinite(strengths).all():
        raise ArgumentError(f"The strengths of a penalty must be finite. Got {strengths.tolist()}.")
    different, places = np.unique(-strengths, return_inverse=True)
    return 0.0 - different, places
