"""Scripted runs on MPI end in the same parameters as the simulator."""

import os
from typing import Any

import numpy as np
import pytest
from experiment_tables import changed
from mpi4py import MPI
from resumption import assert_resumes_bit_for_bit

from goco_mpi.config.reading import parse_config
from goco_mpi.core import topology
from goco_mpi.core.exchange.messages import HEADER_SIZE
from goco_mpi.core.methods import method_class, method_kinds
from goco_mpi.errors import InputError
from goco_mpi.mpi.session import Session
from goco_mpi.record.outcome import Outcome
from goco_mpi.run.setup import Control
from goco_mpi.run.training import train_experiment
from goco_mpi.simulate.simulated_rounds import simulate_experiment

INF = float("inf")
DGD_THAT_WAITS = {"kind": "dgd", "late_gradients": "wait"}
TESTED_ELSEWHERE = {"edges", "matrix", "schedule", "one_peer"}
HYPERCUBE = pytest.param("hypercube", marks=pytest.mark.ranks(1, 2, 4, 8))
OPTIONS = {
    "random_regular": {"degree": 2},
    "erdos_renyi": {"edge_probability": 0.8},
}


def experiment(n_workers: int, **tables: Any) -> dict:
    raw = {
        "seed": 3,
        "rounds": 25,
        "data": {"source": "breast_cancer", "partition": "by_label", "shards": 12, "standardize": True},
        "model": {"kind": "logistic", "l2": 1e-2, "refit": False},
        "placement": {"replication": min(2, n_workers)},
        "inject": {"kind": "bernoulli", "probability": 0.3, "message_loss": 0.25},
        "record": {"every": 5},
        "method": {"gradient_deadline_s": INF, "message_deadline_s": INF, "preconditioned": False},
    }
    return changed(raw, **tables)


def assert_equals_simulation(raw: dict) -> None:
    if "GOCO_TESTS_RESUMED" in os.environ:  # set by make test-large
        assert_resumes_bit_for_bit(raw)
        return
    config = parse_config(raw)
    with Session() as session:
        outcome = train_experiment(session, config, Control())
        if session.rank > 0:
            return
        expected = simulate_experiment(config, session.size)
    assert outcome is not None
    n_rows = 1 if config.method.kind in ("lbfgs", "goco_exact") else len(expected.stacked_params)
    np.testing.assert_allclose(outcome.stacked_params, expected.stacked_params[:n_rows], rtol=1e-12, atol=1e-14)
    assert outcome.step_size == expected.step_size
    for mine, theirs in zip(outcome.history, expected.history, strict=True):
        assert mine["round"] == theirs["round"]
        assert mine["loss"] == pytest.approx(theirs["loss"], rel=1e-10)
        assert mine["consensus_distance"] == pytest.approx(theirs["consensus_distance"], rel=1e-8, abs=1e-12)
        has_params = config.method.kind != "lbfgs" or mine["round"] in (0, outcome.history[-1]["round"])
        assert mine["test_score"] == (pytest.approx(theirs["test_score"]) if has_params else None)
        if config.method.kind != "lbfgs":  # in which ranks may compute shards for others that are late
            assert mine["shard_gradients"] == theirs["shard_gradients"]
    if config.method.kind == "lbfgs":
        assert outcome.stopped_by == expected.stopped_by == "tolerance"
        return
    if config.method.kind != "goco_exact":
        assert outcome.gradient_dissimilarity == pytest.approx(expected.gradient_dissimilarity, rel=1e-9)
    assert_messages_are_those_of_the_simulation(outcome, expected, config.method.kind == "allreduce")
    # The comparison only means something if the parameters have changed.
    assert np.abs(expected.stacked_params).max() > 1e-3


