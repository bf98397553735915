"""All rows count in gossip, or the result says which ranks are at fault. The optimum is that of numpy."""

import numpy as np
import pytest

from benchmarks.received_weights import trial, trial_with_copies
from goco_mpi.cli.main import main
from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.core.completion_rates import RateEstimate
from goco_mpi.core.received_weights import HORIZONS, Tally
from goco_mpi.record.bias import of_silent_rank, with_bias
from goco_mpi.record.outcome import Outcome
from goco_mpi.record.result import result_of
from goco_mpi.simulate.simulated_rounds import simulate_experiment
from goco_mpi.simulate.simulated_seconds import simulate_in_time

RNG = np.random.default_rng(0)
FEATURES = RNG.normal(size=(800, 4))
EXACT = FEATURES @ [1.0, -2.0, 3.0, 1.0] + 2.0
TARGETS = EXACT + 3.0 * RNG.normal(size=800)
BEST = np.linalg.lstsq(np.column_stack([FEATURES, np.ones(800)]), TARGETS, rcond=None)[0]
GOCO = {"kind": "goco", "learning_rate": 0.1}


@pytest.fixture
def experiment(tmp_path):
    def config(method, partition="by_label", shards=8, targets=TARGETS, **tables):
        np.savez(tmp_path / "rows.npz", features=FEATURES, targets=targets)
        data = {"source": str(tmp_path / "rows.npz"), "test_fraction": 0.0, "partition": partition, "shards": shards}
        common = {"rounds": 100, "model": {"kind": "least_squares", "l2": 0.0}, "simulate": {"gradient_s": 0.01}}
        return parse_config({**common, "data": data, "method": method, **tables})

    return config


def timed(config, n_ranks=4):
    return result_of(config, simulate_in_time(config, n_ranks, judged=False).outcome)


def distance(params):
    return np.linalg.norm(params - BEST) / np.linalg.norm(BEST)


@pytest.mark.parametrize("topology", ["ring", "complete"])
@pytest.mark.parametrize("kind", ["goco", "dgd", "push_pull", "push_sum"])
def test_ranks_with_unequal_shards_finish_all_gradients(experiment, kind, topology):
    result = timed(experiment({**GOCO, "kind": kind}, "dirichlet:0.1", topology={"kind": topology}), 6)
    rows = [rank["rows"] for rank in result.ranks]
    assert max(rows) > 1.5 * min(rows)
    assert min(rank["gradients"] for rank in result.ranks) >= 99
    assert result.success
    assert distance(result.x) < 0.03


@pytest.mark.medium
@pytest.mark.parametrize("inject", [{"kind": "slow", "ranks": [1], "factor": 100}, {"freezes": [[1, 5]]}])
def test_unequal_shards_are_no_reason_to_wait_for_a_sick_node(experiment, inject):
    calm, sick = (timed(experiment(GOCO, "dirichlet:0.1", inject=one)) for one in ({}, inject))
    assert sick.wall_s < 1.2 * calm.wall_s  # simulated seconds


@pytest.mark.medium
def test_a_late_freeze_that_cuts_the_ring_is_no_success(experiment):
    method, inject = {**GOCO, "max_age": 30}, {"freezes": [[1, 545], [3, 545]]}
    result = timed(experiment(method, rounds=600, topology={"kind": "ring"}, inject=inject))
    assert distance(result.x) > 0.03
    assert not result.success
    assert "ranks 1 and 3" in result.message


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("options", "topology", "first"),
    [
        ({}, "ring", 460),
        ({}, "ring", 445),
        ({"momentum": 0.5, "learning_rate": 0.05}, "ring", 460),
        ({"max_age": 10}, "complete", 460),
        ({"late_gradients": "reuse"}, "complete", 400),
        ({"late_messages": "skip"}, "complete", 460),
    ],
)
def test_copies_make_up_for_a_late_freeze(experiment, options, topology, first):
    inject = {"freezes": [[1, first]]}
    result = timed(experiment(GOCO | options, rounds=500, topology={"kind": topology}, inject=inject))
    assert distance(result.x) < 0.015
    assert result.success


@pytest.mark.medium
def test_copies_take_over_early_in_a_schedule(experiment):
    rounds = [
        [[a, b, 0.5] for pair in pairs for a, b in (pair, pair[::-1])] for pairs in ([(0, 1), (2, 3)], [(0, 3), (1, 2)])
    ]
    topology = {"kind": "schedule", "schedule": rounds}
    result = timed(experiment(GOCO, rounds=500, topology=topology, inject={"freezes": [[1, 450]]}))
    assert distance(result.x) < 0.025


