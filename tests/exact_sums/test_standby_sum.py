"""The standby sum, on the simulated network."""

import itertools

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from network import LONG_S, Schedule, Stop
from sum_runs import Choices, random_totals, totals

from goco_mpi.exact_sums.rules import sum_messages
from goco_mpi.exact_sums.rules.patience import LATENCY_S, PATIENCE
from goco_mpi.exact_sums.rules.standby_sum import StandbySum
from goco_mpi.exact_sums.rules.sum_messages import Kind, bytes_of_round
from goco_mpi.pieces.piece_holders import PieceHolders, default_n_pieces
from goco_mpi.protocol.actions import Wait
from goco_mpi.protocol.array_messages import Message


@given(
    n_ranks=st.integers(1, 7),
    n_pieces=st.integers(1, 20),
    seconds=st.lists(st.sampled_from([1e-4, 1e-3, 2e-3, 1e-2, 1.0]), min_size=1, max_size=40),
)
@settings(max_examples=200)
def test_totals_are_identical_whoever_is_slow(n_ranks: int, n_pieces: int, seconds: list[float]) -> None:
    turn = itertools.cycle(seconds)
    totals(n_pieces, n_ranks, 5, lambda rank, round_, now: next(turn))


def test_equally_fast_ranks_compute_only_their_own_pieces() -> None:
    script = totals(21, 7, 4, lambda rank, round_, now: 1e-3 * (1 + 0.2 * (rank == 2)))
    for number, rank in enumerate(script.ranks):
        assert rank.computed == 4 * list(script.holders.own(number))
        assert rank.rules.sums.n_standby == 0


def test_a_slow_rank_delays_the_others_by_one_piece() -> None:
    n_ranks, piece_s = 8, 0.01
    script = totals(7 * n_ranks, n_ranks, 6, lambda rank, round_, now: piece_s * (10 if rank == 3 else 1))
    fast = [rank for number, rank in enumerate(script.ranks) if number != 3]
    first = max(rank.ended_s[0] for rank in fast)
    # The first round also takes the wait for the slow rank.
    assert first <= 7 * piece_s * (1 + PATIENCE) + 2 * piece_s + 2 * LATENCY_S
    for rank in fast:
        assert max(np.diff(rank.ended_s)) <= 8 * piece_s + 2 * LATENCY_S


def test_ranks_count_pieces_by_owner_and_time_their_own():
    sums = totals(12, 4, 5, lambda *_: 0.01, [Stop(1, LONG_S, at_s=0.0)]).ranks[0].rules.sums
    assert sums.computed_for == {1: 5}
    assert dict(sums.piece_times) == pytest.approx(dict.fromkeys(range(5), 0.01))


def test_a_frozen_rank_takes_the_totals_of_missed_rounds() -> None:
    def piece_s(rank: int, round_: int, now: float) -> float:
        return 100.0 if rank == 1 and 0.05 < now < 1.0 else 1e-2

    script = totals(12, 4, 20, piece_s)
    assert max(script.ranks[0].ended_s) < 3.0
    assert script.ranks[1].ended_s[-1] == pytest.approx(100.0, abs=0.2)
    # It owns 3 pieces. Of the 20 rounds it only computes those around the freeze.
    assert len(script.ranks[1].computed) < 5 * 3


def test_a_rank_that_has_finished_the_round_is_asked_next() -> None:
    now, n_ranks = 0.0, 8
    protocol = StandbySum(0, PieceHolders(7 * n_ranks, n_ranks), lambda: now)
    protocol.expect_late(range(n_ranks))
    asked: list[int] = []
    for action in protocol.total():
        for rank, outbox in protocol.outboxes.items():
            while outbox:
                if outbox.popleft().kind == Kind.REQUEST:
                    asked.append(rank)
                    protocol.receive(rank, Message(Kind.NOT_YET, 0, answers=True))
        if len(asked) == 3:
            protocol.receive(5, Message(Kind.ROUND, 1))
        if len(asked) == 5:
            break
        if isinstance(action, Wait):
            now = action.until
        else:
            action.value = np.ones(1)
    assert 5 in asked[3:5]
    assert now < 20 * LATENCY_S


@pytest.mark.variants(3)
@pytest.mark.parametrize("seed", range(40))
def test_groups_go_on_whoever_is_slow_frozen_or_fails(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sum_messages, "MAX_WHOLE_SIZE", 25)  # the longer vectors are divided into parts
    rng = np.random.default_rng(seed)
    n_groups = int(rng.integers(2, 5))
    random_totals(seed, n_groups * int(rng.integers(3, 10)) + int(rng.integers(n_groups)), 8, n_groups)


@pytest.mark.medium
@pytest.mark.parametrize(("seed", "n_ranks"), [(56, 55), (72, 38)])
def test_parts_that_a_failed_rank_has_not_sent_are_computed(
    monkeypatch: pytest.MonkeyPatch, seed: int, n_ranks: int
) -> None:
    monkeypatch.setattr(sum_messages, "MAX_WHOLE_SIZE", 25)
    random_totals(seed, n_ranks, 4, 3)  # a rank fails when some of the others have their part of its sum