def assert_messages_are_those_of_the_simulation(outcome: Outcome, expected: Outcome, collective: bool) -> None:
    """Check the number of bytes in every round. Some messages may still wait, and gossip ends with a last message."""
    last = expected.history[-1]
    one_round = last["bytes_sent"] / last["round"] * (1.0 + 1e-12)
    for mine, theirs in zip(outcome.history[:-1], expected.history[:-1], strict=True):
        assert theirs["bytes_sent"] - one_round <= mine["bytes_sent"] <= theirs["bytes_sent"]
    last_messages = 0.0 if collective else one_round
    assert outcome.history[-1]["bytes_sent"] == pytest.approx(last["bytes_sent"] + last_messages, rel=1e-10)


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("mixing", ["use_older", "skip"])
@pytest.mark.parametrize("kind", [*sorted(topology.KINDS.keys() - TESTED_ELSEWHERE - {"hypercube"}), HYPERCUBE])
def test_every_topology_and_mixing_rule(kind: str, mixing: str) -> None:
    size = MPI.COMM_WORLD.size
    try:
        topology.build(kind, size, **{"seed": 3, **OPTIONS[kind]} if kind in OPTIONS else {})
    except InputError:
        pytest.skip(f"{size} ranks form no {kind}")
    method = {"late_messages": mixing, **({"max_age": 2} if mixing == "use_older" else {})}
    assert_equals_simulation(experiment(size, topology={"kind": kind, **OPTIONS.get(kind, {})}, method=method))


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("kind", ["pairwise_balanced", "cyclic", "uncoded"])
@pytest.mark.parametrize("weights", ["mean_rate", "own_rate", "coverage", "equal"])
def test_every_placement_and_weight(kind: str, weights: str) -> None:
    size = MPI.COMM_WORLD.size
    assert_equals_simulation(
        experiment(size, topology={"kind": "complete"}, placement={"kind": kind}, method={"weights": weights})
    )


@pytest.mark.variants("all")
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize(
    "method",
    # Methods with a master have tests of their own.
    [*({"kind": kind} for kind in method_kinds() if method_class(kind).exchange != "central"), DGD_THAT_WAITS],
    ids=lambda method: " ".join(map(str, method.values())),
)
def test_every_method(method: dict) -> None:
    waits = "message_deadline_s" not in method_class(method["kind"]).options.__struct_fields__
    loss = {"message_loss": 0.0} if waits else {}
    raw = changed(experiment(MPI.COMM_WORLD.size, topology={"kind": "ring"}), method=method, inject=loss)
    if method["kind"] == "lbfgs":  # it drops no gradients
        raw["inject"] = {}
    if method["kind"] == "goco_exact":
        raw["rounds"] = 6  # its end reaches real ranks in different rounds
    assert_equals_simulation(raw)


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize(("source", "kind"), [("breast_cancer", "logistic"), ("synthetic_sparse", "softmax")])
def test_features_in_float32_dense_and_csr(source: str, kind: str) -> None:
    data: dict[str, Any] = {"source": source, "dtype": "float32", "standardize": True}
    if source != "breast_cancer":
        data["synthetic"] = {"n_samples": 400, "n_features": 30}
    assert_equals_simulation(
        experiment(MPI.COMM_WORLD.size, topology={"kind": "ring"}, data=data, model={"kind": kind})
    )


SOLVERS = ["descent", "lbfgs"]
PROBLEMS = {
    "logistic": {},
    "least squares": {
        "data": {
            "source": "synthetic",
            "partition": "in_order",
            "synthetic": {"heterogeneity": 0.5, "n_samples": 600, "n_features": 20},
        },
        "model": {"kind": "least_squares"},
    },
}


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("problem", PROBLEMS)
@pytest.mark.parametrize("solver", SOLVERS)
def test_every_way_to_use_the_mean_gradient(solver: str, problem: str) -> None:
    size = MPI.COMM_WORLD.size
    for rounds in (4, 25):
        raw = experiment(size, **PROBLEMS[problem], method={"kind": "allreduce", "solver": solver})
        assert_equals_simulation({**raw, "rounds": rounds})


