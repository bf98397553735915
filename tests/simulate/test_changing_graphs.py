"""Gossip with given weights and schedules, in lockstep and in simulated time."""

import numpy as np
import pytest
from experiment_tables import changed, plain_config
from given_weights import circulant, descend, fastest_mixing_graph, random_matrices, table_of

from goco_mpi.api import _custom_objective
from goco_mpi.cli.main import main
from goco_mpi.config import given_weights
from goco_mpi.config.layout import lay_out
from goco_mpi.core.cost_model import CostModel
from goco_mpi.errors import InputError
from goco_mpi.record.bias import _missed_links
from goco_mpi.report.comparison import read_variants
from goco_mpi.simulate.lockstep import run_in_lockstep
from goco_mpi.simulate.replay_events import replay_gossip
from goco_mpi.simulate.simulated_rounds import Simulation, simulate_experiment
from goco_mpi.simulate.simulated_seconds import simulate_in_time
from goco_mpi.simulate.timed import Network, Pacing

ONE_PEER = {"kind": "one_peer"}
SLOW = {"kind": "slow", "ranks": [1], "factor": 10.0, "work_s": 0.02}
DELAYS = {"kind": "delays", "probability": 0.3, "delay_s": 0.1, "work_s": 0.02}


class Quadratic:
    """A shard (a, b) has the loss a |x - b|^2 / 2."""

    def loss(self, x, shard):
        return 0.5 * shard[0] * np.sum((x - shard[1]) ** 2)

    def gradient(self, x, shard, out):
        out[:] = shard[0] * (x - shard[1])


def workers(topology, shards, n_ranks, **tables):
    """Return the layout, the contexts and the mixings of ranks with these shards."""
    raw = {"data": {"shards": len(shards)}, "topology": topology, "method": {"kind": "dgd"}, **tables}
    layout, start = lay_out(plain_config(raw), n_ranks), np.zeros_like(shards[0][1])
    contexts = [layout.context(i, _custom_objective(Quadratic(), start, shards, layout, i)) for i in range(n_ranks)]
    return layout, contexts, [layout.mixing(i) for i in range(n_ranks)]


def in_lockstep(topology, shards, step_size, n_rounds):
    """Return the parameters of one rank for each shard, and the shards in the order of the ranks."""
    layout, contexts, mixings = workers(topology, shards, len(shards))
    start = np.zeros_like(shards[0][1])
    found = run_in_lockstep(layout.method, contexts, mixings, step_size, layout.stragglers, n_rounds, start)
    return found, [shards[context.shards[0]] for context in contexts]


def experiment(topology, **tables):
    raw = {"rounds": 30, "data": {"source": "diabetes", "standardize": True, "partition": "by_label"}}
    raw |= {"model": {"kind": "least_squares"}, "method": {"kind": "goco"}, "topology": topology}
    return plain_config(changed(raw, **tables))


@pytest.mark.variants(4)
@pytest.mark.parametrize("k", [1, 3, 4, 6])
def test_one_peer_has_the_exact_mean_after_k_rounds(k):
    shards = [(1.0, one) for one in np.eye(2**k)]
    before, after = (in_lockstep(ONE_PEER, shards, lambda t: float(t == 0), n)[0] for n in (k - 1, k))
    assert (after == 2.0**-k).all()
    assert not (before == 2.0**-k).any()


def test_local_steps_end_at_their_known_limit():
    shards = [(1.0 + k, np.array([float(k)])) for k in range(4)]
    found, _ = in_lockstep(table_of([np.eye(4)] * 3 + [np.full((4, 4), 0.25)]), shards, lambda t: 0.1, 400)
    assert found == pytest.approx(np.full((4, 1), 1.8409888481634562), rel=1e-14)


@pytest.mark.parametrize("seed", range(6))
def test_rounds_are_products_with_the_matrices_in_turn(seed):
    rng, matrices = np.random.default_rng(seed), random_matrices(5, seed)
    shards = list(zip(rng.uniform(1.0, 2.0, 5), rng.normal(size=(5, 2)), strict=True))
    found, shards = in_lockstep(table_of(matrices), shards, lambda t: 0.1, 17)
    a, b = (np.array(column) for column in zip(*shards, strict=True))
    expected = descend(matrices, lambda x: a[:, None] * (x - b), np.zeros((5, 2)), 0.1, 17)
    np.testing.assert_allclose(found, expected, rtol=1e-12)


@pytest.mark.parametrize("kind", ["goco", "qg_momentum", "push_pull", "exact_diffusion", "chebyshev", "choco"])
def test_a_symmetric_matrix_works_with_every_method(kind):
    def params(topology, **method):
        simulation = Simulation(experiment(topology, method={"kind": kind, **method}), 8)
        return simulation.run(lambda *_: True), simulation.run_method(lambda *_: True)

    lazy_ring = {"kind": "matrix", "matrix": (np.eye(8) + circulant(8, [1, -1])) / 2}
    np.testing.assert_allclose(params(lazy_ring), params({"kind": "ring"}, mixing_matrix="lazy_metropolis"), atol=1e-9)
    np.testing.assert_allclose(*params({"kind": "matrix", "matrix": fastest_mixing_graph()}), atol=1e-9)


