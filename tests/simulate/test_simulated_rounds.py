import numpy as np
import pytest
from experiment_tables import plain_config
from hessians import hessian

from goco_mpi.config.layout import lay_out
from goco_mpi.core import metrics
from goco_mpi.core.exchange.allreduce_exchange import N_STATUS_NUMBERS
from goco_mpi.core.exchange.messages import HEADER_SIZE
from goco_mpi.data.problem import load_problem
from goco_mpi.errors import InputError, RunError
from goco_mpi.record.run_directory import HISTORY
from goco_mpi.simulate.simulated_rounds import simulate_experiment

SMALL = {
    "rounds": 45,
    "data": {"source": "synthetic", "shards": 10, "synthetic": {"n_samples": 100, "n_features": 4}},
    "model": {"kind": "least_squares", "l2": 0.1},
    "method": {"kind": "goco"},
    "record": {"every": 20, "optimum": True},
}


def run(n_workers=5, progress=None, **tables):
    config = plain_config({**SMALL, **tables})
    return simulate_experiment(config, n_workers, progress or (lambda round_: None))


def final_suboptimality(outcome):
    return metrics.suboptimality(outcome.history[-1]["loss"], outcome.history[0]["loss"], outcome.loss_optimum)


@pytest.mark.medium
def test_standardized_digits_are_learned():
    raw = {"rounds": 150, "data": {"standardize": True}, "record": {"every": 150, "optimum": True}}
    outcome = simulate_experiment(plain_config(raw), 8)
    assert final_suboptimality(outcome) < 0.05
    # Softmax regression classifies about 97 % of these digits correctly.
    assert outcome.history[-1]["test_score"] > 0.93
    assert outcome.history[-1]["consensus_distance"] < 0.1 * np.linalg.norm(outcome.stacked_params[0])


def test_training_converges_with_stragglers():
    late = run(
        rounds=300,
        inject={"kind": "bernoulli", "probability": 0.5, "message_loss": 0.3},
        method={"learning_rate_scale": 0.3},
    )
    assert final_suboptimality(late) < 0.05


def test_history_has_all_columns_at_the_recorded_rounds():
    outcome = run()
    assert [row["round"] for row in outcome.history] == [0, 20, 40, 45]
    for row in outcome.history:
        assert [name for name in HISTORY if name != "suboptimality"] == list(row)
        assert row["wall_s"] is None
        assert row["test_score"] < 1.0
    assert outcome.history[0]["consensus_distance"] == 0.0
    assert outcome.wall_s is None
    assert outcome.ranks == [{"rank": worker, "rounds": 45, "rows": 32} for worker in range(5)]
    assert outcome.stacked_params.shape == (5, 5)


@pytest.mark.parametrize(
    ("method", "vectors", "beside", "neighbors"),
    # Messages also have a header, and for each of five workers its round and rate (goco), or h and p (push_pull).
    [
        ("goco", 1, HEADER_SIZE + 2 * 5, 2),
        ("dgd", 1, HEADER_SIZE, 2),
        ("push_pull", 2, HEADER_SIZE + 2 * 5, 2),
        ("allreduce", 1, N_STATUS_NUMBERS, 1),
    ],
)
def test_every_round_costs_its_messages(method, vectors, beside, neighbors):
    graph = {} if method == "allreduce" else {"topology": {"kind": "ring"}}
    outcome = run(method={"kind": method, "learning_rate_scale": 0.1}, **graph)
    message = 8 * (vectors * 5 + beside)
    assert [row["bytes_sent"] for row in outcome.history] == [t * neighbors * message for t in (0, 20, 40, 45)]


def test_only_finished_gradients_of_shards_are_counted():
    # With two replicas of 10 shards on 5 workers, each worker holds four.
    late = {"kind": "persistent", "ranks": [1], "factor": 5}
    for policy, each in (("drop", (4 * 45 * 4 + 9 * 4) / 5), ("wait", 45 * 4), ("reuse", (4 * 45 * 4 + 9 * 4) / 5)):
        last = run(method={"late_gradients": policy}, inject=late).history[-1]
        assert last["shard_gradients"] == each
    assert run(method={"kind": "dgd"}, inject=late).history[-1]["shard_gradients"] == (4 * 45 * 2 + 9 * 2) / 5
    random = {"kind": "bernoulli", "probability": 0.5}
    dropped, partial = (
        run(method={"late_gradients": policy}, inject=random).history[-1]["shard_gradients"]
        for policy in ("drop", "partial")
    )
    # In a late gradient 0 to 3 of 4 shards are finished, on average 1.5.
    assert 0.4 * 45 * 4 < dropped < 0.6 * 45 * 4
    assert partial - dropped == pytest.approx(1.5 / 4 * (45 * 4 - dropped), rel=0.2)


def test_the_last_round_is_not_recorded_twice():
    assert [row["round"] for row in run(rounds=40).history] == [0, 20, 40]


def test_history_describes_the_mean_of_the_parameters():
    outcome = run()
    problem = load_problem(plain_config(SMALL))
    mean = outcome.stacked_params.mean(axis=0)
    assert outcome.history[-1]["loss"] == problem.objective.loss(mean, problem.pooled_rows())
    assert outcome.history[-1]["consensus_distance"] == metrics.consensus_distance(outcome.stacked_params)
    start = problem.objective.loss(np.zeros(5), problem.pooled_rows())
    assert outcome.history[0]["loss"] == start
    assert outcome.loss_optimum == problem.optimum()