RULES = [
    ("push_pull", "skip"),
    ("push_pull", "use_older"),
    ("push_pull", "pairwise"),
    ("exact_diffusion", "pairwise"),
    ("goco", "pairwise"),
    ("push_sum", None),
]


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("late", ["drop", "reuse"])
@pytest.mark.parametrize("kind", ["ring", "star"])
@pytest.mark.parametrize(("method", "mixing"), RULES)
def test_methods_and_mixing_rules_with_conserved_sums(method: str, mixing: str | None, kind: str, late: str) -> None:
    # All these experiments have lost messages and Bernoulli stragglers.
    size = MPI.COMM_WORLD.size
    if kind == "star" and size < 3:
        pytest.skip("this star is the ring")
    # With a larger learning rate unstable methods would show their rounding errors.
    options: dict[str, Any] = {"kind": method, "late_gradients": late, "learning_rate": 0.02}
    if mixing is not None and method != "exact_diffusion":
        options["late_messages"] = mixing
    if mixing == "use_older":
        options["max_age"] = 2
    assert_equals_simulation(experiment(size, topology={"kind": kind}, method=options))


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize(
    ("late", "rates", "weights"),
    [
        ("drop", "counted", "coverage"),
        ("drop", "recent", "coverage"),
        ("drop", "recent", "own_rate"),
        ("drop", "recent", "mean_rate"),
        ("partial", "recent", "coverage"),
        ("partial", "counted", "coverage"),
        ("reuse", "live", "coverage"),
    ],
)
@pytest.mark.parametrize(
    "method", [{"max_age": 2}, {"late_messages": "skip"}, {"kind": "push_sum"}], ids=["use_older", "skip", "push_sum"]
)
def test_weights_follow_the_observed_completion_rates(late: str, rates: str, weights: str, method: dict) -> None:
    size = MPI.COMM_WORLD.size
    section = {"late_gradients": late, "rates": rates, "weights": weights, **method}
    # So many messages are lost that rates may be missing for longer than rates.QUIET_ROUNDS and rates.SILENT_ROUNDS.
    stragglers = {**PERSISTENT, "message_loss": [0.998 if rates == "live" else 0.8, *[0.8] * (size - 1)]}
    n_rounds = 300 if rates == "live" else 60
    raw = experiment(size, topology={"kind": "ring"}, method=section, inject=stragglers, rounds=n_rounds)
    assert_equals_simulation(raw)


PERSISTENT = {"kind": "persistent", "ranks": [0], "factor": 4.0, "probability": 0.2}


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("late", ["drop", "partial", "reuse", "wait"])
@pytest.mark.parametrize("mixing", ["use_older", "skip"])
@pytest.mark.parametrize("stragglers", [{}, PERSISTENT], ids=["bernoulli", "persistent"])
def test_every_late_policy_under_lost_links(late: str, mixing: str, stragglers: dict) -> None:
    size = MPI.COMM_WORLD.size
    assert_equals_simulation(
        experiment(
            size,
            topology={"kind": "ring"},
            method={"late_gradients": late, **({"max_age": 2} if mixing == "use_older" else {"late_messages": mixing})},
            inject=stragglers,
        )
    )


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("weights", ["own_rate", "coverage"])
@pytest.mark.parametrize("late", ["drop", "partial", "reuse"])
def test_unequal_delays_and_a_rank_that_never_finishes(late: str, weights: str) -> None:
    size = MPI.COMM_WORLD.size
    p = [1.0, *np.linspace(0.0, 0.6, size - 1).tolist()]
    assert_equals_simulation(
        experiment(
            size,
            method={"late_gradients": late, "weights": weights, "max_age": 2},
            inject={"probability": p, "message_loss": np.linspace(0.6, 0.0, size).tolist()},
        )
    )


COMPRESSIONS = [
    {"kind": "choco", "compression": "top_k", "compression_ratio": 0.3},
    {"kind": "choco", "compression": "random_k", "compression_ratio": 0.2},
    {"kind": "choco", "compression": "quantize", "compression_bits": 4},
    {"kind": "choco", "compression": "quantize", "consensus_step": 0.5},
]


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("late", ["drop", "reuse", "wait"])
@pytest.mark.parametrize("method", COMPRESSIONS, ids=lambda method: " ".join(map(str, method.values())))
def test_compressed_messages_under_lost_links(method: dict, late: str) -> None:
    size = MPI.COMM_WORLD.size
    # Sometimes more than max_age messages in a row are lost.
    assert_equals_simulation(
        {
            **experiment(size, topology={"kind": "ring"}, method={**method, "late_gradients": late, "max_age": 2}),
            "rounds": 60,
        }
    )


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("late", ["drop", "partial", "reuse", "wait"])
@pytest.mark.parametrize(
    "method",
    [
        {},
        {"kind": "push_pull"},
        {"kind": "exact_diffusion"},
        {"kind": "allreduce"},
        {"kind": "choco", "compression": "top_k", "compression_ratio": 0.3},
    ],
    ids=lambda method: " ".join(map(str, method.values())) or "goco",
)
def test_minibatches_of_any_method_and_policy(method: dict, late: str) -> None:
    size = MPI.COMM_WORLD.size
    if late == "partial" and method.get("kind") in ("push_pull", "exact_diffusion"):
        pytest.skip("this method keeps whole gradients")
    if late != "wait" and method.get("kind") == "allreduce":
        pytest.skip("this method waits")
    options = {**method, "learning_rate": 0.02, "batch_size": 5}  # of shards of 37 and 38 rows
    if method.get("kind") != "allreduce":
        options["late_gradients"] = late
    assert_equals_simulation(changed(experiment(size, topology={"kind": "ring"}), method=options))


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("kind", ["ring", "exponential"])
def test_several_gossip_rounds_to_a_gradient(kind: str) -> None:
    method = {"kind": "chebyshev", "gossip_rounds": 3}
    raw = experiment(MPI.COMM_WORLD.size, topology={"kind": kind}, method=method, inject={"message_loss": 0.0})
    assert_equals_simulation(raw)


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("mixing", ["use_older", "skip", "pairwise"])
@pytest.mark.parametrize("late", ["drop", "partial", "reuse", "wait"])
def test_momentum_under_every_late_policy(late: str, mixing: str) -> None:
    size = MPI.COMM_WORLD.size
    options = {"kind": "qg_momentum", "momentum": 0.8, "late_gradients": late, "late_messages": mixing}
    options |= {"learning_rate": 0.05, "decay_rounds": 20.0, **({"max_age": 2} if mixing == "use_older" else {})}
    assert_equals_simulation(experiment(size, topology={"kind": "ring"}, method=options))