@pytest.mark.parametrize(("kind", "key"), [("push_pull", "learning_rate_scale"), ("qg_momentum", "kind")])
def test_a_matrix_is_refused_where_the_ranks_would_oscillate(kind, key, monkeypatch):
    matrix = 0.02 * np.eye(8) + 0.49 * (np.roll(np.eye(8), 1, axis=0) + np.roll(np.eye(8), -1, axis=0))
    tables = {"data": {"partition": "iid"}, "method": {"kind": kind}, "rounds": 600}
    config = experiment({"kind": "matrix", "matrix": matrix}, **tables)
    with pytest.raises(InputError, match=rf"diverges .* method\.{key}"):
        lay_out(config, 8)
    monkeypatch.setattr(given_weights, "_check_oscillation", lambda *_: None)
    assert np.abs(Simulation(config, 8).run(lambda *_: True)).max() > 1e6


@pytest.mark.parametrize("seed", range(12))
def test_delays_without_deadlines_equal_lockstep(seed):
    n_ranks = 3 + seed % 6
    topology = table_of(random_matrices(n_ranks, seed)) if seed % 3 else ONE_PEER
    inject, method = DELAYS | {"message_loss": 0.2 * (seed % 2)}, {"late_gradients": "wait", "preconditioned": True}
    config = experiment(topology, seed=seed, inject=inject, method=method)
    timed = simulate_in_time(config, n_ranks, judged=False).outcome
    np.testing.assert_array_equal(timed.stacked_params, simulate_experiment(config, n_ranks).stacked_params)
    assert {rank["rounds"] for rank in timed.ranks} == {30}


@pytest.mark.parametrize("inject", [SLOW, DELAYS, {"freezes": [[2, 5, 50]]}], ids=["slow", "delays", "frozen"])
@pytest.mark.parametrize("seed", range(3))
def test_runs_with_deadlines_replay(seed, inject):
    topology = table_of(random_matrices(6, seed)) if seed else ONE_PEER
    run = Simulation(experiment(topology, inject=inject, method={"rates": "recent", "average": True}), 6)
    parts = run.method, run.contexts, run.mixings, run.step_size
    cost = CostModel(compute_s=0.01, rows=60)
    timed = Network(*parts, run.layout.stragglers, cost, Pacing(), 80, run.start, record_events=True).run()
    assert any(len(events.table) != 81 for events in timed.events) or inject is DELAYS
    np.testing.assert_array_equal(replay_gossip(*parts, timed.events, run.start), timed.stacked_params)


def test_messages_are_only_sent_on_the_links():
    config = experiment(table_of([np.eye(4), circulant(4, [1]), circulant(4, [1, -1])]), record={"every": 1})
    sent = np.array([row["bytes_sent"] for row in simulate_experiment(config, 4).history])
    assert (np.diff(sent[:7]) / sent[2]).tolist() == [0, 1, 2, 0, 1, 2]
    assert {rank["messages_sent"] for rank in simulate_in_time(config, 4).outcome.ranks} == {30 + 2}  # two last ones


def test_a_slow_rank_leaves_no_other_waiting_for_skipped_rounds():
    config = experiment(ONE_PEER, inject=SLOW, method={"message_deadline_s": 1000.0})
    outcome = simulate_in_time(config, 8).outcome
    assert outcome.ranks[1]["gradients"] < 30
    assert sum(rank["suspected"] for rank in outcome.ranks) == 0


@pytest.mark.parametrize("n_local_steps", [0, 7])
def test_small_shards_do_not_use_up_the_rounds(n_local_steps):
    topology = table_of([np.eye(8)] * n_local_steps + [circulant(8, [1, -1])]) if n_local_steps else ONE_PEER
    config = experiment(topology, rounds=64, data={"partition": "dirichlet:0.1"}, method={"kind": "dgd"})
    ranks = simulate_in_time(config, 8).outcome.ranks
    assert max(rank["rows"] for rank in ranks) > 10 * min(rank["rows"] for rank in ranks)
    assert {rank["gradients"] for rank in ranks} == {64}


@pytest.mark.medium
def test_news_that_is_slow_by_the_schedule_is_no_silence():
    def params(rates):
        config = experiment(table_of([np.eye(16)] * 15 + [circulant(16, [1, -1])]), rounds=200, method={"rates": rates})
        return simulate_experiment(config, 16).stacked_params

    np.testing.assert_allclose(params("recent"), params("stated"), rtol=1e-9)


