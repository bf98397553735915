import itertools

import numpy as np
import pytest
import scipy.sparse as sp

from goco_mpi.core import encoding, mixing_matrix, placement, topology
from goco_mpi.core.local_objective import ModelObjective
from goco_mpi.core.methods import method_class
from goco_mpi.core.methods.goco import GocoOptions
from goco_mpi.core.methods.push_sum import PushSumOptions
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.errors import RunError
from goco_mpi.linear import objectives
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.simulate.matrix import stacked_method
from goco_mpi.simulate.matrix_rounds import simulate


class Network:
    """Regularised least squares on ``n`` workers, with different optima of the shards."""

    def __init__(self, n=6, n_shards=12, replication=2, rates=None, seed=0, weigh=encoding.coverage):
        rng = np.random.default_rng(seed)
        self.n = n
        self.objective = objectives.build("least_squares", 4, 0.1, None)
        features = rng.standard_normal((5 * n_shards, 4))
        targets = rng.standard_normal(5 * n_shards)
        self.pooled = WeightedRows(features, targets, np.full(len(targets), 1.0 / len(targets)), 1.0)
        self.placed = placement.pairwise_balanced(n, n_shards, replication, seed)
        weights = weigh(self.placed, np.ones(n) if rates is None else rates)
        self.local_objectives = []
        for worker in range(n):
            held = self.placed.shards_of(worker)
            index = np.concatenate([np.arange(5 * k, 5 * k + 5) for k in held])
            scale = weights[worker, held] * n / len(targets)
            rows = WeightedRows(features[index], targets[index], np.repeat(scale, 5), scale.sum() * 5)
            self.local_objectives.append(ModelObjective(self.objective, rows, rows, [5] * len(held), 5 * scale, rows))

    def descend(self, step, n_rounds):
        """Return the result of gradient descent on F from zero."""
        x = np.zeros(4)
        for t in range(n_rounds):
            x = x - step(t) * self.objective.gradient(x, self.pooled)
        return x


def goco(**options):
    return GocoOptions(kind="goco", **options)


NO_STRAGGLERS = StragglerModel(Injection(), 6)
EDGES = [(0, 1), (1, 2), (2, 3), (3, 4), (4, 5), (5, 0), (0, 3)]
"""Workers 0 and 3 have more neighbours than the others."""


def decreasing(t):
    return 0.2 / (1 + t / 10)


def test_a_round_on_a_complete_graph_is_gradient_descent():
    net = Network()
    matrix = mixing_matrix.metropolis(topology.complete(6))
    x = simulate(
        stacked_method(net.local_objectives, matrix, NO_STRAGGLERS),
        net.local_objectives,
        lambda t: 0.3,
        NO_STRAGGLERS,
        1,
    )
    np.testing.assert_allclose(x, np.tile(net.descend(lambda t: 0.3, 1), (6, 1)), rtol=0, atol=1e-13)


@pytest.mark.parametrize("graph", [topology.complete(6), topology.ring(6), topology.star(6)])
def test_full_replication_is_gradient_descent_on_any_graph(graph):
    # All coded gradients are then grad F, and equal vectors stay equal under mixing.
    net = Network(replication=6)
    step = stacked_method(net.local_objectives, mixing_matrix.metropolis(graph), NO_STRAGGLERS)
    x = simulate(step, net.local_objectives, decreasing, NO_STRAGGLERS, 25)
    np.testing.assert_allclose(x, np.tile(net.descend(decreasing, 25), (6, 1)), rtol=0, atol=1e-12)


def test_waiting_removes_the_effect_of_stragglers():
    net = Network()
    matrix = mixing_matrix.metropolis(topology.ring(6))
    late = StragglerModel(Injection(kind="bernoulli", probability=0.5), 6)
    waited = simulate(
        stacked_method(net.local_objectives, matrix, late), net.local_objectives, decreasing, late, 10, late="wait"
    )
    prompt = simulate(
        stacked_method(net.local_objectives, matrix, NO_STRAGGLERS), net.local_objectives, decreasing, NO_STRAGGLERS, 10
    )
    dropped = simulate(stacked_method(net.local_objectives, matrix, late), net.local_objectives, decreasing, late, 10)
    np.testing.assert_array_equal(waited, prompt)
    assert not np.allclose(dropped, prompt)


