"""Several gossip rounds per gradient, with Chebyshev polynomials."""

import math

import numpy as np
import pytest

from goco_mpi.config.reading import parse_config
from goco_mpi.core import mixing_matrix, topology
from goco_mpi.core.methods import Gradient, WorkerContext
from goco_mpi.core.methods.chebyshev import Chebyshev
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.errors import InputError
from goco_mpi.simulate.simulated_rounds import Simulation

GRAPHS = {"ring": topology.ring(8), "star": topology.star(8), "exponential": topology.exponential(8)}
HELD = np.ones((8, 0), dtype=bool)


def gossip(graph, n_rounds, first, radius=None):
    """Return the vectors of all workers after the gossip rounds of one zero gradient."""
    matrix = mixing_matrix.metropolis(graph)
    method = Chebyshev(n_rounds, 1.0 - mixing_matrix.spectral_gap(matrix) if radius is None else radius)
    near = [graph.neighbors(i) for i in range(8)]
    mixings = [Mixing(mixing_matrix.weights_of("metropolis", graph, i), 0) for i in range(8)]
    states = [method.start(x, WorkerContext(i, 8, near[i], None, HELD, 0)) for i, x in enumerate(first)]
    zero = Gradient(np.zeros(first.shape[1]), first[0])
    for k in range(n_rounds):
        assert [method.needs_gradient(state, k) for state in states] == [k == 0] * 8
        sent = np.empty_like(first)
        for state, out in zip(states, sent, strict=True):
            method.send(state, zero if k == 0 else None, 0.1, k, out)
        for i, state in enumerate(states):
            method.receive(state, sent[i], [Received(sent[j], 0) for j in near[i]], mixings[i], 0.1)
    assert [method.needs_gradient(state, n_rounds) for state in states] == [True] * 8
    return np.array([state.params for state in states])


@pytest.mark.parametrize("n_rounds", [1, 2, 3, 5, 12])
@pytest.mark.parametrize("name", GRAPHS)
def test_gossip_rounds_apply_the_chebyshev_polynomial(name, n_rounds):
    matrix = mixing_matrix.metropolis(GRAPHS[name]).toarray()
    values, vectors = np.linalg.eigh(matrix)
    radius = max(np.sort(np.abs(values))[-2], 1e-3)
    x = np.random.default_rng(1).standard_normal((8, 3))
    # T_K is computed with cos and arccos inside [-1, 1], and with cosh and arccosh outside.
    argument = values / radius
    outside = np.abs(argument) > 1.0
    polynomial = np.empty(8)
    polynomial[~outside] = np.cos(n_rounds * np.arccos(argument[~outside]))
    polynomial[outside] = (
        np.cosh(n_rounds * np.arccosh(np.abs(argument[outside]))) * np.sign(argument[outside]) ** n_rounds
    )
    polynomial /= math.cosh(n_rounds * math.acosh(1.0 / radius))
    expected = vectors @ (polynomial[:, None] * (vectors.T @ x))
    np.testing.assert_allclose(gossip(GRAPHS[name], n_rounds, x), expected, rtol=0, atol=1e-12)


@pytest.mark.parametrize("name", GRAPHS)
def test_consensus_error_shrinks_at_the_chebyshev_rate(name):
    gap = mixing_matrix.spectral_gap(mixing_matrix.metropolis(GRAPHS[name]))
    for seed in range(5):
        x = np.random.default_rng(seed).standard_normal((8, 3))
        mean = x.mean(axis=0)
        for n_rounds in (2, 4, 9):
            ended = gossip(GRAPHS[name], n_rounds, x)
            np.testing.assert_allclose(ended.mean(axis=0), mean, rtol=0, atol=1e-13)
            promised = 1.0 / math.cosh(n_rounds * math.acosh(1.0 / (1.0 - gap)))
            assert np.linalg.norm(ended - mean) <= promised * np.linalg.norm(x - mean) * (1.0 + 1e-9)
            assert promised < (1.0 - gap) ** n_rounds  # the bound for as many rounds of plain gossip


def test_complete_graph_reaches_consensus_in_one_round():
    x = np.random.default_rng(2).standard_normal((8, 3))
    for n_rounds in (1, 2, 7):
        ended = gossip(topology.complete(8), n_rounds, x)
        # The polynomial uses lambda = 1e-3, so that the consensus error is T_K(0) / T_K(1000) of the first.
        left = abs(math.cos(n_rounds * math.pi / 2.0)) / math.cosh(n_rounds * math.acosh(1000.0))
        assert np.linalg.norm(ended - x.mean(axis=0)) <= left * np.linalg.norm(x) + 1e-13


def consensus_error(gossip_rounds):
    """Return the distance of the workers from their mean after 40 gradients on different shards."""
    raw = {
        "rounds": 40 * gossip_rounds,
        "data": {"source": "breast_cancer", "partition": "by_label", "shards": 8, "standardize": True},
        "model": {"kind": "logistic", "l2": 1e-2},
        "topology": {"kind": "ring"},
        "placement": {"kind": "uncoded"},
        "method": {"kind": "chebyshev", "gossip_rounds": gossip_rounds, "preconditioned": False},
    }
    simulation = Simulation(parse_config(raw), 8)
    x = simulation.run(lambda round_, stacked: True)
    return float(np.linalg.norm(x - x.mean(axis=0)))


def test_more_gossip_rounds_per_gradient_reduce_the_consensus_error():
    assert consensus_error(4) < 0.2 * consensus_error(1)


@pytest.mark.parametrize(
    ("tables", "why"),
    [
        ({"method": {"late_gradients": "reuse"}}, "method.late_gradients is no option of this method"),
        ({"method": {"message_deadline_s": 0.1}}, "method.message_deadline_s is no option of this method"),
        ({"inject": {"kind": "delays", "message_loss": 0.1}}, "needs all messages"),
        ({"stop": {"gradient_norm": 0.1}}, "estimated from steps along the gradient"),
    ],
)
def test_chebyshev_rejects_late_messages_and_reused_gradients(tables, why):
    raw = {**tables, "method": {"kind": "chebyshev", **tables.get("method", {})}}
    with pytest.raises(InputError, match=why):
        parse_config(raw)
