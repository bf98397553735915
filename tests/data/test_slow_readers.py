"""The choice of the ranks without which the loading is faster."""

import pytest

from goco_mpi.data import slow_readers
from goco_mpi.pieces.ranks import Ranks


class Timed(Ranks):
    """Ranks whose timings are given, and of which ``n_spare`` are not needed."""

    share_cores = True  # so that this process is not timed

    def __init__(self, timings, n_spare):
        self.size, self.timings, self.n_spare = len(timings[0]), iter(timings), n_spare

    def gather(self, part):
        return next(self.timings)

    def can_spare(self, ranks):
        return len(ranks) <= self.n_spare

    def leave_out(self, slowness):
        self.late = slowness


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("timings", "n_spare", "late"),
    [
        pytest.param([[1.2] + [1] * 63], 1, {}, id="the usual spread"),
        pytest.param([[1.5] + [1] * 7] * 2, 1, {0: 1.5}, id="one of eight"),
        pytest.param([[1, 1.5, 1]], 1, {}, id="two would take as long"),
        pytest.param([[1, 3]] * 2, 1, {1: 3}, id="one of two"),
        pytest.param([[1] * 4 + [1.5] * 4], 1, {}, id="two generations"),
        pytest.param([[1] * 6 + [3, 4]] * 2, 2, {6: 3, 7: 4}, id="two"),
        pytest.param([[1] * 7 + [9], [1] * 8], 1, {}, id="a stall"),
        pytest.param([[1] * 7 + [9], [9] + [1] * 7], 1, {}, id="two stalls"),
        pytest.param([[0] * 4 + [1, 1, 1, 9]], 1, {}, id="shared cores"),
        pytest.param([[1] * 7 + [9]], 0, {}, id="no copies"),
    ],
)
def test_a_slow_processor_is_left_out_if_that_gains(timings, n_spare, late):
    slow_readers.leave_out_slow_processors(ranks := Timed(timings, n_spare), n_bytes=1 << 30)
    assert ranks.late == late
