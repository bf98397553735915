"""Which ranks a run names as slow, from scripted times."""

import math

import numpy as np
import pytest

from goco_mpi.record.slow_ranks import Pace, find_slow, slow_text

N_SUMS = 40


def paces(slowness, piece_s=0.01, noise=0.0):
    """Return ranks with four pieces. Every fifth sum takes 100 times as long, and each rank stalls in one sum."""
    rng, found = np.random.default_rng(0), []
    for rank, factor in enumerate(slowness):
        seconds = factor * piece_s * np.resize([100, 1, 1, 1, 1], N_SUMS) * rng.lognormal(0.0, noise, N_SUMS)
        seconds[rank % N_SUMS] *= 50
        found.append(Pace(rank, f"n{rank}", dict(enumerate(seconds)), (1000, 8000), N_SUMS, n_own=4))
    return found


def text(ranks, changes=None, in_loading=None, timed=None, **result):
    ranks = [pace._replace(**(changes or {}).get(pace.rank, {})) for pace in ranks]
    return slow_text({"slow_ranks": find_slow(ranks, in_loading or {}, timed or {}), **result})


def test_calm_runs_name_nobody():
    assert text(paces([1] * 300, noise=0.2), {0: {"computed_for": {1: 9}}}) == ""
    assert text(paces(np.linspace(1, 1.2, 8))) == text(paces([1])) == ""
    assert text(paces([1, 1, 2], piece_s=1e-6)) == text(paces([1, 1.4], piece_s=2e-4)) == ""
    assert text([pace._replace(shares_cores=True) for pace in paces([1, 2, 2])]) == ""
    assert text([pace._replace(seconds={}, n_steps=0) for pace in paces([1, 1])]) == ""


def test_exactly_the_slow_ranks_get_their_slowness():
    for slowness in ([3, 1], [1.5, 1, 1], [1.5] * 4 + [1] * 4, [1, 1, 2, 2, 2, 2, 3, 10]):
        found = {one["rank"]: one["slowness"] for one in find_slow(paces(slowness), {}, {})}
        assert found == pytest.approx({rank: factor for rank, factor in enumerate(slowness) if factor > 1})


def test_a_rank_is_compared_in_its_own_sums():
    changes = {0: {"seconds": {5: 3.0, 10: 3.0, 15: 3.0}}, 1: {"computed_for": {0: 70}}, 2: {"computed_for": {0: 60}}}
    assert text(paces([1] * 3), changes) == "Slow: rank 0 on n0 (3.0 times as slow; others computed 130 of its pieces)."


def test_equal_ranks_that_help_each_other_are_not_named():
    assert text(paces([1, 1]), {0: {"computed_for": {1: 70}}, 1: {"computed_for": {0: 60}}}) == ""
    assert text(paces([1, 1]), {0: {"n_own": 6}, 1: {"n_own": 2, "computed_for": {0: 125}}}) == ""


def test_the_timing_counts_unless_a_node_has_become_slower():
    timed, spare = {0: 3.0, 1: 1.0, 2: 1.0}, {0: {"seconds": {}, "size": (0, 0), "n_own": 0}}
    assert text(paces([6, 1, 1]), timed=timed) == "Slow: rank 0 on n0 (3.0 times as slow)."
    assert text(paces([1, 1, 1]), spare, timed=timed) == "Slow: rank 0 on n0 (3.0 times as slow)."
    assert text(paces([20, 1, 1]), timed=timed) == "Slow: rank 0 on n0 (20.0 times as slow)."
    assert text(paces([1, 1, 2]), timed=dict.fromkeys(timed, 1.0)) == "Slow: rank 2 on n2 (2.0 times as slow)."


def test_the_rounds_must_confirm_a_mild_slowness():
    assert text(paces([1, 1]), timed={0: 1.5, 1: 1.0}) == ""
    assert text(paces([1.8, 1]), timed={0: 1.5, 1: 1.0}) == "Slow: rank 0 on n0 (1.5 times as slow)."


def test_more_data_do_not_make_a_host_slow():
    for size in ((3000, 24000), (1000, 24000), (3000, math.nan)):
        assert text(paces([3, 1, 1]), {0: {"size": size}, 1: {"computed_for": {0: 100}}}) == ""
        assert text(paces([9, 1, 1]), {0: {"size": size}}) == "Slow: rank 0 on n0 (at least 3.0 times as slow)."
    for seconds in (0.1, 1.0):  # small pieces may take as long as large ones
        assert text(paces([seconds, 1, 1]), {0: {"size": (100, 800)}}) == ""


def test_a_rank_without_any_piece_is_named():
    ranks, changes = paces([1, 1, 1]), {0: {"seconds": {}, "n_steps": 0}, 1: {"computed_for": {0: 160}}}
    for in_loading, state in (({}, "late"), ({0: math.inf}, "late"), ({0: 9.5}, "9.5 times as slow")):
        assert text(ranks, changes, in_loading) == f"Slow: rank 0 on n0 ({state}; others computed 160 of its pieces)."
    assert text(ranks, in_loading={0: 9.5}) == ""  # it has recovered


def test_an_absent_rank_is_not_called_slow():
    found = text(paces([1, 1, 2, 1])[1:], {1: {"computed_for": {0: 160, 2: 7}}}, failed_ranks=[{"rank": 0}])
    assert found == "Slow: rank 2 on n2 (2.0 times as slow; others computed at least 7 of its pieces)."


def test_methods_without_pieces_compare_their_gradients():
    ranks = [Pace(rank, f"n{rank}", {1.0: 0.1}, (10, 80), 50) for rank in range(8)]
    assert text(ranks, {0: {"size": (0, 0), "n_steps": 0}, 1: {"n_steps": 5000}}) == ""
    cut = {"seconds": {1.0: 0.2}, "n_steps": 0, "is_cut": True}
    assert text(ranks, {3: cut}) == "Slow: rank 3 on n3 (at least 2.0 times as slow)."
    assert text(ranks, {3: cut | {"seconds": {1.0: 0.1}}}) == "Slow: rank 3 on n3 (late)."


def test_hundreds_of_ranks_give_a_short_line():
    ranks = paces([2] * 200 + [1] * 200 + [4, 5, 1, 1] + [3] * 4)
    assert text([pace._replace(host=f"n{pace.rank // 4}") for pace in ranks]) == (
        "Slow: ranks 400 and 401 on n100 (4.0 to 5.0 times as slow), 4 ranks on n101 (3.0 times as slow), "
        "4 ranks on n0 (2.0 times as slow), 49 more hosts (2.0 times as slow)."
    )


def test_a_packed_file_does_not_make_its_reader_slow():
    changes = {0: {"seconds": {}}, 1: {"computed_for": {0: 4 * N_SUMS}}}
    assert text(paces([1, 1, 1]), changes, {0: math.inf}).startswith("Slow: rank 0")
    assert text(paces([1, 1, 1]), changes, {0: math.nan}) == ""
