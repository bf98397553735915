"""A job can spare each host with less than half of its ranks, in any layout, and names the hosts that it needs."""

import random
import re

import pytest

from goco_mpi.config.compatibility import with_hosts
from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.errors import InputError
from goco_mpi.pieces import rank_hosts
from goco_mpi.pieces.piece_holders import PieceHolders

LETTERS = "ABCDEFGHIJKLMNOP"


def layouts(n_random):
    yield from ("ABC", "ABCABC", "AABBC", "ABBCCC", "AAAB", "ABBC", "AABB", "AAAABBBBC", "ABC" * 16, LETTERS * 4)
    rng = random.Random(0)
    for _ in range(n_random):
        hosts = [host for host in LETTERS[: rng.randint(2, 6)] for _ in range(rng.randint(1, rng.choice([3, 12])))]
        yield "".join(rng.sample(hosts, len(hosts)) if rng.random() < 0.7 else hosts)


def layout_on(hosts, kind="lbfgs", **placement):
    config = parse_config({"method": {"kind": kind}, "placement": placement})
    return lay_out(with_hosts(config, hosts), len(hosts))


def sums_survive(holders, living):
    def teams(ranks):
        return {(holders.groups.group_of(rank), holders.groups.part_of(rank, holders.n_teams)) for rank in ranks}

    has_pieces = len({piece for rank in living for piece in holders.held(rank)}) == holders.n_pieces
    has_vote = len(living & set(holders.voters)) > len(set(holders.voters) - living) or holders.n_ranks == 2
    return has_pieces and has_vote and teams(living) == teams(range(holders.n_ranks))


def hops_survive(grid, living):
    known = {rank: set(grid.holders.held(rank)) for rank in living}
    for hop in range(grid.n_hops):
        before = dict(known)
        for rank in living:
            others = [one for one in living & set(grid.topology.neighbors(rank)) if grid.hop_between(rank, one) == hop]
            known[rank] = before[rank].union(*(before[one] for one in others))
    return all(len(shares) == grid.holders.n_ranks for shares in known.values())


def needed_hosts(hosts, survives, subject):
    found = set()
    for host in set(hosts):
        living = {rank for rank, own in enumerate(hosts) if own != host}
        if (len(living), 0 in living) < (len(hosts) / 2, True) or not survives(subject, living):
            found.add(host)
    return found


def named(notice):
    return set(re.findall(r"\b[A-P]\b", (notice or "").partition(".")[0]))


def check(hosts, needed, notice):
    assert named(notice) == needed, hosts
    assert all(hosts.count(host) >= len(hosts) / 2 for host in needed), hosts


def test_sums_spare_each_small_host_and_name_the_others():
    rng = random.Random(1)
    for hosts in layouts(40):
        layout = layout_on(hosts, replication=min(rng.choice([2, 2, 3]), len(hosts)))
        check(hosts, needed_hosts(hosts, sums_survive, layout.piece_holders), layout.hosts_notice(hosts))
        holders = PieceHolders(2 * len(hosts), len(hosts), n_groups=max(len(hosts) // 8, 1)).on_hosts(hosts)
        check(hosts, needed_hosts(hosts, sums_survive, holders), holders.hosts_notice(hosts))


def test_exact_goco_spares_each_small_host():
    for hosts in layouts(20):
        layout = layout_on(hosts, "goco_exact")
        check(hosts, needed_hosts(hosts, hops_survive, layout.method.grid), layout.hosts_notice(hosts))


def test_a_placement_that_ignores_the_hosts_names_them(monkeypatch):
    monkeypatch.setattr(rank_hosts, "MAX_NAMED_HOSTS", len(LETTERS))
    for hosts in layouts(8):
        sums, gossip = layout_on(hosts, ranks_per_node=1), layout_on(hosts, "goco")
        assert named(sums.hosts_notice(hosts)) == needed_hosts(hosts, sums_survive, sums.piece_holders)
        needed = needed_hosts(hosts, lambda held, living: held[list(living)].any(axis=0).all(), gossip.placement.held)
        assert named(gossip.hosts_notice(hosts)) == needed


def test_one_host_or_one_copy_gets_no_notice():
    assert layout_on("AAAA").hosts_notice("AAAA") is None
    for kind in ("lbfgs", "goco_exact", "goco"):
        assert layout_on("AAAB", kind, replication=1).hosts_notice("AAAB") is None


def test_a_small_host_does_not_get_all_copies():
    assert layout_on("ABBBBBBB").placement.load.tolist() == [14] * 8


def test_mixed_groups_keep_the_order_of_their_sums():
    for hosts in ("ABCABC", "ABCDE" * 14):
        assert layout_on(hosts).piece_holders.owners == layout_on("A" * len(hosts)).piece_holders.owners


def test_nodes_of_another_number_of_ranks_are_refused():
    with pytest.raises(InputError, match=r"placement.nodes must have one number for each of the 3 ranks. Got 2"):
        layout_on("ABC", nodes=[0, 1])
