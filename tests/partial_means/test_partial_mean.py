"""The rules of a partial mean with scripted ranks and messages: who is slow, stops or fails, and when."""

from collections.abc import Iterator

import numpy as np
import pytest
from mean_runs import MeanRun
from network import FOR_EVER, Schedule, Stop

from goco_mpi.partial_means.rules import step_sum
from goco_mpi.partial_means.rules.partial_mean import PartialMean
from goco_mpi.partial_means.rules.step_orders import STEPS, Kind, Order, Report, Waiting
from goco_mpi.protocol.array_messages import Message
from goco_mpi.protocol.own_data import OwnData

pytestmark = pytest.mark.variants(1)


@pytest.fixture(autouse=True, scope="module")
def two_numbers_per_bucket() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(step_sum, "BUCKET_BYTES", 16)
        yield


def loops(n_ranks, n_steps, seconds, stops=(), **options):
    """Return a run that has not begun, in which a gradient takes ``seconds(rank, time)``."""
    run = MeanRun(Schedule(n_ranks, tuple(stops), **options), n_steps)
    run.gradient_s = lambda rank: seconds(rank, run.network.now)
    return run


@pytest.mark.parametrize("n_ranks", [1, 2, 3, 8])
def test_all_ranks_take_part_if_none_is_slow(n_ranks: int) -> None:
    run = loops(n_ranks, 50, lambda rank, now: 0.1)
    run.run().check()
    assert run.states[0].tolist() == [50.0] * n_ranks
    assert run.network.now < 50 * 0.1 + 0.1
    assert run.means[0].n_orders <= 2  # the first and the last


@pytest.mark.variants("all")
@pytest.mark.parametrize("paused", [0, 2])
@pytest.mark.parametrize("pause_s", [0.26, 0.36])
def test_one_long_gradient_costs_its_rank_few_steps(paused, pause_s):
    run = loops(4, 16, lambda rank, now: pause_s if (rank, run.n_computed[rank]) == (paused, 3) else 0.1)
    counts = run.run().check().states[0].tolist()
    assert counts.pop(paused) >= 16 - pause_s / 0.1 - 4
    assert (counts, run.means[paused].n_late) == ([16] * 3, [0] * 4)


@pytest.mark.variants("all")
@pytest.mark.parametrize("kind", [Kind.PART, Kind.SUM, Kind.HELD])
def test_an_order_stands_only_in_its_term(kind):
    """In the middle of step 4, rank 1 learns of a new term. All ranks then take one new order, and none is blamed."""
    run = loops(3, 8, lambda rank, now: 0.1)
    mean, receive = run.means[1], run.means[1].receive

    def take_in(sender, message):
        if mean.step == 3 and message.kind == kind and sender == 0 and not told:
            told.append(receive(2, Message(Kind.TERM, 0, 2)))
        receive(sender, message)

    mean.receive, told = take_in, []
    run.run().check()
    assert [(one.n_orders, sum(one.n_late)) for one in run.means] == [(3, 0)] * 3


def test_a_slow_rank_does_not_slow_the_others() -> None:
    run = loops(5, 100, lambda rank, now: 1.0 if rank == 3 else 0.1)
    run.run().check()
    assert run.network.now < 100 * 0.1 + 2.5
    assert run.states[0][3] >= 9  # its gradients count, too


@pytest.mark.variants("all")
@pytest.mark.parametrize("slow", [[0], [3], [1, 4]], ids=str)
def test_slow_ranks_with_data_of_their_own_count_in_each_later_step_until_they_freeze(slow):
    run = loops(5, 130, lambda rank, now: 0.5 if rank in slow else 0.1, [Stop(slow[0], 1000.0, at_s=35.0)])
    for mean in run.means:
        mean.own_data = OwnData()
    run.run().check_steps()
    ended_s = dict(enumerate(run.ended_s(), 1))
    later = [step for step, time_s in ended_s.items() if 12.0 < time_s < 34.0]
    assert len(later) > 30
    assert all(run.members(step)[2] == (0, 1, 2, 3, 4) for step in later)
    assert 35.0 < ended_s[130] < 100.0


@pytest.mark.parametrize("stopped", [0, 5])  # the coordinator, and another rank
def test_a_stopped_rank_costs_the_others_less_than_a_step(stopped: int) -> None:
    run = loops(6, 30, lambda rank, now: 0.1, [Stop(stopped, 0.97, at_s=1.03)])
    run.run().check()
    assert max(np.diff(run.ended_s())) < 0.2


@pytest.mark.medium
@pytest.mark.parametrize("stopped", [0, 5])
@pytest.mark.parametrize("until_s", [6.0, 6.025, 6.05, 6.075])
def test_a_rank_that_wakes_up_disturbs_nobody(stopped: int, until_s: float) -> None:
    run = loops(8, 64, lambda rank, now: 0.1 + 0.002 * rank, [Stop(stopped, until_s - 3.03, at_s=3.03)])
    run.run().check()
    blamed = {rank for mean in run.means for rank, n_late in enumerate(mean.n_late) if n_late}
    assert blamed == {stopped}
    assert max(np.diff([time_s for time_s in run.ended_s() if time_s > 5.0])) < 0.12


