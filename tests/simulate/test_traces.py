"""Costs measured in recorded runs."""

import math
import os
import subprocess
import sys

import numpy as np
import pytest

from goco_mpi.config.reading import parse_config
from goco_mpi.core.exchange.messages import HEADER_SIZE
from goco_mpi.errors import InputError
from goco_mpi.record.events import NONE
from goco_mpi.record.outcome import Outcome
from goco_mpi.record.run_directory import read_run, write_run
from goco_mpi.simulate.simulated_seconds import simulate_in_time
from goco_mpi.simulate.traces import read_costs, read_traces

RAW = {
    "rounds": 20,
    "data": {
        "source": "synthetic",
        "shards": 4,
        "test_fraction": 0.0,
        "synthetic": {"n_samples": 100, "n_features": 3},
    },
    "model": {"kind": "least_squares"},
    "topology": {"kind": "ring"},
}
TIMEOUT_S = 60


def rank(number, **counts):
    row = {
        "rank": number,
        "host": "here",
        "rows": 50,
        "rounds": 20,
        "gradients": 20,
        "partial_gradients": 0,
        "late_gradients": 0,
        "compute_s": 2.0,
        "wait_s": 0.5,
        "wall_s": 3.0,
        "messages_sent": 20,
        "messages_received": 20,
    }
    return {**row, **counts}


def written(path, ranks, tables=None, times=None, environment=None, **tables_of_config):
    """Write and read the record of a run with these counts, events and times."""
    outcome = Outcome(
        history=[
            {"round": 0, "wall_s": 0.0, "loss": 1.0, "consensus_distance": 0.0, "test_score": None},
            {"round": 20, "wall_s": 3.0, "loss": 0.5, "consensus_distance": 0.0, "test_score": None},
        ],
        ranks=ranks,
        stacked_params=np.zeros((len(ranks), 4)),
        step_size=0.1,
        wall_s=3.0,
        loss_optimum=None,
        events=tables,
        timeline=times,
    )
    method = {"preconditioned": False, **tables_of_config.get("method", {})}
    config = parse_config({**RAW, **tables_of_config, "method": method})
    write_run(path, config, {"n_ranks": len(ranks), **(environment or {})}, outcome, force=True)
    return read_run(path)


def test_without_a_timeline_costs_are_means_per_rank(tmp_path):
    run = written(tmp_path / "run", [rank(0), rank(1, gradients=4, late_gradients=1, rows=25)])
    found = read_costs(run)
    # The mean is 37.5 rows, and the times are scaled to that number.
    assert found.cost.rows == 37.5
    assert np.concatenate(found.cost.traces) == pytest.approx([0.1 * 37.5 / 50, 0.4 * 37.5 / 25])
    assert found.cost.gradient_s(0, 0, 50) == pytest.approx(0.1)
    assert found.cost.gradient_s(1, 7, 50) == pytest.approx(0.8)
    # Half a second is neither computing nor waiting, and there were 40 messages.
    assert found.cost.overhead_s == pytest.approx(0.5 / 40)
    assert found.n_workers == 2


def test_a_rank_without_finished_gradients_has_infinite_costs(tmp_path):
    run = written(tmp_path / "run", [rank(0), rank(1, gradients=0, late_gradients=1)])
    assert read_costs(run).cost.gradient_s(1, 3, 50) == math.inf


EVENTS = np.array(
    # round, step of the gradient, step of the neighbour; the last row is the shutdown message
    [[0, 0, 0], [1, 1, 1], [3, NONE, 2], [3, 2, 3], [4, NONE, 4], [5, 5, 5], [6, NONE, NONE]],
    dtype=np.int32,
)
TIMES = np.array(
    # start of the send, end of the wait, mixed, arrival, suspect
    [
        [1.0, 1.5, 2.0, 0.9, 0],
        [3.0, 3.5, 4.0, 2.9, 0],  # 1 s
        [6.0, 6.0, 6.5, 5.0, 0],  # gossip during a gradient, without waiting
        [7.5, 8.0, 8.5, 7.0, 0],  # 2 s + 1 s
        [9.0, 9.5, 10.0, 9.0, 0],  # 0.5 s, then stopped
        [14.0, 14.5, 15.0, 13.0, 0],  # 4 s
    ]
)


def test_a_timeline_gives_the_time_of_every_gradient(tmp_path):
    run = written(tmp_path / "run", [rank(0), rank(1)], [EVENTS] * 2, [TIMES] * 2)
    for trace in read_costs(run).cost.traces:
        np.testing.assert_allclose(trace, [1.0, 3.0, 0.5, 4.0], rtol=1e-12)


def test_with_memory_a_gradient_ends_at_its_first_use(tmp_path):
    events = EVENTS.copy()
    events[:6, 1] = [0, 0, 1, 1, 1, 3]  # step of the gradient: new ones are used in steps 0, 2 and 5
    run = written(tmp_path / "run", [rank(0), rank(1)], [events] * 2, [TIMES] * 2, method={"late_gradients": "reuse"})
    for trace in read_costs(run).cost.traces:
        np.testing.assert_allclose(trace, [1.0 + 2.0, 1.0 + 0.5 + 4.0], rtol=1e-12)


