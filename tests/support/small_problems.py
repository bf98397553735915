"""Small seeded problems for every algorithm on sums, each with a check of its result that uses only numpy and scipy."""

from dataclasses import replace
from functools import partial

import numpy as np
import scipy.sparse as sp
from scipy.special import expit, softmax

from goco_mpi import PCA
from goco_mpi.core.methods.goco import GocoOptions
from goco_mpi.core.methods.preconditioned import precondition
from goco_mpi.core.placement import uncoded
from goco_mpi.estimators.fit_input import FitInput
from goco_mpi.linear.objectives import LinearLoss, WeightedRows
from goco_mpi.linear.paths.folds import SpreadFolds
from goco_mpi.linear.paths.plan import PathPlan
from goco_mpi.linear.paths.search import PathState, choose_penalty
from goco_mpi.linear.paths.short_search import SearchState
from goco_mpi.linear.problem import CustomProblem, Problem
from goco_mpi.linear.refit import RefitPlan, RefitState, score_and_refit
from goco_mpi.linear.solvers import l1_solver  # noqa: F401  (a later import would keep a patched limit)
from goco_mpi.linear.solvers.solver import minimize
from goco_mpi.linear.solvers.start import Start
from goco_mpi.linear.solvers.state import Watch
from goco_mpi.pieces.sums import Computation

RESIDUALS = {
    "least_squares": lambda z, y: z - y,
    "logistic": lambda z, y: -y * expit(-y * z),
    "softmax": lambda z, y: softmax(z, axis=1) - (y == np.arange(3)),
    "poisson": lambda z, y: np.exp(z) - y,
}
SOLVERS = "goco_mpi.linear.solvers."
# With these limits a few columns and rows take the ways of many.
WIDE = {"goco_mpi.linear.problem.MAX_WHOLE": 8, f"{SOLVERS}hessian_plan.MAX_WHOLE": 8}
LARGE_SETS = {f"{SOLVERS}l1_solver.MAX_WHOLE": 6, **WIDE}
SAMPLED = {f"{SOLVERS}lbfgs.MIN_ENTRIES_FOR_SAMPLE": 0, f"{SOLVERS}lbfgs.MIN_SAMPLE_ROWS": 12}
SLICED = {
    "goco_mpi.pieces.slices.MIN_SLICED": 0,
    "goco_mpi.linear.objectives.matrix.ALWAYS_TILED_COLUMNS": 0,
    f"{SOLVERS}hessian_sums.MIN_SPREAD": 0,
    f"{SOLVERS}hessian_plan.MAX_LAST_RESORT": 0,
    f"{SOLVERS}hessian_plan.MAX_JOINT": 0,
    **WIDE,
}
SEARCH = {"goco_mpi.estimators.row_covariance.MIN_WIDE": 4}