@pytest.mark.parametrize("seed", range(18))
def test_teams_of_one_group_go_on_whoever_is_disturbed(seed, monkeypatch):
    monkeypatch.setattr(sum_messages, "MAX_WHOLE_SIZE", 2)
    random_totals(seed, 2 + seed % 9, 8)


def test_a_long_pause_causes_no_long_wait_after_it(monkeypatch):
    """Rank 5 freezes in its own pieces, and lacks a part of that sum when it wakes up."""
    monkeypatch.setattr(sum_messages, "MAX_WHOLE_SIZE", 2)
    assert random_totals(16, 9, 8).ranks[5].ended_s[-1] < 1.01 * LONG_S


def vectors_sent(script):
    """Return the most that a rank has sent per round, in vectors."""
    return max(rank.rules.sums.counts.bytes_sent for rank in script.ranks) / script.values[:, 0].nbytes


@pytest.mark.parametrize("n_ranks", [2, 3, 5, 7, 8, 11, 16, 23, 32, 35])
def test_bytes_of_long_sums_do_not_grow_with_ranks(n_ranks):
    script = totals(default_n_pieces(n_ranks), n_ranks, 1, lambda *_: 1e-3, length=5003)
    assert vectors_sent(script) <= 5.0
    sent = sum(rank.rules.sums.counts.bytes_sent for rank in script.ranks)
    assert sent == bytes_of_round(script.values[0, 0], script.holders)


def test_sparse_pieces_of_a_stopped_rank_are_sent_as_such():
    dense, sparse = (
        totals(8, 2, 1, lambda rank, *_: 1e-3 + rank, length=3000, thread=True, sparse=kind) for kind in (False, True)
    )
    assert vectors_sent(sparse) < vectors_sent(dense) - 1.0


@pytest.mark.parametrize("n_ranks", [4, 8, 16])
@pytest.mark.parametrize("stops_s", [0.0, 7.12e-3, 7.15e-3, 7.3e-3, 7.35e-3])
def test_a_long_sum_ends_wherever_a_rank_stops(n_ranks, stops_s):
    script = totals(7 * n_ranks, n_ranks, 3, lambda *_: 1e-3, [Stop(1, LONG_S, at_s=stops_s)], length=2001, thread=True)
    assert max(rank.ended_s[-1] for rank in script.ranks if rank.number != 1) < 3 * 2 * 7e-3


@pytest.mark.parametrize("long_rounds", [[0], [4], range(5)])
def test_patience_is_short_again_right_after_long_rounds(long_rounds):
    after = max(long_rounds) + 1

    def piece_s(rank, round_, now):
        return 1.0 if round_ in long_rounds else 0.1 if (rank, round_) == (3, after) else 0.01

    script = totals(56, 8, after + 1, piece_s)
    assert np.diff(script.ranks[0].ended_s)[-1] < 0.07 * (1 + PATIENCE) + 0.02


LASTING = pytest.mark.xfail(strict=True, reason="standby pieces can fill slow links, so that their owners stay late")


@pytest.mark.medium
@pytest.mark.parametrize("is_uneven", [True, pytest.param(False, marks=LASTING)])
def test_slow_links_cause_no_lasting_standby_work(is_uneven):
    early, all_ = (
        totals(56, 8, n, lambda *_: 1e-4, length=4000, thread=True, bytes_per_s=1e7, is_uneven=is_uneven)
        for n in (6, 12)
    )
    assert [rank.rules.sums.n_standby for rank in all_.ranks] == [rank.rules.sums.n_standby for rank in early.ranks]


def test_a_rank_that_is_just_late_sends_few_messages():
    script = totals(15 * 16, 16, 1, lambda rank, *_: 1.55 if rank == 3 else 1.0, latency_s=0.01)
    assert script.ranks[3].rules.sums.counts.messages_sent <= 2 * 15


def test_an_old_sum_leaves_a_rank_late():
    protocol = totals(12, 4, 3, lambda *_: 1e-3).ranks[0].rules.sums
    protocol.expect_late([1])
    protocol.receive(1, Message(Kind.SUM, 0, 5, np.ones(3)))
    assert protocol.late == {1}
    protocol.receive(1, Message(Kind.SUM, 2, 5, np.ones(3)))
    assert not protocol.late


@pytest.mark.parametrize("n_ranks", [4, 6, 16, 20])
def test_two_failed_ranks_lose_only_their_common_pieces(n_ranks):
    holders = PieceHolders(default_n_pieces(n_ranks), n_ranks)
    for one, other in itertools.combinations(range(n_ranks), 2):
        assert holders.lost({one, other}) == sorted(set(holders.held(one)) & set(holders.held(other)))


@pytest.mark.parametrize("length", ["short", "divided", "sliced"])
@pytest.mark.parametrize(("hosts", "n_groups"), [("abcabc", 1), ("baac", 1), ("aaaabbbbc", 1), ("abc" * 4, 3)])
def test_sums_and_choices_end_beside_a_frozen_host(hosts: str, n_groups: int, length: str) -> None:
    stops = tuple(Stop(rank, LONG_S, after_sends=1) for rank, host in enumerate(hosts) if host == "a")
    run = Choices(Schedule(len(hosts), stops), "own", length, n_groups=n_groups, hosts=hosts).run().check()
    assert [rank.ended_s[-1] >= LONG_S for rank in run.ranks] == [host == "a" for host in hosts]