@pytest.mark.medium
def test_uneven_gradients_are_waited_for() -> None:
    rng = np.random.default_rng(0)
    run = loops(8, 200, lambda rank, now: rng.uniform(0.08, 0.16))
    run.run().check()
    assert run.states[0].sum() > 0.9 * 8 * 200


@pytest.mark.parametrize("n_ranks", [3, 5])
@pytest.mark.parametrize("long_steps", [range(1), range(30, 31), range(30), range(20, 22)], ids=str)
@pytest.mark.parametrize("slow", [0, 2])
@pytest.mark.parametrize("spread", [0.0, 0.3])
def test_a_slow_rank_is_skipped_soon_after_long_steps(n_ranks, long_steps, slow, spread):
    rng = np.random.default_rng(0)

    def seconds(rank, now):
        if run.means[rank].step in long_steps:
            return 10.0 * rng.uniform(1.0, 1.0 + spread)
        return 0.5 if rank == slow else 0.1

    run = loops(n_ranks, 70, seconds)
    run.run()
    with_slow = [slow in run.steps[step] for step in range(long_steps.stop + 1, 70)]
    assert with_slow.index(False) <= 2
    assert sum(with_slow[5:]) <= 0.3 * len(with_slow)


@pytest.mark.medium
@pytest.mark.slow
@pytest.mark.parametrize("part", range(4))
def test_steps_that_must_wait_have_all_ranks(part):
    for seed in range(4):
        check_waiting(np.random.default_rng([part, seed]))


def test_a_rank_ends_a_waiting_step_although_others_are_further():
    """Rank 2 lacks a late confirmation of rank 1, while rank 0 reports the state of a later order."""
    check_waiting(np.random.default_rng([4, 3]))


def check_waiting(rng):
    """Check a run with late messages, in which some steps wait and one rank damages its state."""
    n_ranks = int(rng.integers(2, 7))
    slowness, needs = rng.choice([1.0, 1.0, 10.0], n_ranks), rng.choice([0, 0, 0, 1, 2, 2], 25)
    links = {"late_messages": rng.choice([0.0, 0.002, 0.05]), "late_s": (0.05, 0.5, 5.0)}
    run = loops(n_ranks, 25, lambda rank, now: 0.1 * slowness[rank] * rng.choice([1, 100], p=[0.98, 0.02]), **links)

    def review(notes):
        right = [rank for rank, note in notes.items() if note == min(notes.values())]
        return None if len(right) == len(notes) else right

    def average(rank, gradient):
        mean = run.means[rank]
        mean.waiting = Waiting(needs[mean.step])
        if rank == 1 and mean.step < 20 and rng.random() < 0.2:
            run.states[rank] += 0.5
        return mean.average(gradient, run.states[rank].tobytes, review)

    run.average = average
    run.run(1e5).check_steps()
    assert len({state.tobytes() for state in run.states}) == 1
    for step in np.flatnonzero(needs == Waiting.ALWAYS):
        assert len(run.steps[step + 1]) == n_ranks


def test_a_step_that_the_others_repeated_is_dropped():
    """Rank 2 sends its gradient, stops, and then finds all sums of a step that the others have given up."""
    run = loops(3, 20, lambda rank, now: 0.099 if rank == 2 else 0.1)
    mean, held = run.means[2], []
    receive = mean.receive

    def hold_until_order(sender, message):
        if mean.step != 5 or held[-1:] == [None]:
            return receive(sender, message)
        held.append((sender, message))
        if message.kind == Kind.ORDER:
            for one in held:
                receive(*one)
            held.append(None)

    mean.receive, mean._times.slack_s = hold_until_order, lambda *_: 100.0
    run.run().check()
    assert run.members(6) == {0: (0, 1), 1: (0, 1)}


@pytest.mark.parametrize("kinds", [{Kind.SUM, Kind.HELD}, {Kind.HELD}], ids=["sum", "confirmation"])
@pytest.mark.parametrize("n_ranks", [3, 5])
def test_no_step_ends_for_one_rank_alone(kinds, n_ranks):
    """In step 6 the last rank receives everything, but the others miss messages. Then it computes for long."""
    last = n_ranks - 1
    run = loops(n_ranks, 20, lambda rank, now: 1.0 if rank == last and run.means[rank].step == 6 else 0.1)
    first_attempt = []

    def losing(mean, receive):
        def take_in(sender, message):
            if mean.step == 5 and message.kind == Kind.PART and not first_attempt:
                first_attempt.append(message.round)
            if not (message.kind in kinds and [message.round] == first_attempt):
                receive(sender, message)

        return take_in

    for mean in run.means[:last]:
        mean.receive = losing(mean, mean.receive)
    run.run().check()
    has_ended_first_attempt = run.members(6).get(last) == tuple(range(n_ranks)) != run.members(6)[0]
    assert has_ended_first_attempt == (Kind.SUM not in kinds)
    assert np.frombuffer(run.steps[6][0][0])[last] == 6.0 or not has_ended_first_attempt


