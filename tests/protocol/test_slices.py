"""Solvers in slices, on ranks in simulated time that freeze, fall behind and fail."""

from collections import Counter
from functools import partial
from unittest import mock

import numpy as np
import pytest
from mixed_ranks import Rank, check, solve
from small_problems import PROBLEMS, SLICED, Linear

from goco_mpi.core.solvers import preconditioner
from goco_mpi.core.solvers.lbfgs import LbfgsState
from goco_mpi.core.solvers.solver import Start, minimize
from goco_mpi.core.solvers.state import Watch
from goco_mpi.core.standby.piece_holders import PieceHolders
from goco_mpi.core.sums import Computation
from goco_mpi.protocol.standby import agreement
from goco_mpi.protocol.standby.standby_sum import StandbySum
from goco_mpi.protocol.standby.sum_messages import Kind
from goco_mpi.record.flatten import flatten, restore

LONG_S = 100.0


def solved(problem, n_ranks, mixed=False, frozen=None, n_groups=0, **options):
    ranks = [Rank(n, (n + 1) * mixed, frozen=(frozen or {}).get(n, [])) for n in range(n_ranks)]
    solve([problem], PieceHolders(2 * n_ranks, n_ranks, n_groups=n_groups), ranks, **options)
    ranks = [rank for rank in ranks if rank.number not in options.get("failed", ())]
    check([problem], ranks)
    return ranks


def spy(owner, name):
    return mock.patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))


@pytest.mark.parametrize("mixed", [False, True], ids=["equal", "mixed"])
@pytest.mark.parametrize("name", [name for name in PROBLEMS if name.endswith("in slices")])
def test_sliced_sums_reach_the_optimum(name, mixed):
    with spy(StandbySum, "total") as total:
        solved(PROBLEMS[name](0), 6, mixed)
    assert sum(call.args[2] is not None for call in total.call_args_list) >= 6 * 3


@pytest.mark.parametrize("mixed", [False, True], ids=["equal", "mixed"])
def test_no_moment_of_freezing_stops_the_others(mixed):
    """Some ranks freeze when only a part of the others has their sum."""
    problem, rng = PROBLEMS["in slices"](0), np.random.default_rng(0)
    problem.tolerance = 1e-2
    calm = solved(problem, 4, mixed)[0]
    with spy(StandbySum, "compute_owed") as owed:
        for begin_s in rng.uniform(0.3, 0.9, 40) * calm.ended_s[0]:
            frozen = int(rng.integers(4))
            ranks = solved(problem, 4, mixed, {frozen: [(begin_s, LONG_S)]})
            assert [rank.number for rank in ranks if rank.ended_s[0] >= LONG_S] in ([frozen], [])
            assert mixed or ranks[0].results[0].params.tobytes() == calm.results[0].params.tobytes()
    assert owed.called or mixed


@pytest.mark.parametrize("mixed", [False, True], ids=["equal", "mixed"])
def test_a_rank_behind_replaces_its_failed_teammate(mixed):
    with spy(StandbySum, "compute_owed") as owed:
        ranks = solved(PROBLEMS["in slices"](1), 6, mixed, {0: [(0.03, 0.075)]}, failed={2: 0.07})
    assert ranks[0].rules.sums._is_teammate(2)
    assert owed.called


def test_groups_of_ranks_each_keep_all_slices():
    solved(PROBLEMS["classes in slices"](0), 12, frozen={5: [(0.03, 0.06)], 2: [(0.08, LONG_S)]}, n_groups=2)


def test_a_rank_gets_only_the_columns_of_its_rows():
    problem = Linear("logistic", 0, shape=(96, 400), limits=SLICED | {f"{agreement.__name__}.MIN_OUTLINED_BYTES": 999})
    with spy(StandbySum, "put") as put:
        n_used = len(solved(problem, 16)[0].results[0].columns.used)
    lengths = Counter(
        len(message.value)
        for _, rank, message in (call.args for call in put.call_args_list)
        if rank == 9 and message.kind == Kind.SHARE and message.number == 2 and message.round > 5
    )
    assert 0 < max(lengths.most_common(7))[0] < n_used / 7 / 2


def test_ranks_with_the_result_only_get_its_outline():
    problem = PROBLEMS["in slices"](0)
    problem.limits = SLICED | {f"{agreement.__name__}.MIN_OUTLINED_BYTES": 64}
    with spy(agreement.Agreement, "receive") as receive:
        solved(problem, 8, frozen={7: [(0.03, 1.0)]})
    with_value = {
        call.args[0]._rank for call in receive.call_args_list if call.args[2].kind in (Kind.OFFER, Kind.CHOSEN)
    }
    assert with_value == {*agreement.voters(8, copies=2), 7}


def test_each_team_factorises_some_classes():
    with spy(preconditioner, "_factor") as factor:
        solved(PROBLEMS["classes in slices"](0), 8)
        n_calls = factor.call_count
        factor.reset_mock()
        with mock.patch.object(preconditioner, "MIN_SPREAD", 10**6):
            problem = PROBLEMS["classes in slices"](0)
            problem.limits = {name: value for name, value in SLICED.items() if "MIN_SPREAD" not in name}
            solved(problem, 8)
    assert n_calls < 0.6 * factor.call_count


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
    for state in states[:: len(states) // 5]:
        problem.computation = partial(computation, restore(*state), None)
        assert solved(problem, 4)[0].results[0].params.tobytes() == expected.tobytes()
