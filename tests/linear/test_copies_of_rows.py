"""The holders of a piece may have rounded its rows differently, and any of them may compute it in a sum."""

import numpy as np
import pytest
from scipy.special import expit
from sklearn.datasets import load_breast_cancer

from goco_mpi.linear.objectives import LinearLoss, WeightedRows
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.solvers.solver import minimize
from goco_mpi.linear.solvers.start import Start
from goco_mpi.pieces.sums import Computation, computed_alone
from goco_mpi.pieces.terms import added

X, Y = load_breast_cancer(return_X_y=True)
N_PIECES = 8


class TwoCopies(Problem):
    """The first pieces are those of the owners, and the same number of further ones are their copies."""

    def __init__(self, objective, rng):
        def rows(piece):
            own = slice(piece % N_PIECES, None, N_PIECES)
            x = X[own] * (1.0 + rng.integers(-2, 3, X[own].shape) * np.finfo(np.float32).eps)
            return WeightedRows(x.astype(np.float32), 2.0 * Y[own] - 1.0, np.ones(len(x)), intercept=True)

        super().__init__(objective, rows, N_PIECES, intercept=True, copies_may_differ=True)


@pytest.mark.parametrize("first", [0, 5, 10, 15])
@pytest.mark.parametrize("l1", [0.0, 0.5])
def test_float32_copies_in_turn_end_at_the_optimum(l1, first):
    objective = LinearLoss("logistic", n_classes=2, l2=1.0, l1=l1).objective(X.shape[1], intercept=True)
    for seed in range(first, first + 5):
        rng = np.random.default_rng(seed)
        problem = TwoCopies(objective, rng)
        computation = Computation("fit", minimize, problem, Start(np.zeros(31)), 1e-7, 300)

        def total(term, rng=rng):
            return added(term(piece + N_PIECES * (rng.random() < 0.2)) for piece in range(N_PIECES))

        solution = computed_alone(computation, total)
        assert solution.ending.converged
        assert solution.ending.warning is None
        w, intercept = solution.params[:-1], solution.params[-1]
        gradient = (X - X.mean(axis=0)).T @ (expit(X @ w + intercept) - Y) + w
        errors = np.where(w == 0.0, np.abs(gradient) - l1, np.abs(gradient + l1 * np.sign(w)))
        assert (errors <= 1e-4 * (1.0 + X.std(axis=0))).all()
