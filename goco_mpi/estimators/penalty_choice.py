"""The common part of the estimators that choose their penalty: the folds, the plan of the path, and the last fit."""

from __future__ import annotations

import contextlib
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from numbers import Integral
from typing import Any, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray
from sklearn.base import is_classifier
from sklearn.model_selection import check_cv

from goco_mpi.core.objectives import LinearLoss
from goco_mpi.core.paths.folds import Folds, ListedFolds, SpreadFolds
from goco_mpi.core.paths.plan import TOLERANCE as PATH_TOLERANCE
from goco_mpi.core.paths.plan import PathPlan, PathScores
from goco_mpi.core.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators import table_input
from goco_mpi.estimators.fit_input import FitInput
from goco_mpi.estimators.fit_preparation import with_lacking_outcomes
from goco_mpi.estimators.linear_model import MAX_ITERATIONS, TOLERANCE, LinearModel, doubts
from goco_mpi.estimators.linear_solver import TargetFit, solve

N_FOLDS, MAX_FOLDS = 5, 10_000


class _Arguments(NamedTuple):
    """The arguments of ``fit`` that a splitter gets."""

    features: Any
    targets: Any
    groups: Any


@dataclass(eq=False, repr=False, kw_only=True)
class PenaltyChoice(LinearModel, ABC):
    """Fits a path of penalties on each fold, and then the best one to all rows. See also `LinearModel`.

    Parameters
    ----------
    cv : int, float, splitter or iterable of splits
        The number of folds, or a fraction of the rows that is held out once. If every rank has all rows, the folds are
        those of scikit-learn, and its splitters work. Those of a file, or with ``distributed``, are spread evenly over
        the rows.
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
    def _plan(self, data: FitInput, first: partial[PathPlan]) -> PathPlan:
        """Return the plan of the path. ``first`` has the arguments that all models share."""

    @abstractmethod
    def _take_scores(self, plan: PathPlan, scores: PathScores) -> None:
        """Set the attributes of the choice."""

    @contextlib.contextmanager
    def _splitting(self, features: Any, targets: Any, groups: Any) -> Iterator[None]:
        """Keep the arguments of ``fit`` for the folds."""
        if self.solver == "goco":
            raise ArgumentError(f"solver = 'goco' does not go with {type(self).__name__}. Leave it out.")
        self._arguments = _Arguments(features, targets, groups)
        try:
            yield
        finally:
            for name in ("_arguments", "_chosen"):
                self.__dict__.pop(name, None)

    def _solve(
        self, data: FitInput, losses: Sequence[LinearLoss], with_singular_values: bool = False
    ) -> list[TargetFit]:
        """Return the optimum with the best penalty, which replaces that of the loss."""
        loss, intercept = replace(losses[0], l2=0.0, l1=0.0), bool(self.fit_intercept)
        unit = replace(loss, l2=1.0, l1=1.0).objective(data.first.features.shape[1], intercept).penalty
        max_rounds = MAX_ITERATIONS if self.max_iter is None else self.max_iter
        of_folds, of_last = (PATH_TOLERANCE, TOLERANCE) if self.tol is None else (self.tol, self.tol)
        plan = self._plan(data, partial(PathPlan, self._folds(data), unit, tolerance=of_folds, max_passes=max_rounds))
        with self._progress(data, [loss], max_rounds, plan) as progress:
            options: dict[str, Any] = {
                "intercept": intercept,
                "tolerance": of_last,
                "max_rounds": max_rounds,
            }
            (fit,) = solve(data, [loss], None, progress, **options)
            scores = cast("PathScores", fit.path)
            strength, ratio = scores.chosen()
            self._chosen = replace(loss, l2=strength * (1.0 - ratio), l1=strength * ratio)
            prepared = with_lacking_outcomes(data.preparation, data, self._chosen, intercept)
            fit = replace(fit, warning=" ".join(filter(None, [fit.warning, *plan.doubts(scores)])) or None)
            progress.finish(fit.table, doubts([fit], prepared), prepared)
        self.path_ = plan.summary(scores)
        self._take_scores(plan, scores)
        return [fit]

    def _chosen_loss(self, given: LinearLoss) -> LinearLoss:
        return self._chosen

    def _folds(self, data: FitInput) -> Folds:
        """Return the same folds on all ranks, also if the splitter draws random numbers. Collective."""
        sums = data.sums
        return cast("Folds", sums.gather(sums.on_all_ranks(lambda: None if sums.rank else self._own_folds()))[0])

    def _own_folds(self) -> Folds:
        cv, (features, targets, groups) = N_FOLDS if self.cv is None else self.cv, self._arguments
        is_spread = self.distributed or table_input.is_source(features)
        if groups is not None and (is_spread or not hasattr(cv, "split")):
            raise ArgumentError("groups needs all rows on each rank, and a splitter such as GroupKFold as cv.")
        if isinstance(cv, float) and 0.0 < cv < 1.0:
            return SpreadFolds(1, cv)
        is_count = isinstance(cv, Integral) and 2 <= int(cv) <= MAX_FOLDS
        if is_spread and is_count:
            return SpreadFolds(int(cv))
        if is_spread or not (is_count or hasattr(cv, "split") or (hasattr(cv, "__iter__") and not isinstance(cv, str))):
            others = " A splitter needs all rows on each rank." if is_spread else " Or pass a splitter."
            raise ArgumentError(f"cv must be from 2 to {MAX_FOLDS} folds, or a fraction below 1. Got {cv!r}.{others}")
        targets = np.ravel(np.asarray(targets))
        try:
            splitter = check_cv(cv, targets, classifier=is_classifier(self))
            splits = splitter.split(features if hasattr(features, "shape") else np.asarray(features), targets, groups)
            found = [(_numbers(train, len(targets)), _numbers(test, len(targets))) for train, test in splits]
        except (ValueError, IndexError) as error:
            raise ArgumentError(f"cv cannot divide the rows: {error}") from None
        if not found:
            raise ArgumentError("cv must give at least one split. Got none: a generator serves only one fit.")
        return ListedFolds(found)


def _numbers(rows: Any, n_rows: int) -> NDArray[np.intp]:
    """Return the sorted numbers of the rows of an index or a mask."""
    return np.sort(np.arange(n_rows)[np.asarray(rows) if len(rows) else slice(0)])


def checked_values(name: str, values: Any, or_zero: bool = True, at_most: float = np.inf) -> Array:
    """Return a parameter that lists some numbers."""
    try:
        found = np.atleast_1d(np.asarray(values, np.float64))
    except (TypeError, ValueError):
        found = np.empty(0)
    if found.ndim != 1 or not len(found) or not ((found >= 0.0 if or_zero else found > 0.0) & (found <= at_most)).all():
        lowest, highest = "at least 0" if or_zero else "above 0", f" and at most {at_most:g}" * (at_most < np.inf)
        raise ArgumentError(f"{name} must have numbers that are {lowest}{highest}. Got {values!r}.")
    return found


def checked_criterion(scoring: Any, known: Mapping[str | None, str]) -> str:
    """Return the criterion of a path for the parameter ``scoring``."""
    if not isinstance(scoring, str | None) or scoring not in known:
        names = ", ".join(map(repr, filter(None, known)))
        raise ArgumentError(f"scoring must be one of {names}. Got {scoring!r}. For other scores use GridSearchCV.")
    return known[scoring]


def falling(strengths: Array) -> tuple[Array, NDArray[np.intp]]:
    """Return the different strengths in falling order, and the place of each given one among them."""
    if not np.isfinite(strengths).all():
        raise ArgumentError(f"The strengths of a penalty must be finite. Got {strengths.tolist()}.")
    different, places = np.unique(-strengths, return_inverse=True)
    return 0.0 - different, places
