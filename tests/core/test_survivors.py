"""Weights and losses of the survivors, and convergence of exact methods after failures."""

import numpy as np
import pytest
import scripted_failures
from hypothesis import given, settings
from hypothesis import strategies as st
from quadratic import Quadratic
from scripted_failures import run, script, stacked_step

from goco_mpi.core import encoding, mixing_matrix, placement, topology
from goco_mpi.core.methods import Gradient, WorkerContext
from goco_mpi.core.methods.adaptive_weights import AdaptiveWeights
from goco_mpi.core.methods.goco import Goco
from goco_mpi.core.methods.push_pull import PushPull
from goco_mpi.core.methods.push_sum import PushSum
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.survivors import survivors


@st.composite
def layouts(draw):
    n = draw(st.integers(2, 9))
    m = draw(st.integers(1, 12))
    d = draw(st.integers(1, n))
    holders = placement.pairwise_balanced(n, m, d, seed=draw(st.integers(0, 9)))
    rates = np.array(draw(st.lists(st.floats(0.1, 1.0), min_size=n, max_size=n)))
    failed = draw(st.sets(st.integers(0, n - 1), max_size=n - 1))
    return holders, rates, failed


@settings(deadline=None, max_examples=40)
@given(layouts(), st.sampled_from(["own_rate", "coverage"]))
def test_survivors_estimate_the_gradient_without_bias(layout, kind):
    holders, rates, failed = layout
    left = survivors(kind, holders, rates, encoding.build(kind, holders, rates), topology.complete(len(rates)), failed)
    alive = [i for i in range(len(rates)) if i not in failed]
    assert np.flatnonzero(left.alive).tolist() == alive
    assert left.lost_shards == tuple(k for k in range(holders.n_shards) if not set(holders.holders(k)) - failed)
    mean = left.weights.T @ (rates * left.alive) / len(alive)
    expected = np.full(holders.n_shards, 1.0 / holders.n_shards)
    expected[list(left.lost_shards)] = 0.0
    np.testing.assert_allclose(mean, expected, rtol=1e-12)
    assert not left.weights[sorted(failed)].any()


@settings(deadline=None, max_examples=40)
@given(layouts())
def test_every_remaining_shard_has_one_surviving_owner(layout):
    holders, rates, failed = layout
    weights = encoding.build("equal", holders, rates)
    left = survivors("equal", holders, rates, weights, topology.complete(len(rates)), failed)
    owners = np.zeros(holders.n_shards)
    for worker in range(len(rates)):
        held = holders.shards_of(worker)
        owned = left.owned(worker, held)
        assert not (worker in failed and owned.any())
        owners[held] += owned
    owners[list(left.lost_shards)] += 1.0
    np.testing.assert_array_equal(owners, 1.0)


@settings(deadline=None, max_examples=40)
@given(layouts())
def test_step_scale_keeps_steps_stable_after_failures(layout):
    holders, rates, failed = layout
    before = encoding.build("coverage", holders, rates)
    left = survivors("coverage", holders, rates, before, topology.complete(len(rates)), failed)
    before = before * (len(rates) / holders.n_shards)
    assert 0.0 < left.step_scale <= 1.0
    assert (left.step_scale * left.weights <= before * (1.0 + 1e-12)).all()
    if left.step_scale < 1.0:  # the scale is as large as possible
        assert np.isclose(left.step_scale * left.weights, before, rtol=1e-12)[left.weights > 0.0].any()


def test_a_disconnected_graph_of_survivors_is_detected():
    holders = placement.pairwise_balanced(6, 6, 3, seed=0)
    rates = np.ones(6)
    weights = encoding.build("equal", holders, rates)

    def connected(failed):
        return survivors("equal", holders, rates, weights, topology.ring(6), failed).connected

    assert [connected([]), connected([0]), connected([0, 1]), connected([0, 2])] == [True, True, True, False]


