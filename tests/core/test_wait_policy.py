"""The wait policy, with times that the tests set."""

import math
from types import SimpleNamespace

import pytest

from goco_mpi.core.exchange.failure_detector import FailureDetector
from goco_mpi.core.exchange.wait_policy import MAX_START_SKEW_S, NETWORK_WEIGHT, WaitPolicy
from goco_mpi.protocol.deadline import TIME_SLICES_S, Deadline

pytestmark = pytest.mark.variants(4)


def neighbor(**received):
    channel = SimpleNamespace(**{"newest_round": -1, "delivered_round": -1.0, "work_s": 0.0, **received})
    return SimpleNamespace(receive=channel, detector=FailureDetector())


def deliver(to, round_, work_s=1.0):
    to.receive.newest_round, to.receive.delivered_round, to.receive.work_s = round_, float(round_), work_s


def test_waiting_for_longer_work_does_not_count_as_network_time():
    one, deadline = neighbor(), Deadline(None, 0.1, first_s=1.75)
    policy = WaitPolicy([one], deadline, now=10.0)
    assert policy.end_work(12.0) == 2.0
    assert policy.begin(0, 12.0) == 13.75
    assert policy.is_missing_any()
    deliver(one, 0, work_s=3.0)
    assert not policy.is_missing_any()
    # The wait lasted 1.5 s, and the neighbour worked for one second of it.
    policy.end(13.5)
    assert deadline.seconds == pytest.approx(0.1 * (2.0 + NETWORK_WEIGHT * 0.5))
    assert policy.end_work(14.0) == 0.5  # work counts from the end of the wait


def test_an_own_pause_gives_one_more_look_and_no_long_deadline():
    one, deadline = neighbor(), Deadline(None, 0.1, first_s=0.5)
    policy = WaitPolicy([one], deadline, now=0.0)
    policy.end_work(1.0)
    assert policy.begin(0, 1.0) == 1.5
    assert [policy.looks_again(now) for now in (1.5, 60.0, 60.0)] == [False, True, False]
    deliver(one, 0)
    policy.end(60.0)
    assert deadline.seconds == pytest.approx(0.1 * (1.0 + NETWORK_WEIGHT * (0.5 + TIME_SLICES_S)))
    policy.begin(1, 61.0)
    assert policy.looks_again(120.0)


def test_the_setup_does_not_count_as_work():
    policy = WaitPolicy([neighbor()], Deadline(0.5, 0.1), now=0.0)
    policy.start_work(7.0)
    assert policy.end_work(9.0) == 2.0


def test_a_suspect_affects_neither_wait_nor_deadline():
    slow, prompt = neighbor(), neighbor()
    deadline = Deadline(None, 0.1, first_s=1.0)
    policy = WaitPolicy([slow, prompt], deadline, now=0.0)
    policy.end_work(2.0)
    policy.begin(0, 2.0)
    deliver(prompt, 0, work_s=2.0)
    assert policy.is_missing_any()  # the slow one
    policy.end(3.0)
    assert (policy.missed, policy.suspected) == (1, 1)
    assert slow.detector.suspect
    assert not prompt.detector.suspect
    policy.end_work(5.0)
    policy.begin(1, 5.0)
    deliver(prompt, 1, work_s=2.0)
    assert not policy.is_missing_any()
    slow.receive.work_s = 100.0  # the work of a suspect does not count
    policy.end(5.5)
    assert (policy.missed, policy.suspected) == (2, 1)
    seen = [2.0 + NETWORK_WEIGHT * 1.0, 2.0 + NETWORK_WEIGHT * 0.5]
    assert deadline.seconds == pytest.approx(0.1 * sum(seen) / 2)


@pytest.mark.parametrize(("work_s", "wait_s"), [(9.0, 1.0), (0.5, 0.5), (0.001, MAX_START_SKEW_S)])
def test_the_first_wait_is_limited_by_the_work(work_s, wait_s):
    policy = WaitPolicy([neighbor()], Deadline(None, 0.1, first_s=1.0), now=0.0)
    policy.end_work(work_s)
    assert policy.begin(0, work_s) == work_s + wait_s


