"""Quasi-global momentum: fixed point and speed, compared with the momentum of single workers."""

import numpy as np
import pytest
from hessians import hessian
from test_matrix_rounds import EDGES, Network

from goco_mpi.core import mixing_matrix, topology
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.simulate.matrix import Links, stacked_method, start
from goco_mpi.simulate.matrix.matrix_qg_momentum import StackedQgMomentum
from goco_mpi.simulate.matrix_rounds import simulate

GRAPH = topology.from_edges(6, EDGES)
MATRIX = mixing_matrix.metropolis(GRAPH)
NO_STRAGGLERS = StragglerModel(Injection(), 6)


def constant_steps(net, beta, eta, n_rounds):
    """Return the parameters after ``n_rounds`` rounds without stragglers."""
    if beta:
        step = StackedQgMomentum(start(net.local_objectives), Links(MATRIX, NO_STRAGGLERS), beta)
    else:
        step = stacked_method(net.local_objectives, MATRIX, NO_STRAGGLERS)
    return simulate(step, net.local_objectives, lambda t: eta, NO_STRAGGLERS, n_rounds)


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize(("beta", "seed"), [(0.5, 0), (0.9, 1)])
def test_quasi_global_momentum_has_the_fixed_point_of_goco(beta, seed):
    net, eta = Network(seed=seed), 0.1
    with_momentum, without = (constant_steps(net, b, eta, 4000) for b in (beta, 0.0))
    np.testing.assert_allclose(with_momentum, without, rtol=0, atol=1e-10)
    x, m = np.zeros((6, 4)), np.zeros((6, 4))
    for _ in range(4000):
        m = beta * m + [local.gradient(row) for local, row in zip(net.local_objectives, x, strict=True)]
        x = MATRIX @ (x - eta * m)
    np.testing.assert_allclose(without, fixed_point(net, eta), rtol=0, atol=1e-10)
    np.testing.assert_allclose(x, fixed_point(net, eta / (1 - beta)), rtol=0, atol=1e-9)
    spread, own_spread = (np.linalg.norm(end - end.mean(axis=0)) for end in (without, x))
    assert own_spread > 1.5 * spread > 0.01


def fixed_point(net, eta):
    """Solve X = W (X - eta G(X)) for all workers at once."""
    updates, constant = np.zeros((24, 24)), []
    for i, local in enumerate(net.local_objectives):
        updates[4 * i : 4 * i + 4, 4 * i : 4 * i + 4] = np.eye(4) - eta * hessian(local, np.zeros(4))
        constant.append(-eta * local.gradient(np.zeros(4)))
    mixes = np.kron(MATRIX.toarray(), np.eye(4))
    return np.linalg.solve(np.eye(24) - mixes @ updates, mixes @ np.concatenate(constant)).reshape(6, 4)


@pytest.mark.parametrize("seed", range(3))
def test_momentum_is_faster_on_badly_scaled_data(seed):
    net = Network(seed=seed)
    net.objective.strengths[:] = 0.01
    for local in net.local_objectives:
        local.coded.features[:] *= [1.0, 0.3, 0.3, 0.3]
    end = fixed_point(net, 0.01)
    with_momentum, without = (np.linalg.norm(constant_steps(net, b, 0.01, 1000) - end) for b in (0.9, 0.0))
    assert without > 0.1 * np.linalg.norm(end)
    assert with_momentum < 0.1 * without
