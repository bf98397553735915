"""Gossip with compressed messages: consensus, fixed points and accuracy."""

import numpy as np
import pytest
from experiment_tables import changed
from hessians import hessian

from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.core import mixing_matrix, topology
from goco_mpi.core.compression import Compression
from goco_mpi.core.methods import WorkerContext
from goco_mpi.core.methods.choco import Choco
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.errors import RunError
from goco_mpi.simulate.matrix import Links
from goco_mpi.simulate.matrix.matrix_choco import StackedChoco
from goco_mpi.simulate.simulated_rounds import Simulation, simulate_experiment

COMPRESSIONS = {
    "top_k": Compression("top_k", ratio=0.1),
    "random_k": Compression("random_k", ratio=0.1),
    **{f"{bits} bits": Compression("quantize", bits=bits) for bits in (2, 4, 8, 16)},
}
GRAPHS = {
    "ring": topology.ring(8),
    "star": topology.star(6),
    "complete": topology.complete(8),
    "exponential": topology.exponential(16),
}


def consensus(compression, graph, n, n_rounds, seed=0, link_p=0.0):
    """Mix random vectors; return the first vectors, and those after each round."""
    n_workers = graph.n_workers
    rng = np.random.default_rng(seed)
    vectors = rng.standard_normal((n_workers, n)) * rng.random(n) ** 4
    links = Links(mixing_matrix.metropolis(graph), StragglerModel(Injection(message_loss=link_p), n_workers, seed), 20)
    step = StackedChoco(np.zeros((n_workers, n)), links, compression)
    everybody = np.ones(n_workers, dtype=bool)
    seen = []
    for t in range(n_rounds):
        step.advance(-vectors * (t == 0), everybody, 1.0, t)
        seen.append(step.x)
    return vectors, np.array(seen)


def spread(x):
    return float(np.linalg.norm(x - x.mean(axis=0)))


@pytest.mark.slow
@pytest.mark.parametrize("graph", GRAPHS)
@pytest.mark.parametrize("name", COMPRESSIONS)
def test_compressed_gossip_keeps_the_mean_and_reaches_consensus(name, graph):
    seed = list(COMPRESSIONS).index(name) + len(COMPRESSIONS) * list(GRAPHS).index(graph)
    vectors, seen = consensus(COMPRESSIONS[name], GRAPHS[graph], 50, 700, seed)
    mean = vectors.mean(axis=0)
    np.testing.assert_allclose(seen.mean(axis=1), np.tile(mean, (700, 1)), rtol=0, atol=1e-12)
    # After the first rounds the consensus error decreases steadily.
    distances = [spread(x) for x in seen[[50, 300, 699]]]
    assert distances[0] < 2 * spread(vectors)
    # References in single precision limit the accuracy to 1e-6.
    settled = 1e-6 * spread(vectors)
    assert distances[1] < max(0.6 * distances[0], settled)
    assert distances[2] < max(0.2 * distances[0], settled)


@pytest.mark.variants(1)
@pytest.mark.parametrize("graph", ["complete", "exponential"])
@pytest.mark.parametrize("kind", ["random_k", "2 bits"])
def test_larger_consensus_steps_diverge(kind, graph):
    # This shows why the step is limited. With top_k the limit is larger.
    automatic = COMPRESSIONS[kind].step(50, mixing_matrix.laplacian_norm(mixing_matrix.metropolis(GRAPHS[graph])))
    larger = Compression(COMPRESSIONS[kind].kind, ratio=0.1, bits=2, consensus_step=min(1.0, 8 * automatic))
    vectors, seen = consensus(larger, GRAPHS[graph], 50, 300)
    assert spread(seen[-1]) > 10 * spread(vectors)


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("name", COMPRESSIONS)
def test_lost_messages_delay_consensus_and_move_the_mean_little(name):
    for seed in range(2):
        vectors, seen = consensus(COMPRESSIONS[name], GRAPHS["ring"], 50, 1000, seed, link_p=0.5)
        assert spread(seen[-1]) < 0.1 * spread(vectors)
        moved = np.linalg.norm(seen[-1].mean(axis=0) - vectors.mean(axis=0))
        assert moved < spread(vectors) / np.sqrt(8)  # the mean distance of a worker from the mean


def experiment(n_workers, seed=0, **tables):
    raw = {
        "seed": seed,
        "rounds": 600,
        "data": {
            "source": "synthetic",
            "partition": "in_order",
            "shards": 2 * n_workers,
            "intercept": False,
            "test_fraction": 0.0,
            "synthetic": {"heterogeneity": 1.0, "n_samples": 40 * n_workers, "n_features": 60},
        },
        "model": {"kind": "least_squares", "l2": 1e-2},
        "record": {"every": 600, "optimum": True},
        "method": {"learning_rate_scale": 0.1, "preconditioned": False},
    }
    return parse_config(changed(raw, **tables))


