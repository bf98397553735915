"""All ranks choose the same values: each rule of Paxos by itself, and all of them with slow links."""

import itertools

import numpy as np
import pytest
from network import FOR_EVER, LONG_S, Schedule, Stop
from sum_runs import Choices

from goco_mpi.exact_sums.rules.agreement import LOST_QUORUM, Agreement, _Proposal
from goco_mpi.exact_sums.rules.computations import Computations
from goco_mpi.exact_sums.rules.sum_messages import Kind
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.sums import Computation, Sum
from goco_mpi.protocol.actions import Call, Wait
from goco_mpi.protocol.array_messages import Message
from goco_mpi.protocol.quorum import Quorum

pytestmark = pytest.mark.variants("all")


def value_of(rank):
    return _Proposal(rank, f"value of {rank}", is_end=False, is_common=False).packed


def proposer(rank, n_ranks):
    """Return a rank that has asked the voters, the actions of its choice, and its ballot."""
    rules = Agreement(rank, n_ranks, list(range(n_ranks)), itertools.count().__next__, 1e-4)
    actions = rules.choose("own")
    next(actions)
    return rules, actions, rules.outboxes[1][-1].number


def test_the_newest_accepted_value_is_offered():
    rules, actions, ballot = proposer(4, 5)
    for voter, accepted in ((0, 0), (1, 6)):
        rules.receive(voter, Message(Kind.PROMISE, 0, ballot, value_of(voter), label=accepted + 1))
    next(actions)
    assert rules.outboxes[2][-1].kind == Kind.OFFER
    assert rules.outboxes[2][-1].value.tobytes() == value_of(1).tobytes()


def test_a_voter_keeps_its_promise_and_reports_what_it_accepted():
    rules = Agreement(2, 3, [0, 1, 2], lambda: 0.0, 1e-4)
    rules.receive(1, Message(Kind.OFFER, 0, 4, value_of(1)))
    rules.receive(0, Message(Kind.OFFER, 0, 3, value_of(0)))
    rules.receive(0, Message(Kind.PREPARE, 0, 6))
    refusal, promise = rules.outboxes[0]
    assert (refusal.kind, promise.kind, promise.label) == (Kind.REFUSAL, Kind.PROMISE, 4 + 1)
    assert promise.value.tobytes() == value_of(1).tobytes()


def test_a_choice_needs_three_of_four_voters_in_its_ballot():
    rules, actions, ballot = proposer(0, 4)
    rules.receive(1, Message(Kind.ACCEPTANCE, 0, ballot))
    rules.receive(3, Message(Kind.ACCEPTANCE, 0, ballot + 4))
    rules.ranks_failed([2])
    assert next(actions, None) is not None
    rules.receive(3, Message(Kind.ACCEPTANCE, 0, ballot))
    assert (next(actions, None), rules.number) == (None, 1)


@pytest.mark.parametrize("n_voters", range(1, 7))
def test_any_two_quorums_share_a_rank_across_failures(n_voters):
    sets = [set(one) for n in range(1, n_voters + 1) for one in itertools.combinations(range(n_voters), n)]
    quorum, found = Quorum(range(n_voters)), []
    for failed in range(n_voters):
        assert quorum.is_lost == (2 * failed > n_voters)
        found += [one for one in sets if one <= quorum.remaining and quorum.is_met_by(one) and not quorum.is_lost]
        quorum.ranks_failed([failed])
    assert found
    assert all(one & other for one in found for other in found)


@pytest.mark.parametrize("n_ranks", [3, 4, 5, 9])
def test_messages_of_any_delay_never_split_the_ranks(n_ranks):
    points = set()
    for seed in range(8):
        run = Choices(Schedule(n_ranks, seed=seed, late_messages=0.4, late_s=(0.003, 0.02)), "own", "short")
        points.update(run.run().check().ranks[0].results[0])
    assert len(points) > Choices.N_ITERATIONS


def test_two_ranks_with_a_cut_link_raise_an_error():
    run = Choices(Schedule(2, delay=lambda *_: 5.0), "own", "short").run()
    assert "lost contact" in str(run.error)


@pytest.mark.parametrize("first", [0, 1])
def test_two_ranks_that_pause_in_turn_choose_the_same(first):
    """One rank chooses alone, and freezes before its partner has woken up, or has received all of these choices."""
    pause = Stop(first, 3.0, at_s=0.0)
    for at_s in [2.0, *np.linspace(3.0, 3.003, 16).tolist()]:
        run = Choices(Schedule(2, (pause, Stop(1 - first, LONG_S, at_s=at_s))), "own", "short").run().check()
        assert run.ranks[1 - first].ended_s[0] < 2.0


def test_a_choice_that_only_failed_voters_have_accepted_ends_the_job():
    failing, remaining = (0, 4, 8), (12, 16)  # the voters of 20 ranks; those that fail share no piece

    def delay(sender, receiver, message):
        """Let the remaining voters hear nothing of the failing ones' choices."""
        return 1.0 * (sender in failing and receiver in remaining and message.kind >= Kind.PREPARE)

    stops = tuple(Stop(rank, FOR_EVER, at_s=0.002) for rank in failing)
    run = Choices(Schedule(20, stops, delay=delay, notice_s=(1e-3,)), "own", "short", n_groups=5).run()
    assert run.ranks[1].choices[0][-1] == 1.0  # the point of rank 0
    assert str(run.error) == LOST_QUORUM


def test_terms_at_another_chosen_value_enter_no_sum():
    def label_after(origin):
        rules = Computations(1, PieceHolders(20, 20), lambda: 0.0, 1e-4)
        rules.receive(0, Message(Kind.CHOSEN, 0, 0, _Proposal(origin, ("x", "value", 1.0), False, False).packed))
        assert not list(rules.agree("x", 2.0))
        computation = Computation("ones", lambda: (yield Sum("one", lambda _: np.ones(1))))
        for action in rules.run(computation):
            if isinstance(action, Wait):
                return rules.outboxes[2][-1].label
            if isinstance(action, Call):
                action.function()
            else:
                action.value = np.ones(1)

    assert label_after(0) == label_after(0) != label_after(4)
