"""Whole experiments in simulated seconds."""

import numpy as np
import pytest

from goco_mpi.cli.main import main
from goco_mpi.config.reading import parse_config
from goco_mpi.core import metrics
from goco_mpi.errors import InputError, RunError
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.simulated_rounds import simulate_experiment
from goco_mpi.simulate.simulated_seconds import cost_model, simulate_in_time

SMALL = {
    "rounds": 45,
    "data": {
        "source": "synthetic",
        "shards": 10,
        "test_fraction": 0.0,
        "synthetic": {"n_samples": 100, "n_features": 4},
    },
    "model": {"kind": "least_squares", "l2": 0.1},
    "method": {"kind": "goco", "preconditioned": False},
    "record": {"every": 20, "optimum": True},
    "simulate": {"gradient_s": 0.5, "latency_s": 0.125, "overhead_s": 0.0, "bytes_per_s": 1e300},
}
WAIT = {"method": {"late_gradients": "wait", "preconditioned": False}}


def run(n_workers=5, **tables):
    return simulate_in_time(parse_config({**SMALL, **tables}), n_workers).outcome


def test_synchronous_history_agrees_with_the_round_simulation():
    found, expected = run(**WAIT), simulate_experiment(parse_config({**SMALL, **WAIT}), 5)
    # With two replicas of each shard a gradient takes twice 0.5 s, and a message an eighth of a second.
    assert [(row["round"], row["wall_s"]) for row in found.history] == [
        (round_, 1.125 * round_) for round_ in (0, 20, 40, 45)
    ]
    for name in ("loss", "consensus_distance"):
        np.testing.assert_allclose(
            [row[name] for row in found.history], [row[name] for row in expected.history], rtol=0, atol=1e-12
        )
    assert [list(row) for row in found.history] == [list(row) for row in expected.history]
    assert found.wall_s == 1.125 * 45
    assert found.loss_optimum == expected.loss_optimum
    assert [row["rows"] for row in found.ranks] == [40] * 5


def test_history_of_exact_sums_has_no_mixture_of_rounds():
    # With an overhead the workers receive the messages of a round at different times.
    tables = {"method": {"kind": "lbfgs"}, "record": {"every": 1}, "simulate": {"overhead_s": 1e-3}}
    found, expected = run(**tables).history, simulate_experiment(parse_config({**SMALL, **tables}), 5).history
    assert len(found) == len(expected) > 3
    np.testing.assert_allclose([row["loss"] for row in found], [row["loss"] for row in expected], rtol=1e-9)
    assert max(row["consensus_distance"] for row in found) < 1e-12


def test_allreduce_time_follows_the_slowest_worker():
    found = run(method={"kind": "allreduce"}, inject={"kind": "slow", "ranks": [1], "factor": 4.0})
    # The slowest gradient takes 4 times 0.5 s, and an allreduce of five workers 2 x 3 latencies.
    assert found.wall_s == pytest.approx(45 * (2.0 + 6 * 0.125), rel=1e-12)
    assert found.history[-1]["wall_s"] == pytest.approx(found.wall_s, rel=1e-12)


def test_a_slow_worker_delays_allreduce_but_not_goco():
    slow = {"inject": {"kind": "slow", "ranks": [1], "factor": 10.0}}
    undisturbed, disturbed = run(), run(**slow)
    assert disturbed.history[-1]["wall_s"] < 1.1 * undisturbed.history[-1]["wall_s"]
    allreduce = run(method={"kind": "allreduce"}, **slow)
    assert allreduce.wall_s > 4.0 * disturbed.history[-1]["wall_s"]
    gap = metrics.suboptimality(disturbed.history[-1]["loss"], disturbed.history[0]["loss"], disturbed.loss_optimum)
    assert gap < 0.1


def test_target_loss_stops_at_the_first_recorded_row():
    whole = run(record={"every": 1})
    target = whole.history[10]["loss"]
    found = run(record={"every": 1}, stop={"target_loss": target})
    first = next(row["round"] for row in whole.history if row["loss"] <= target)
    assert (found.history[-1]["round"], found.stopped_by) == (first, "target_loss")
    assert [row["round"] for row in found.history] == list(range(first + 1))


