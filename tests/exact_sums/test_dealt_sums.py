"""Sums and solvers whose pieces are dealt out by speed, on the simulated network."""

from functools import partial

import numpy as np
import pytest
import unequal_nodes
from mixed_ranks import Solving, SolvingInRounds
from network import FOR_EVER, LONG_S, Schedule, Stop
from small_problems import PROBLEMS
from sum_runs import Choices, Totals
from test_catching_up import bits, entered  # noqa: F401  (only three sums are kept)

from goco_mpi.exact_sums.rules import standby_sum
from goco_mpi.exact_sums.rules.catching_up import CatchingUp
from goco_mpi.exact_sums.rules.computations import Computations
from goco_mpi.exact_sums.rules.sum_messages import Kind
from goco_mpi.pieces.deal import JobSize, Node, dealt
from goco_mpi.pieces.piece_holders import PieceHolders, default_n_pieces
from goco_mpi.pieces.sums import Computation, Share
from goco_mpi.protocol.array_messages import Message


@pytest.fixture(autouse=True)
def reserve(monkeypatch):
    monkeypatch.setattr(CatchingUp, "reserve_bytes", 1 << 30)


def deal(equal, slowness, rows_dominate=False):
    return dealt(equal, tuple(Node(own, own, 1e9) for own in slowness), JobSize(1e15 if rows_dominate else 1e6, 1, 1))


@pytest.mark.variants(12)
@pytest.mark.parametrize("seed", range(100))
def test_totals_have_the_bits_of_equal_parts_beside_a_stopped_rank(seed):
    rng = np.random.default_rng(seed)
    n_ranks = int(rng.integers(3, 13))
    equal = PieceHolders(4 * n_ranks + seed % 3, n_ranks, int(rng.integers(2, 4)), 2 if n_ranks > 9 else 1)
    slowness, rows_dominate = unequal_nodes.drawn(seed, n_ranks)
    stop = Stop(int(rng.integers(n_ranks)), rng.choice([LONG_S, FOR_EVER]), after_sends=int(rng.integers(1, 40)))
    real = slowness if seed % 4 else slowness[::-1]
    schedule = Schedule(n_ranks, (stop,), dict(enumerate(real)), seed, withheld=0.5)
    holders = deal(equal, slowness, rows_dominate)
    run = Totals(schedule, holders, 6, length=int(rng.choice([3, 2001])), thread=True, sparse=seed % 5 == 0)
    expected = [equal.total(pieces.__getitem__) for pieces in run.values]
    assert np.array(run.run().check().living[0].results).tobytes() == np.array(expected).tobytes()


@pytest.mark.variants("all")
@pytest.mark.parametrize("slowness", [[1.5, 1.5, 1, 1], [3] * 8 + [1] * 8, np.linspace(1, 2, 16).tolist()])
def test_no_piece_is_computed_twice(slowness):
    holders = deal(PieceHolders(7 * len(slowness), len(slowness)), slowness, rows_dominate=True)
    run = Totals(Schedule(len(slowness), slowness=dict(enumerate(slowness))), holders, 4, thread=True).run().check()
    assert holders.moved
    assert [rank.computed for rank in run.ranks] == [4 * holders.own(rank.number) for rank in run.ranks]


def test_the_others_stand_in_for_a_fast_rank_that_becomes_slow():
    holders = deal(PieceHolders(56, 8), [1] * 4 + [3] * 4, rows_dominate=True)
    schedule = Schedule(8, slowness=dict(enumerate([30, 1, 1, 1, 3, 3, 3, 3])))
    run = Totals(schedule, holders, 6, thread=True).run().check()
    helps = [rank.rules.sums.computed_for[0] for rank in run.ranks]
    assert sum(helps) >= 6 * (len(holders.own(0)) - 1)
    assert min(helps[1:4]) >= max(helps[4:])