def test_prompt_neighbours_shorten_the_first_wait():
    neighbors, deadline = [neighbor() for _ in range(4)], Deadline(None, 0.1, first_s=50.0)
    policy = WaitPolicy(neighbors, deadline, now=0.0)
    policy.end_work(20.0)
    assert policy.begin(0, 20.0) == policy.until(20.0) == 40.0
    deliver(neighbors[0], 0, work_s=20.0)
    assert policy.is_missing_any()
    assert policy.until(20.5) == 40.0  # one of four neighbours is not enough
    deliver(neighbors[1], 0, work_s=21.0)
    assert policy.is_missing_any()
    until = 21.5 + 0.1 * (20.0 + NETWORK_WEIGHT * 0.5)  # one of 1.5 s was work
    assert policy.until(21.5) == pytest.approx(until)
    deliver(neighbors[2], 0, work_s=20.0)
    assert policy.is_missing_any()
    assert policy.until(23.0) == pytest.approx(until)  # the third neighbour does not change it
    policy.end(25.0)  # the wait for the last neighbour does not count as network time
    assert deadline.seconds == pytest.approx(0.1 * (20.0 + NETWORK_WEIGHT * 0.5))
    assert [one.detector.suspect for one in neighbors] == [False, False, False, True]
    policy.end_work(45.0)
    for one in neighbors[:2]:
        deliver(one, 1, work_s=20.0)
    later = policy.begin(1, 45.0)
    assert policy.is_missing_any()
    assert policy.until(45.1) == later == 45.0 + deadline.seconds  # from now on the deadline is automatic


def test_a_first_wait_without_late_neighbours_counts_completely():
    neighbors, deadline = [neighbor() for _ in range(2)], Deadline(None, 0.1, first_s=50.0)
    policy = WaitPolicy(neighbors, deadline, now=0.0)
    policy.end_work(20.0)
    policy.begin(0, 20.0)
    deliver(neighbors[0], 0, work_s=20.0)
    assert policy.is_missing_any()
    assert policy.until(20.5) < 30.0
    deliver(neighbors[1], 0, work_s=20.0)
    policy.end(21.0)
    assert deadline.seconds == pytest.approx(0.1 * (20.0 + NETWORK_WEIGHT * 1.0))


def test_a_fixed_deadline_ignores_waits():
    one, deadline = neighbor(), Deadline(0.5, 0.1)
    policy = WaitPolicy([one], deadline, now=0.0)
    policy.end_work(1.0)
    assert policy.begin(0, 1.0) == 1.5
    policy.end(1.5)
    assert deadline.seconds == 0.5


def test_a_finished_neighbour_is_not_waited_for():
    one = neighbor(newest_round=3, delivered_round=math.inf)
    policy = WaitPolicy([one], Deadline(0.5, 0.1), now=0.0)
    policy.begin(7, 1.0)
    assert not policy.is_missing_any()


@pytest.mark.parametrize(("deadline_s", "synchronous"), [(math.inf, True), (1.0, False)])
def test_only_an_infinite_deadline_is_synchronous(deadline_s, synchronous):
    assert WaitPolicy([neighbor()], Deadline(deadline_s, 0.1), now=0.0).synchronous == synchronous


@pytest.mark.parametrize("before", [[100.0], [1.0] * 9 + [100.0], [100.0] * 40])
def test_a_slow_neighbour_is_left_out_soon_after_long_rounds(before):
    slow, prompt, now = neighbor(), neighbor(), 0.0
    policy = WaitPolicy([slow, prompt], Deadline(None, 0.1, first_s=0.05), now)
    for round_, (own_s, slow_s) in enumerate([(work_s, work_s) for work_s in before] + [(1.0, 5.0)] * 4):
        policy.end_work(now + own_s)
        until = policy.begin(round_, now + own_s)
        deliver(prompt, round_, own_s)
        if now + slow_s <= until:
            deliver(slow, round_, slow_s)
        now = min(now + slow_s, until)
        policy.end(now)
    assert slow.detector.suspect
    assert not prompt.detector.suspect
