"""The choice of the ranks without which the loading is faster."""

from dataclasses import replace

import pytest

from goco_mpi.data import slow_readers
from goco_mpi.pieces.deal import JobSize, Node, dealt
from goco_mpi.pieces.piece_holders import PieceHolders, default_n_pieces
from goco_mpi.pieces.ranks import Ranks


class Dealt(Ranks):
    """Ranks after a deal for the given slowness."""

    def __init__(self, slowness, n_entries):
        self.size = len(slowness)
        nodes = tuple(Node(own, own, 1e9) for own in slowness)
        holders = dealt(PieceHolders(default_n_pieces(self.size), self.size), nodes, JobSize(n_entries, 1, 1))
        self.use(replace(holders, slowness=dict(enumerate(slowness))))

    def can_spare(self, ranks):
        return not any(set(self.holders.holders(piece)) <= set(ranks) for piece in range(self.holders.n_pieces))

    def bypass(self, slowness):
        self.late = slowness


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("slowness", "n_entries", "late"),
    [
        pytest.param([1] * 8, 1e6, {}, id="equal"),
        pytest.param([1.5] + [1] * 7, 1e6, {0: 1.5}, id="one of eight"),
        pytest.param([1, 3], 1e6, {1: 3}, id="one of two"),
        pytest.param([1, 3], 1e3, {1: 3}, id="one of two without a deal"),
        pytest.param([1, 1.5], 1e3, {}, id="one would take longer"),
        pytest.param([1] * 6 + [3, 4], 1e6, {6: 3, 7: 4}, id="two"),
        pytest.param([3, 1] * 3, 1e6, {0: 3, 2: 3, 4: 3}, id="half"),
        pytest.param([3, 1] * 2, 1e6, {}, id="two ranks cannot lose one"),
        pytest.param([1, 3, 1, 2], 1e12, {}, id="its piece would need the other holder"),
        pytest.param([1, 1.5, 1], 1e6, {}, id="two would take as long"),
        pytest.param([1] * 4 + [3] * 4, 1e12, {}, id="many rows"),
    ],
)
def test_ranks_with_hardly_any_rows_are_left_out(slowness, n_entries, late):
    slow_readers.leave_out_idle_ranks(ranks := Dealt(slowness, n_entries))
    assert ranks.late == late


def test_spares_do_not_make_the_readers_look_slow():
    assert slow_readers.slow_ranks([0, 0, 0, 9, 9], bool, factor=3.0) == {}
    assert slow_readers.slow_ranks([0, 0, 0, 9, 9, 90], bool, factor=3.0) == {5: 10.0}