def test_a_spare_gets_one_message_per_sum():
    received = []

    def note(sender, receiver, message):
        received.append(receiver)
        return 0.0

    Totals(Schedule(4, delay=note), deal(PieceHolders(16, 4), [3, 1, 3, 1]), 5, thread=True).run().check()
    assert (received.count(0), received.count(2)) == (5, 5)


@pytest.mark.medium
@pytest.mark.variants(4)
@pytest.mark.parametrize("seed", range(40))
def test_any_host_may_freeze_while_the_spares_lag(seed, monkeypatch):
    monkeypatch.setattr(standby_sum, "MAX_AHEAD", 2)
    rng = np.random.default_rng(seed)
    name, kind = [("in slices", SolvingInRounds), ("refit in slices", Solving), ("l1 in slices", Solving)][seed % 3]
    hosts = "aabbccdd" if seed % 10 == 9 else "abcd"
    n_ranks, is_mixed = len(hosts), seed % 4 == 3
    slow_hosts = rng.permutation(sorted(set(hosts)))[::2]
    slowness = {rank: 1000.0 if host in slow_hosts else 1.0 for rank, host in enumerate(hosts)}
    equal = PieceHolders(default_n_pieces(n_ranks), n_ranks).on_hosts(hosts)
    holders = deal(equal, slowness.values())
    assert 2 * len(holders.spares) == n_ranks

    def solved(holders, schedule):
        processors = [int(is_mixed and own > 1.0) for own in slowness.values()]
        run = kind(schedule, holders, [PROBLEMS[name](0)], processors).run()
        run.check_results()
        return run.ranks

    calm = solved(equal, Schedule(n_ranks))
    frozen = rng.choice(sorted(set(hosts).difference(slow_hosts)))
    at_s = rng.uniform(0.5, 1.4) * calm[0].ended_s[0]
    stops = tuple(Stop(rank, 10 * LONG_S, at_s=at_s) for rank, host in enumerate(hosts) if host == frozen)
    ranks = solved(holders, Schedule(n_ranks, stops, slowness, seed, withheld=0.5))
    assert {hosts[rank.number] for rank in ranks if rank.ended_s[0] > 10 * LONG_S} <= {frozen}
    assert is_mixed or bits(PROBLEMS[name](0), ranks) == bits(PROBLEMS[name](0), calm)


@pytest.mark.variants(6)
@pytest.mark.parametrize("seed", range(60))
def test_each_computation_may_have_another_deal(seed):
    rng = np.random.default_rng(seed)

    class Changing(Choices):
        def program(self, rank):
            for holders in deals:
                yield from self._work(rank, float(rng.choice([0.0, 0.0, 0.02])), lambda: True)
                rank.rules.use(holders)
                yield from self.compute(rank, Computation("points", partial(self._algorithm, rank.number), ()))

    schedule = Schedule(6, (Stop(seed % 6, 0.05, at_s=rng.uniform(0.0, 0.1)),), seed=seed)
    run = Changing(schedule, ["equal", "mixed"][seed % 2], ["sliced", "divided", "short"][seed % 3], n_computations=4)
    deals = [deal(run.holders, *unequal_nodes.drawn([seed, number], 6)) for number in range(4)]
    run.run().check_results()
    assert run.error is None


def test_an_early_share_belongs_to_the_team_of_the_next_deal():
    """Rank 2 is in the team of rank 0, until the deal."""
    rules = Computations(0, equal := PieceHolders(16, 4), lambda: 0.0, 1e-4)
    rules.receive(2, Message(Kind.SHARE, standby_sum.SERIES_LENGTH, 0, np.array([2.0])))
    rules.use(deal(equal, [1, 3, 1, 3]))
    with pytest.raises(StopIteration) as end:
        next(rules.shares.share(Share("numbers", np.array([0.0])), label=0, own_s=0.0))
    assert np.concatenate(end.value.value).tolist() == [0.0, 2.0]
