"""Minibatches: drawn rows, unbiased gradients and reproducible draws."""

import numpy as np
import pytest
from experiment_tables import plain_config
from test_local_objective import N_WORKERS, RATES, SIZES, Case, RidgeOnAShard, custom_objective

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.core.minibatches import Batch
from goco_mpi.core.piece_objective import PieceObjective
from goco_mpi.simulate.simulated_rounds import simulate_experiment


@pytest.fixture(params=[("least_squares", False), ("logistic", True), ("softmax", False)], ids=str)
def case(request):
    return Case(*request.param)


@pytest.mark.parametrize("worker", range(N_WORKERS))
def test_batch_rows_are_drawn_without_replacement_and_scaled(case, worker):
    local, held = case.local_objective(worker), case.placed.shards_of(worker)
    drawn = Batch(3, seed=1).of(local, worker, 9)
    assert drawn.n_shards == len(held)
    assert drawn.n_rows == sum(min(SIZES[k], 3) for k in held) < local.n_rows
    start = begin = 0
    for k in held:
        b = min(SIZES[k], 3)
        mine, all_rows = slice(start, start + b), slice(begin, begin + SIZES[k])
        found, rows = (
            m.toarray() if hasattr(m, "toarray") else m for m in (drawn.coded.features, local.coded.features)
        )
        found, rows = (np.column_stack(pair) for pair in ((found, drawn.coded.targets), (rows, local.coded.targets)))
        places = [int(np.flatnonzero((rows[all_rows] == row).all(axis=1))[0]) for row in found[mine]]
        # Rows are drawn once and in order. Only rows of zeros may look equal.
        assert len(set(places)) == b or (rows[all_rows, :-1] == 0.0).all(axis=1).sum() > 1
        assert places == sorted(places) or len(set(places)) < b
        total = local.coded.weights[begin] * SIZES[k]
        np.testing.assert_allclose(drawn.coded.weights[mine], total / b, rtol=1e-14)
        start, begin = start + b, begin + SIZES[k]
    assert drawn.coded.l2_weight == local.coded.l2_weight
    assert drawn.loss(case.params) == local.loss(case.params)


@pytest.mark.medium
@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
def test_batch_gradient_and_its_shard_terms_are_unbiased(case, size):
    local, draws = case.local_objective(1), 1500
    drawn = [Batch(size, seed=4).of(local, 1, step) for step in range(draws)]
    for shard in (None, *range(local.n_shards)):
        found = np.array([one.gradient(case.params, shard) for one in drawn])
        expected = local.gradient(case.params, shard)
        error = found.std(axis=0, ddof=1) / np.sqrt(draws)
        assert (np.abs(found.mean(axis=0) - expected) <= 5 * error + 1e-12).all()
    assert error.max() < 0.2 * np.abs(expected).max()  # wrong weights would cause a larger error


@pytest.mark.slow
@pytest.mark.medium
def test_coded_batch_gradients_average_to_the_full_gradient(case):
    objectives = [case.local_objective(i) for i in range(N_WORKERS)]
    means = np.mean(
        [
            RATES @ [Batch(2, seed=0).of(local, i, step).gradient(case.params) for i, local in enumerate(objectives)]
            for step in range(1500)
        ],
        axis=0,
    )
    expected = case.objective.gradient(case.params, case.pooled())
    np.testing.assert_allclose(means / N_WORKERS, expected, rtol=0, atol=0.1 * np.abs(expected).max())


def test_a_batch_is_a_function_of_seed_worker_and_step():
    case = Case("least_squares")
    local = case.local_objective(0)

    def targets(seed, worker, step):
        return Batch(2, seed).of(local, worker, step).coded.targets.tolist()

    assert targets(1, 2, 3) == targets(1, 2, 3)
    assert len({tuple(targets(*where)) for where in [(1, 2, 3), (2, 2, 3), (1, 3, 3), (1, 2, 4)]}) == 4


def test_a_large_batch_size_returns_the_objective_unchanged():
    local = Case("least_squares").local_objective(0)
    assert Batch(max(SIZES), 0).of(local, 0, 0) is local
    assert Batch(max(SIZES) - 1, 0).of(Case("least_squares").local_objective(0), 0, 0).n_rows <= local.n_rows


def test_sampling_and_reweighting_commute(case):
    local = case.local_objective(2)
    weights = local.weights * np.linspace(0.5, 2.0, local.n_shards)
    rngs = [stream(5, Purpose.BATCH, 2, 7) for _ in range(2)]
    one = local.reweighted(weights).sampled(2, rngs[0]).gradient(case.params)
    other = local.sampled(2, rngs[1]).reweighted(weights).gradient(case.params)
    np.testing.assert_allclose(one, other, rtol=1e-12, atol=1e-14)


def test_custom_objectives_have_no_rows_to_sample():
    local = custom_objective(Case("least_squares"), 0, RidgeOnAShard())
    with pytest.raises(ValueError, match="no rows to draw from"):
        Batch(2, 0).of(local, 0, 0)


def run(method):
    raw = {
        "rounds": 1500,
        "data": {
            "source": "synthetic",
            "shards": 8,
            "test_fraction": 0.0,
            "partition": "in_order",
            "synthetic": {"n_samples": 400, "n_features": 5, "heterogeneity": 1.0},
        },
        "model": {"kind": "least_squares", "l2": 0.1},
        "topology": {} if method["kind"] == "allreduce" else {"kind": "ring"},
        "method": {**method, "learning_rate_scale": 0.1, "decay_rounds": 150.0},
        "record": {"every": 1500, "optimum": True},
    }
    outcome = simulate_experiment(plain_config(raw), 4)
    first, last = (outcome.history[row]["loss"] - outcome.loss_optimum for row in (0, -1))
    return last / first, outcome.stacked_params


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("kind", ["goco", "push_pull", "exact_diffusion", "allreduce"])
def test_batches_with_decreasing_steps_reach_the_optimum(kind):
    method = {"kind": kind} if kind == "allreduce" else {"kind": kind, "late_gradients": "wait"}
    sampled, x = run({**method, "batch_size": 5})
    _, y = run(method)
    assert sampled < 2e-3
    assert not np.allclose(x, y)
    _, same = run({**method, "batch_size": 5})
    np.testing.assert_array_equal(same, x)
    _, equal = run({**method, "batch_size": 1000})
    np.testing.assert_array_equal(equal, y)


@pytest.mark.parametrize("worker", range(N_WORKERS))
def test_a_late_rank_has_the_same_gradients_from_separate_pieces(case, worker):
    local, held = case.local_objective(worker), case.placed.shards_of(worker)
    pieces = [case.pooled().chosen(case.rows_of([k])) for k in held]
    late = PieceObjective(case.objective, local.sizes, local.weights, pieces.__getitem__, len(SIZES), None)
    np.testing.assert_allclose(late.gradient(case.params), sum(case.terms(worker)), atol=1e-13)
    found, expected = (Batch(3, seed=1).of(one, worker, 9) for one in (late, local))
    assert found.n_rows == expected.n_rows
    np.testing.assert_allclose(found.gradient(case.params), expected.gradient(case.params), atol=1e-13)