def test_time_limit_stops_at_the_first_row_after_it():
    found = run(record={"every": 1}, stop={"time_limit_s": 10.0}, **WAIT)
    assert (found.history[-1]["round"], found.stopped_by) == (9, "time_limit_s")  # 9 x 1.125 s
    assert found.history[-1]["wall_s"] == 9 * 1.125


def test_gradient_cost_is_for_an_equal_part_of_the_rows():
    cost = cost_model(parse_config({"simulate": {"gradient_s": 3.0}}), 50.0)
    assert cost.gradient_s(0, 0, 100) == 6.0


def test_a_trace_file_has_one_column_per_worker(tmp_path):
    (tmp_path / "seconds.txt").write_text("1.0 10.0\n2.0 20.0\n")
    cost = cost_model(parse_config({"simulate": {"trace": str(tmp_path / "seconds.txt")}}), 50.0)
    assert [cost.gradient_s(worker, k, 50) for worker in (0, 1) for k in (0, 1, 2)] == [1, 2, 1, 10, 20, 10]


@pytest.mark.parametrize("text", ["", "fast\n", "1.0 2.0\n3.0\n"])
@pytest.mark.filterwarnings("ignore:loadtxt")
def test_an_invalid_trace_file_is_rejected(tmp_path, text):
    (tmp_path / "seconds.txt").write_text(text)
    config = parse_config({"simulate": {"trace": str(tmp_path / "seconds.txt")}})
    with pytest.raises(InputError, match=r"simulate\.trace"):
        cost_model(config, 50.0)


def test_a_missing_trace_file_is_named(tmp_path):
    config = parse_config({"simulate": {"trace": str(tmp_path / "none.txt")}})
    with pytest.raises(InputError, match=r"none\.txt"):
        cost_model(config, 50.0)


@pytest.mark.parametrize(
    ("cost", "rule"),
    [
        ({"gradient_s": 0.0}, "above 0"),
        ({"bytes_per_s": float("inf")}, "above 0 and finite"),
        ({"latency_s": -1.0}, "at least 0"),
    ],
)
def test_invalid_costs_are_rejected(cost, rule):
    with pytest.raises(InputError, match=rule):
        parse_config({"simulate": cost})


def test_the_command_writes_a_record_that_can_be_reported(tmp_path, capsys):
    experiment = tmp_path / "e.toml"
    experiment.write_text(
        "rounds = 30\n[data]\nsource = 'synthetic'\nsynthetic = {n_samples = 100, n_features = 3}\n"
        "[model]\nkind = 'least_squares'\n[method]\nkind = 'goco'\npreconditioned = false\n[record]\noptimum = true\n"
    )
    out = tmp_path / "run"
    assert main(["simulate", str(experiment), "--time", "--ranks", "6", "--out", str(out)]) == 0
    assert "per second" in capsys.readouterr().out
    found = read_run(out)
    assert found.run["environment"]["simulated"] is True
    assert found.run["result"]["wall_s"] > 29 * 0.02
    assert (np.diff(found.history["wall_s"]) > 0.0).all()
    assert main(["report", str(out)]) == 0


def test_a_run_that_diverges_is_an_error():
    with pytest.raises(RunError, match="diverged"):
        run(rounds=2000, method={"learning_rate": 100.0})


@pytest.mark.parametrize("n_features", [4, 100], ids=["whole vectors", "parts"])
def test_both_simulations_count_the_same_bytes_for_groups(n_features):
    data = {"source": "synthetic", "shards": 48, "synthetic": {"n_samples": 4800, "n_features": n_features}}
    config = parse_config({"rounds": 2, "data": data, "model": SMALL["model"], "simulate": {"gradient_s": 10.0}})
    sent = simulate_in_time(config, 48).outcome.history[-1]["bytes_sent"]
    assert simulate_experiment(config, 48).history[-1]["bytes_sent"] == pytest.approx(sent, rel=0.05)
