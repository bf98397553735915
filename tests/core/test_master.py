"""Methods with a master: decoding, weights and convergence."""

import itertools
import math

import numpy as np
import pytest

from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import to_dict
from goco_mpi.core import codes, encoding, placement
from goco_mpi.core.local_objective import ModelObjective
from goco_mpi.core.methods import Gradient, WorkerContext
from goco_mpi.core.methods.allreduce import AllreduceLbfgs
from goco_mpi.core.methods.gradient_coding import GradientCoding
from goco_mpi.core.methods.sgc import Sgc
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.errors import InputError
from goco_mpi.linear import objectives
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.simulate.simulated_rounds import Simulation, simulate_experiment

NO_MIXING = Mixing(np.empty(0), 0)
INF = math.inf


class Problem:
    """A linear model with one shard of ``n`` rows per worker, and different optima of the shards."""

    def __init__(self, *, n_workers, n, n_params, kind="least_squares", l2=0.0, unlike=1.0):
        rng = np.random.default_rng(0)
        self.n_workers = n_workers
        self.features = rng.standard_normal((n_workers * n, n_params)) * np.geomspace(1.0, 0.1, n_params)
        common = rng.standard_normal(n_params)
        own = np.repeat(common + unlike * rng.standard_normal((n_workers, n_params)), n, axis=0)
        outputs = np.einsum("ij,ij->i", self.features, own) + 0.5 * rng.standard_normal(n_workers * n)
        self.targets, classes = {
            "least_squares": (outputs, None),
            "logistic": (np.where(outputs > 0.0, 1.0, -1.0), 2),
            "softmax": (np.digitize(outputs, [-0.5, 0.5]).astype(float), 3),
        }[kind]
        self.objective = objectives.build(kind, n_params, l2, classes)
        n_rows = len(outputs)
        self.pooled = WeightedRows(self.features, self.targets, np.full(n_rows, 1.0 / n_rows), 1.0)


def coded(problem, method, kind, replication, rates=None, seed=0):
    """Return the local objectives with the encoding weights of a method, and its code."""
    n = problem.n_workers
    placed = placement.build(kind, n, n, replication, seed)
    code = codes.build(kind, placed, seed) if method.exact else None
    a = encoding.coverage(placed, np.ones(n) if rates is None else rates) if code is None else code.encoding
    local_objectives = []
    for i in range(n):
        held = placed.shards_of(i)
        local_objectives.append(share_of(problem, held).reweighted(a[i, held]))
    return local_objectives, code


def share_of(problem, held):
    """Return the local objective of some shards, each with weight 1."""
    n = len(problem.features) // problem.n_workers
    index = np.array([row for k in held for row in range(k * n, (k + 1) * n)], dtype=np.intp)
    rows = WeightedRows(problem.features[index], problem.targets[index], np.full(len(index), 1.0 / n), float(len(held)))
    return ModelObjective(problem.objective, rows, rows, [n] * len(held), np.ones(len(held)), rows)


class Star:
    """The states of a master and its workers, computed round by round."""

    def __init__(self, method, local_objectives, code):
        self.method, self.local_objectives = method, local_objectives
        n = len(local_objectives)
        self.states = [
            method.start(
                np.zeros(local_objectives[0].n_params),
                WorkerContext(
                    i,
                    n,
                    tuple(range(1, n)) if i == 0 else (0,),
                    local,
                    np.ones((n, 0), bool),
                    0,
                    code=code,
                ),
            )
            for i, local in enumerate(local_objectives)
        ]
        self.round_ = 0
        self.messages = [None] * n

    def round(self, finished=lambda i: True, step_size=1.0, silent=()):
        """Compute a round. The master keeps the last message of ``silent`` workers."""
        for i, (state, local) in enumerate(zip(self.states, self.local_objectives, strict=True)):
            gradient = Gradient(local.gradient(state.params), state.params.copy()) if finished(i) else None
            out = np.full(self.method.message_size(local.n_params), np.nan)
            self.method.send(state, gradient, step_size, self.round_, out)
            if i not in silent:
                self.messages[i] = (self.round_, out)
        inbox = [
            Received(None, 0) if message is None else Received(message[1], self.round_ - message[0])
            for message in self.messages[1:]
        ]
        self.method.receive(self.states[0], self.messages[0][1], inbox, NO_MIXING, step_size)
        self.round_ += 1
        x = np.empty_like(self.messages[0][1])
        self.method.send(self.states[0], None, step_size, self.round_, x)
        for state in self.states[1:]:
            self.method.receive(state, x, [Received(x, 0)], NO_MIXING, step_size)

    @property
    def x(self):
        return np.stack([state.params for state in self.states])


