"""Methods run worker by worker, compared with their stacked forms and with the optimum."""

import numpy as np
import pytest
import scipy_optimum
from experiment_tables import changed

from goco_mpi.config.reading import parse_config
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.errors import RunError
from goco_mpi.simulate.lockstep import run_in_lockstep
from goco_mpi.simulate.simulated_rounds import Simulation

QUADRATIC = {
    "seed": 3,
    "rounds": 40,
    "data": {
        "source": "synthetic",
        "partition": "in_order",
        "shards": 12,
        "test_fraction": 0.0,
        "synthetic": {"heterogeneity": 1.0, "n_samples": 200, "n_features": 4},
    },
    "model": {"kind": "least_squares", "l2": 0.1},
    "method": {"learning_rate": 0.05, "decay_rounds": 20.0},
}
LOGISTIC = {
    "data": {"source": "breast_cancer", "partition": "by_label", "standardize": True, "shards": 8},
    "model": {"kind": "logistic", "l2": 1e-2},
}
# Workers 0 and 3 have more neighbours than the others.
GRAPH = {"kind": "edges", "edges": [[0, 1], [1, 2], [2, 3], [3, 4], [4, 5], [5, 0], [0, 3]]}

WHOLE = ("drop", "reuse", "wait")
"""Late policies without partial gradients."""
GOSSIP = [
    {**method, "late_gradients": late}
    for method, policies in (
        *(({"late_messages": rule}, ("partial", *WHOLE)) for rule in ("use_older", "skip", "pairwise")),
        *(({"momentum": 0.7, "late_messages": rule}, ("partial", *WHOLE)) for rule in ("use_older", "skip")),
        ({"momentum": 0.7, "rates": "recent"}, ("drop",)),
        ({"kind": "push_sum"}, ("partial", *WHOLE)),
        ({"kind": "dgd"}, ("drop", "reuse")),
        *(({"kind": "push_pull", "late_messages": rule}, WHOLE) for rule in ("use_older", "skip", "pairwise")),
        ({"kind": "exact_diffusion"}, WHOLE),
        *(
            ({"kind": "qg_momentum", "momentum": 0.8, "late_messages": rule}, ("partial", *WHOLE))
            for rule in ("use_older", "skip", "pairwise")
        ),
        *(({"kind": "choco", "compression": kind, "compression_ratio": 0.5}, WHOLE) for kind in ("top_k", "random_k")),
        ({"kind": "choco", "compression": "quantize"}, WHOLE),
        ({"kind": "choco", "compression": "quantize", "consensus_step": 0.4}, ("partial",)),
        *(({"rates": kind}, ("drop", "partial")) for kind in ("counted", "recent")),
        *(
            ({"kind": "push_sum", "rates": "recent", "weights": weights}, ("drop",))
            for weights in ("own_rate", "mean_rate")
        ),
        ({"rates": "live"}, ("reuse",)),
    )
    for late in policies
]
STRAGGLERS = {
    "random, minibatches": {
        "inject": {"kind": "bernoulli", "probability": 0.5, "message_loss": 0.4},
        "method": {"batch_size": 5},
    },
    "persistent": {
        "inject": {"kind": "persistent", "ranks": [0, 3], "factor": 4.0, "probability": 0.2, "message_loss": 0.8}
    },
}


def names(method):
    return " ".join(map(str, method.values()))


def assert_same_rounds(config, monkeypatch):
    """Compare a method with its stacked form in every round: parameters and numbers of finished gradients."""
    simulation = Simulation(config, 6)
    found = {name: ([], []) for name in ("method", "matrices")}

    def recorders(name):
        params, counts = found[name]
        return lambda t, x: params.append(x.copy()) is None, counts.append

    simulation.run_method(*recorders("method"))
    monkeypatch.setattr(Simulation, "run_method", None)  # `run` must use the stacked form
    simulation.run(*recorders("matrices"))
    (params, counts), (expected, expected_counts) = found.values()
    largest = np.abs(expected).max()
    assert largest > 0.05
    assert len(params) == config.rounds + 1
    np.testing.assert_allclose(params, expected, rtol=0, atol=1e-12 * largest)
    assert counts == expected_counts


