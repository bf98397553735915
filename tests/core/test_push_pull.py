"""Push-pull: the trackers and the messages on their way always sum to the last gradients."""

import itertools

import numpy as np
import pytest
from experiment_tables import plain_config

from goco_mpi.config.layout import lay_out
from goco_mpi.core import mixing_matrix, topology
from goco_mpi.core.methods import Gradient, WorkerContext
from goco_mpi.core.methods.push_pull import PushPull
from goco_mpi.core.mixing import Mixing, Received, age_limit
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.data.problem import load_problem
from goco_mpi.simulate.matrix import Links, stacked_method
from goco_mpi.simulate.matrix.matrix_push_pull import StackedPushPull
from goco_mpi.simulate.matrix_rounds import simulate

HELD = np.ones((8, 0), dtype=bool)
GRAPHS = {"ring": topology.ring(8), "star": topology.star(8), "exponential": topology.exponential(8)}


def in_flight(method):
    """Return the part of the trackers that is in messages, or received and not used yet."""
    return (method.sigma[method.links.source] - method.rho).sum(axis=0) + method.inflow.sum(axis=0)


@pytest.mark.variants(1)
@pytest.mark.parametrize("rule", ["skip", "use_older"])
@pytest.mark.parametrize("name", GRAPHS)
def test_trackers_and_messages_sum_to_the_last_gradients(name, rule):
    rng = np.random.default_rng(1)
    x = rng.standard_normal((8, 3))
    late = StragglerModel(Injection(kind="bernoulli", probability=0.5, message_loss=0.4), 8, seed=2)
    step = StackedPushPull(x, Links(mixing_matrix.metropolis(GRAPHS[name]), late, age_limit(rule, 3)))
    last = np.zeros_like(x)
    most_under_way = 0.0
    for t in range(300):
        # The sum must hold for any gradients, so they are random.
        g = rng.standard_normal(x.shape)
        finished = np.array([late.finishes(i, t) for i in range(8)])
        last[finished] = g[finished]
        step.advance(g, finished, 0.1, t)
        np.testing.assert_array_equal(step.m, last)
        np.testing.assert_allclose(step.y.sum(axis=0) + in_flight(step), last.sum(axis=0), rtol=0, atol=1e-12)
        most_under_way = max(most_under_way, float(np.abs(in_flight(step)).max()))
    assert most_under_way > 0.1


def under_way(states, neighbors):
    """Return the part of the trackers that is in messages, or received and not used yet."""
    total = np.zeros(3)
    for state, near in zip(states, neighbors, strict=True):
        total += state.inflow
        for j, rho in zip(near, state.rho, strict=True):
            total += states[j].sigma - rho
    return total


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("rule", ["skip", "use_older"])
@pytest.mark.parametrize("name", GRAPHS)
@pytest.mark.parametrize("seed", [0, 1])
def test_asynchronous_trackers_and_messages_sum_to_the_last_gradients(name, rule, seed):
    # The next worker, its gradient and the age of the received messages are random.
    rng = np.random.default_rng(seed)
    graph, n = GRAPHS[name], 8
    neighbors = [graph.neighbors(i) for i in range(n)]
    mixings = [Mixing(mixing_matrix.weights_of("metropolis", graph, i), age_limit(rule, 3)) for i in range(n)]
    # Trackers do not use the local objective.
    states = [
        PushPull().start(rng.standard_normal(3), WorkerContext(i, n, neighbors[i], None, HELD, 0)) for i in range(n)
    ]
    sent = [[] for _ in range(n)]
    heard = [dict.fromkeys(near, -1) for near in neighbors]
    own = [None] * n  # between sending and receiving
    last = np.zeros((n, 3))
    for _ in range(3000):
        i = int(rng.choice(n, p=np.arange(1, n + 1) / 36))  # some are eight times as fast as others
        state = states[i]
        if own[i] is None:
            gradient = None
            if rng.random() < 0.5:
                last[i] = rng.standard_normal(3)
                gradient = Gradient(last[i].copy(), state.params.copy())
            own[i] = np.empty(PushPull().message_size(3))
            PushPull().send(state, gradient, 0.1, 0, own[i])
            sent[i].append(own[i])
        else:
            inbox = []
            for j in neighbors[i]:
                if sent[j] and rng.random() < 0.6:
                    heard[i][j] = int(rng.integers(max(heard[i][j], 0), len(sent[j])))
                message = None if heard[i][j] < 0 else sent[j][heard[i][j]]
                inbox.append(Received(message, len(sent[i]) - heard[i][j]))
            PushPull().receive(state, own[i], inbox, mixings[i], 0.1)
            own[i] = None
        found = sum(state.tracker for state in states) + under_way(states, neighbors)
        # The tolerance allows for rounding in some hundred additions.
        np.testing.assert_allclose(found, last.sum(axis=0), rtol=0, atol=1e-12)
    assert np.abs(under_way(states, neighbors)).max() > 0.1