def naive(net, graph, matrix, stragglers, n_rounds, max_age):
    """Compute the rounds by definition, worker by worker and message by message."""
    weights = matrix.toarray()
    x = [np.zeros(4) for _ in range(net.n)]
    newest = {}  # (dest, source) -> (round sent, vector)
    for t in range(n_rounds):
        v = []
        for i in range(net.n):
            g = net.local_objectives[i].gradient(x[i]) if stragglers.finishes(i, t) else 0.0
            v.append(x[i] - decreasing(t) * g)
        for i in range(net.n):
            for j in graph.neighbors(i):
                if stragglers.arrives(j, i, t):
                    newest[i, j] = (t, v[j])
        for i in range(net.n):
            x[i] = v[i].copy()
            for j in graph.neighbors(i):
                if (i, j) in newest and t - newest[i, j][0] <= max_age:
                    x[i] += weights[i, j] * (newest[i, j][1] - v[i])
    return np.array(x)


@pytest.mark.parametrize("link_p", [0.0, 0.5, 0.9])
@pytest.mark.parametrize(("rule", "max_age"), [("skip", 20), ("use_older", 0), ("use_older", 2), ("use_older", 20)])
def test_lossy_links_and_stragglers_agree_with_a_naive_loop(link_p, rule, max_age):
    net = Network(rates=np.full(6, 0.6))
    graph = topology.from_edges(6, EDGES)
    matrix = mixing_matrix.metropolis(graph)
    stragglers = StragglerModel(Injection(kind="bernoulli", probability=0.4, message_loss=link_p), 6, seed=9)
    step = stacked_method(net.local_objectives, matrix, stragglers, goco(late_messages=rule, max_age=max_age))
    x = simulate(step, net.local_objectives, decreasing, stragglers, 30)
    # The order of additions differs.
    np.testing.assert_allclose(
        x, naive(net, graph, matrix, stragglers, 30, 0 if rule == "skip" else max_age), rtol=0, atol=1e-12
    )


def test_older_and_skipped_messages_differ_on_lossy_links():
    net = Network()
    matrix = mixing_matrix.metropolis(topology.ring(6))
    lossy = StragglerModel(Injection(message_loss=0.5), 6)
    skipped, older = (
        simulate(
            stacked_method(net.local_objectives, matrix, lossy, goco(late_messages=rule, max_age=20)),
            net.local_objectives,
            decreasing,
            lossy,
            30,
        )
        for rule in ("skip", "use_older")
    )
    assert np.abs(skipped - older).max() > 1e-3


@pytest.mark.parametrize("name", ["push_pull", "exact_diffusion"])
def test_exact_methods_always_reuse_the_last_gradient(name):
    net, matrix = Network(), mixing_matrix.metropolis(topology.from_edges(6, EDGES))
    stragglers = StragglerModel(Injection(kind="bernoulli", probability=0.5), 6, seed=3)
    dropped, reused = (
        simulate(
            stacked_method(net.local_objectives, matrix, stragglers, method_class(name).options(kind=name)),
            net.local_objectives,
            decreasing,
            stragglers,
            20,
            late=late,
        )
        for late in ("drop", "reuse")
    )
    np.testing.assert_allclose(dropped, reused, rtol=0, atol=1e-13)


@pytest.mark.parametrize("options", [goco(late_messages="pairwise"), PushSumOptions(kind="push_sum")])
def test_symmetric_and_push_sum_gossip_keep_the_average(options):
    # Everyone's vector is its own after one step; from then on there are no more, and messages are lost all the time.
    net, matrix = Network(), mixing_matrix.metropolis(topology.from_edges(6, EDGES))
    lossy = StragglerModel(Injection(message_loss=0.5), 6, paired_links=options.late_messages == "pairwise")
    ends = [
        simulate(
            stacked_method(net.local_objectives, chosen, lossy, options),
            net.local_objectives,
            lambda t: float(t == 0),
            lossy,
            400,
        )
        for chosen in (matrix, sp.eye_array(6).tocsr())
    ]
    mean = ends[1].mean(axis=0)  # without mixing
    assert np.abs(ends[1] - mean).max() > 0.1
    np.testing.assert_allclose(ends[0], np.tile(mean, (6, 1)), rtol=0, atol=1e-10)


def test_error_shrinks_at_the_rate_of_gradient_descent():
    # On a complete graph a round is a step of gradient descent, which reduces |x - x*| by the factor
    # max(1 - eta mu, eta L - 1). That is 1 - eta mu for eta up to 2 / (L + mu).
    net = Network()
    gram = net.pooled.features.T @ (net.pooled.weights[:, None] * net.pooled.features) + 0.1 * np.eye(4)
    low, *_, high = np.linalg.eigvalsh(gram)
    eta = 1.0 / high
    best = np.linalg.solve(gram, net.pooled.features.T @ (net.pooled.weights * net.pooled.targets))
    errors = []

    def observe(round_, x):
        errors.append(np.linalg.norm(x - best, axis=1).max())
        return True

    matrix = mixing_matrix.metropolis(topology.complete(6))
    simulate(
        stacked_method(net.local_objectives, matrix, NO_STRAGGLERS),
        net.local_objectives,
        lambda t: eta,
        NO_STRAGGLERS,
        30,
        observe=observe,
    )
    assert len(errors) == 31
    for before, after in itertools.pairwise(errors):
        assert after <= (1 - eta * low) * before + 1e-13
    assert errors[-1] < 0.1 * errors[0]


