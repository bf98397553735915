"""Mixing matrices and schedules for tests, and gossip on them as products of dense matrices."""

import networkx as nx
import numpy as np


def circulant(n, offsets):
    """Return the matrix in which each rank averages its vector with those of the ranks so far behind it."""
    return sum(np.roll(np.eye(n), offset, axis=0) for offset in (0, *offsets)) / (1 + len(offsets))


def fastest_mixing_graph():
    """Return the small example of Boyd, Diaconis and Xiao (2004) with its best weights, whose factor is 0.6433."""
    edges = ["01", "12", "23", "04", "17", "13", "45", "46", "26", "37", "56", "67", "16"]
    weights = [0.5025, 0.075, 0.219, 0.4323, 0.075, 0.3429, 0.2439, 0.1451, 0.3381, 0.219, 0.4193, 0.3381, -0.0342]
    return nx.Graph((int(a), int(b), {"weight": weight}) for (a, b), weight in zip(edges, weights, strict=True))


def random_matrices(n, seed):
    """Return a period with local steps, rounds in which some ranks rest, and a directed ring that connects all."""
    rng, identity = np.random.default_rng(seed), np.eye(n)
    matrices = [circulant(n, [1])]
    for _ in range(rng.integers(1, 6)):
        weight = rng.choice([0.0, 0.25, 0.5])
        matrices.append((1.0 - weight) * identity + weight * identity[rng.permutation(n)])
    return [matrices[k] for k in rng.permutation(len(matrices))]


def table_of(matrices):
    """Return the table ``topology`` of a list of matrices."""
    rounds = [[[j, i, matrix[i, j]] for i, j in np.argwhere(matrix) if i != j] for matrix in matrices]
    return {"kind": "schedule", "schedule": rounds}


def descend(matrices, gradients, x, learning_rate, n_rounds):
    """Return the parameters of all ranks after X <- W_t (X - eta G(X))."""
    for t in range(n_rounds):
        x = matrices[t % len(matrices)] @ (x - learning_rate * gradients(x))
    return x