def test_shutdown_message_keeps_the_sum_of_the_trackers():
    # It is a normal message without a gradient and with a step size of 0.
    state = PushPull().start(np.ones(3), WorkerContext(0, 2, (1,), None, HELD, 0))
    message = np.empty(6)
    PushPull().send(state, Gradient(np.arange(3.0), np.ones(3)), 0.1, 0, message)
    PushPull().receive(state, message, [Received(None, 0)], Mixing(np.array([0.5]), 0), 0.1)
    params = state.params.copy()
    PushPull().send(state, None, 0.0, 0, message)
    np.testing.assert_array_equal(message[:3], params)
    np.testing.assert_allclose(state.tracker + state.sigma, np.arange(3.0), rtol=0, atol=1e-15)
    np.testing.assert_array_equal(message[3:], state.sigma)


class Heterogeneous:
    """Least squares on 32 workers with different optima of the shards, and half of the gradients late."""

    def __init__(self, link_p=0.0):
        self.raw = {
            "seed": 1,
            "data": {
                "source": "synthetic",
                "partition": "in_order",
                "shards": 32,
                "test_fraction": 0.0,
                "synthetic": {"heterogeneity": 1.0, "n_samples": 1600, "n_features": 10, "noise": 0.1},
            },
            "model": {"kind": "least_squares", "l2": 1e-2},
            "topology": {"kind": "exponential"},
            "inject": {"kind": "bernoulli", "probability": 0.5, "message_loss": link_p},
        }

    def gaps(self, method, step_size, n_rounds):
        """Return the largest suboptimality of a worker in every round, relative to the first."""
        config = plain_config({**self.raw, "method": {"kind": method}})
        layout, problem = lay_out(config, 32), load_problem(config)
        rows = problem.pooled_rows()
        weighted = rows.weights[:, None] * rows.features
        hessian = weighted.T @ rows.features + np.diag([config.model.l2] * (problem.objective.n_params - 1) + [0.0])
        best = np.linalg.solve(hessian, weighted.T @ rows.targets)
        local_objectives = [problem.local_objective(layout, worker) for worker in range(32)]
        found = []

        def observe(round_, x):
            # The quadratic form avoids the rounding errors of a difference of losses.
            found.append(float((0.5 * ((x - best) @ hessian) * (x - best)).sum(axis=1).max()))
            return True

        simulate(
            stacked_method(local_objectives, layout.mixing_matrix, layout.stragglers, config.method),
            local_objectives,
            lambda t: step_size,
            layout.stragglers,
            n_rounds,
            observe=observe,
        )
        return np.array(found) / found[0]


STEP = 0.1


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("link_p", [0.0, 0.3])
def test_push_pull_converges_linearly_where_goco_stalls(link_p):
    problem = Heterogeneous(link_p)
    push_pull, goco = (problem.gaps(method, STEP, 1000) for method in ("push_pull", "goco"))
    # With different shards and late gradients goco stays at a distance from the optimum that depends on the step size.
    assert goco[200:].min() > 1e-3
    assert push_pull[1000] < 1e-10
    # Convergence is linear: every 100 rounds reduce the error by at least a factor of ten, down to rounding errors.
    for before, after in itertools.pairwise(push_pull[::100]):
        assert after < max(0.1 * before, 1e-25)
