"""The standby sum, driven by a script instead of MPI: an event queue gives times to computing and to messages."""

from __future__ import annotations

import itertools

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from sum_script import Script, check_totals, random_script

from goco_mpi.core.standby.piece_holders import PieceHolders
from goco_mpi.protocol.actions import Wait
from goco_mpi.protocol.array_messages import Message
from goco_mpi.protocol.standby import round_parts
from goco_mpi.protocol.standby.round_parts import Kind
from goco_mpi.protocol.standby.standby_sum import LATENCY_S, PATIENCE, StandbySum


@given(
    n_ranks=st.integers(1, 7),
    n_pieces=st.integers(1, 20),
    seconds=st.lists(st.sampled_from([1e-4, 1e-3, 2e-3, 1e-2, 1.0]), min_size=1, max_size=40),
)
@settings(max_examples=200)
def test_totals_are_identical_whoever_is_slow(n_ranks: int, n_pieces: int, seconds: list[float]) -> None:
    turn = itertools.cycle(seconds)
    check_totals(Script(n_pieces, n_ranks, 5, lambda rank, round_, now: next(turn)))


def test_equally_fast_ranks_compute_only_their_own_pieces() -> None:
    script = Script(21, 7, 4, lambda rank, round_, now: 1e-3 * (1 + 0.2 * (rank == 2)))
    check_totals(script)
    for number, rank in enumerate(script.ranks):
        assert rank.computed == 4 * list(script.holders.own(number))
        assert rank.protocol.n_standby == 0


def test_a_slow_rank_delays_the_others_by_one_piece() -> None:
    n_ranks, piece_s = 8, 0.01
    script = Script(7 * n_ranks, n_ranks, 6, lambda rank, round_, now: piece_s * (10 if rank == 3 else 1))
    check_totals(script)
    fast = [rank for number, rank in enumerate(script.ranks) if number != 3]
    first = max(rank.ended_s[0] for rank in fast)
    # The first round also takes the wait for the slow rank.
    assert first <= 7 * piece_s * (1 + PATIENCE) + 2 * piece_s + 2 * LATENCY_S
    for rank in fast:
        assert max(np.diff(rank.ended_s)) <= 8 * piece_s + 2 * LATENCY_S


def test_a_frozen_rank_takes_the_totals_of_missed_rounds() -> None:
    def piece_s(rank: int, round_: int, now: float) -> float:
        return 100.0 if rank == 1 and 0.05 < now < 1.0 else 1e-2

    script = Script(12, 4, 20, piece_s)
    check_totals(script)
    assert max(script.ranks[0].ended_s) < 3.0
    assert script.ranks[1].ended_s[-1] == pytest.approx(100.0, abs=0.2)
    # It owns 3 pieces. Of the 20 rounds it only computes those around the freeze.
    assert len(script.ranks[1].computed) < 5 * 3


def test_a_rank_that_has_finished_the_round_is_asked_next() -> None:
    now, n_ranks = 0.0, 8
    protocol = StandbySum(0, PieceHolders(7 * n_ranks, n_ranks), lambda: now)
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


@pytest.mark.parametrize("seed", range(40))
def test_groups_go_on_whoever_is_slow_frozen_or_fails(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(round_parts, "LONG_BYTES", 200)  # the longer vectors are divided into parts
    rng = np.random.default_rng(seed)
    n_groups = int(rng.integers(2, 5))
    script = random_script(seed, n_groups * int(rng.integers(3, 10)) + int(rng.integers(n_groups)), 8, n_groups)
    check_totals(script)


@pytest.mark.parametrize(("seed", "n_ranks"), [(56, 55), (72, 38)])
def test_parts_that_a_failed_rank_has_not_sent_are_computed(
    monkeypatch: pytest.MonkeyPatch, seed: int, n_ranks: int
) -> None:
    monkeypatch.setattr(round_parts, "LONG_BYTES", 200)
    check_totals(random_script(seed, n_ranks, 4, 3))  # a rank fails when some of the others have their part of its sum
