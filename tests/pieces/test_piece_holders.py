"""Which ranks hold the pieces of a sum."""

import tracemalloc
from collections import Counter

import pytest

from goco_mpi.config.compatibility import with_hosts
from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.pieces.piece_holders import PieceHolders

pytestmark = pytest.mark.variants(2)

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


def on_nodes(n_ranks: int, per_node: int, kind: str = "lbfgs", **placement: int):
    config = parse_config({"method": {"kind": kind}, "placement": placement})
    return lay_out(with_hosts(config, [str(rank // per_node) for rank in range(n_ranks)]), n_ranks)


@pytest.mark.parametrize("kind", ["lbfgs", "goco_exact"])
@pytest.mark.parametrize("copies", [2, 3])
@pytest.mark.parametrize(
    ("n_ranks", "per_node"), [(4, 2), (6, 3), (16, 8), (12, 4), (32, 8), (30, 8), (35, 7), (64, 8), (72, 24), (128, 64)]
)
def test_a_failed_node_loses_nothing_and_loads_are_even(n_ranks: int, per_node: int, copies: int, kind: str) -> None:
    layout = on_nodes(n_ranks, per_node, kind=kind, replication=copies)
    holders = layout.method.grid.holders if hasattr(layout.method, "grid") else layout.piece_holders
    for first in range(0, n_ranks, per_node):
        assert holders.lost(set(range(first, first + per_node))) == []
    assert set(layout.placement.replication) == {copies}
    assert abs(layout.placement.load - layout.placement.load.mean()).max() <= copies - 1


@pytest.mark.parametrize(("n_nodes", "per_node"), [(3, 4), (4, 8), (8, 4), (8, 8)])
def test_other_nodes_share_the_work_of_a_node(n_nodes: int, per_node: int) -> None:
    holders = on_nodes(n_nodes * per_node, per_node).piece_holders
    pairs = Counter(tuple(rank // per_node for rank in holders.holders(piece)) for piece in range(holders.n_pieces))
    assert len(pairs) == n_nodes * (n_nodes - 1)
    assert max(pairs.values()) - min(pairs.values()) <= 1


def test_three_copies_are_on_three_nodes() -> None:
    holders = on_nodes(32, 8, replication=3).piece_holders
    assert {len({rank // 8 for rank in holders.holders(piece)}) for piece in range(holders.n_pieces)} == {3}


def test_more_than_100_nodes_get_a_third_copy() -> None:
    assert [on_nodes(n_ranks, 2).piece_holders.copies for n_ranks in (102, 202)] == [2, 3]


@pytest.mark.medium
def test_layout_of_1024_ranks_has_no_matrix_of_floats() -> None:
    tracemalloc.start()
    try:
        layout = on_nodes(1024, 1)
        layout.fingerprint()
        weights = layout.weights_of(5)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 3 * 1024 * layout.placement.n_shards
    assert weights[weights > 0].tolist() == [1 / 3] * 21