def smoothness(problem):
    """Return an upper bound for the largest eigenvalue of the Hessian."""
    rows, objective = problem.pooled, problem.objective
    steepest = {"least_squares": 1.0, "logistic": 0.25, "softmax": 0.5}[objective.name]
    gram = rows.features.T @ (rows.weights[:, None] * rows.features)
    return steepest * np.linalg.eigvalsh(gram)[-1] + objective.strengths[0] * rows.l2_weight


@pytest.mark.parametrize("kind", codes.KINDS)
def test_decoded_gradient_is_exact_for_any_tolerated_stragglers(kind):
    problem = Problem(n_workers=6, n=30, n_params=5, kind="logistic", l2=0.1)
    local_objectives, code = coded(problem, GradientCoding(), kind, 3)
    star = Star(GradientCoding(), local_objectives, code)
    step, alone = 1.0 / smoothness(problem), AllreduceLbfgs().start(np.zeros(5), star.states[0].context)
    for late in itertools.combinations(range(6), 2):
        star.round(finished=lambda i, late=late: i not in late, step_size=step)
        AllreduceLbfgs().advance(alone, problem.objective.gradient(alone.params, problem.pooled), step)
        np.testing.assert_allclose(star.x, np.tile(alone.params, (6, 1)), rtol=0, atol=1e-13)


@pytest.mark.parametrize("kind", codes.KINDS)
def test_one_straggler_too_many_is_counted_and_not_decoded(kind):
    problem = Problem(
        n_workers=6, n=30, n_params=30
    )  # more than rounds, so that L-BFGS has not converged before the end
    local_objectives, code = coded(problem, GradientCoding(), kind, 3)
    star, expected = Star(GradientCoding(), local_objectives, code), 0
    for late in itertools.combinations(range(6), 3):
        before = star.x
        star.round(finished=lambda i, late=late: i not in late, step_size=0.01)
        enough = code.decodable(~np.isin(np.arange(6), late))
        expected += not enough
        assert (star.x != before).any() == enough
        assert GradientCoding().counts(star.states[0]) == {"undecoded": expected}
    assert expected > 0
    assert [GradientCoding().counts(state) for state in star.states[1:]] == [{"undecoded": 0}] * 5


