"""The numbers of pieces and the copies that a deal gives to nodes of unequal speed."""

import itertools
from dataclasses import replace

import numpy as np
import pytest

from goco_mpi.pieces.deal import JobSize, Node, dealt, levelled
from goco_mpi.pieces.piece_holders import Deal, PieceHolders, default_n_pieces

LARGE, SMALL = JobSize(1e13, 1e3, 1e9), JobSize(1e7, 1e6, 1e9)


def deal(slowness, job, n_bytes=1e12, hosts=None, **options):
    n_ranks = len(slowness)
    equal = PieceHolders(default_n_pieces(n_ranks), n_ranks, **options).on_hosts(hosts or range(n_ranks))
    return dealt(equal, tuple(map(Node, slowness, slowness, np.resize(n_bytes, n_ranks).tolist(), strict=False)), job)


def n_owned(holders):
    return [len(holders.own(rank)) for rank in range(holders.n_ranks)]


def test_no_other_division_of_many_rows_is_faster():
    divisions = np.array([one for one in itertools.product(range(1, 14), repeat=4) if sum(one) == 16])
    for slowness in ([1, 1, 1.5, 1.5], [3, 1, 3, 1], [1, 1.3, 1.7, 2], [1, 2, 2, 2]):
        found = np.multiply(n_owned(deal(slowness, LARGE)), slowness).max()
        assert found == (divisions * slowness).max(axis=1).min()


def test_similar_nodes_keep_equal_parts():
    times = np.random.default_rng(0).uniform(1.0, 1.2, 16).tolist()
    assert deal(levelled(times), LARGE).deal is None


def test_features_and_cores_decide_who_is_a_spare():
    assert deal([1, 1, 3, 3], JobSize(1e8, 1e3, 1e9)).spares == set()
    assert deal([1, 1, 3, 3], JobSize(1e8, 1e7, 1e9)).spares == {2, 3}
    few_cores = tuple(Node(1.0, together_s, 1e12) for together_s in (0.01, 0.01, 0.03, 0.03))
    assert dealt(PieceHolders(16, 4), few_cores, JobSize(1e6, 10, 1e9)).deal is None  # messages take all the time
    assert n_owned(dealt(PieceHolders(16, 4), few_cores, LARGE)) == [6, 6, 2, 2]


def test_full_nodes_own_more_pieces_and_hold_fewer_copies():
    holders = deal([1] * 8 + [3] * 8, LARGE, n_bytes=LARGE.n_bytes / 16)
    assert min(n_owned(holders)[:8]) >= 10
    assert max(len(holders.held(rank)) for rank in range(16)) == 14


def test_the_last_copies_find_room_on_full_nodes():
    holders = deal(np.linspace(1, 3, 8).tolist(), LARGE, n_bytes=1.0)
    assert holders.moved
    assert [len(holders.held(rank)) for rank in range(8)] == [14] * 8


def test_fast_nodes_with_little_memory_get_no_more_than_fits():
    holders = deal([1] * 4 + [3] * 4, SMALL._replace(n_entries=1e9, n_bytes=56), n_bytes=[9.0] * 4 + [99.0] * 4)
    assert n_owned(holders) == [9] * 4 + [5] * 4
    assert [len(holders.held(rank)) for rank in range(4)] == [9] * 4


@pytest.mark.variants(30)
@pytest.mark.parametrize("seed", range(300))
def test_a_deal_needs_no_further_host(seed):
    rng = np.random.default_rng(seed)
    n_hosts = int(rng.integers(2, 10))
    hosts = np.repeat(np.arange(n_hosts), rng.integers(1, 4, n_hosts if seed % 2 else 1))
    hosts = rng.permutation(hosts) if seed % 3 == 0 else hosts
    slowness = rng.choice([1.0, 1.0, 2.0, 10.0], n_hosts)[hosts].tolist()
    options = {"copies": int(rng.integers(2, 4)), "n_groups": 2 if len(hosts) > 15 else 1}
    holders = deal(slowness, [SMALL, LARGE][rng.integers(2)], rng.choice([1e6, 1e12]), hosts.tolist(), **options)
    equal, ranks = holders.equal, range(len(hosts))
    for host in range(n_hosts):
        frozen = set(np.flatnonzero(hosts == host).tolist())
        assert equal.lost(frozen) or not holders.lost(frozen)
    assert sorted(piece for rank in ranks for piece in holders.own(rank)) == list(range(equal.n_pieces))
    assert not any(map(holders.held, holders.spares))
    for piece in range(equal.n_pieces):
        assert len(set(holders.holders(piece))) >= len(equal.holders(piece))
        assert set(map(holders.groups.group_of, holders.holders(piece))) == {equal.groups.group_of(equal.owner(piece))}


def test_a_recorded_deal_keeps_its_holders():
    """The events of a run refer to them."""
    holders = replace(PieceHolders(12, 4), deal=Deal((2, 5, 0, 5), (4, 10, 0, 10)))
    assert [holders.own(rank) for rank in range(4)] == [[0, 1], [2, 6, 3, 4, 5], [], [7, 8, 9, 10, 11]]
    assert [holders.holders(piece)[1] for piece in range(12)] == [1, 3, 3, 0, 3, 3, 3, 1, 1, 0, 1, 1]