def test_losses_of_survivors_add_up_to_the_objective():
    problem = Quadratic(seed=1, n_workers=8)
    x = np.random.default_rng(0).standard_normal(problem.n_params)
    whole = sum(local.loss(x) for local in problem.local_objectives)
    left = problem.layout.without([0, 3])
    assert left.lost_shards == ()
    local_objectives = [
        local.owning(left.owned(i, problem.layout.placement.shards_of(i)), problem.layout.placement.n_shards)
        for i, local in enumerate(problem.local_objectives)
    ]
    assert local_objectives[0].loss(x) == local_objectives[3].loss(x) == 0.0
    assert sum(local.loss(x) for local in local_objectives) == pytest.approx(whole, rel=1e-12)


class Network:
    """Asynchronous workers of a method that restarts after failures, with late and lost messages and late news."""

    def __init__(self, method, graph, rng):
        self.method, self.rng, self.n = method, rng, graph.n_workers
        held = np.ones((self.n, 0), dtype=bool)
        self.places = [WorkerContext(i, self.n, graph.neighbors(i), None, held, 0) for i in range(self.n)]
        self.mixings = [Mixing(mixing_matrix.weights_of("metropolis", graph, i), 10**9) for i in range(self.n)]
        self.states = [method.start(rng.standard_normal(3), place) for place in self.places]
        self.lost = [frozenset() for _ in range(self.n)]
        self.sent = [[] for _ in range(self.n)]
        self.have = [dict.fromkeys(place.neighbors, -1) for place in self.places]
        self.memory = np.zeros((self.n, 3))

    def step(self, i):
        """Send a message, and receive one from each neighbour that is not older than the one before."""
        state, gradient = self.states[i], None
        if self.rng.random() < 0.5:
            self.memory[i] = self.rng.standard_normal(3)
            gradient = Gradient(self.memory[i].copy(), state.params.copy())
        own = np.empty(self.method.message_size(3))
        self.method.send(state, gradient, 0.1, 0, own)
        self.sent[i].append((len(self.lost[i]), own))
        inbox = []
        for j in self.places[i].neighbors:
            newest = len(self.sent[j]) - 1
            self.have[i][j] = int(self.rng.integers(self.have[i][j], newest + 1)) if newest >= 0 else -1
            count, message = self.sent[j][self.have[i][j]] if self.have[i][j] >= 0 else (-1, None)
            usable = j not in self.lost[i] and count == len(self.lost[i])
            inbox.append(Received(message if usable else None, 0))
        self.method.receive(state, own, inbox, self.mixings[i], 0.1)

    def inform(self, i, failed):
        """Inform a worker that others have failed."""
        self.lost[i] |= failed
        alive = np.array([k not in self.lost[i] for k in range(self.n)])
        self.method.lose(self.states[i], self.places[i], alive)

    def under_way(self, alive, of):
        """Return the sums that survivors have sent to each other since their restart and not received yet."""
        total = 0.0
        for i in alive:
            for j, rho in zip(self.places[i].neighbors, self.states[i].rho, strict=True):
                if j in alive:
                    total = total + of(self.states[j].sigma) - of(rho)
        return total