def test_gradients_of_an_older_round_are_ignored():
    problem = Problem(n_workers=4, n=30, n_params=5)
    local_objectives, code = coded(problem, GradientCoding(), "cyclic", 1)
    star = Star(GradientCoding(), local_objectives, code)
    star.round(step_size=0.1)
    x = star.x.copy()
    assert np.abs(x).max() > 1e-3
    star.round(step_size=0.1, silent=(2,))  # without replication every worker is needed
    np.testing.assert_array_equal(star.x, x)
    star.round(step_size=0.1)
    assert (star.x != x).any()


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("weights", ["mean_rate", "coverage"])
def test_stochastic_coded_gradient_is_unbiased(weights):
    # Some workers are persistent stragglers. Only coverage weights correct for unequal completion rates.
    n, p, n_draws = 8, 0.3, 4000
    problem = Problem(n_workers=n, n=20, n_params=4, unlike=2.0)
    rates = np.full(n, 1.0 - p)
    if weights == "coverage":
        rates[:2] = 0.25
    placed = placement.build("pairwise_balanced", n, n, 3, 2)
    a = encoding.build(weights, placed, rates)
    x = np.random.default_rng(0).standard_normal(4)
    coded_gradients = []
    for i in range(n):
        held = placed.shards_of(i)
        coded_gradients.append(share_of(problem, held).reweighted(a[i, held]).gradient(x))
    exact = problem.objective.gradient(x, problem.pooled)
    for seed in range(3):
        random = StragglerModel(Injection(kind="bernoulli", probability=p), n, seed=seed)
        periodic = StragglerModel(Injection(kind="persistent", probability=p, ranks=(0, 1), factor=4.0), n, seed=seed)
        model = periodic if weights == "coverage" else random
        np.testing.assert_allclose(model.completion_rates(), rates)
        drawn = []
        for t in range(n_draws):
            finished = [i for i in range(n) if model.finishes(i, t)]
            drawn.append(sum((coded_gradients[i] for i in finished), start=np.zeros(4)) / n)
        error = np.mean(drawn, axis=0) - exact
        # The limit is six standard errors. Wrong weights would cause a bias of a hundred.
        assert (np.abs(error) <= 6.0 * np.std(drawn, axis=0) / math.sqrt(n_draws)).all()
        assert np.std(drawn, axis=0).max() > 1e-2


def test_the_master_steps_along_the_mean_of_received_gradients():
    problem = Problem(n_workers=4, n=30, n_params=5)
    local_objectives, _ = coded(problem, Sgc(), "pairwise_balanced", 2)
    star = Star(Sgc(), local_objectives, None)
    star.round(finished=lambda i: i in (1, 2), step_size=0.5)
    expected = -0.5 * (local_objectives[1].gradient(np.zeros(5)) + local_objectives[2].gradient(np.zeros(5))) / 4
    np.testing.assert_allclose(star.x, np.tile(expected, (4, 1)), rtol=0, atol=1e-15)
    before = star.x.copy()
    star.round(finished=lambda i: False, step_size=0.5)
    np.testing.assert_array_equal(star.x, before)


# Configuration ---------------------------------------------------------------------------------------------------


def configured(kind="gradient_coding", **tables):
    placed = {"kind": "cyclic"} if kind == "gradient_coding" else {}
    method = {"kind": kind, **tables.pop("method", {})}
    return parse_config({"placement": placed, **tables, "method": method})


def test_options_without_effect_are_fixed_in_the_config():
    config = configured()
    assert config.topology.kind == "star"
    assert (config.method.gradient_deadline_s, config.method.message_deadline_s) == (INF, INF)
    assert parse_config(to_dict(config)) == config
    layout = lay_out(config, 4)
    assert layout.topology.neighbors(0) == (1, 2, 3) and layout.topology.neighbors(3) == (0,)
    np.testing.assert_array_equal(layout.encoding_weights, layout.code.encoding)
    assert lay_out(configured("sgc"), 4).code is None
    assert configured("sgc").method.gradient_deadline_s is None


@pytest.mark.parametrize(
    ("kind", "tables", "message"),
    [
        (
            "gradient_coding",
            {"placement": {}},
            "needs placement.kind = 'cyclic' or .* Got 'pairwise_balanced'. .* 'sgc'",
        ),
        ("gradient_coding", {"method": {"late_gradients": "reuse"}}, "late_gradients is no option of this method"),
        ("sgc", {"method": {"late_gradients": "partial"}}, "must be one of drop, wait. Got 'partial'"),
        ("sgc", {"method": {"solver": "descent"}}, "solver is no option of this method. These have it: allreduce"),
        ("gradient_coding", {"method": {"learning_rate": 0.1}}, "learning_rate is no option of this method"),
        (
            "gradient_coding",
            {"stop": {"gradient_norm": 0.1}},
            "gradient_norm does not go with method.kind = 'gradient_coding'.* Use stop.target_loss.$",
        ),
    ],
)
def test_invalid_options_of_master_methods_are_rejected(kind, tables, message):
    with pytest.raises(InputError, match=message):
        configured(kind, **tables)