def test_a_slow_rank_that_keeps_up_misleads_only_stated_rates(experiment):
    tables = {"inject": {"kind": "slow", "ranks": [1]}, "simulate": {"gradient_s": 1e-5, "latency_s": 0.01}}
    observed, result = (timed(experiment({**GOCO, "rates": rates}, **tables)) for rates in (None, "stated"))
    assert observed.success
    assert distance(observed.x) < 0.001
    assert distance(result.x) > 0.03
    assert not result.success
    assert "set method.rates = 'recent'" in result.message
    assert "inject.work_s" not in result.message  # a simulation has no real time that could be to blame


def test_rounds_in_lockstep_keep_the_stated_rates(experiment):
    configs = (
        experiment({**GOCO, "rates": rates}, inject={"kind": "slow", "ranks": [1]}) for rates in (None, "stated")
    )
    np.testing.assert_array_equal(*(simulate_experiment(config, 4).params for config in configs))


@pytest.mark.parametrize(("has_failed", "rate"), [(False, 1.0), (True, 0.0)])
def test_the_last_message_of_a_missing_rank_counts_unless_it_has_failed(experiment, has_failed, rate):
    given = of_silent_rank(lay_out(experiment(GOCO), 4), 1, 910, 1000, has_failed)
    assert given.rates[0] == pytest.approx(rate, abs=1e-3)


@pytest.mark.parametrize("newest_rounds", [[1000], [910, 912], [910, 1000]])
def test_the_steps_of_a_woken_rank_do_not_hide_its_last_message(newest_rounds):
    tally = Tally(1, 0, age_grows=True).assume(910, np.ones(1))
    for round_, newest in enumerate(newest_rounds, start=910):
        tally.add(round_, None, [], newest)
    assert tally.given(1000).rates[0] > 0.9


def test_slow_holders_of_one_shard_do_not_give_it_more_weight(experiment):
    inject = {"kind": "slow", "ranks": [0, 1, 2], "factor": 6}
    result = timed(experiment({**GOCO, "rates": "recent"}, shards=12, rounds=150, inject=inject), 6)
    assert result.success
    assert distance(result.x) < 0.012


def test_gradients_that_are_late_at_random_are_no_bias(experiment):
    assert timed(experiment({**GOCO, "kind": "dgd"}, inject={"kind": "bernoulli", "probability": 0.5})).success


def test_a_result_at_its_target_loss_is_a_success(experiment):
    method, inject = {**GOCO, "kind": "dgd"}, {"freezes": [[1, 2]]}
    biased = timed(experiment(method, inject=inject))
    assert not biased.success
    assert timed(experiment(method, inject=inject, stop={"target_loss": 1.05 * biased.fun})).success


def test_preconditioned_push_pull_reaches_the_optimum_beside_a_slow_rank(experiment):
    method, inject = {**GOCO, "kind": "push_pull", "preconditioned": True}, {"kind": "persistent", "ranks": [1]}
    assert distance(simulate_experiment(experiment(method, rounds=200, inject=inject), 4).params) < 1e-3


@pytest.mark.medium
def test_a_run_goes_on_while_its_bias_falls_with_the_rate(experiment):
    method = {**GOCO, "learning_rate": 0.5, "decay_rounds": 200, "tolerance": 0.01}
    outcome = simulate_experiment(experiment(method, rounds=5000, topology={"kind": "ring"}), 8)
    assert (outcome.stopped_by, outcome.converged) == ("tolerance", True)
    assert distance(outcome.params) < 0.01


def test_an_exact_fit_has_converged(experiment):
    outcome = simulate_experiment(experiment(GOCO, targets=EXACT, rounds=150), 4)
    np.testing.assert_allclose(outcome.params, [1.0, -2.0, 3.0, 1.0, 2.0], atol=1e-4)
    assert outcome.converged


