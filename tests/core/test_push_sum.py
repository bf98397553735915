"""Push-sum gossip: lost, late and reordered messages lose no mass."""

import numpy as np
import pytest

from goco_mpi.core import mixing_matrix, topology
from goco_mpi.core.methods import WorkerContext
from goco_mpi.core.methods.push_sum import PushSum
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.errors import InputError
from goco_mpi.simulate.matrix import Links
from goco_mpi.simulate.matrix.matrix_push_sum import StackedPushSum

GRAPHS = {"ring": topology.ring(8), "star": topology.star(8), "exponential": topology.exponential(8)}
HELD = np.ones((8, 0), dtype=bool)
ALL = np.ones(8, dtype=bool)


def total_mass(method):
    """Return the mass of all workers and messages, shape (n_params + 1,)."""
    return method.mass.sum(axis=0) + (method.sigma[method.links.source] - method.rho).sum(axis=0)


@pytest.mark.slow
@pytest.mark.parametrize("name", GRAPHS)
def test_lost_messages_lose_no_mass(name):
    x = np.random.default_rng(1).standard_normal((8, 3))
    lossy = StragglerModel(Injection(message_loss=0.5), 8, seed=2)
    step = StackedPushSum(x, Links(mixing_matrix.metropolis(GRAPHS[name]), lossy))
    total = np.append(x.sum(axis=0), 8.0)
    most_under_way = 0.0
    for t in range(1500):
        step.advance(np.zeros_like(x), ALL, 0.1, t)
        np.testing.assert_allclose(total_mass(step), total, rtol=0, atol=1e-12 * np.abs(step.sigma).max())
        most_under_way = max(most_under_way, float(np.abs(step.mass.sum(axis=0) - total).max()))
    assert most_under_way > 0.1  # some mass was in lost messages
    # Running sums over a thousand rounds have larger rounding errors.
    np.testing.assert_allclose(step.x, np.tile(x.mean(axis=0), (8, 1)), rtol=0, atol=1e-10)


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("name", GRAPHS)
def test_parameters_stay_accurate_beside_a_silent_worker(name):
    # Worker 0 receives mass but its own messages are lost, as if it were frozen.
    x = np.random.default_rng(5).standard_normal((8, 3))
    silent = StragglerModel(Injection(message_loss=(1.0 - 1e-9, *[0.0] * 7)), 8, seed=6)
    step = StackedPushSum(x, Links(mixing_matrix.metropolis(GRAPHS[name]), silent))
    for t in range(3000):
        step.advance(np.zeros_like(x), ALL, 0.1, t)
        # Parameters stay weighted means of the first ones, up to rounding errors relative to small weights.
        assert (step.x >= x.min(axis=0) - 1e-7).all() and (step.x <= x.max(axis=0) + 1e-7).all()
    assert step.mass[:, -1].min() < 1e-6


