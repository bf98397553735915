"""The rules of meetings, with reports that arrive in any order between different ranks."""

import random
from collections import defaultdict, deque

import pytest

from goco_mpi.protocol.membership.disk_probes import Signs
from goco_mpi.protocol.membership.roster import Roster

N_MEETINGS = 3


class Group:
    def __init__(self, size):
        self.ranks, self.links = [Roster(rank, size) for rank in range(size)], defaultdict(deque)

    def send_one(self, rank):
        if rank.outbox:
            receiver, report = rank.outbox.pop(0)
            self.links[rank.rank, receiver].append(report)

    def receive_one(self, rank, sender):
        if link := self.links[sender, rank.rank]:
            rank.receive(sender, link.popleft())

    def wait(self, seconds, waiting, answering=()):
        for _ in range(seconds):
            for rank in waiting:
                self.ranks[rank].waited(1.0)
            for rank in [self.ranks[number] for number in (*waiting, *answering)] * 12:
                self.send_one(rank)
                for sender in range(len(self.ranks)):
                    self.receive_one(rank, sender)


def outcomes(seed):
    """Return the absent ranks of each meeting, for all ranks but one that freezes, and perhaps wakes up."""
    rng = random.Random(seed)
    group = Group(size := rng.randint(3, 5))
    frozen, first = rng.randrange(size), rng.randrange(150 * size)
    pause, passed = range(first, first + rng.choice([30, 300, 10**9])), [[] for _ in range(size)]
    others = passed[:frozen] + passed[frozen + 1 :]
    for step in range(100_000):
        rank = rng.choice(group.ranks)
        if all(len(own) == N_MEETINGS for own in others):
            return others
        if (rank.rank == frozen and step in pause) or rank.rank in rank.missing.absent:
            continue
        if rng.random() < 0.3:
            group.send_one(rank)
        group.receive_one(rank, rng.randrange(size))
        if rank.n_passed == N_MEETINGS:
            rank.close()
        elif rank.n_passed == rank.n_arrived:
            rank.arrive()
        elif rank.may_pass():
            passed[rank.rank].append(rank.agreed.absent)
        elif step in pause and rng.random() < 0.03:
            rank.lose([frozen])
    pytest.fail(f"the ranks hang with the seed {seed}")


def test_remaining_ranks_pass_with_the_same_absent_ones():
    n_without = set()
    for seed in range(500):
        first, *others = outcomes(seed)
        assert all(own == first for own in others), seed
        n_without.add(sum(map(bool, first)))
    assert n_without == set(range(N_MEETINGS + 1))


@pytest.mark.parametrize("lost", [[], [3]])
def test_a_rank_that_saves_is_only_awaited_after_a_loss(lost):
    group = Group(4)
    first, _, saving, _ = group.ranks
    saving.signs = Signs(is_in_package=True)
    remaining = [rank for rank in range(4) if rank not in lost]
    first.lose(lost)
    for rank in remaining:
        group.ranks[rank].arrive()
    group.wait(2, waiting=[0], answering=remaining[1:])
    assert first.may_pass() == (not lost)
    saving.signs = Signs()
    group.wait(1, waiting=[0], answering=remaining[1:])
    assert first.may_pass()


def test_a_frozen_rank_gets_one_question_and_the_decision():
    group = Group(3)
    group.wait(50, waiting=[0], answering=[1])
    assert (group.ranks[0].silent(2.0), len(group.links[0, 2])) == ([2], 1)
    group.ranks[0].lose([2])
    group.wait(1, waiting=[0], answering=[1, 2])
    assert [rank.missing.absent for rank in group.ranks] == [{2}] * 3


def test_a_rank_that_waits_in_its_rounds_makes_no_long_step():
    group = Group(4)
    group.ranks[1].n_steps = group.ranks[2].n_steps = 1
    group.wait(10, waiting=[0, 2], answering=[1, 3])
    assert group.ranks[0].in_long_step(5.0) == [1]


def test_the_lowest_waiting_rank_speaks():
    group = Group(4)
    group.wait(5, waiting=[2, 3], answering=[1])
    assert [rank.is_first_waiting(3.0) for rank in group.ranks[2:]] == [True, False]


def test_fewer_than_half_leave_nobody_out():
    rank = Roster(0, 6)
    assert rank.can_spare([1, 2, 3])
    rank.lose([1, 2, 3])
    assert not rank.can_spare([4])
