"""The result of gossip in which one of four simulated ranks stands still, against numpy's least squares."""

import numpy as np
import pytest
from experiment_tables import plain_config

from benchmarks.stalls import stalling
from goco_mpi import load_model
from goco_mpi.cli.experiment_commands import print_result
from goco_mpi.core.mixing import Received
from goco_mpi.errors import InputError
from goco_mpi.record.result import read_result, result_of
from goco_mpi.record.run_directory import write_run
from goco_mpi.simulate.simulated_rounds import Simulation
from goco_mpi.simulate.simulated_seconds import simulate_in_time

ROUND_S = 0.02
FOR_EVER = 10_000


@pytest.fixture(scope="module")
def table(tmp_path_factory):
    """The file, and the coefficients of its optimum."""
    rng, path = np.random.default_rng(0), tmp_path_factory.mktemp("frozen") / "rows.npz"
    features = rng.normal(size=(400, 3))
    targets = features @ [1.0, -2.0, 3.0] + 0.1 * rng.normal(size=400)
    np.savez(path, features=features, targets=targets)
    return str(path), np.linalg.lstsq(np.column_stack([features, np.ones(400)]), targets, rcond=None)[0]


def frozen(table, method, until=FOR_EVER, rank=1, rounds=170, **tables):
    """Return config and outcome of a run in which a rank stands still from its second round."""
    data = {"source": table[0], "test_fraction": 0.0, "shards": 8, "partition": "by_label"}
    common = {"data": data, "model": {"kind": "least_squares", "l2": 0.0}, "simulate": {"gradient_s": ROUND_S / 2}}
    config = plain_config({**common, "rounds": rounds, "method": {"learning_rate": 0.2, **method}, **tables})
    network = stalling(lambda one: [(1.2 * ROUND_S, until * ROUND_S)] if one == rank else [])
    return config, simulate_in_time(config, 4, network=network).outcome


def distance(params, table):
    return np.linalg.norm(params - table[1]) / np.linalg.norm(table[1])


@pytest.mark.parametrize("rank", [1, 0])
@pytest.mark.parametrize("until", [FOR_EVER, 163], ids=["to the end", "back before the end"])
@pytest.mark.parametrize("kind", ["goco", "push_pull"])
def test_a_frozen_rank_does_not_move_the_result(table, kind, until, rank):
    result = result_of(*frozen(table, {"kind": kind}, until, rank))
    assert distance(result.x, table) < 2e-3
    assert (result.success, result.left_out) == (True, (rank,))
    assert f"leaves out rank {rank}" in result.message
    assert result.history[-3]["loss"] < 1.1 * result.fun


@pytest.mark.parametrize("until", [FOR_EVER, 150], ids=["to the end", "back"])
def test_the_copies_of_push_pull_reach_the_optimum(table, until):
    assert distance(result_of(*frozen(table, {"kind": "push_pull"}, until, rounds=260)).x, table) < 1e-6


def test_push_pull_weighs_all_shards_equally_and_none_more():
    """Larger weights make real runs oscillate, in which many messages are late."""
    tables = {"data": {"source": "diabetes"}, "model": {"kind": "least_squares"}, "method": {"kind": "push_pull"}}
    simulation, working = Simulation(plain_config(tables), 4), (0, 2, 3)
    method, contexts, layout = simulation.method, simulation.contexts, simulation.layout
    states = {rank: method.start(simulation.start, contexts[rank]) for rank in working}
    sent = {rank: np.empty(simulation.layout.message_size(contexts[rank])) for rank in working}
    for round_ in range(40):
        for rank, state in states.items():
            method.send(state, None, 0.1, round_, sent[rank])
        for rank, state in states.items():
            inbox = [Received(sent.get(other), 0) for other in contexts[rank].neighbors]
            method.receive(state, sent[rank], inbox, layout.mixing(rank), 0.1)
    weights = np.zeros(layout.placement.held.shape)
    for rank, state in states.items():
        weights[rank, layout.placement.held[rank]] = method.encoding(state).weights * weights.shape[1] / 4
    np.testing.assert_allclose(weights.sum(axis=0), 0.5)
    assert (weights <= layout.encoding_weights + 1e-12).all()


def test_the_copies_of_goco_take_over_soon(table):
    method = {"kind": "goco"}
    assert distance(result_of(*frozen(table, method, rounds=80, topology={"kind": "complete"})).x, table) < 1e-4


@pytest.mark.parametrize(
    ("method", "tables"),
    [
        ({"kind": "dgd"}, {}),
        ({"kind": "push_sum"}, {}),
        ({"kind": "push_pull"}, {"placement": {"replication": 1}}),
        ({"kind": "push_pull"}, {"rounds": 25}),
        ({"kind": "goco"}, {"topology": {"kind": "star"}, "rank": 0}),
    ],
    ids=["no copies", "lost mass", "one copy", "no time", "no path"],
)
def test_a_method_that_lacks_the_rank_has_no_success(table, method, tables):
    result = result_of(*frozen(table, {**method, "learning_rate": 0.02}, **tables))
    assert not result.success
    assert "stood still" in result.message


def test_record_and_model_leave_the_rank_out(table, tmp_path, capsys):
    config, outcome = frozen(table, {"kind": "goco"})
    write_run(tmp_path / "run", config, {"simulated": True, "n_ranks": 4}, outcome, force=False)
    model = load_model(tmp_path / "run")
    assert distance(np.append(model.coef_, model.intercept_), table) < 2e-3
    assert distance(read_result(tmp_path / "run").x, table) < 2e-3
    print_result(tmp_path / "run")
    assert "leaves out rank 1" in capsys.readouterr().out
    ranks = tmp_path / "run" / "ranks.csv"
    ranks.write_text("\n".join(ranks.read_text().splitlines()[:3]))
    with pytest.raises(InputError, match="is damaged"):
        load_model(tmp_path / "run")