@pytest.mark.slow
@pytest.mark.parametrize("stragglers", STRAGGLERS.values(), ids=STRAGGLERS)
@pytest.mark.parametrize("method", GOSSIP, ids=names)
def test_every_gossip_method_agrees_with_its_stacked_form(method, stragglers, monkeypatch):
    raw = changed(QUADRATIC, topology=GRAPH, method={"max_age": 2})
    raw = changed(raw, method={"message_deadline_s": "inf", **method})
    assert_same_rounds(parse_config(changed(raw, **stragglers)), monkeypatch)


def test_chebyshev_gossip_agrees_with_its_stacked_form(monkeypatch):
    method = {"kind": "chebyshev", "gossip_rounds": 3}
    late_gradients = {"kind": "bernoulli", "probability": 0.5}
    raw = changed(QUADRATIC, topology=GRAPH, method=method, inject=late_gradients)
    assert_same_rounds(parse_config(raw), monkeypatch)


@pytest.mark.parametrize(
    "tables",
    [
        {"method": {"kind": "allreduce", "solver": "lbfgs"}},
        {
            "method": {"kind": "gradient_coding"},
            "placement": {"kind": "cyclic", "replication": 3},
            "inject": {"kind": "bernoulli", "probability": 0.3},
        },
    ],
    ids=["allreduce", "gradient_coding"],
)
def test_lbfgs_on_exact_gradients_reaches_the_optimum(tables):
    simulation = Simulation(parse_config({**LOGISTIC, **tables, "rounds": 80}), 5)
    spreads = []
    found = simulation.run(lambda t, x: spreads.append(np.ptp(x, axis=0).max()) is None)
    best = scipy_optimum.minimize(simulation.problem.objective, simulation.problem.pooled_rows())[0]
    assert np.abs(best).max() > 0.1
    # scipy stops at gradients of 1e-10, and the curvature is at least l2.
    np.testing.assert_allclose(found, np.tile(best, (5, 1)), rtol=0, atol=1e-7)
    assert max(spreads) == 0.0  # all workers have equal parameters in every round


@pytest.mark.medium
def test_stochastic_gradient_coding_is_gradient_descent_on_average():
    # On a quadratic loss the parameters are linear in the previous ones, and stragglers are independent over rounds.
    n_rounds, n_draws, eta = 8, 600, 0.1
    tables = {"method": {"kind": "sgc"}, "inject": {"kind": "bernoulli", "probability": 0.4}}
    simulation = Simulation(parse_config(changed(QUADRATIC, **tables)), 6)
    objective, rows = simulation.problem.objective, simulation.problem.pooled_rows()
    expected = np.zeros(objective.n_params)
    for _ in range(n_rounds):
        expected = expected - eta * objective.gradient(expected, rows)
    method, contexts, mixings = simulation.layout.method, simulation.contexts, simulation.mixings
    ends = []
    for seed in range(n_draws):
        late = StragglerModel(Injection(kind="bernoulli", probability=0.4), 6, seed)
        x = run_in_lockstep(method, contexts, mixings, lambda t: eta, late, n_rounds, np.zeros(objective.n_params))
        ends.append(x[0])
    error = np.std(ends, axis=0, ddof=1) / np.sqrt(n_draws)
    assert (np.abs(np.mean(ends, axis=0) - expected) < 5.0 * error).all()
    assert np.abs(expected).max() > 20.0 * error.max()  # a bias of a quarter would be detected


def test_the_observer_sees_every_round_and_may_end_the_run():
    simulation, seen = Simulation(parse_config(QUADRATIC), 6), []
    ended = simulation.run_method(lambda t, x: seen.append(x) or t < 3)
    assert len(seen) == 4
    assert not seen[0].any()
    np.testing.assert_array_equal(ended, seen[3])
    assert (seen[3] != seen[2]).any()


@pytest.mark.parametrize("kind", ["goco", "allreduce"])
def test_a_diverging_run_names_the_setting_to_change(kind):
    step = {"learning_rate": 1000.0}
    config = parse_config({**QUADRATIC, "rounds": 1000, "method": {"kind": kind, **step}})
    with pytest.raises(RunError, match=r"diverged in round \d+.* 1000 is too large. Set method.learning_rate"):
        Simulation(config, 6).run_method(lambda t, x: True)