def test_observer_sees_every_round_and_can_stop_the_run():
    net = Network()
    matrix = mixing_matrix.metropolis(topology.ring(6))
    seen = []

    def observe(round_, x):
        seen.append((round_, x.copy()))
        return round_ < 3

    step = stacked_method(net.local_objectives, matrix, NO_STRAGGLERS)
    ended = simulate(step, net.local_objectives, decreasing, NO_STRAGGLERS, 10, observe=observe)
    assert [round_ for round_, _ in seen] == [0, 1, 2, 3]
    assert not seen[0][1].any()
    np.testing.assert_array_equal(ended, seen[-1][1])
    after_three = simulate(
        stacked_method(net.local_objectives, matrix, NO_STRAGGLERS), net.local_objectives, decreasing, NO_STRAGGLERS, 3
    )
    np.testing.assert_array_equal(ended, after_three)
    seen.clear()
    simulate(
        stacked_method(net.local_objectives, matrix, NO_STRAGGLERS),
        net.local_objectives,
        decreasing,
        NO_STRAGGLERS,
        2,
        observe=lambda round_, x: seen.append(round_) is None,
    )
    assert seen == [0, 1, 2]


def test_a_diverging_simulation_names_the_setting_to_change():
    net = Network()
    step = stacked_method(net.local_objectives, mixing_matrix.metropolis(topology.ring(6)), NO_STRAGGLERS)
    with pytest.raises(RunError, match=r"diverged in round \d+.* 1000 is too large. Set method.learning_rate"):
        simulate(step, net.local_objectives, lambda t: 1000.0, NO_STRAGGLERS, 1000)


UNEVEN = placement.pairwise_balanced(5, 8, 2, seed=0).load
"""Loads for two replicas of eight shards on five workers: three or four shards, with different completion rates."""


def mean_first_step(net, stragglers_of, round_, seeds):
    """Return for each seed the mean gradient that all workers use in one round at zero."""
    steps = []
    for seed in seeds:
        late = stragglers_of(seed)
        step = stacked_method(net.local_objectives, sp.eye_array(net.n).tocsr(), late)
        x = simulate(step, net.local_objectives, lambda t: float(t == round_), late, round_ + 1, late="partial")
        steps.append(x.mean(axis=0))
    return -np.array(steps)


@pytest.mark.medium
@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        {"kind": "bernoulli", "probability": 0.5},
        {"kind": "bernoulli", "probability": 0.8},
        {"kind": "persistent", "ranks": (1,), "factor": 3.0, "probability": 0.5},
        {"kind": "delays", "probability": 0.4, "delay_s": 1.0},
    ],
    ids=str,
)
def test_partial_gradients_are_unbiased(options):
    def stragglers_of(seed):
        return StragglerModel(Injection(**options), 5, seed).scripted()

    net = Network(5, 8, rates=stragglers_of(0).completion_rates(UNEVEN))
    assert net.placed.load.tolist() == UNEVEN.tolist() != [UNEVEN[0]] * 5
    # A persistent straggler finishes in every third round, so the mean is over a whole period.
    phases = range(3) if options["kind"] == "persistent" else range(1)
    found = np.mean([mean_first_step(net, stragglers_of, t, range(600)) for t in phases], axis=0)
    error = found.std(axis=0, ddof=1) / np.sqrt(len(found))
    expected = net.objective.gradient(np.zeros(4), net.pooled)
    assert np.abs(expected).max() > 15 * error.max()  # a bias of a third would be detected
    assert (np.abs(found.mean(axis=0) - expected) < 5 * error).all()


@pytest.mark.medium
def test_partial_gradients_with_weights_of_whole_ones_are_biased():
    # The weights must include finished parts, which come in addition to whole gradients.
    def stragglers_of(seed):
        return StragglerModel(Injection(kind="bernoulli", probability=0.5), 5, seed)

    net = Network(5, 8, rates=stragglers_of(0).completion_rates())
    found = mean_first_step(net, stragglers_of, 0, range(600)).mean(axis=0)
    expected = net.objective.gradient(np.zeros(4), net.pooled)
    # One of 3 or 4 shards is used in 0.5 + 0.5 (2/6 or 3/8) of the rounds, but weighted as if in 0.5.
    assert 1.25 < found @ expected / (expected @ expected) < 1.45