@pytest.mark.mpi(min_size=2)
def test_bytes_are_those_of_the_compressed_messages() -> None:
    with Session() as session:
        sent = []
        for method in ({}, {"kind": "choco", "compression": "quantize", "compression_bits": 4}):
            config = parse_config({**experiment(session.size, method=method), "rounds": 10})
            outcome = train_experiment(session, config, Control())
            if outcome is not None:
                sent.append([row["bytes_sent"] / row["messages_sent"] for row in outcome.ranks])
    if sent:
        n = 31  # breast_cancer has 30 columns and an intercept
        assert sent[0] == [8 * (HEADER_SIZE + n)] * session.size
        # The number, a seventh of the references and a scale (two per word), and the codes.
        assert sent[1] == [8 * (HEADER_SIZE + 1 + 3 + 1 + 2)] * session.size


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
def test_late_policies_lead_to_different_parameters() -> None:
    # Otherwise the comparison with the simulator would not test the policies.
    with Session() as session:
        ends = []
        for late in ("drop", "partial", "reuse", "wait"):
            raw = experiment(
                session.size, topology={"kind": "ring"}, method={"late_gradients": late, "weights": "equal"}
            )
            outcome = train_experiment(session, parse_config(raw), Control())
            if outcome is not None:
                ends.append(outcome.stacked_params)
    for place, one in enumerate(ends):
        for other in ends[:place]:
            assert np.abs(one - other).max() > 1e-6


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("late", ["partial", "reuse"])
@pytest.mark.parametrize(
    "tables",
    [
        {"data": {"source": "digits"}, "model": {"kind": "softmax"}},
        {"placement": {"kind": "uncoded"}, "data": {"shards": 40}},
        {"placement": {"kind": "cyclic"}, "method": {"learning_rate": 0.5, "decay_rounds": 10.0}},
    ],
    ids=["softmax", "forty uncoded shards", "cyclic with a decreasing step"],
)
def test_late_policies_with_other_objectives_and_placements(late: str, tables: dict) -> None:
    method = {**tables.get("method", {}), "late_gradients": late}
    raw = experiment(MPI.COMM_WORLD.size, **{**tables, "topology": {"kind": "complete"}, "method": method})
    assert_equals_simulation(raw)


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize(
    "tables",
    [
        {"data": {"source": "digits"}, "model": {"kind": "softmax"}, "rounds": 10},
        {
            "data": {
                "source": "synthetic",
                "partition": "in_order",
                "synthetic": {"heterogeneity": 0.5, "n_samples": 300},
            },
            "model": {"kind": "least_squares"},
            "method": {"learning_rate": 0.1, "decay_rounds": 10.0},
        },
        {"inject": {"kind": "persistent", "ranks": [0], "factor": 4.0}, "method": {"learning_rate": 0.5}},
    ],
    ids=["softmax", "heterogeneous least squares", "persistent straggler"],
)
def test_objectives_steps_and_persistent_stragglers(tables: dict) -> None:
    size = MPI.COMM_WORLD.size
    rounds = tables.get("rounds", 25)
    raw = experiment(size, **{name: table for name, table in tables.items() if name != "rounds"})
    assert_equals_simulation({**raw, "rounds": rounds})
