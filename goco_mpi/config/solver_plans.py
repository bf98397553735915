"""The solver of an experiment with exact sums, and its plans for the penalty, the refit and the standard errors."""

from typing import TYPE_CHECKING, cast

import numpy as np

from goco_mpi.config.schema import FITS_OF_SEARCH, FOLDS_OF_SEARCH, RunConfig
from goco_mpi.core.exact_solver import Lbfgs
from goco_mpi.linear import objectives

if TYPE_CHECKING:
    from goco_mpi.linear.paths.plan import PathPlan
    from goco_mpi.linear.refit import RefitPlan
    from goco_mpi.linear.standard_errors import ErrorPlan


def solver_of(config: RunConfig) -> Lbfgs:
    """Return the solver with the plans of an experiment."""
    tolerance = cast("float | str", config.method.tolerance)
    return Lbfgs(tolerance, _path_plan(config), refit_plan(config), _error_plan(config))


def _path_plan(config: RunConfig) -> PathPlan | None:
    if (penalty := config.chosen_penalty) is None:
        return None
    from goco_mpi.linear.paths.folds import SpreadFolds
    from goco_mpi.linear.paths.plan import PathPlan

    path = config.path
    strengths = np.unique(path.values)[::-1].copy() if path.values else path.count
    return PathPlan(
        SpreadFolds(1 if config.searches else path.folds, path.held_out, config.seed),
        objectives.Penalty(np.empty(0)),
        (float(penalty == "l1"),),
        1 if config.searches else strengths,
        tolerance=path.tolerance,
        is_per_weight=_is_per_weight(config),
        is_mean=True,
        name=f"model.{penalty}",
        weights_are_counts=path.weights_are_counts,
        held_out_by=config.data.held_out_by,
        has_test_rows=config.data.test_fraction > 0.0 and not config.refits,
        is_short=config.searches,
        most_strengths=FITS_OF_SEARCH,
        most_folds=FOLDS_OF_SEARCH,
        shuffles=True,
    )


def refit_plan(config: RunConfig) -> RefitPlan | None:
    """Return the settings for the test score of a run that fits all rows; None if it has no such test."""
    if not config.refits:
        return None
    from goco_mpi.linear.refit import RefitPlan

    are_counts = False if config.data.held_out_by else config.path.weights_are_counts
    return RefitPlan(config.data.test_fraction, config.seed, are_counts, _is_per_weight(config))


def _error_plan(config: RunConfig) -> ErrorPlan | None:
    if config.model.standard_errors is None:
        return None
    from goco_mpi.linear.standard_errors import ErrorPlan

    return ErrorPlan(config.model.standard_errors, bool(config.path.weights_are_counts))


def _is_per_weight(config: RunConfig) -> bool:
    """Return whether the penalty stands beside the mean loss. The default one stands beside the sum."""
    return config.model.l2 is not None