def test_a_partial_gradient_uses_the_first_drawn_shards():
    net = Network()
    n_partial = 0
    for seed in range(10):
        late = StragglerModel(Injection(kind="bernoulli", probability=0.8), 6, seed)
        step = stacked_method(net.local_objectives, sp.eye_array(6).tocsr(), late)
        x = simulate(step, net.local_objectives, lambda t: 1.0, late, 1, late="partial")
        for i, local in enumerate(net.local_objectives):
            n_finished = late.shards_finished(i, 0, local.n_shards)
            n_partial += 0 < n_finished < local.n_shards
            chosen = late.shard_order(i, 0, local.n_shards)[:n_finished]
            g = sum((local.gradient(np.zeros(4), k) for k in chosen), start=np.zeros(4))
            np.testing.assert_allclose(x[i], -g, rtol=1e-12, atol=1e-15)
    assert n_partial > 10


@pytest.mark.parametrize("late", ["partial", "reuse", "wait"])
def test_all_late_policies_agree_without_stragglers(late):
    net = Network()
    matrix = mixing_matrix.metropolis(topology.ring(6))
    discard, other = (
        simulate(
            stacked_method(net.local_objectives, matrix, NO_STRAGGLERS),
            net.local_objectives,
            decreasing,
            NO_STRAGGLERS,
            15,
            late=policy,
        )
        for policy in ("drop", late)
    )
    np.testing.assert_array_equal(other, discard)


@pytest.mark.parametrize(
    "stragglers",
    [
        StragglerModel(Injection(kind="bernoulli", probability=0.6), 6, seed=5),
        StragglerModel(
            Injection(kind="persistent", ranks=(0, 3), factor=4.0, probability=0.3, message_loss=0.4), 6, seed=5
        ),
    ],
    ids=["bernoulli", "persistent and lossy"],
)
def test_memory_repeats_each_workers_last_gradient(stragglers):
    net, graph = Network(), topology.ring(6)
    matrix = mixing_matrix.metropolis(graph)
    weights = matrix.toarray()
    x, last, newest, n_repeated = np.zeros((6, 4)), [np.zeros(4)] * 6, {}, 0
    for t in range(20):
        for i in range(6):
            if stragglers.finishes(i, t):
                last[i] = net.local_objectives[i].gradient(x[i])
            else:
                n_repeated += bool(last[i].any())
        v = [x[i] - decreasing(t) * last[i] for i in range(6)]
        for i in range(6):
            for j in graph.neighbors(i):
                if stragglers.arrives(j, i, t):
                    newest[i, j] = (t, v[j])
        fresh = {pair: v for pair, (sent, v) in newest.items() if t - sent <= 3}
        x = np.array(
            [
                v[i] + sum(weights[i, j] * (fresh[i, j] - v[i]) for j in graph.neighbors(i) if (i, j) in fresh)
                for i in range(6)
            ]
        )
    assert n_repeated > 20
    step = stacked_method(net.local_objectives, matrix, stragglers, goco(max_age=3))
    found = simulate(step, net.local_objectives, decreasing, stragglers, 20, late="reuse")
    np.testing.assert_allclose(found, x, rtol=0, atol=1e-12)


def test_memory_is_unbiased_without_known_completion_rates():
    # Plain weights ignore the completion rates q_k. Discarding late gradients then minimises sum_k q_k f_k and not F.
    # With memory every shard is used in every round, and a decreasing step leads to the optimum of F.
    stragglers = StragglerModel(Injection(kind="persistent", ranks=(0, 1), factor=8.0, probability=0.5), 6, seed=2)
    net = Network(6, 6, replication=1, weigh=encoding.equal)

    def solution(weight_of_shard):
        weights = np.repeat(weight_of_shard, 5) / 5
        features, targets = net.pooled.features, net.pooled.targets
        gram = features.T @ (weights[:, None] * features) + 0.1 * weights.sum() * np.eye(4)
        return np.linalg.solve(gram, features.T @ (weights * targets))

    rates = stragglers.completion_rates()
    assert rates.tolist() == [0.125, 0.125, 0.5, 0.5, 0.5, 0.5]
    best, biased = solution(np.ones(6) / 6), solution(rates @ net.placed.held)
    bias = np.linalg.norm(best - biased)
    assert bias > 0.1 * np.linalg.norm(best)
    matrix = mixing_matrix.metropolis(topology.complete(6))
    ends = {
        late: simulate(
            stacked_method(net.local_objectives, matrix, stragglers),
            net.local_objectives,
            lambda t: 0.2 / (1 + t / 50),
            stragglers,
            2000,
            late=late,
        ).mean(axis=0)
        for late in ("drop", "reuse")
    }
    assert np.linalg.norm(ends["drop"] - biased) < 0.2 * bias
    assert np.linalg.norm(ends["reuse"] - best) < 0.01 * bias
    assert np.linalg.norm(ends["drop"] - best) > 0.5 * bias