@pytest.mark.medium
@pytest.mark.variants(3)
@pytest.mark.parametrize(
    ("topology", "inject", "warning"),
    [
        (ONE_PEER, {}, None),
        (ONE_PEER, SLOW, None),
        (ONE_PEER, {"freezes": [[3, 5]]}, "of the weight of others. Rank 3"),
        (
            table_of([np.eye(16)[np.arange(16) ^ 1 << k] / 2 + np.eye(16) / 2 for k in range(4)]),
            {"freezes": [[3, 5]]},
            None,
        ),
        (table_of([circulant(16, [1])]), {"freezes": [[3, 5]]}, "had no contact"),
    ],
    ids=["calm", "slow", "frozen", "frozen in pairs", "frozen in a directed ring"],
)
def test_shards_count_equally_or_the_run_warns(topology, inject, warning):
    """The optimum of the shards (1, e_k) with any weights is the vector of these weights."""
    tables = {"method": {"kind": "goco", "learning_rate": 0.03, "average": True, "rates": "recent"}}
    inject = {"kind": "delays", "work_s": 0.02, **inject}
    layout, contexts, mixings = workers(topology, [(1.0, one) for one in np.eye(32)], 16, inject=inject, **tables)
    cost = CostModel(compute_s=1e-4, rows=1)
    run = Network(
        layout.method, contexts, mixings, lambda t: 0.03, layout.stragglers, cost, Pacing(), 300, np.zeros(32)
    ).run()
    weights = np.delete(run.stacked_params, 3, axis=0).mean(axis=0)
    found = _missed_links(layout, layout.topology.changing, run.given, 300)
    assert (weights.min() > 0.75 * weights.max()) == (warning is None)
    assert found is None if warning is None else warning in found


@pytest.mark.medium
def test_a_run_that_a_frozen_rank_has_biased_is_marked():
    outcome = simulate_in_time(experiment(ONE_PEER, rounds=300, inject={"freezes": [[3, 5]]}), 8).outcome
    assert outcome.is_biased
    assert "missed messages of the schedule" in outcome.warning


def test_only_failures_that_break_the_one_way_paths_disconnect():
    one_way, both_ways = (lay_out(experiment(table_of([circulant(5, offsets)] * 2)), 5) for offsets in ([1], [1, -1]))
    assert (one_way.without([2]).connected, both_ways.without([2]).connected) == (False, True)


@pytest.mark.medium
@pytest.mark.variants(4)
@pytest.mark.parametrize(
    ("inject", "most"),
    [({}, 15), (SLOW, 15), ({"freezes": [[1, 3]]}, 15), (DELAYS, 25)],
    ids=["calm", "slow", "frozen", "late"],
)
def test_one_peer_needs_few_rounds_on_random_shards(inject, most):
    data = {
        "source": "synthetic_classification",
        "partition": "iid",
        "synthetic": {"n_samples": 5000, "n_features": 15, "noise": 1.0},
    }
    method = {"preconditioned": True, "control_variates": True, "average": True}  # the defaults, without a tolerance
    tables = {"model": {"kind": "logistic"}, "method": method, "rounds": most}
    config = experiment(ONE_PEER, data=data, inject=inject, record={"every": 1, "optimum": True}, **tables)
    outcome = simulate_in_time(config, 16).outcome
    losses = np.array([row["loss"] for row in outcome.history]) - outcome.loss_optimum
    assert losses.min() <= 1e-3 * losses[0]


@pytest.mark.medium
def test_a_sweep_varies_matrices_and_notices_a_changed_file(tmp_path):
    (tmp_path / "sweep.toml").write_text(
        'ranks = 3\nbase = { rounds = 5, topology.kind = "matrix", data.source = "breast_cancer" }\n'
        'variant = [{ name = "a", topology.matrix = "w.npy" }, { name = "b", topology.kind = "one_peer" }]'
    )
    for offsets in ([1], [1, 2]):
        np.save(tmp_path / "w.npy", circulant(3, offsets))
        assert main(["sweep", str(tmp_path / "sweep.toml"), "--out", str(tmp_path / "out")]) == 0
    assert len(list((tmp_path / "out" / "runs").iterdir())) == 3
    assert [len(variant.histories) for variant in read_variants([tmp_path / "out"])] == [1, 1]


@pytest.mark.medium
def test_the_page_names_the_period_and_shortens_the_schedule(tmp_path):
    ring = [[i, (i + 1) % 32, 0.5] for i in range(32)]
    path, out, page = (str(tmp_path / name) for name in ("e.toml", "run", "page.html"))
    topology = f'topology = {{ kind = "schedule", schedule = [{ring}, []] }}'
    (tmp_path / "e.toml").write_text(f'rounds = 4\ndata.source = "synthetic"\n{topology}')
    assert main(["simulate", path, "--ranks", "32", "--out", out]) == main(["report", out, "--html", page]) == 0
    text = (tmp_path / "page.html").read_text()
    assert "for a period of 2 rounds" in text
    assert "(2 entries, checksum" in text
