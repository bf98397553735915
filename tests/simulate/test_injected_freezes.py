"""``inject.freezes`` in simulated time, and its refusals."""

import numpy as np
import pytest
from experiment_tables import plain_config

from goco_mpi.config.layout import lay_out
from goco_mpi.errors import InputError
from goco_mpi.simulate.simulated_rounds import simulate_experiment
from goco_mpi.simulate.simulated_seconds import simulate_in_time


def experiment(freezes, kind="goco", inject=(), rounds=40, **options):
    tables = {"rounds": rounds, "data": {"source": "diabetes"}, "model": {"kind": "least_squares"}}
    tables |= {"placement": {"kind": "cyclic"}} if kind == "gradient_coding" else {}
    return plain_config({**tables, "method": {"kind": kind, **options}, "inject": {"freezes": freezes, **dict(inject)}})


@pytest.mark.parametrize(
    ("freezes", "expected"),
    [
        ([[2, 10, 30]], [40, 40, 20, 40]),
        ([[0, 0]], [0, 40, 40, 40]),
        ([[1, 5, 999], [3, 20]], [40, 5, 40, 20]),
        ([[1, 15, 25], [1, 5, 20], [1, 35]], [40, 15, 40, 40]),
        ([[0, 0, 10], [1, 5, 20], [2, 15, 30], [3, 25]], [30, 25, 25, 25]),
    ],
)
@pytest.mark.parametrize("options", [{}, {"kind": "dgd", "preconditioned": True}], ids=["goco", "dgd"])
def test_a_rank_computes_only_outside_its_freezes(freezes, expected, options):
    outcome = simulate_in_time(experiment(freezes, **options), 4).outcome
    np.testing.assert_allclose([rank["gradients"] for rank in outcome.ranks], expected, atol=2)


@pytest.mark.parametrize("freeze", [[0, 0], [1, 1, 3], [3, 2]])
@pytest.mark.parametrize("kind", ["lbfgs", "goco_exact"])
def test_exact_methods_keep_their_result(kind, freeze):
    calm, frozen = (simulate_in_time(experiment(freezes, kind), 4).outcome for freezes in ([], [freeze]))
    assert frozen.history[-1]["loss"] == pytest.approx(calm.history[-1]["loss"], rel=1e-6)


def test_the_record_counts_the_messages_that_a_woken_rank_holds_back():
    config = experiment([[1, 5, 60]], rounds=100)
    degree = len(lay_out(config, 4).topology.neighbors(1))
    woken = simulate_in_time(config, 4).outcome.ranks[1]
    assert woken["superseded"] > 5 * degree
    assert woken["messages_sent"] + woken["superseded"] == (woken["rounds"] + 1) * degree


def test_freezes_combine_with_slowness_and_change_no_weights():
    slow = {"kind": "persistent", "ranks": [1], "factor": 4}
    ranks = simulate_in_time(experiment([[2, 20]], inject=slow), 4).outcome.ranks
    np.testing.assert_allclose([rank["gradients"] for rank in ranks], [40, 10, 20, 40], atol=1)
    assert lay_out(experiment([[2, 20]], inject=slow), 4).completion_rates.tolist() == [1, 0.25, 1, 1]
    assert experiment([[2, 20]]).method == experiment([]).method


@pytest.mark.parametrize("freeze", [[], [1], [4, 1], [-1, 1], [1, -1], [1, 5, 5], [1, 2, 3, 4], [1, 0.5], 1])
def test_a_wrong_freeze_is_refused(freeze):
    with pytest.raises(InputError, match=r"inject\.freezes\S* must be"):
        lay_out(experiment([freeze]), 4)


@pytest.mark.parametrize(
    ("ranks", "options"),
    [
        *(([1], {"kind": kind}) for kind in ("allreduce", "exact_diffusion", "chebyshev")),
        ([1], {"late_gradients": "wait"}),
        ([1], {"message_deadline_s": "inf"}),
        ([0], {"kind": "sgc"}),
        ([1, 2], {"kind": "gradient_coding"}),
        ([0, 1, 2], {"kind": "lbfgs"}),
        ([0, 1, 2, 3], {}),
    ],
)
def test_a_freeze_that_would_stop_all_ranks_is_refused(ranks, options):
    with pytest.raises(InputError, match="would stop the run in round 5"):
        lay_out(experiment([[rank, 5, 9] for rank in ranks], **options), 4)


def test_rounds_in_lockstep_ask_for_simulated_time():
    with pytest.raises(InputError, match="--time"):
        simulate_experiment(experiment([[1, 5]]), 4)
