"""The option momentum of goco, against its equations, and where plain momentum would diverge."""

import copy

import numpy as np
import pytest
from experiment_tables import changed

from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import to_dict
from goco_mpi.core.methods import Gradient, State
from goco_mpi.core.methods.goco import Goco, GocoOptions
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.errors import InputError
from goco_mpi.record.checkpoint_files import check_same_experiment
from goco_mpi.simulate.planning.candidates import Planner
from goco_mpi.simulate.simulated_rounds import Simulation, simulate_experiment
from goco_mpi.simulate.simulated_seconds import simulate_in_time

LOGISTIC = {
    "rounds": 12,
    "data": {"source": "breast_cancer", "standardize": True},
    "model": {"kind": "logistic", "l2": 1e-2},
    "method": {"kind": "goco", "momentum": 0.7, "learning_rate": 0.1},
    "topology": {"kind": "ring"},
    "record": {"every": 1},
}


def experiment(**tables):
    return parse_config(changed(LOGISTIC, **tables))


@pytest.mark.parametrize("form", ["matrix", "lockstep", "timed"])
@pytest.mark.parametrize(("graph", "n_ranks", "scale"), [("ring", 4, 1.0), ("torus", 16, 0.859)])
def test_rounds_follow_the_equations(form, graph, n_ranks, scale):
    """The torus has the eigenvalue -0.6, so its weights shrink by (1 + 0.9 / 2.4) / 1.6."""
    waiting = {"gradient_deadline_s": "inf", "message_deadline_s": "inf"}
    config = experiment(topology={"kind": graph}, method=waiting, inject={"kind": "bernoulli", "probability": 0.3})
    simulation = Simulation(config, n_ranks)
    x = before = np.zeros((n_ranks, 31))
    for t in range(config.rounds):
        g = np.array([local.gradient(row) for local, row in zip(simulation.local_objectives, x, strict=True)])
        step = -0.1 * g + min(0.7, t / (t + 3)) * (x - before)
        stepped = x + simulation.layout.stragglers.finishing(t)[:, None] * step
        x, before = (1.0 - scale) * stepped + scale * simulation.layout.mixing_matrix @ stepped, x
    if form == "timed":
        found = simulate_in_time(config, n_ranks, judged=False).outcome.stacked_params
    else:
        found = (simulation.run if form == "matrix" else simulation.run_method)(lambda *_: True)
    np.testing.assert_allclose(found, x, rtol=0, atol=1e-10)


@pytest.mark.parametrize(
    ("rounds", "expected"),
    [((20, 21), -1.7), ((20, 22), -1.0), ((20, 20), -1.0)],
    ids=["next round", "skipped round", "after an exchange within the gradient"],
)
def test_only_the_next_round_repeats_a_move(rounds, expected):
    method, out, gradient = lay_out(experiment(method={"rates": "stated"}), 1).method, np.empty(1), np.ones(1)
    state = method.start(np.full(1, 5.0), None)
    method.send(state, Gradient(gradient, state.params), 1.0, rounds[0], out)
    method.receive(state, out, [], Mixing(np.empty(0), 0), 1.0)
    for _ in range(2):  # a checkpoint after sending repeats the step
        state = copy.deepcopy(state)
        method.send(state, Gradient(gradient, state.params), 1.0, rounds[1], out)
        assert out[0] - 4.0 == pytest.approx(expected)


def test_messages_that_are_always_late_do_not_oscillate():
    """All 8 ranks of a complete graph are alike, and the loss is flat. The full momentum would diverge."""
    method, mixing = lay_out(experiment(method={"rates": "stated"}), 1).method, Mixing(np.full(7, 1 / 8), 30)
    state, sent = method.start(np.ones(1), None), [np.zeros(1)]
    for t in range(100):
        sent.append(np.empty(1))
        method.send(state, Gradient(np.zeros(1), state.params), 1.0, t, sent[-1])
        method.receive(state, sent[-1], [Received(sent[-2], 1)] * 7, mixing, 1.0)
    assert abs(sent[-1] - sent[-2]) < 1e-2


@pytest.mark.medium
def test_almost_separable_classes_need_a_third_of_the_rounds():
    lowest = simulate_experiment(parse_config({key: LOGISTIC[key] for key in ("data", "model")}), 1).history[-1]["loss"]

    def error(rounds, momentum):
        method = {"kind": "goco", "preconditioned": True, "average": True, "momentum": momentum}
        method |= {"learning_rate": 1.9, "decay_rounds": 105}  # without a rate, exact sums would follow the curvature
        history = simulate_experiment(parse_config({**LOGISTIC, "rounds": rounds, "method": method}), 4).history
        return (history[-1]["loss"] - lowest) / (history[0]["loss"] - lowest)

    assert error(16, 0.7) < 1e-3 < error(48, 0.0)


def test_an_experiment_without_the_key_resumes_as_before():
    config = experiment(method={"momentum": 0.0, "rates": "stated"})
    assert type(lay_out(config, 2).method.start(np.zeros(1), None)) is State
    stored = to_dict(config)
    del stored["method"]["momentum"]
    check_same_experiment("It", {"config": stored}, 2, config, 2)
    with pytest.raises(InputError, match=r"method\.momentum was 0\.0\. Got 0\.7"):
        check_same_experiment("It", {"config": stored}, 2, experiment(method={"rates": "stated"}), 2)


def test_momentum_does_not_go_with_a_gradient_norm():
    with pytest.raises(InputError, match=r"^stop\.gradient_norm does not go with .* and method\.momentum = 0\.7: "):
        experiment(stop={"gradient_norm": 0.1})


class Derived(Goco):
    pass


class OwnOptions(GocoOptions, frozen=True):
    momentum: float = 2.0


class WithOwnMomentum(Goco):
    options = OwnOptions


def test_derived_methods_keep_their_steps_and_options():
    for method in (Derived, WithOwnMomentum):
        config = parse_config({"method": {"kind": f"{__name__}:{method.__name__}", "rates": "stated"}})
        assert type(lay_out(config, 2).method) is method
    with pytest.raises(InputError, match=r"^method\.momentum has no effect with method\.kind"):
        experiment(method={"kind": f"{__name__}:Derived"})


@pytest.mark.medium
def test_a_plan_keeps_the_momentum_for_goco():
    candidates = Planner(experiment(rounds=2), 2).plan().candidates
    kept = {(one.choice.kind, one.options["momentum"]) for one in candidates if "momentum" in one.options}
    assert kept == {("goco", 0.7)}