def test_a_sweep_and_its_report_name_the_rank(experiment, tmp_path, capsys):
    source = experiment(GOCO).data.source
    (tmp_path / "sweep.toml").write_text(
        f"ranks = 4\n[base]\nrounds = 40\ndata = {{source = '{source}', partition = 'by_label'}}\n"
        "model.kind = 'least_squares'\nmethod = {kind = 'dgd', preconditioned = false}\n"
        "inject = {kind = 'persistent', ranks = [2]}\n"
    )
    out, text = str(tmp_path / "out"), "The gradients of rank 2 counted in 10 %"
    for command in (["sweep", str(tmp_path / "sweep.toml"), "--out", out], ["report", out]):
        assert main(command) == 0
        assert text in capsys.readouterr().out
    assert text in (tmp_path / "out" / "results.csv").read_text()


@pytest.mark.parametrize("seed", [177, 253])
def test_a_run_that_has_not_caught_up_is_no_success(seed, tmp_path):
    found = trial(seed, False, tmp_path)
    assert found.is_far
    assert not found.result.success


def test_a_short_run_with_copies_catches_up(tmp_path):
    assert not trial(362, False, tmp_path).is_far


def test_a_resumed_tally_has_the_fading_means():
    weights, tally = np.random.default_rng(1).random((700, 2)), Tally(2, 0)
    for round_, own in enumerate(weights):
        if round_ == 400:
            state, tally = tally.state_dict(), Tally(2, 0)
            tally.load_state_dict(state, round_)
        tally.add(round_, own, [])
    expected = [np.average(weights, axis=0, weights=np.exp(np.arange(700) / horizon)) for horizon in HORIZONS]
    np.testing.assert_allclose(tally.given(700).weights, expected, rtol=1e-8)


def test_a_round_may_be_counted_again_after_a_resume():
    estimate = RateEstimate("recent")
    assert all(0.5 < estimate.update(round_, 1.0) <= 1.0 for round_ in (0, 0, 0, 2))


@pytest.mark.medium
def test_a_woken_rank_that_still_listens_is_no_bias(tmp_path):
    found = trial_with_copies(1236, tmp_path)
    assert found.result.left_out == (0,)
    assert found.result.success


def test_a_slow_rank_does_not_hold_a_short_run_back(tmp_path):
    found = trial_with_copies(1294, tmp_path)
    assert not found.is_far
    assert found.result.nit == found.tables["rounds"]


@pytest.mark.medium
def test_a_broken_ring_whose_ends_drift_apart_is_no_success(tmp_path):
    found = trial_with_copies(1026, tmp_path)
    assert found.is_far
    assert not found.result.success
    assert "rank 0 stood still. With the remaining edges" in found.result.message


def test_old_messages_hold_the_model_while_all_holders_of_a_shard_pause(experiment):
    freezes = [[rank, 80] for rank in lay_out(experiment(GOCO), 4).placement.holders(0)]
    assert distance(timed(experiment(GOCO, inject={"freezes": freezes})).x) < 0.02


SLOW = {"kind": "slow", "ranks": [0], "factor": 30, "work_s": 0.01}


def test_a_run_is_judged_at_its_time_limit(experiment):
    result = timed(experiment({**GOCO, "kind": "dgd"}, rounds=10_000, stop={"time_limit_s": 1.0}, inject=SLOW))
    assert distance(result.x) > 0.03
    assert (result.status, result.success) == (3, False) and "may be biased" in result.message


def test_a_few_rounds_before_a_time_limit_show_no_bias(experiment):
    result = timed(experiment(GOCO, stop={"time_limit_s": 0.03}, record={"every": 1}, inject=SLOW))
    assert result.nit < 10 and result.success


@pytest.mark.parametrize(
    ("stopped_by", "is_late", "is_biased"),
    [("time_limit_s", False, False), ("time_limit_s", True, True), ("signal", True, False), ("scheduler", True, False)],
)
def test_ranks_that_stop_rounds_apart_are_not_late(experiment, stopped_by, is_late, is_biased):
    layout = lay_out(experiment({"kind": "dgd"}, shards=40, topology={"kind": "ring"}), 40)
    ends = [1000 - min(rank, 40 - rank) for rank in range(40)]  # the stop has gone round the ring
    given = [Tally(1, 2).assume(end, np.ones(1), 0.1 if is_late and end == 1000 else 1.0).given(1000) for end in ends]
    history = [{"round": 0, "loss": 2.0}, {"round": 1000, "loss": 1.0, "consensus_distance": 0.0}]
    ranks = [{"rank": rank, "rounds": end} for rank, end in enumerate(ends)]
    outcome = Outcome(history, ranks, np.ones((40, 5)), 0.1, 1.0, None, stopped_by)
    assert with_bias(layout, outcome, given).is_biased == is_biased
