"""The gradients of all workers at once, compared with those of each local objective."""

import numpy as np
import pytest
import scipy.sparse as sp
from hessians import hessian

from goco_mpi.core.custom_objective import CustomObjective
from goco_mpi.core.local_objective import ModelObjective
from goco_mpi.linear import objectives
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.simulate.matrix import matrix_gradients
from goco_mpi.simulate.matrix.matrix_gradients import StackedGradients

N_FEATURES, N_CLASSES = 5, 3
SHARD_SIZES = [[4, 4], [3, 5], [4, 4, 1], [], [8], [2, 2, 2, 2], [0, 7]]
"""Rows of the shards of each worker: some workers have equally many rows, one has no shard, one has an empty shard."""


def make_objectives(kind, sparse=False, seed=0):
    rng = np.random.default_rng(seed)
    objective = objectives.build(kind, N_FEATURES, 0.3, N_CLASSES if kind == "softmax" else 2)
    local_objectives = []
    for sizes in SHARD_SIZES:
        n, weights = sum(sizes), rng.uniform(0.5, 2.0, len(sizes))
        features = rng.standard_normal((n, N_FEATURES)) * (rng.random((n, N_FEATURES)) < 0.6)
        targets = {
            "least_squares": rng.standard_normal(n),
            "logistic": rng.choice([-1.0, 1.0], n),
            "softmax": rng.integers(0, N_CLASSES, n).astype(float),
        }.get(kind, np.linspace(0.5, 3.0, n))
        rows = WeightedRows(
            sp.csr_array(features) if sparse else features,
            targets,
            np.repeat(weights, sizes) * rng.uniform(0.1, 1.0, n),
            float(weights.sum()),
        )
        local_objectives.append(ModelObjective(objective, rows, rows, sizes, weights, rows))
    return local_objectives


def make_custom_objectives():
    """Return local objectives with the custom loss 1/2 |x - shard|^2."""

    class Distance:
        def loss(self, x, shard):
            return 0.5 * float((x - shard) @ (x - shard))

        def gradient(self, x, shard, out):
            np.subtract(x, shard, out=out)

    rng = np.random.default_rng(1)
    return [
        CustomObjective(
            Distance(), 5, list(rng.standard_normal((len(sizes), 5))), rng.random(len(sizes)) + 0.5, np.zeros(1)
        )
        for sizes in SHARD_SIZES
    ]


OBJECTIVES = {
    **{kind: lambda kind=kind: make_objectives(kind) for kind in objectives.KINDS},
    **{f"sparse {kind}": lambda kind=kind: make_objectives(kind, sparse=True) for kind in objectives.KINDS},
    "own": make_custom_objectives,
}
N = len(SHARD_SIZES)
ALL = np.ones(N, dtype=bool)


@pytest.fixture(params=["stacked", "one by one"])
def size_limit(request, monkeypatch):
    """Test both ways of computing: large local objectives are not stacked."""
    if request.param == "one by one":
        monkeypatch.setattr(matrix_gradients, "MAX_STACKED_BYTES", -1)


@pytest.mark.usefixtures("size_limit")
@pytest.mark.parametrize("name", OBJECTIVES)
@pytest.mark.parametrize("seed", range(5))
def test_stacked_gradients_agree_with_single_ones(name, seed):
    local_objectives = OBJECTIVES[name]()
    x = np.random.default_rng(seed).standard_normal((N, local_objectives[0].n_params))
    out = np.full_like(x, np.nan)
    StackedGradients(local_objectives).into(out, x, ALL)
    expected = np.array([local.gradient(row) for local, row in zip(local_objectives, x, strict=True)])
    assert np.abs(expected).max() > 0.1
    # The order of summation differs.
    np.testing.assert_allclose(out, expected, rtol=1e-15, atol=1e-13)