def test_the_latency_is_that_of_fast_messages(tmp_path):
    late = TIMES.copy()
    late[:, 3] = TIMES[:, 0] + [0.25, 0.25, 0.25, 0.25, 2.0, 2.0]
    n_numbers = HEADER_SIZE + 4  # four parameters
    cost = {"bytes_per_s": 8.0 * n_numbers / 0.125}  # a message takes an eighth of a second
    method = {"rates": "stated"}  # messages without completion rates
    ranks = [rank(0, rounds=6), rank(1, rounds=6)]
    run = written(tmp_path / "run", ranks, [EVENTS] * 2, [late] * 2, simulate=cost, method=method)
    assert read_costs(run).cost.latency_s == pytest.approx(0.125)


def test_message_size_includes_the_completion_rates(tmp_path):
    late = TIMES.copy()
    late[:, 3] = TIMES[:, 0] + 0.25
    n_numbers = HEADER_SIZE + 4 + 2 * 2  # four parameters, and round and rate of each rank
    cost = {"bytes_per_s": 8.0 * n_numbers / 0.125}
    ranks = [rank(0, rounds=6), rank(1, rounds=6)]
    run = written(tmp_path / "run", ranks, [EVENTS] * 2, [late] * 2, simulate=cost, method={"rates": "recent"})
    assert read_costs(run).cost.latency_s == pytest.approx(0.125)


def test_costs_of_a_resumed_run_are_correct(tmp_path):
    """Rank 0 had computed 14 steps before the checkpoint, and rank 1 only 9."""
    late = TIMES.copy()
    late[:, 3] = TIMES[:, 0] + 0.25
    first = np.array([14, 9])
    tables = []
    for own, other in ((0, 1), (1, 0)):
        table = EVENTS.copy()
        table[:, 1] = np.where(EVENTS[:, 1] == NONE, NONE, EVENTS[:, 1] + first[own])
        table[:, 2] = np.where(EVENTS[:, 2] == NONE, NONE, EVENTS[:, 2] + first[other])
        table[0, 2] = first[other] - 1  # a message from before the checkpoint
        tables.append(table)
    late[0, 3] = np.nan
    run = written(tmp_path / "run", [rank(0, rounds=20), rank(1, rounds=15)], tables, [late] * 2)
    found = read_costs(run).cost
    assert found.latency_s == pytest.approx(0.25, rel=1e-6)
    for trace in found.traces:
        np.testing.assert_allclose(trace, [1.0, 3.0, 0.5, 4.0], rtol=1e-12)


def test_a_simulated_run_is_rejected(tmp_path):
    run = written(tmp_path / "run", [rank(0), rank(1)], environment={"simulated": True})
    with pytest.raises(InputError, match="was simulated"):
        read_costs(run)


def test_data_without_rows_are_rejected(tmp_path):
    run = written(tmp_path / "run", [rank(0, rows=0), rank(1, rows=0)])
    with pytest.raises(InputError, match="no rows"):
        read_costs(run)


def test_a_run_directory_can_be_used_as_a_trace(tmp_path):
    written(tmp_path / "run", [rank(0), rank(1)])
    traces, rows = read_traces(tmp_path / "run")
    assert ([trace.tolist() for trace in traces], rows) == ([[0.1], [0.1]], 50.0)


@pytest.mark.parametrize(("text", "rule"), [("", "and it is empty"), ("rounds = 3\n", "could not convert string")])
def test_a_trace_file_without_seconds_is_a_one_line_error(tmp_path, text, rule):
    (tmp_path / "trace.txt").write_text(text)
    with pytest.raises(InputError, match=rf"trace.txt' must be a text file of seconds.*{rule}.*(?<!\.)\.$"):
        read_traces(tmp_path / "trace.txt")


@pytest.mark.medium
def test_a_real_run_can_be_simulated_with_its_costs(tmp_path, mpiexec):
    work_s = 5e-3
    settings = [
        "rounds=30",
        "inject.kind=delays",
        f"inject.work_s={work_s}",
        "method.late_gradients=wait",
        "method.preconditioned=false",
        "record.timeline=true",
    ]
    (tmp_path / "e.toml").write_text(
        '[data]\nsource = "synthetic"\nsynthetic = {n_samples = 200, n_features = 4}\n[model]\nkind = "least_squares"\n'
    )
    command = [*mpiexec, "-n", "2", sys.executable, "-m", "goco_mpi", "run", "e.toml", "--out", "run", "--quiet"]
    subprocess.run(
        [*command, *(word for setting in settings for word in ("--set", setting))],
        cwd=tmp_path,
        env={**os.environ, "OMP_NUM_THREADS": "1"},
        timeout=TIMEOUT_S,
        check=True,
    )
    run = read_run(tmp_path / "run")
    found = read_costs(run)
    for trace in found.cost.traces:
        assert trace.size == 29  # all but the first, whose start is not recorded
        assert trace.min() >= work_s  # a sleep never ends early
    simulated = simulate_in_time(found.config, found.n_workers, cost=found.cost, measured=True).outcome
    # All ranks wait for each other, so that steps and gradients are the same, and the time is not shorter.
    assert [row["gradients"] for row in run.ranks] == [30, 30]
    assert [row["gradients"] for row in simulated.ranks] == [30, 30]
    longest_s = max(30 * work_s, *(trace.sum() for trace in found.cost.traces))
    assert min(row["wall_s"] for row in simulated.ranks) >= longest_s
