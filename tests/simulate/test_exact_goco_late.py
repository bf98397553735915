"""Exact GOCO on sorted rows with outliers: late gradients cost rounds, and the result is that of scikit-learn."""

import numpy as np
import pytest
from experiment_tables import plain_config
from sklearn.linear_model import LogisticRegression, TweedieRegressor

from goco_mpi.core.exact_goco.held_shares import HeldShares
from goco_mpi.core.exact_goco.model import Point
from goco_mpi.core.mixing import Received
from goco_mpi.linear.objectives import Tweedie
from goco_mpi.simulate.simulated_rounds import Simulation, simulate_experiment

POWERS = {"poisson": 1.0, "tweedie": 1.5, "gamma": 2.0}
L2 = 1e-4


def table(kind, seed, n_rows=600, n_columns=6, typo=1.0):
    """The columns measure nearly the same. Three values are too large by the factor ``typo``."""
    rng = np.random.default_rng(seed)
    x = rng.normal(size=(n_rows, 1)) + 0.2 * rng.normal(size=(n_rows, n_columns))
    signal = 1.5 * x.mean(axis=1) + 2.0 * (x[:, 0] - x[:, 1])
    if kind in POWERS:
        y = np.exp(signal + 6.0) * rng.gamma(2.0, 0.5, n_rows)
        y = {"poisson": np.round(y), "tweedie": y * (rng.random(n_rows) < 0.7), "gamma": y}[kind]
    else:
        score = 2.0 * signal + rng.logistic(size=n_rows)
        y = np.digitize(score, np.quantile(score, [0.91] if kind == "logistic" else [0.6, 0.85, 0.96]))
    x[[0, 1, 2], [0, 1, 2]] *= typo
    return x, y.astype(float)


def experiment(folder, kind, x, y, late=0.0, seed=0):
    np.savez(folder / "rows.npz", features=x, targets=y)
    data = {"source": str(folder / "rows.npz"), "partition": "by_label", "test_fraction": 0.0, "standardize": False}
    tables = {"data": data, "model": {"kind": kind, "l2": L2}, "method": {"kind": "goco_exact"}, "seed": seed}
    return plain_config(tables | ({"inject": {"kind": "bernoulli", "probability": late}} if late else {}))


def rounds_to_optimum(folder, kind, x, y, n_ranks, late=0.0, seed=0):
    outcome = simulate_experiment(experiment(folder, kind, x, y, late, seed), n_ranks)
    newton = {"solver": "newton-cholesky", "tol": 1e-11}
    if kind in POWERS:
        model = TweedieRegressor(power=POWERS[kind], alpha=L2, **newton).fit(x, y)
    else:
        model = LogisticRegression(C=1 / (L2 * len(y)), **newton).fit(x, y)
    assert (outcome.stopped_by, outcome.converged) == ("tolerance", True)
    found = outcome.stacked_params[0].reshape(x.shape[1] + 1, -1)[:-1].T
    np.testing.assert_allclose(found, np.atleast_2d(model.coef_), atol=1e-5 * np.abs(model.coef_).max())
    return outcome.history[-1]["round"]


@pytest.mark.parametrize("kind", POWERS)
def test_mistyped_values_do_not_mislead_a_sampled_hessian(kind, tmp_path):
    x, y = table(kind, 1, n_rows=8000, n_columns=30, typo=30.0)
    assert rounds_to_optimum(tmp_path, kind, x, y, 4, late=0.3, seed=1) <= 27


def test_a_late_start_costs_no_long_way_back(tmp_path):
    assert rounds_to_optimum(tmp_path, "poisson", *table("poisson", 0), 4, late=0.6) <= 52


@pytest.mark.parametrize(("late", "max_rounds"), [(0.0, 19), (0.3, 29)])
def test_an_outlier_in_the_wrong_class_costs_few_rounds(late, max_rounds, tmp_path):
    x, y = table("logistic", 1, n_rows=6000)
    row = x.mean(axis=1).argmin()
    x[row], y[row] = 10.0 * x[row], 1.0
    assert rounds_to_optimum(tmp_path, "logistic", x, y, 5, late, seed=1) <= max_rounds


