"""The check of the tolerance of gossip, with ranks that take their steps in turn and freeze as a script says."""

import itertools
import math
import random

import numpy as np
import pytest

from goco_mpi.core.exchange.loss_at_mean import MEAN, MIN_PATIENCE, PART, STOP_ROUNDS, LossAtMean
from goco_mpi.linear.remaining_error import LossChecks

pytestmark = pytest.mark.variants(4)

TOLERANCE = 0.07
CALM_END = 358
"""With F = 1 + 1 / t, the first check at which 3 (F(240) - F(t)) is below 0.07^2; see `CALM_ROUNDS`."""
CALM_ROUNDS = [6, 8, 10, 13, 16, 20, 25, 31, 38, 47, 58, 71, 87, 107, 131, 160, 196, 240, 293, 358]


class Rank:
    """Its parameters are 1 / round and its own number. It has the shards from its own number on."""

    def __init__(self, ranks, number, size, copies, error, recovery=(30,)):
        self.ranks, self.number, self.size, self.error, self.failed = ranks, number, size, error, set()
        self.shards = [(number + k) % size for k in range(copies)]
        self.inbox, self.checks, self.points, self.n_vectors, self.end = {}, LossChecks(TOLERANCE), [], 0, None
        self.rules = LossAtMean(number, size, size, self, self.checks, self.losses, *recovery)

    def losses(self, params):
        self.points.append(params.copy())
        return np.array([(k, (1 + params[0]) / self.size, 9 / self.size) for k in self.shards])

    def send(self, receiver, message):
        self.n_vectors += message[0] in (PART, MEAN)
        self.ranks[receiver].inbox.setdefault((self.number, message[0]), [])[1:] = [message.copy()]

    def has_taken_all(self, receiver):
        return all(sender != self.number for sender, _ in self.ranks[receiver].inbox)

    def step(self, round_):
        inbox, self.inbox = self.inbox, {}
        for (sender, kind), (message, *waiting) in inbox.items():
            self.inbox |= {(sender, kind): waiting} if waiting else {}
            self.rules.receive(sender, message)
        self.rules.step(round_, lambda: np.array([self.error(round_), self.number]))
        self.end = round_ if self.rules.has_settled else None


def run(
    size, copies=2, is_frozen=lambda rank, round_: False, rounds=700, error=lambda round_: 1 / round_, recovery=(30,)
):
    ranks, order = [], random.Random(size)
    ranks += [Rank(ranks, number, size, copies, error, recovery) for number in range(size)]
    for round_ in range(1, rounds):
        for rank in order.sample(ranks, size):
            if rank.end is None and not is_frozen(rank.number, round_):
                rank.step(round_)
    for round_, loss in itertools.chain.from_iterable(rank.checks.checks for rank in ranks):
        assert 1 + error(round_) - 1e-12 <= loss <= 1 + error(6) + 1e-12  # it has each shard once
    return ranks


@pytest.mark.parametrize("size", [1, 2, 4, 7, 70])
def test_calm_ranks_check_the_mean_of_all(size):
    ranks = run(size, copies=1)
    rounds = [round_ for round_, _ in ranks[0].checks.checks]
    assert len({rank.end for rank in ranks}) == 1
    assert size > 4 or rounds == CALM_ROUNDS
    assert all(CALM_END / 1.22 < rank.end < 1.1 * CALM_END for rank in ranks)
    np.testing.assert_allclose([point[1] for rank in ranks for point in rank.points], (size - 1) / 2)
    assert sum(rank.n_vectors for rank in ranks) == 2 * (size - 1) * len(rounds)
    assert max(rank.n_vectors for rank in ranks) <= 10 * len(rounds)


@pytest.mark.variants(3)
@pytest.mark.parametrize(
    ("size", "frozen"), [(2, {0}), (2, {1}), (4, {0, 2}), (4, {1, 3}), (7, {4}), (9, {0, 4}), (18, {0, 1, 2, 3, 16})]
)
def test_ranks_frozen_at_any_moment_cost_at_most_one_check(size, frozen):
    checks = [math.ceil(round_) for round_, _ in run(size)[0].checks.checks]
    for since in [0, *(check + k for check in (checks[0], checks[-3], checks[-1]) for k in range(4))]:
        ranks = run(size, max(2, len(frozen)), lambda rank, round_, since=since: rank in frozen and round_ >= since)
        for rank in ranks:
            assert rank.number in frozen or CALM_END / 1.22 < rank.end < 1.22 * CALM_END + 40, since


@pytest.mark.parametrize("frozen", [{0, 1}, {2, 3}])
def test_no_run_ends_by_a_loss_without_a_shard(frozen):
    ranks = run(5, 2, lambda rank, round_: rank in frozen and round_ >= 50, rounds=3000)
    assert all(rank.end is None and rank.checks.checks[-1][0] < 50 for rank in ranks)


@pytest.mark.medium
@pytest.mark.parametrize("woken", [0, 1, 4])
def test_a_woken_rank_counts_again(woken):
    for since, until in itertools.product(range(19, 26), (30, 130, 160)):
        ranks = run(7, 2, lambda rank, round_, since=since, until=until: rank == woken and since <= round_ < until)
        assert all(CALM_END / 1.22 < rank.end < 1.22 * CALM_END and rank.points[-1][1] == 3 for rank in ranks)


@pytest.mark.parametrize("slow", [{0: 30}, {4: 30}, {0: 23, 5: 37}])
def test_slow_ranks_without_copies_only_delay_the_end(slow):
    ranks = run(7, 1, lambda rank, round_: round_ % slow.get(rank, 1), rounds=2 * CALM_END)
    assert all(rank.end for rank in ranks)


def test_a_rank_that_wakes_after_the_end_computes_no_loss():
    ranks = run(4, 2, lambda rank, round_: rank == 3 and round_ >= 20)
    late, n_points = ranks[3], len(ranks[3].points)
    assert any(kind == MEAN for _, kind in late.inbox)
    late.step(ranks[0].end)
    assert (late.end, len(late.points)) == (ranks[0].end, n_points)


def test_a_standstill_before_the_take_over_ends_no_run():
    ranks = run(2, 2, lambda rank, _: rank == 1, error=lambda round_: 1.0 if round_ < 35 else 1 / round_)
    assert ranks[0].end > CALM_END / 1.22


@pytest.mark.parametrize(("size", "frozen"), [(4, 1), (16, 5), (16, 0)])
def test_only_the_first_checks_wait_for_a_frozen_rank(size, frozen):
    rank = run(size, 2, lambda rank, _: rank == frozen)[2]
    assert rank.end - rank.checks.checks[-1][0] < MIN_PATIENCE + STOP_ROUNDS


@pytest.mark.parametrize(("size", "frozen"), [(4, {1}), (4, {1, 3}), (8, {0, 4}), (8, {2, 5, 7})])
def test_a_standstill_ends_a_run_early_only_beside_one_frozen_rank(size, frozen):
    ranks = run(size, 2, lambda rank, _: rank in frozen, error=lambda _: 1.0, recovery=(30, 9))
    assert all((rank.end < 90) == (len(frozen) == 1) for rank in ranks if rank.number not in frozen)