@pytest.mark.parametrize("kind", ["bernoulli", "delays"])
def test_a_simulation_repeats_to_the_last_bit(kind):
    stragglers = {"kind": kind, "probability": 0.5, "message_loss": 0.2}
    first, second = (run(inject=stragglers) for _ in range(2))
    np.testing.assert_array_equal(first.stacked_params, second.stacked_params)
    assert first.history == second.history
    other = run(inject=stragglers, seed=1)
    assert not np.array_equal(first.stacked_params, other.stacked_params)


def test_progress_is_called_in_every_round():
    rounds = []
    run(progress=rounds.append)
    assert rounds == list(range(46))


def test_the_optimum_is_computed_only_if_configured():
    assert run(record={"every": 20}).loss_optimum is None


def test_allreduce_is_not_affected_by_stragglers():
    prompt = run(method={"kind": "allreduce"})
    late = run(method={"kind": "allreduce"}, inject={"kind": "bernoulli", "probability": 0.5, "message_loss": 0.5})
    assert np.ptp(prompt.stacked_params, axis=0).max() == 0.0
    np.testing.assert_array_equal(prompt.stacked_params, late.stacked_params)


def test_waiting_gives_the_result_without_stragglers():
    prompt = run(method={"late_gradients": "wait", "learning_rate": 0.1})
    late = run(
        method={"late_gradients": "wait", "learning_rate": 0.1}, inject={"kind": "bernoulli", "probability": 0.5}
    )
    np.testing.assert_allclose(late.stacked_params, prompt.stacked_params, rtol=0, atol=1e-12)


def largest_curvature(problem, rows):
    """Return the largest eigenvalue of the Hessian of least squares, which is constant."""
    return np.linalg.eigvalsh(hessian(problem.objective, np.zeros(problem.objective.n_params), rows))[-1]


def test_automatic_step_is_the_inverse_of_the_largest_curvature():
    # If every worker holds all shards, all local Hessians are that of F.
    outcome = run(placement={"replication": 5})
    problem = load_problem(plain_config(SMALL))
    # Power iteration gives a lower bound with two correct digits, and the step is rounded to six.
    largest = largest_curvature(problem, problem.pooled_rows())
    assert 1.0 / largest <= outcome.step_size * (1 + 1e-5)
    assert outcome.step_size == pytest.approx(1.0 / largest, rel=0.02)
    assert run(placement={"replication": 5}, method={"learning_rate_scale": 0.5}).step_size == pytest.approx(
        outcome.step_size / 2, rel=1e-5
    )


def test_automatic_gossip_step_follows_the_largest_local_curvature():
    config = plain_config({**SMALL, "placement": {"kind": "uncoded"}})
    layout, problem = lay_out(config, 5), load_problem(config)
    largest = [largest_curvature(problem, problem.local_objective(layout, worker).coded) for worker in range(5)]
    assert max(largest) > 1.1 * min(largest)
    step_size = simulate_experiment(config, 5).step_size
    assert step_size == pytest.approx(1.0 / max(largest), rel=0.02)


def test_real_stragglers_are_simulated_by_logical_ones():
    slow = run(inject={"kind": "slow", "ranks": [2], "factor": 5.0, "work_s": 9.0})
    persistent = run(inject={"kind": "persistent", "ranks": [2], "factor": 5.0})
    np.testing.assert_array_equal(slow.stacked_params, persistent.stacked_params)
    delayed = run(inject={"kind": "delays", "probability": 0.4, "delay_s": 9.0})
    bernoulli = run(inject={"kind": "bernoulli", "probability": 0.4})
    np.testing.assert_array_equal(delayed.stacked_params, bernoulli.stacked_params)
    assert not np.array_equal(slow.stacked_params, run().stacked_params)


def test_one_worker_is_plain_gradient_descent():
    size, l2 = 0.1, 0.1
    outcome = run(1, placement={"replication": 1}, method={"learning_rate": size})
    train = load_problem(plain_config(SMALL)).train
    x = np.zeros(5)
    for _ in range(45):
        x -= size * (
            train.features.T @ (train.features @ x - train.targets) / train.n_rows + l2 * np.append(x[:-1], 0.0)
        )
    np.testing.assert_allclose(outcome.stacked_params[0], x, rtol=0, atol=1e-12)


def test_a_run_that_diverges_is_an_error():
    with pytest.raises(RunError, match="diverged"):
        run(rounds=2000, method={"learning_rate": 100.0})


def test_a_config_for_more_workers_is_rejected():
    with pytest.raises(InputError, match=r"placement.replication must be between 1 and 1. Got 2"):
        run(1, placement={"replication": 2})


def test_by_default_a_shard_has_two_holders():
    assert run(1).ranks == [{"rank": 0, "rounds": 45, "rows": 80}]
    layouts = [lay_out(plain_config({}), n_workers) for n_workers in (1, 2, 6)]
    assert [set(layout.placement.replication.tolist()) for layout in layouts] == [{1}, {2}, {2}]


@pytest.mark.parametrize("weights", ["mean_rate", "own_rate", "coverage"])
def test_workers_without_shards_work_with_adaptive_weights(weights):
    method = {"rates": "recent", "weights": weights}
    outcome = run(25, placement={"replication": 2}, method=method, inject={"kind": "bernoulli", "probability": 0.3})
    assert final_suboptimality(outcome) < 0.5