@pytest.mark.usefixtures("size_limit")
@pytest.mark.parametrize("name", OBJECTIVES)
@pytest.mark.parametrize("reweigh", [False, True])
def test_stacked_gradients_support_other_weights_and_parts(name, reweigh):
    local_objectives, rng = OBJECTIVES[name](), np.random.default_rng(2)
    stacked = StackedGradients(local_objectives)
    x = rng.standard_normal((N, local_objectives[0].n_params))
    weights = rng.uniform(0.5, 3.0, len(stacked.weights)) if reweigh else None
    parts = rng.random(len(stacked.weights)) < 0.5
    out = np.full_like(x, np.nan)
    stacked.into(out, x, ALL, weights, parts)
    for i, (local, start) in enumerate(zip(local_objectives, stacked.starts, strict=True)):
        held = slice(start, start + local.n_shards)
        local = local if weights is None else local.reweighted(weights[held])
        terms = [local.gradient(x[i], int(k)) for k in np.flatnonzero(parts[held])]
        np.testing.assert_allclose(out[i], sum(terms, start=np.zeros_like(x[i])), rtol=1e-15, atol=1e-13)
    if reweigh:
        stacked.into(out, x, ALL, weights)
        expected = [
            local.reweighted(weights[start : start + local.n_shards]).gradient(row)
            for local, start, row in zip(local_objectives, stacked.starts, x, strict=True)
        ]
        np.testing.assert_allclose(out, expected, rtol=1e-15, atol=1e-13)


@pytest.mark.usefixtures("size_limit")
@pytest.mark.parametrize("name", OBJECTIVES)
def test_unwanted_rows_are_not_changed(name):
    local_objectives = OBJECTIVES[name]()
    x = np.ones((N, local_objectives[0].n_params))
    out, wanted = np.full_like(x, 7.0), np.arange(N) % 2 == 0
    StackedGradients(local_objectives).into(out, x, wanted)
    assert (out[~wanted] == 7.0).all()
    assert not (out[wanted] == 7.0).any()


@pytest.mark.usefixtures("size_limit")
def test_a_shard_without_weight_cannot_be_given_one():
    local = make_objectives("least_squares")[0]
    local.weights[0] = 0.0
    stacked = StackedGradients([local])
    with pytest.raises(ValueError, match="without weight"):
        stacked.into(np.zeros((1, N_FEATURES)), np.ones((1, N_FEATURES)), np.ones(1, dtype=bool), np.ones(2))


@pytest.mark.slow
@pytest.mark.usefixtures("size_limit")
@pytest.mark.parametrize("name", [name for name in OBJECTIVES if name != "own"])
def test_curvatures_are_the_largest_eigenvalues_of_the_hessians(name):
    local_objectives = OBJECTIVES[name]()
    found = StackedGradients(local_objectives).curvatures(iterations=3000)
    expected = [np.linalg.eigvalsh(hessian(local, np.zeros(local.n_params)))[-1] for local in local_objectives]
    np.testing.assert_allclose(found, expected, rtol=1e-6, atol=1e-12)


@pytest.mark.usefixtures("size_limit")
@pytest.mark.parametrize("name", OBJECTIVES)
def test_stacked_curvatures_agree_with_single_ones(name):
    # With few iterations the results are not eigenvalues yet, but both must still give the same step size.
    local_objectives = OBJECTIVES[name]()
    found = StackedGradients(local_objectives).curvatures(iterations=5)
    zero = np.zeros(local_objectives[0].n_params)
    expected = [
        objectives.curvature(lambda v, s=local: s.hessian_product(zero, v), len(zero), 5) for local in local_objectives
    ]
    np.testing.assert_allclose(found, expected, rtol=1e-12, atol=1e-12)


def test_large_objectives_are_not_stacked():
    rows = matrix_gradients.MAX_STACKED_BYTES // (8 * N_FEATURES)
    objective = objectives.build("least_squares", N_FEATURES, 0.0, None)
    for n, stacked in ((rows, True), (rows + 1, False)):
        data = WeightedRows(np.ones((n, N_FEATURES)), np.ones(n), np.ones(n), 1.0)
        local = ModelObjective(objective, data, data, [n], np.ones(1), data)
        assert bool(StackedGradients([local])._stacks) is stacked