def gap(config, n_workers):
    outcome = simulate_experiment(config, n_workers)
    first, last = outcome.history[0]["loss"], outcome.history[-1]["loss"]
    return (last - outcome.loss_optimum) / (first - outcome.loss_optimum)


def message_bytes(config, n_workers):
    """Return the bytes of a message, including its header of four numbers."""
    return 8 * (4 + lay_out(config, n_workers).method.message_size(60))


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("n_workers", [8, 16])
@pytest.mark.parametrize("seed", range(2))
def test_eight_bits_are_as_accurate_as_whole_messages(n_workers, seed):
    # Late gradients add noise, so that the messages keep changing.
    for late in ({}, {"kind": "bernoulli", "probability": 0.3}):
        whole = experiment(n_workers, seed, inject=late)
        short = experiment(n_workers, seed, inject=late, method={"kind": "choco", "compression": "quantize"})
        assert message_bytes(short, n_workers) < 0.3 * message_bytes(whole, n_workers)
        assert gap(short, n_workers) < 1.3 * gap(whole, n_workers) < 1e-2


@pytest.mark.medium
def test_eight_bits_tolerate_lost_messages():
    late = {"kind": "bernoulli", "probability": 0.3, "message_loss": 0.3}
    # Single runs differ by factors of 2 to 8, so means over seeds are compared.
    whole = np.mean([gap(experiment(8, seed, inject=late), 8) for seed in range(6)])
    eight = {"kind": "choco", "compression": "quantize"}
    short = np.mean([gap(experiment(8, seed, inject=late, method=eight), 8) for seed in range(6)])
    assert short < 5 * whole < 2e-2


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize(("kind", "factor"), [("top_k", 1.5), ("random_k", 2.5)])
@pytest.mark.parametrize("n_workers", [8, 16])
@pytest.mark.parametrize("seed", range(2))
def test_sparse_messages_suffice_for_small_steps(kind, factor, n_workers, seed):
    whole = experiment(n_workers, seed, method={"learning_rate_scale": 0.02})
    short = experiment(n_workers, seed, method={"kind": "choco", "compression": kind, "learning_rate_scale": 0.02})
    saving = message_bytes(whole, n_workers) / message_bytes(short, n_workers)
    assert saving > 4
    found = gap(short, n_workers)
    assert found < factor * gap(whole, n_workers)
    # With the same number of bytes, whole messages allow fewer rounds.
    n_rounds = int(600 / saving)
    fewer = experiment(
        n_workers, seed, rounds=n_rounds, record={"every": n_rounds}, method={"learning_rate_scale": 0.02}
    )
    assert found < 0.1 * gap(fewer, n_workers)


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize(
    "method",
    [
        {"kind": "choco", "compression": "top_k", "compression_ratio": 0.3},
        {"kind": "choco", "compression": "random_k", "compression_ratio": 0.3},
        {"kind": "choco", "compression": "quantize", "compression_bits": 4},
        {"kind": "choco", "compression": "quantize", "compression_bits": 16, "consensus_step": 0.3},
    ],
    ids=str,
)
def test_compressed_gossip_has_the_fixed_point_of_lazy_mixing(method):
    # The compression error is proportional to the changes, and vanishes at the fixed point.
    config = experiment(8, 0, rounds=4000, method={**method, "learning_rate_scale": 0.9})
    simulation = Simulation(config, 8)
    x = simulation.run(lambda round_, stacked_params: True)
    layout, local_objectives = simulation.layout, simulation.local_objectives
    method = layout.method
    gamma = method._compression.step(60, method._norm)
    lazy = (1.0 - gamma) * np.eye(8) + gamma * layout.mixing_matrix.toarray()
    # Solve X = lazy (X - eta (H X - b)) for all workers as one linear system.
    eta = simulation.step_size(0)
    updates = np.zeros((480, 480))
    for i, local in enumerate(local_objectives):
        updates[60 * i : 60 * i + 60, 60 * i : 60 * i + 60] = np.eye(60) - eta * hessian(local, np.zeros(60))
    constant = np.concatenate([-eta * local.gradient(np.zeros(60)) for local in local_objectives])
    mixes = np.kron(lazy, np.eye(60))
    expected = np.linalg.solve(np.eye(480) - mixes @ updates, mixes @ constant).reshape(8, 60)
    assert spread(expected) > 0.1
    np.testing.assert_allclose(x, expected, rtol=0, atol=1e-7 * np.abs(expected).max())


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize(
    ("kind", "size"), [("random_k", {"compression_ratio": 0.25}), ("quantize", {"compression_bits": 4})]
)
def test_compression_without_error_feedback_does_not_converge(kind, size):
    # For comparison, v itself is compressed, and not its difference from what the others know.
    method = {"kind": "choco", "compression": kind, "learning_rate_scale": 0.9, **size}
    config = experiment(8, method=method, rounds=1500)
    simulation, seen = Simulation(config, 8), []
    simulation.run(lambda round_, stacked_params: seen.append(stacked_params.copy()) is None)
    matrix, local_objectives, eta = (
        simulation.layout.mixing_matrix.toarray(),
        simulation.local_objectives,
        simulation.step_size(0),
    )
    rng, x, forgetful = np.random.default_rng(0), np.zeros((8, 60)), []
    for _ in range(1500):
        v = np.array([x[i] - eta * local_objectives[i].gradient(x[i]) for i in range(8)])
        if kind == "random_k":
            sent = v * (rng.random(v.shape) < 0.25)
        else:
            unit = np.abs(v).max(axis=1, keepdims=True) / 7
            sent = np.floor(v / unit + rng.random(v.shape)) * unit
        x = v + 0.1 * (matrix - np.eye(8)) @ sent
        forgetful.append(x)
    moved, moved_forgetful = (np.linalg.norm(xs[-1] - xs[-2]) for xs in (seen, forgetful))
    assert moved_forgetful > 0.01 * spread(x)
    assert moved < 1e-4 * moved_forgetful


