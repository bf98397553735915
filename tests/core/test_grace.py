"""The longer wait for healthy neighbours, with scripted times."""

from types import SimpleNamespace

import pytest

from goco_mpi.core.exchange.grace import Grace, Unevenness

pytestmark = pytest.mark.variants(4)


def waits(uneven, reports, own_s=0.001):
    """Return the grace of each round for a late neighbour. It has reported these times before; None is silence."""
    channel = SimpleNamespace(n_received=0, work_s=0.0, newest_round=-1, delivered_round=-1)
    grace, found = Grace(uneven, 0, {1: channel}), []
    for round_, work_s in enumerate(reports):
        if work_s is not None:
            channel.n_received, channel.work_s = channel.n_received + 1, work_s
        grace.begin(round_, own_s)
        found.append(grace.seconds())
        grace.end()
    return found


@pytest.mark.parametrize(("rows", "work_s", "is_excused"), [(1, 0.0015, True), (1, 0.01, False), (10, 0.01, True)])
def test_only_a_healthy_neighbor_is_excused(rows, work_s, is_excused):
    assert (waits(Unevenness([1, rows], 0.03), [work_s])[0] >= 0.03) == is_excused


@pytest.mark.parametrize(
    ("work_s", "skips", "waits_it_out"), [(0.01, True, False), (0.001, True, True), (0.01, False, True)]
)
def test_only_long_rounds_go_on_beside_a_pause(work_s, skips, waits_it_out):
    assert (waits(Unevenness([1, 1], 0.03, skips), [work_s], work_s)[0] >= 0.03) == waits_it_out


def test_a_frozen_neighbor_costs_one_wait_until_it_sends():
    assert waits(Unevenness([1, 1], 0.03), [0.001, None, None, 5.0]) == [0.03, 0.0, 0.0, 0.03]


def test_a_slow_link_costs_ever_fewer_waits():
    assert sum(map(bool, waits(Unevenness([1, 1], 0.03), [0.001] * 1000))) < 15
