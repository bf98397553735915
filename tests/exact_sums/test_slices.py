"""Solvers in slices, on ranks in simulated time that freeze, fall behind and fail."""

from functools import partial
from unittest import mock

import numpy as np
import pytest
from mixed_ranks import solve
from network import FOR_EVER, LONG_S, Network, Stop
from small_problems import PROBLEMS, SLICED, Linear

from goco_mpi.exact_sums.rules import agreement
from goco_mpi.exact_sums.rules.shares import Shares
from goco_mpi.exact_sums.rules.standby_sum import StandbySum
from goco_mpi.exact_sums.rules.sum_messages import Kind
from goco_mpi.linear.solvers import hessian_sums
from goco_mpi.linear.solvers.lbfgs import LbfgsState
from goco_mpi.linear.solvers.solver import minimize
from goco_mpi.linear.solvers.start import Start
from goco_mpi.linear.solvers.state import Watch
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.slices import Slices
from goco_mpi.pieces.sums import Computation
from goco_mpi.record.flatten import flatten, restore


def solved(problem, n_ranks, mixed=False, frozen=None, n_groups=0, failed=None):
    stops = [Stop(rank, end - begin, at_s=begin) for rank, times in (frozen or {}).items() for begin, end in times]
    stops += [Stop(rank, FOR_EVER, at_s=time_s) for rank, time_s in (failed or {}).items()]
    return solve([problem], n_ranks, mixed, stops, n_groups)


def spy(owner, name):
    return mock.patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))


@pytest.mark.variants(2)
@pytest.mark.parametrize("mixed", [False, True], ids=["equal", "mixed"])
@pytest.mark.parametrize("name", [name for name in PROBLEMS if name.endswith("in slices")])
def test_sliced_sums_reach_the_optimum(name, mixed):
    with spy(StandbySum, "total") as total:
        solved(PROBLEMS[name](0), 6, mixed)
    assert sum(call.args[2] is not None for call in total.call_args_list) >= 6 * 3


def quick(name="in slices"):
    problem = PROBLEMS[name](1)
    problem.tolerance = 1e-2
    return problem


def ended_late(ranks):
    return [rank.number for rank in ranks if rank.ended_s[0] >= LONG_S]


@pytest.mark.medium
@pytest.mark.variants(2)
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("mixed", [False, True], ids=["equal", "mixed"])
def test_no_moment_of_freezing_stops_the_others(mixed, seed):
    calm, rng = solved(quick(), 4, mixed)[0], np.random.default_rng(seed)
    for begin_s in rng.uniform(0.3, 0.9, 2) * calm.ended_s[0]:
        frozen = int(rng.integers(4))
        ranks = solved(quick(), 4, mixed, {frozen: [(begin_s, LONG_S)]})
        assert ended_late(ranks) == [frozen]
        assert mixed or ranks[0].results[0].params.tobytes() == calm.results[0].params.tobytes()


def test_a_sum_that_missed_the_teammate_is_computed_again(monkeypatch):
    """Rank 2 freezes when only rank 0 lacks its sum. The others have finished that round, and need rank 0."""
    carry = Network.carry

    def with_freeze(network, sender, receiver, message, leaves_s, is_synchronous):
        if message.round == 8 and message.kind == Kind.SUM and (sender, receiver) == (2, 0):
            network.stop(Stop(2, LONG_S))
            leaves_s += LONG_S
        carry(network, sender, receiver, message, leaves_s, is_synchronous)

    expected = solved(quick(), 4)[0].results[0].params
    monkeypatch.setattr(Network, "carry", with_freeze)
    with spy(StandbySum, "compute_owed") as owed:
        ranks = solved(quick(), 4)
    assert owed.called
    assert ended_late(ranks) == [2]
    assert ranks[0].results[0].params.tobytes() == expected.tobytes()


@pytest.mark.medium
@pytest.mark.parametrize("mixed", [False, True], ids=["equal", "mixed"])
def test_a_rank_behind_replaces_its_failed_teammate(mixed):
    begin_s = 0.4 * solved(quick(), 4, mixed)[0].ended_s[0]
    with spy(StandbySum, "compute_owed") as owed:
        solved(quick(), 4, mixed, {0: [(begin_s, begin_s + 0.06)]}, failed={2: begin_s + 0.035})
    assert owed.called


@pytest.mark.medium
def test_groups_of_ranks_each_keep_all_slices():
    solved(PROBLEMS["classes in slices"](0), 12, frozen={5: [(0.03, 0.06)], 2: [(0.08, LONG_S)]}, n_groups=2)


@pytest.mark.medium
def test_a_rank_gets_only_the_columns_of_its_rows():
    problem = Linear("logistic", 0, shape=(48, 400), limits=SLICED)
    problem.tolerance = 1e-2
    with spy(Slices, "spread") as spread, spy(Shares, "_serve") as serve, spy(StandbySum, "put") as put:
        n_used = len(solved(problem, 16)[0].results[0].columns.used)
    points = {offer.whole[1:3] for _, offer, _ in (call.args for call in serve.call_args_list) if offer.masks}
    sent = [call.args[1:] for call in put.call_args_list if call.args[2].kind == Kind.SHARE]
    n_numbers = sum(len(message.value) for rank, message in sent if rank == 9 and message[1:3] == max(points))
    assert spread.called
    assert 0 < n_numbers <= 6 * 6 + 8 < n_used / 3  # it holds 6 rows of about 5 entries, and the head


@pytest.mark.medium
def test_ranks_with_the_result_only_get_its_outline():
    problem = PROBLEMS["in slices"](0)
    problem.limits = SLICED | {f"{agreement.__name__}.MIN_OUTLINED_BYTES": 64}
    with spy(agreement.Agreement, "receive") as receive:
        solved(problem, 8, frozen={7: [(0.03, 1.0)]})
    with_value = {
        call.args[0]._rank for call in receive.call_args_list if call.args[2].kind in (Kind.OFFER, Kind.CHOSEN)
    }
    assert with_value == {*PieceHolders(8, 8).voters, 7}


@pytest.mark.medium
def test_each_team_factorises_some_classes():
    with spy(hessian_sums, "checked_factor") as factor:
        solved(quick("classes in slices"), 8)
        n_calls = factor.call_count
        factor.reset_mock()
        with mock.patch.object(hessian_sums, "MIN_SPREAD", 10**6):
            problem = quick("classes in slices")
            problem.limits = {name: value for name, value in SLICED.items() if "MIN_SPREAD" not in name}
            solved(problem, 8)
    assert n_calls < 0.6 * factor.call_count


@pytest.mark.medium
def test_joined_states_resume_with_the_same_bits():
    problem, states = PROBLEMS["in slices"](2), []

    def keep(state):
        if isinstance(state.for_restart(), LbfgsState) and state.can_be_saved:
            states.append(flatten(state.for_restart()))
        return state.for_restart()

    def computation(state, watch, n_pieces):
        return Computation("fit", partial(minimize, problem.problem(n_pieces), tolerance=1e-9, watch=watch), state)

    problem.computation = partial(computation, Start(np.zeros(41)), Watch(keep, is_due=lambda: True))
    expected = solved(problem, 4)[0].results[0].params
    assert len(states) > 40
    for state in states[:: len(states) // 2]:
        problem.computation = partial(computation, restore(*state), None)
        assert solved(problem, 4)[0].results[0].params.tobytes() == expected.tobytes()
