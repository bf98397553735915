"""The warm-up and the stepwise decay of all methods, and the momentum of an allreduce."""

import numpy as np
import pytest

from goco_mpi import parse_config
from goco_mpi.config.reading import change_keys
from goco_mpi.errors import InputError
from goco_mpi.simulate.simulated_rounds import simulate_experiment
from goco_mpi.simulate.simulated_seconds import simulate_in_time

STAGES = {"warmup_rounds": 4, "decay_at": [6, 8], "decay_factor": 0.5}
FACTORS = [0.25, 0.5, 0.75, 1.0, 1.0, 1.0, 0.5, 0.5, 0.25, 0.25]
RNG = np.random.default_rng(0)
FEATURES, TARGETS = RNG.standard_normal((48, 3)), RNG.standard_normal(48)


def by_hand(momentum):
    """Return the parameters after gradient descent on the mean squared error."""
    params = before = np.zeros(3)
    for round_, factor in enumerate(FACTORS):
        gradient = FEATURES.T @ (FEATURES @ params - TARGETS) / len(TARGETS)
        repeated = min(momentum, round_ / (round_ + 3)) * (params - before)
        params, before = params - 0.2 * factor * gradient + repeated, params
    return params


@pytest.fixture
def experiment(tmp_path):
    np.save(tmp_path / "x.npy", FEATURES)
    np.save(tmp_path / "y.npy", TARGETS)
    data = {"source": str(tmp_path / "x.npy"), "target": str(tmp_path / "y.npy"), "test_fraction": 0.0}
    tables = {"rounds": len(FACTORS), "data": data | {"intercept": False}, "model": {"kind": "least_squares"}}
    return lambda **method: parse_config(tables | {"method": {"learning_rate": 0.2, **STAGES, **method}})


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("kind", "n_ranks", "momentum"),
    [
        *((kind, 1, None) for kind in ("goco", "dgd", "choco", "push_sum")),
        *((kind, 4, None) for kind in ("allreduce", "sgc")),
        ("goco", 1, 0.5),
        ("allreduce", 4, 0.5),
    ],
)
def test_steps_follow_warm_up_decay_and_momentum(experiment, kind, n_ranks, momentum):
    config = experiment(kind=kind, **({"momentum": momentum} if momentum else {}))
    found = [simulate_experiment(config, n_ranks)]
    if kind != "sgc":
        found.append(simulate_in_time(config, n_ranks).outcome)
    for outcome in found:
        np.testing.assert_allclose(outcome.stacked_params[0], by_hand(momentum or 0.0), rtol=1e-10)
        assert outcome.step_size == 0.2


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("method", "text"),
    [
        ({"kind": "allreduce", "solver": "lbfgs", "warmup_rounds": 3}, "warmup_rounds needs a method with a learning"),
        ({"kind": "allreduce", "solver": "lbfgs", "momentum": 0.5}, "momentum goes with method.solver"),
        ({"kind": "goco", "decay_factor": 0.5}, "decay_factor needs the rounds"),
    ],
)
def test_stage_or_momentum_without_effect_is_refused(method, text):
    with pytest.raises(InputError, match=text):
        parse_config({"method": method})


@pytest.mark.variants("all")
@pytest.mark.parametrize(("kind", "kept"), [("goco", 0.7), ("qg_momentum", 0.0)])
def test_allreduce_inherits_only_the_momentum_of_goco(kind, kept):
    tables = {"method": {"kind": kind, "momentum": 0.7}}
    change_keys(tables, {"method.kind": "allreduce"})
    assert parse_config(tables).method.momentum == kept