def test_mass_changes_only_by_the_gradients():
    rng = np.random.default_rng(3)
    x = rng.standard_normal((8, 3))
    lossy = StragglerModel(Injection(message_loss=0.5), 8, seed=4)
    step = StackedPushSum(x, Links(mixing_matrix.metropolis(GRAPHS["star"]), lossy))
    for t in range(100):
        g, before = rng.standard_normal(x.shape), total_mass(step)
        weights = step.mass[:, -1:].copy()
        step.advance(g, ALL, 0.1, t)
        change = np.append(-0.1 * (weights * g).sum(axis=0), 0.0)
        np.testing.assert_allclose(total_mass(step) - before, change, rtol=0, atol=1e-12)


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("seed", range(2))
def test_asynchronous_late_messages_lose_no_mass(seed):
    # The next worker and the age of the received messages are random.
    rng = np.random.default_rng(seed)
    graph, n = GRAPHS["star"], 8
    x = rng.standard_normal((n, 3))
    neighbors = [graph.neighbors(i) for i in range(n)]
    # Push-sum does not use the local objective in these functions.
    states = [PushSum().start(x[i], WorkerContext(i, n, neighbors[i], None, HELD, 0)) for i in range(n)]
    sent = [[] for _ in range(n)]
    heard = [dict.fromkeys(near, -1) for near in neighbors]
    total = np.append(x.sum(axis=0), n)
    for _ in range(3000):
        i = int(rng.choice(n, p=np.arange(1, n + 1) / 36))  # the last worker is eight times as fast as the first
        message = np.empty(4)
        PushSum().send(states[i], None, 0.1, 0, message)
        sent[i].append(message)
        inbox = []
        for j in neighbors[i]:
            if sent[j] and rng.random() < 0.6:
                heard[i][j] = int(rng.integers(max(heard[i][j], 0), len(sent[j])))
            inbox.append(Received(None if heard[i][j] < 0 else sent[j][heard[i][j]], 0))
        PushSum().receive(states[i], message, inbox, Mixing(np.empty(0), 0), 0.1)
        under_way = sum(
            states[j].sigma - states[i].rho[place] for i in range(n) for place, j in enumerate(neighbors[i])
        )
        found = sum(state.mass for state in states) + under_way
        scale = max(1.0, max(np.abs(state.sigma).max() for state in states))
        np.testing.assert_allclose(found, total, rtol=0, atol=1e-12 * scale)
    for state in states:
        np.testing.assert_allclose(state.params, x.mean(axis=0), rtol=0, atol=1e-3)


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("seed", range(2))
def test_lost_late_and_reordered_messages_keep_the_average(seed):
    # Messages are lost or take up to nine rounds. A message is ignored if a newer one has arrived before it.
    rng = np.random.default_rng(seed)
    graph, n = GRAPHS["exponential"], 8
    x = rng.standard_normal((n, 3))
    neighbors = [graph.neighbors(i) for i in range(n)]
    states = [PushSum().start(x[i], WorkerContext(i, n, neighbors[i], None, HELD, 0)) for i in range(n)]
    newest = [dict.fromkeys(near, (-1, None)) for near in neighbors]
    arriving = {}  # round -> [(dest, source, round sent, message)]
    n_overtaken = n_lost = 0
    for t in range(1500):
        sent = np.empty((n, 4))
        for i, state in enumerate(states):
            PushSum().send(state, None, 0.1, t, sent[i])
            for j in neighbors[i]:
                if rng.random() < 0.3:
                    n_lost += 1
                else:
                    arriving.setdefault(t + int(rng.integers(10)), []).append((j, i, t, sent[i].copy()))
        for i, j, sent_in, message in arriving.pop(t, []):
            if sent_in > newest[i][j][0]:
                newest[i][j] = (sent_in, message)
            else:
                n_overtaken += 1
        for i, state in enumerate(states):
            inbox = [Received(message, t - sent_in) for sent_in, message in (newest[i][j] for j in neighbors[i])]
            PushSum().receive(state, sent[i], inbox, Mixing(np.empty(0), 0), 0.1)
        total = sum(state.mass for state in states) + sum(
            states[j].sigma - states[i].rho[place] for i in range(n) for place, j in enumerate(neighbors[i])
        )
        np.testing.assert_allclose(total[:-1] / total[-1], x.mean(axis=0), rtol=0, atol=1e-12)
    assert min(n_lost, n_overtaken) > 1000
    for state in states:
        np.testing.assert_allclose(state.params, x.mean(axis=0), rtol=0, atol=1e-12)


def test_single_precision_is_rejected():
    place = WorkerContext(0, 8, GRAPHS["ring"].neighbors(0), None, HELD, 0)
    with pytest.raises(InputError, match=r"'push_sum' needs parameters of float64. Got float32: its sums grow .* Use"):
        PushSum().start(np.zeros(3, dtype=np.float32), place)


def test_single_precision_would_not_keep_the_average():
    # This is why float32 is rejected: a running sum over t rounds has a rounding error of about t 2^-24.
    values = np.random.default_rng(7).standard_normal(1500).astype(np.float32)
    lost = float(np.cumsum(values)[-1]) - float(np.cumsum(values.astype(np.float64))[-1])
    assert abs(lost) > 1e-9