@pytest.mark.parametrize(("late", "max_rounds"), [(0.0, 19), (0.3, 30)])
def test_outliers_between_two_classes_cost_few_rounds(late, max_rounds, tmp_path):
    x, y = table("softmax", 3, n_rows=3000, typo=100.0)
    assert rounds_to_optimum(tmp_path, "softmax", x, y, 5, late, seed=3) <= max_rounds


class TwoHolders:
    """Both ranks hold share 0, which has the 300 smallest counts."""

    def __init__(self, folder):
        self.x, self.y = table("poisson", 0)
        simulation = Simulation(experiment(folder, "poisson", self.x, self.y), 2)
        self.method, self.size = simulation.method, simulation.method.message_size_in(simulation.contexts[0])
        self.states = [self.method.start(np.zeros(7), context) for context in simulation.contexts]

    def compute(self, rank, round_, intercept):
        """Compute share 0 at a constant prediction, send the model to the other rank, and return the rows' outputs."""
        state, message = self.states[rank], np.empty(self.size)
        state.point = Point(np.append(np.zeros(6), intercept)[:, None], np.zeros(7))
        state.round, state.progress.has_point = round_, True
        turn = self.method.next_turn(state, state.shares.places_of(0))
        list(turn.blocks())
        self.method.send(state, turn, round_ + 1, message)
        self.method.receive(self.states[1 - rank], [Received(message, 0)])
        return np.concatenate(turn.expansion.outputs)


@pytest.mark.parametrize("rank", [0, 1])
def test_missed_rounds_let_no_row_follow_a_wild_point(rank, tmp_path):
    holders = TwoHolders(tmp_path)
    assert (holders.compute(0, 5, 5.0) <= 5.0).all()
    assert holders.compute(rank, 50, 100.0).max() <= np.log(np.median(holders.y)) + 3.01


def test_a_copy_goes_on_where_the_owner_has_stopped(tmp_path):
    holders = TwoHolders(tmp_path)
    for round_ in range(4):
        holders.compute(0, round_, 11.0)
    assert (holders.compute(1, 4, 12.0) == 12.0).all()


def test_a_share_that_has_rested_is_left_to_its_owner(tmp_path, monkeypatch):
    """Nobody is late, so no rank has a reason to put a copy before its own share."""
    next_of, passed_over = HeldShares.next_of, []

    def watched(shares, wanted, *others):
        share = next_of(shares, wanted, *others)
        passed_over.append(shares.rank in wanted and share != shares.rank)
        return share

    monkeypatch.setattr(HeldShares, "next_of", watched)
    rounds_to_optimum(tmp_path, "tweedie", *table("tweedie", 0), 5)
    assert passed_over
    assert not any(passed_over)


@pytest.mark.parametrize("power", [1.5, 2.0, 3.0])
def test_rows_stop_before_their_derivatives_overflow(power):
    objective, targets = Tweedie(1, 0.0, power), np.array([float(power >= 2.0)])
    wanted = np.array([[1e4 if power >= 2.0 else -1e4]])
    residuals = objective.nearest(wanted, np.zeros((1, 1)), np.inf)[:, 0]
    objective.residuals(residuals, targets, None)
    assert residuals == pytest.approx([float(power == 2.0)])


def test_an_old_model_is_renewed_while_others_keep_changing():
    """The ranks may have different models of a frozen holder, and would then compute another share for ever."""
    tables = {"data": {"source": "diabetes"}, "model": {"kind": "least_squares"}, "method": {"kind": "goco_exact"}}
    simulation = Simulation(plain_config(tables), 2)
    method, context = simulation.method, simulation.contexts[0]
    state, message = method.start(simulation.start, context), np.empty(method.message_size_in(context))
    for round_ in range(21):
        turn = method.next_turn(state, state.shares.places_of(int(round_ in (1, 3, 5))))
        list(turn.blocks())
        method.send(state, turn, round_, message)
        method.receive(state, [Received(None, 0)])
        assert round_ != 19 or method.next_turn(state) is None
    assert method.next_turn(state).share == 1
