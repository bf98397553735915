"""Given weights and schedules on real ranks: their results, resuming, replay and reports."""

import numpy as np
import pytest
from experiment_tables import changed, plain, plain_config
from given_weights import circulant, descend, random_matrices, table_of
from resumed_runs import resumed_in
from resumption import assert_resumes_bit_for_bit, run_with_checkpoints
from scripted_failures import script
from test_surviving import train_with_failures

from goco_mpi import minimize, train
from goco_mpi.cli.main import main
from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.errors import InputError
from goco_mpi.protocol.observer import CallAfterRound
from goco_mpi.record.run_directory import read_run
from goco_mpi.report import run_report
from goco_mpi.simulate.replay_run import replay
from goco_mpi.simulate.simulated_rounds import simulate_experiment

pytestmark = pytest.mark.mpi(min_size=2)

ONE_PEER = {"kind": "one_peer"}
WAITS = {"late_gradients": "wait"}
DELAYS = {"kind": "delays", "probability": 0.3, "delay_s": 4e-3, "work_s": 5e-4}


class Distance:
    def loss(self, x, shard):
        return 0.5 * np.sum((x - shard) ** 2)

    def gradient(self, x, shard, out):
        np.subtract(x, shard, out=out)


def experiment(topology, **tables):
    raw = {"rounds": 24, "data": {"source": "breast_cancer", "standardize": True, "partition": "by_label"}}
    raw |= {"model": {"kind": "logistic"}, "method": {"kind": "goco"}, "topology": topology}
    return changed(plain(raw), **tables)


def schedule(n_ranks, seed):
    return table_of(random_matrices(n_ranks, seed)) if seed else ONE_PEER


@pytest.mark.parametrize("seed", [None, 1, 2])
def test_ranks_that_wait_multiply_by_the_matrices(session, seed):
    n, seen = session.size, []
    matrices = [circulant(n, [1])] if seed is None else random_matrices(n, seed)
    topology = matrices[0] if seed is None else table_of(matrices)
    keys = {"rounds": 20, "method": {"kind": "dgd", "learning_rate": 0.1, **WAITS}, "inject": DELAYS}
    minimize(
        Distance(), np.zeros(n), shards=np.eye(n), topology=topology, callback=lambda _, x: seen.append(+x), **keys
    )
    targets = lay_out(plain_config({"data": {"shards": n}, "method": {"kind": "dgd"}}), n).placement.held
    expected = descend(matrices, lambda x: x - targets, np.zeros((n, n)), 0.1, 20)
    np.testing.assert_allclose(seen[-1], expected[session.rank], atol=1e-14)


@pytest.mark.medium
@pytest.mark.parametrize("seed", [0, 3])
def test_a_scripted_run_equals_its_simulation_and_resumes(session, seed):
    method = {"gradient_deadline_s": np.inf, "message_deadline_s": np.inf, "rates": "recent"}
    inject = {"kind": "bernoulli", "probability": 0.3, "message_loss": 0.25}
    raw = experiment(schedule(session.size, seed), method=method, inject=inject, rounds=26, data={"shards": 16})
    expected = simulate_experiment(parse_config(raw), session.size).params
    np.testing.assert_allclose(train(raw).x, expected, rtol=1e-11)
    assert_resumes_bit_for_bit(raw)


@pytest.mark.medium
@pytest.mark.parametrize("seed", [0, 4])
@pytest.mark.parametrize("trouble", ["slow", "frozen"])
def test_a_run_with_deadlines_resumes_and_replays(session, tmp_path, seed, trouble):
    out = session.comm.bcast(tmp_path / "run")
    slow = {"kind": "slow", "ranks": [1], "factor": 10.0, "work_s": 1e-3}
    inject = slow if trouble == "slow" else {"freezes": [[0, 3, 20], [1, 45]]}
    for rounds in (31, 60):
        raw = experiment(schedule(session.size, seed), inject=inject, rounds=rounds, checkpoint={"every": 10})
        result = train(raw, out=out, resume=True)
        assert replay(read_run(out)).differences.max() <= 1e-12
        session.barrier()
    assert resumed_in(out) > 0
    assert result.ranks[1]["gradients"] < 60


@pytest.mark.mpi(min_size=3)
def test_ranks_that_wait_resume_from_different_rounds(session, tmp_path):
    """Rank 0 stops before round 3, whose message is then lost. Its sender needs rank 0 before it sends again."""
    out, n = session.comm.bcast(tmp_path / "run"), session.size
    topology = table_of([circulant(n, [offset]) for offset in (1, -1, -1)])
    raw = experiment(topology, method=WAITS, rounds=60, checkpoint={"every": 99})

    def stop(round_, x):
        if session.rank == 0 and round_ >= 3:
            raise StopIteration

    config = parse_config(changed(raw, data={"shards": 16}))
    run_with_checkpoints(session, out, config, observers=[CallAfterRound(stop)])
    if (outcome := run_with_checkpoints(session, out, config, resume=True)) is not None:
        assert len(set(outcome.resumed_from.rounds)) > 1
        assert outcome.history[-1]["round"] == 60


def test_a_changed_matrix_does_not_resume(session, tmp_path):
    out, n = session.comm.bcast(tmp_path / "run"), session.size
    first, second = ({"kind": "matrix", "matrix": (np.eye(n) * k + circulant(n, [1])) / (k + 1)} for k in (0, 1))
    train(experiment(first, checkpoint={"every": 10}), out=out)
    with pytest.raises(InputError, match=r"topology\.matrix was"):
        train(experiment(second, checkpoint={"every": 10}, rounds=50), out=out, resume=True)


@pytest.mark.mpi(min_size=4)
@pytest.mark.parametrize(("offsets", "end"), [([1, 2], "rounds"), ([1, 1], "disconnected")])
def test_the_run_survives_a_failure_unless_it_cuts_the_paths(session, monkeypatch, offsets, end):
    topology = table_of([circulant(session.size, [offset]) for offset in offsets])
    outcome = train_with_failures(experiment(topology, method=WAITS), script(session.size, {1: 0}), monkeypatch)
    if outcome is not None:
        assert ([failure.rank for failure in outcome.failures], outcome.stopped_by) == ([1], end)
        assert outcome.history[-1]["loss"] < outcome.first_loss


def test_reports_count_only_the_messages_of_the_schedule(session, tmp_path, capsys):
    out, n = session.comm.bcast(tmp_path / "run"), session.size
    train(experiment(table_of([circulant(n, [1]), np.eye(n)]), method=WAITS, record={"timeline": True}), out=out)
    if not session.root:
        return
    report = run_report.read(out)
    assert report.age_fractions[0][0] == 1.0
    assert not (report.activity.states == run_report.activity.RankState.SKIPPED).any()
    for round_, text in ((4, "of this round"), (5, "a local step")):
        assert main(["report", str(out), "--round", str(round_)]) == 0
        assert capsys.readouterr().out.count(text) == n