@pytest.mark.variants(1)
@pytest.mark.parametrize(
    "method", [{"kind": "choco", "compression": kind} for kind in ("top_k", "random_k", "quantize")], ids=str
)
def test_diverging_runs_raise_an_error_without_warnings(method):
    config = experiment(4, method={**method, "learning_rate": 50.0, "learning_rate_scale": 1.0})
    with pytest.raises(RunError, match="diverged"):
        simulate_experiment(config, 4)
    matrix = mixing_matrix.metropolis(topology.ring(3))
    for size in (1e60, 1e200, np.inf):
        gossip = Choco(Compression(method["compression"]), mixing_matrix.laplacian_norm(matrix))
        states = [gossip.start(np.zeros(30), WorkerContext(i, 3, (j, k), None, None, 0)) for i, j, k in RING_OF_3]
        for round_ in range(3):
            sent = np.empty((3, gossip.message_size(30)))
            for i, state in enumerate(states):
                state.params[:] = size * (-1.0) ** (i + round_)
                gossip.send(state, None, 0.1, round_, sent[i])
            for i, j, k in RING_OF_3:
                inbox = [Received(sent[j], 0), Received(sent[k], 0)]
                gossip.receive(states[i], sent[i], inbox, Mixing(np.full(2, 1 / 3), 20), 0.1)


RING_OF_3 = [(0, 1, 2), (1, 0, 2), (2, 0, 1)]


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("name", COMPRESSIONS)
def test_asynchronous_messages_of_any_age_reach_consensus(name):
    # The next worker and the age of the received messages are random.
    rng = np.random.default_rng(0)
    graph, n = topology.ring(6), 20
    matrix = mixing_matrix.metropolis(graph)
    method = Choco(COMPRESSIONS[name], mixing_matrix.laplacian_norm(matrix))
    x = rng.standard_normal((6, n))
    held = np.ones((6, 1), dtype=bool)
    # All copies start with the right values, so that only the age of messages matters.
    states = [method.start(x[i], WorkerContext(i, 6, graph.neighbors(i), None, held, 0)) for i in range(6)]
    for i, state in enumerate(states):
        state.copies = [state.codec.copy(x[j]) for j in graph.neighbors(i)]
    mixings = [Mixing(mixing_matrix.weights_of("metropolis", graph, i), 20) for i in range(6)]
    sent = [[] for _ in range(6)]
    heard = [dict.fromkeys(graph.neighbors(i), -1) for i in range(6)]
    for _ in range(9000):
        i = int(rng.choice(6, p=np.arange(1, 7) / 21))  # the last worker is six times as fast as the first
        message = np.empty(method.message_size(n))
        method.send(states[i], None, 0.1, 0, message)
        sent[i].append(message)
        inbox = []
        for j in graph.neighbors(i):
            if sent[j] and rng.random() < 0.6:
                heard[i][j] = int(rng.integers(max(heard[i][j], 0), len(sent[j])))
            inbox.append(Received(None if heard[i][j] < 0 else sent[j][heard[i][j]], 0))
        method.receive(states[i], message, inbox, mixings[i], 0.1)
    ends = np.array([state.params for state in states])
    assert spread(ends) < 0.02 * spread(x)
    assert np.linalg.norm(ends.mean(axis=0) - x.mean(axis=0)) < spread(x)