def test_gradients_of_different_lengths_are_refused():
    run = loops(3, 2, lambda rank, now: 0.1)
    run.average = lambda rank, gradient: run.means[rank].average(np.ones(3 + 4 * rank))
    assert "same length on all ranks" in str(run.run().error)


def stalled_run(killed):
    """Ranks 3 and 4 of five stall. Later some others fail, and rank 0 pauses while the two wake up."""
    stops = [Stop(3, 4.0, at_s=0.55), Stop(4, 4.0, at_s=0.55), *(Stop(rank, FOR_EVER, at_s=4.0) for rank in killed)]
    return MeanRun(Schedule(5, (*stops, Stop(0, 9.0, at_s=4.0))), n_steps=50).run().check()


def test_ranks_that_were_left_out_wait_for_a_quorum():
    run = stalled_run(killed=[1, 2])
    assert run.error is None
    assert all(0 in members for step in range(6, 51) for members in run.members(step).values())


def test_the_job_ends_if_only_stalled_ranks_remain():
    assert "Too many ranks have failed at once: ranks 0, 1 and 2" in str(stalled_run(killed=[0, 1, 2]).error)


@pytest.mark.variants("all")
@pytest.mark.parametrize(("second_s", "is_at_once"), [(0.55, True), (1.55, False)])
def test_the_last_of_three_ranks_goes_on(second_s, is_at_once):
    stops = Stop(0, FOR_EVER, at_s=0.55), Stop(1, FOR_EVER, at_s=second_s)
    run = MeanRun(Schedule(3, stops, notice_s=(0.01,)), n_steps=20).run().check()
    assert (run.error, run.means[2].has_gone_on_alone) == (None, is_at_once)


def test_a_frozen_rank_is_still_skipped_after_a_failure():
    run = MeanRun(Schedule(4, (Stop(0, FOR_EVER, at_s=0.55), Stop(1, 100.0, at_s=1.55))), n_steps=30).run().check()
    assert run.members(30) == {2: (2, 3), 3: (2, 3)}


def test_failures_within_a_step_do_not_shrink_the_quorum():
    """Only ranks 0, 3 and 4 get the mean of step 3. Ranks 3 and 4 fail, and rank 0 freezes after it has ended the step.

    Ranks 1 and 2 are most of the remaining ranks, but must not repeat that step.
    """

    def delay(sender, receiver, message):
        if message.kind == Kind.ORDER and (sender, receiver, run.means[0].step) == (0, 2, 3):
            network.stop(Stop(0, 5.0))
        is_lost = sender > 2 and receiver in (1, 2) and message.kind == Kind.SUM and run.means[sender].step == 2
        return 1000.0 * is_lost

    stops = Stop(3, FOR_EVER, at_s=0.31), Stop(4, FOR_EVER, at_s=0.31)
    run = MeanRun(Schedule(5, stops, notice_s=(1.0,), delay=delay), n_steps=6)
    network = run.network
    for stop in stops:
        network.post(0, stop.at_s, stop.rank)  # the others learn of it later
    run.run().check()
    assert (run.members(3), len(network.stopped) > 2) == ({0: (0, 1, 2, 3, 4)}, True)


def test_a_rank_that_leaves_and_freezes_undoes_no_step():
    run = MeanRun(Schedule(3, (Stop(0, 100.0, after_sends=12),), {2: 3.0}), n_steps=6, leaves={0: 2}).run().check()
    assert [mean.step for mean in run.means] == [max(run.steps)] * 3


@pytest.mark.variants("all")
@pytest.mark.parametrize(("term", "answer", "is_taken"), [(1, 1, True), (0, 1, False), (1, 0, False)])
def test_only_a_current_order_is_taken(term, answer, is_taken):
    mean = PartialMean(2, 3, np.zeros(3), lambda: 0.0)
    mean.receive(1, Message(Kind.TERM, 0, 1))
    actions = mean.average(np.ones(3))
    next(actions)
    order = Order(3 * STEPS, 0, 0, (0, 1, 2), (), (0, 1, 2), 0.1, False, (0, 0, 0), answers=(1, 1, answer))
    mean.receive(term, Message(Kind.ORDER, 0, term, order.encoded()))
    next(actions)
    assert mean.n_orders == is_taken


def test_the_last_order_needs_all_ranks_to_know_of_the_end():
    def report(rank, number, finishing, needs_all):
        own = Report(number, 0, 0, 0, 0.1, finishing, (0, 0, 0), Waiting.USUAL, 3, 0, 3, needs_all)
        mean.receive(rank, Message(Kind.READY, 0, 0, own.encoded()))

    mean = PartialMean(0, 3, np.zeros(3), lambda: 0.0)
    actions = mean.average(np.ones(3))
    report(1, 1, finishing=True, needs_all=True)
    report(2, 1, finishing=False, needs_all=False)  # it may still take the order of another coordinator
    next(actions, None)
    assert not mean.finished
    report(2, 2, finishing=False, needs_all=True)
    next(actions, None)
    assert mean.finished