def test_other_holders_replace_a_worker_that_never_finishes():
    slow = {"kind": "slow", "ranks": [1], "factor": 10.0}
    layout = lay_out(configured("sgc", placement={"replication": 2}, inject=slow), 4)
    assert layout.stragglers.completion_rates().tolist() == [1.0, 0.0, 1.0, 1.0]
    script = layout.stragglers.scripted()
    assert not any(script.finishes(1, t) for t in range(100)) and script.finishes(0, 3)
    # The other holders of its shards have the full weight.
    others = np.delete(layout.encoding_weights, 1, axis=0)
    np.testing.assert_allclose(others.sum(axis=0), 1.0)
    with pytest.raises(InputError, match="would never be used"):
        lay_out(configured("sgc", placement={"kind": "uncoded"}, inject=slow), 4)


@pytest.mark.parametrize(("ranks", "rate"), [([1], 0.0), ([0, 1, 2], 0.1)])
def test_exact_codes_wait_for_slow_workers_they_need(ranks, rate):
    slow = {"kind": "slow", "ranks": ranks, "factor": 10.0}
    layout = lay_out(configured(placement={"kind": "cyclic", "replication": 2}, inject=slow), 4)
    assert layout.code.decodable(mask_of(4, ranks)) is (rate == 0.0)
    assert layout.stragglers.completion_rates()[ranks].tolist() == [rate] * len(ranks)


def mask_of(n, missing):
    return ~np.isin(np.arange(n), missing)


def test_slow_workers_within_the_deadline_keep_their_weights():
    slow = {"kind": "slow", "ranks": [1], "factor": 1.6, "work_s": 0.01}
    for deadline, rate in ((None, 1.0), (0.02, 1.0), (0.01, 0.0)):
        layout = lay_out(configured("sgc", inject=slow, method={"gradient_deadline_s": deadline}), 4)
        assert layout.stragglers.completion_rates()[1] == rate
    waits = configured("sgc", inject=slow, method={"gradient_deadline_s": INF})
    assert waits.method.late_gradients == "wait"
    assert lay_out(waits, 4).stragglers.completion_rates is not None


def test_simulations_reach_the_optimum_with_a_slow_worker():
    for kind in ("gradient_coding", "sgc"):
        config = configured(
            kind,
            rounds=60,
            data={"source": "synthetic", "shards": 9, "synthetic": {"n_samples": 900, "n_features": 10}},
            model={"kind": "least_squares"},
            inject={"kind": "slow", "ranks": [3]},
            record={"optimum": True},
        )
        outcome = simulate_experiment(config, 5)
        assert outcome.history[-1]["loss"] - outcome.loss_optimum < 1e-9
        np.testing.assert_array_equal(outcome.stacked_params, np.tile(outcome.stacked_params[0], (5, 1)))


@pytest.mark.parametrize("kind", codes.KINDS)
def test_automatic_step_does_not_depend_on_the_code_weights(kind):
    tables = {
        "data": {"source": "synthetic", "shards": 9, "synthetic": {"n_samples": 600}},
        "model": {"kind": "least_squares"},
    }
    exact = Simulation(configured(placement={"kind": kind, "replication": 3}, **tables), 9)
    assert np.abs(exact.layout.encoding_weights).std() > 0.1
    largest = objectives.curvature(
        lambda v: exact.problem.objective.hessian_product(np.zeros(51), exact.problem.pooled_rows(), v), 51
    )
    assert exact.step_size(0) == pytest.approx(1.0 / largest, rel=1e-5)
