"""Which ranks hold the pieces of a sum."""

from __future__ import annotations

from collections import Counter

import pytest

from goco_mpi.pieces.piece_holders import PieceHolders

SIZES = [(n_pieces, n_ranks) for n_ranks in range(1, 12) for n_pieces in (1, 3, n_ranks, 2 * n_ranks + 1, 7 * n_ranks)]


@pytest.mark.parametrize(("n_pieces", "n_ranks"), SIZES)
def test_every_piece_has_an_owner_and_another_standby(n_pieces: int, n_ranks: int) -> None:
    holders = PieceHolders(n_pieces, n_ranks)
    owned = [piece for rank in range(n_ranks) for piece in holders.own(rank)]
    assert owned == list(range(n_pieces))
    for piece in range(n_pieces):
        assert piece in holders.own(holders.owner(piece))
        assert [rank for rank in range(n_ranks) if piece in holders.held(rank)] == sorted(holders.holders(piece))
        assert holders.holders(piece)[0] == holders.owner(piece)
        assert len(set(holders.holders(piece))) == min(2, n_ranks)


@pytest.mark.parametrize(("n_pieces", "n_ranks"), SIZES)
def test_pieces_are_spread_evenly(n_pieces: int, n_ranks: int) -> None:
    holders = PieceHolders(n_pieces, n_ranks)
    own = [len(holders.own(rank)) for rank in range(n_ranks)]
    assert max(own) - min(own) <= 1
    standby = Counter(rank for piece in range(n_pieces) for rank in holders.holders(piece)[1:])
    assert max(standby.values(), default=0) - min(standby[rank] for rank in range(n_ranks)) <= 1 or n_ranks == 1


def test_pairs_of_eight_ranks_share_one_piece_each() -> None:
    holders = PieceHolders(7 * 8, 8)
    shared = Counter(tuple(holders.holders(piece)) for piece in range(56))
    assert set(shared.values()) == {1}
