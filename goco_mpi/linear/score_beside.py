"""Find the test score for gossip that has fitted all rows: that of an exact fit without the test rows."""

from functools import partial
from typing import cast

import numpy as np

from goco_mpi.linear import precision
from goco_mpi.linear.model_scores import ModelScores
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.refit import SCORED_TOLERANCE, HeldOutTest, RefitPlan, RefitState, Tested, with_test_rows
from goco_mpi.linear.remaining_error import MAX_PASSES, Run, solving
from goco_mpi.linear.scored_model import scored_params
from goco_mpi.linear.solvers.start import Start
from goco_mpi.pieces.sums import Computation, Sums


def tested_beside(problem: Problem, refit: RefitPlan, run: Run) -> Tested:
    """Fit the training rows, and score that model. It begins at 0, as any other start may know the test rows."""
    zeros = np.zeros(problem.objective.n_params)
    first = run(Computation("test rows", partial(with_test_rows, problem, refit, None, RefitState(fit=Start(zeros)))))
    held_out = cast("HeldOutTest", first.held_out)
    training = held_out.training(problem, refit.is_per_weight)
    tolerance = SCORED_TOLERANCE if first.is_rough else precision.of_coefficients(held_out.ends[-1])
    found = run(solving(training.with_scales(held_out.scales(training)), zeros, tolerance, MAX_PASSES))
    if not np.isfinite(found.lowest):
        return Tested(held_out)

    def scores() -> Sums[ModelScores]:
        model, _ = yield from scored_params(training, found.params)
        return (yield from held_out.scores(problem, model))

    weight = 1.0 if refit.is_per_weight else held_out.share
    return Tested(held_out, run(Computation("test scores", scores)), found.lowest / weight)