@pytest.mark.parametrize("name", ["exponential", "complete"])
@pytest.mark.parametrize("method", [PushPull(), PushSum()], ids=lambda method: type(method).__name__)
@settings(deadline=None, max_examples=12)
@given(seed=st.integers(0, 10**6), n_deaths=st.integers(1, 4))
def test_tracked_sums_are_complete_after_failures_in_any_order(method, name, seed, n_deaths):
    rng = np.random.default_rng(seed)
    graph = topology.build(name, 8)
    network = Network(method, graph, rng)
    alive, failed, uninformed = list(range(8)), [], {}
    for _ in range(n_deaths):
        for _ in range(int(rng.integers(0, 40))):
            i = int(rng.choice(alive))
            if uninformed.get(i) and rng.random() < 0.3:
                # A worker may be informed of several failures one by one, in any order.
                news = frozenset([int(rng.choice(sorted(uninformed[i])))])
                uninformed[i] -= news
                network.inform(i, news)
            network.step(i)
        failed.append(alive.pop(int(rng.integers(len(alive)))))
        uninformed = {i: uninformed.get(i, frozenset()) | {failed[-1]} for i in alive}
    for i in rng.permutation(alive):
        if uninformed[i]:
            network.inform(int(i), uninformed[i])
        network.step(int(i))
    for _ in range(60):
        network.step(int(rng.choice(alive)))
        states = [network.states[i] for i in alive]
        if isinstance(method, PushPull):
            held = sum(state.tracker + state.inflow for state in states)
            total = held + network.under_way(alive, lambda sum_: sum_)
            np.testing.assert_allclose(total, network.memory[alive].sum(axis=0), atol=1e-10)
        else:
            weight = sum(state.mass[-1] for state in states) + network.under_way(alive, lambda sum_: sum_[-1])
            assert weight == pytest.approx(len(alive), abs=1e-9)


EXACT = [{"kind": "push_pull"}, {"kind": "exact_diffusion", "late_gradients": "wait"}]


@pytest.mark.slow
@pytest.mark.parametrize("latest", [0, 7], ids=["informed at once", "informed later"])
@pytest.mark.parametrize("method", EXACT, ids=lambda method: method["kind"])
def test_exact_methods_reach_the_optimum_after_three_failures(method, latest):
    problem = Quadratic(seed=2, method=method, placement={"replication": 4}, topology={"kind": "exponential"})
    failures = script(16, {3: 20, 0: 45, 11: 47}, latest)
    x = run(stacked_step(problem.layout, problem.n_params, failures), problem.local_objectives, 0.1, 700)
    alive = [i for i in range(16) if i not in failures.fails_in]
    assert problem.gap(x[alive]).max() < 1e-16


@pytest.mark.medium
def test_push_pull_without_a_restart_misses_the_optimum(monkeypatch):
    problem = Quadratic(seed=2, method={"kind": "push_pull"}, placement={"replication": 4})
    failures = script(16, {3: 20})
    step = stacked_step(problem.layout, problem.n_params, failures)
    monkeypatch.setattr(scripted_failures, "restart", lambda method, who: None)
    x = run(step, problem.local_objectives, 0.1, 700)
    assert problem.gap(x[[i for i in range(16) if i != 3]]).min() > 1e-6


@pytest.mark.medium
def test_lost_shards_change_the_optimum_to_that_of_the_others():
    problem = Quadratic(seed=2, n_workers=8, method={"kind": "push_pull"}, placement={"replication": 1})
    failures = script(8, {5: 30})
    x = run(stacked_step(problem.layout, problem.n_params, failures), problem.local_objectives, 0.1, 1200)
    zero, alive = np.zeros(problem.n_params), [0, 1, 2, 3, 4, 6, 7]
    assert problem.layout.without([5]).lost_shards == tuple(problem.layout.placement.shards_of(5))
    hessian = sum(problem.coded_hessians[alive])
    best = np.linalg.solve(hessian, sum(problem.coded_targets[alive]))
    np.testing.assert_allclose(x[alive], np.tile(best, (7, 1)), atol=1e-8)
    assert np.abs(best - problem.best).max() > 1e-3
    assert zero.shape == best.shape


def test_adaptive_weights_replace_failed_workers_at_once():
    problem = Quadratic(seed=1, n_workers=4)
    layout = problem.layout
    for kind in ("coverage", "mean_rate", "own_rate"):
        method = AdaptiveWeights(Goco(), kind, "live", 4)
        total = np.zeros(layout.placement.n_shards)
        for i in (0, 1, 3):
            place = layout.context(i, problem.local_objectives[i])
            state = method.start(np.zeros(problem.n_params), place)
            method.lose(state, place, np.array([True, True, False, True]))
            total[layout.placement.shards_of(i)] += method.encoding(state).weights
        np.testing.assert_allclose(total, 3 / layout.placement.n_shards, rtol=1e-12)