class Linear:
    tolerance = 1e-9

    def __init__(self, kind, seed, l2=1.0, l1=0.0, shape=(120, 4), dependent=False, limits=None):
        rng = np.random.default_rng(seed)
        x = rng.standard_normal(shape) + rng.standard_normal((shape[0], 1))
        x *= rng.random(shape) < (min(0.3, 5.0 / shape[1]) if shape[1] > 8 else 1.0)
        z = x @ rng.standard_normal((shape[1], 3))
        z = z / z.std() + rng.standard_normal(z.shape)
        if shape[1] <= 8:
            x = x * 10.0 ** rng.integers(-1, 2, shape[1]) + 1e3 * (np.arange(shape[1]) == seed % 8)
        if dependent:
            x[:, 2], x[:, 3] = 2.0 * x[:, 0], x[:, 1]
        targets = {
            "logistic": np.sign(z[:, 0]),
            "softmax": z.argmax(axis=1),
            "poisson": rng.poisson(np.exp(z[:, 0] / 2)),
        }
        y = targets.get(kind, z[:, 0]) * 1.0
        self.x, self.y, self.limits = x[np.argsort(y)], np.sort(y), limits or {}
        self.loss = LinearLoss(kind, l2, l1, n_classes=3 if kind == "softmax" else 2)

    def pieces(self, n_pieces, intercept=True):
        def rows(piece):
            part = slice(len(self.y) * piece // n_pieces, len(self.y) * (piece + 1) // n_pieces)
            x = sp.csr_array(self.x[part]) if self.x.shape[1] > 8 else self.x[part]
            return WeightedRows(x, self.y[part], np.ones(x.shape[0]), intercept=intercept)

        return rows

    def problem(self, n_pieces):
        return Problem(self.loss.objective(self.x.shape[1], True), self.pieces(n_pieces), n_pieces, intercept=True)

    def computation(self, n_pieces):
        problem = self.problem(n_pieces)
        start = Start(np.zeros(problem.objective.n_params))
        return Computation("fit", partial(minimize, problem, tolerance=self.tolerance, max_passes=1000), start)

    def numbers(self, solution):
        return solution.params, solution.n_passes, solution.gap

    def check(self, solution):
        """Check the conditions of Karush, Kuhn and Tucker, and that equal columns have equal coefficients."""
        assert (solution.ending.converged, solution.ending.warning) == (True, None), solution.ending
        table, l1, centred = (
            solution.params.reshape(self.x.shape[1] + 1, -1),
            self.loss.l1,
            self.x - self.x.mean(axis=0),
        )
        w, residuals = table[:-1], RESIDUALS[self.loss.kind](self.x @ table[:-1] + table[-1], self.y[:, None])
        gradient = centred.T @ residuals + self.loss.l2 * w
        errors = np.where(w == 0.0, np.abs(gradient) - l1, np.abs(gradient + l1 * np.sign(w)))
        accuracy = (1e-4 if self.limits is LARGE_SETS else 100.0 * self.tolerance) * np.linalg.norm(residuals)
        assert (accuracy * np.linalg.norm(centred, axis=0) >= errors.T).all(), errors.max()
        assert np.abs(residuals.sum(axis=0)).max() <= accuracy * len(self.y) ** 0.5
        if (self.x[:, 3] == self.x[:, 1]).all():
            np.testing.assert_allclose(w[3], w[1], rtol=1e-5, atol=1e-9)


class Categories(Linear):
    """Three one-hot categories take the place of most columns."""

    def __init__(self, kind, seed, **options):
        super().__init__(kind, seed, shape=(120, 40), **options)
        codes = (12.0 ** np.random.default_rng(seed).random((120, 3))).astype(int) - 1
        self.x[:, 7:] = np.eye(11)[codes].reshape(120, -1)


class Path(Linear):
    """The choice among three penalties. The model is checked against the one that was chosen."""

    def __init__(self, kind, seed, l1_ratio, criterion="loss", **options):
        super().__init__(kind, seed, l2=0.0, **options)
        unit = replace(self.loss, l2=1.0, l1=1.0).objective(self.x.shape[1], True).penalty
        self.plan = PathPlan(
            SpreadFolds(2 if l1_ratio else 1),
            unit,
            (l1_ratio,),
            3 if l1_ratio else np.array([300.0, 100.0, 30.0]),
            0.2,
            criterion,
        )

    def computation(self, n_pieces):
        problem = self.problem(n_pieces)
        search = partial(choose_penalty, problem, self.plan, tolerance=self.tolerance, max_passes=1000, watch=Watch())
        return Computation("fit", search, PathState.first(np.zeros(problem.objective.n_params)))

    def numbers(self, result):
        return *super().numbers(result[0]), result[1].table("score"), result[1].strengths

    def check(self, result):
        (strength, ratio), scores = result[1].chosen(), result[1].table("score").mean(axis=0)
        assert strength == result[1].strengths.flat[scores.argmax()]
        self.loss = replace(self.loss, l2=strength * (1.0 - ratio), l1=strength * ratio)
        super().check(result[0])


class MovingPath(Path):
    """A path whose range is too wide for its values, so that it probes and begins again."""

    def __init__(self, kind, seed, **options):
        super().__init__(kind, seed, 0.0, **options)
        self.x[:, :-1] *= 1e-7
        self.plan = replace(self.plan, strengths=8)


class Refit(Linear):
    """A search on two folds, the score of its model on the test rows, and the fit to all rows."""

    def __init__(self, kind, seed, **options):
        super().__init__(kind, seed, l2=0.0, **options)
        self.is_test = np.random.default_rng(seed).random(len(self.y)) < 0.2
        unit = replace(self.loss, l2=1.0, l1=1.0).objective(self.x.shape[1], True).penalty
        search = {"is_short": True, "most_strengths": 3, "most_folds": 2, "is_per_weight": False}
        self.plan = PathPlan(SpreadFolds(1), unit, (0.0,), 1, **search)

    def pieces(self, n_pieces, intercept=True):
        rows, ends = super().pieces(n_pieces), len(self.y) * np.arange(n_pieces + 1) // n_pieces
        return lambda piece: replace(rows(piece), is_test=self.is_test[ends[piece] : ends[piece + 1]])

    def computation(self, n_pieces):
        problem, refit = self.problem(n_pieces), RefitPlan(0.2, 0, None, is_per_weight=False)

        def algorithm(state):
            states = [state]
            watch = Watch(lambda newest: states.append(newest) or newest.for_restart())
            solution = yield from score_and_refit(problem, refit, self.plan, self.tolerance, state, watch)
            return solution, states[-1].chosen, states[-1].test

        return Computation("fit", algorithm, RefitState(fit=SearchState.first(np.zeros(problem.objective.n_params))))

    def numbers(self, result):
        return *super().numbers(result[0]), result[1].table("loss"), result[2].score

    def check(self, result):
        assert result[2].n_rows == self.is_test.sum()
        self.loss = replace(self.loss, l2=result[1].chosen()[0])
        super().check(result[0])


class Custom(Linear):
    """The sum of cosh(x - row), as an objective of the user's own."""

    def computation(self, n_pieces):
        def term(params, piece, out):
            differences = params - np.tanh(self.x[piece::n_pieces])
            np.sinh(differences).sum(axis=0, out=out)
            return np.cosh(differences).sum()

        return Computation("fit", partial(minimize, CustomProblem(term), tolerance=1e-9), Start(np.zeros(4)))

    def check(self, solution):
        assert solution.ending.converged
        ratios = np.exp(np.tanh(self.x)).sum(axis=0) / np.exp(-np.tanh(self.x)).sum(axis=0)
        np.testing.assert_allclose(solution.params, 0.5 * np.log(ratios), atol=1e-7)


class Components(Linear):
    """PCA of a balanced category, whose eigenvalues are equal, and of one further column."""

    def __init__(self, seed, n_columns, limits=None):
        rng = np.random.default_rng(seed)
        self.x = np.c_[np.eye(n_columns)[np.arange(6 * n_columns) % n_columns], rng.normal(5.0, size=6 * n_columns)]
        self.y, self.limits = np.zeros(len(self.x)), limits or {}

    def computation(self, n_pieces):
        data = FitInput(None, self.pieces(n_pieces, intercept=False), np.dtype(float))
        model = PCA(2, n_oversamples=1)
        return Computation("PCA", lambda: model._components(data, is_sparse=False))

    def numbers(self, result):
        return [*result[0].values(), result[1]]

    def check(self, result):
        covariance, rows, values = np.cov(self.x.T), result[0]["components_"], result[0]["explained_variance_"]
        np.testing.assert_allclose(values, np.linalg.eigvalsh(covariance)[:-3:-1], rtol=1e-9)
        np.testing.assert_allclose(rows @ covariance, values[:, None] * rows, atol=1e-8)
        np.testing.assert_allclose(rows @ rows.T, np.eye(2), atol=1e-9)


class GossipSetUp(Linear):
    def pieces(self, n_pieces, intercept=True):
        rows = super().pieces(n_pieces)
        return lambda piece: rows(piece).changed(weights=rows(piece).weights / len(self.y))

    def computation(self, n_pieces):
        options = GocoOptions(kind="goco", late_gradients="reuse")
        arguments = self.problem(n_pieces), options, uncoded(1, n_pieces), np.ones((1, n_pieces))
        return Computation("preconditioner", partial(precondition, *arguments))

    def numbers(self, result):
        return *result[0].block.factors, result[0].block.diagonal, result[1](0), result[1](100)

    def check(self, result):
        """Check that the learning rate is stable and not tiny for the Hessian at which the rounds begin."""
        matrix, schedule = result
        x = np.c_[self.x, np.ones(len(self.x))]
        outputs = x @ matrix.first_params(np.zeros_like(matrix.constant)).reshape(x.shape[1], -1)
        shares = softmax(outputs, axis=1) if outputs.shape[1] > 1 else expit(outputs)
        of_rows = (np.kron(np.outer(row, row), np.diag(p) - np.outer(p, p)) for row, p in zip(x, shares, strict=True))
        hessian = sum(of_rows) / len(x)
        largest = np.linalg.eigvals(np.array([matrix.solve(row) for row in hessian])).real.max()
        assert 0.01 < schedule(0) * largest < 2.0


PROBLEMS = {
    "least squares": partial(Linear, "least_squares", l2=0.0),
    "logistic": partial(Linear, "logistic"),
    "softmax": partial(Linear, "softmax"),
    "poisson": partial(Linear, "poisson"),
    "dependent columns": partial(Linear, "least_squares", l2=0.0, dependent=True),
    "dependent, logistic": partial(Linear, "logistic", l2=0.0, dependent=True),
    "on a sample": partial(Linear, "logistic", shape=(800, 4), limits=SAMPLED),
    "wide": partial(Linear, "logistic", shape=(120, 14), limits=WIDE),
    "conjugate gradients": partial(Linear, "least_squares", shape=(120, 14), limits=WIDE),
    "in slices": partial(Linear, "logistic", shape=(120, 40), limits=SLICED),
    "categories in slices": partial(Categories, "softmax", limits=SLICED),
    "classes in slices": partial(Linear, "softmax", shape=(120, 40), limits=SLICED),
    "counts in slices": partial(Linear, "poisson", shape=(120, 40), limits=SLICED),
    "conjugate gradients in slices": partial(Linear, "least_squares", shape=(120, 40), limits=SLICED),
    "few rows in slices": partial(Linear, "least_squares", shape=(45, 60), limits=SLICED),
    "l1 in slices": partial(Linear, "softmax", l2=0.1, l1=1.0, shape=(120, 40), limits=SLICED),
    "lasso": partial(Linear, "least_squares", l2=0.0, l1=8.0),
    "l1, softmax": partial(Linear, "softmax", l2=0.5, l1=3.0),
    "l1, orthants": partial(Linear, "logistic", l2=0.1, l1=1.0, shape=(120, 14), limits=LARGE_SETS),
    "path of l1": partial(Path, "logistic", l1_ratio=0.9, criterion="auc"),
    "condensed path": partial(Path, "least_squares", l1_ratio=1.0, criterion="r2", shape=(240, 4)),
    "path in slices": partial(Path, "poisson", l1_ratio=0.0, shape=(120, 40), limits=SLICED),
    "moving path": partial(MovingPath, "least_squares", shape=(24, 4)),
    "refit": partial(Refit, "softmax"),
    "refit in slices": partial(Refit, "logistic", shape=(120, 40), limits=SLICED),
    "custom": partial(Custom, "least_squares"),
    "pca": partial(Components, n_columns=7),
    "pca by search": partial(Components, n_columns=40, limits=SEARCH),
    "set-up of gossip": partial(GossipSetUp, "softmax", l2=0.01),
    "wide set-up of gossip": partial(GossipSetUp, "logistic", l2=0.01, shape=(120, 14), limits=WIDE),
}
