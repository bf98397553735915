"""The invariants of all protocols, wherever a rank freezes or fails. ``make soak SOAK=sweep`` has more ranks."""

import pytest
from gossip_runs import GossipRun
from mean_runs import MeanRun
from network import FOR_EVER, Network, Schedule, Stop
from schedules import PAUSED, SAMPLED, SWEPT, sample, sweep, sweep_pauses

pytestmark = pytest.mark.variants("all")


@pytest.mark.parametrize("name", SWEPT)
def test_a_rank_may_stop_after_any_send(name):
    n_stops = [len(run.network.stopped) for run in sweep(SWEPT[name], 3, slow_ranks=[0])]
    assert set(n_stops) == {1}


@pytest.mark.medium
@pytest.mark.parametrize("name", PAUSED)
def test_a_rank_counts_again_after_a_pause(name):
    lengths = [1.6, 40.0] if name == "gossip" else [1.6, 2.3]
    assert {len(run.network.stopped) for run in sweep_pauses(PAUSED[name], 3, 1, lengths)} == {1, 2}


def test_a_rank_that_stays_out_is_a_violation():
    network = Network(Schedule(3))
    network.stopped.append((Stop(2, 2.0), 0.5))
    steps = [(float(step), {2} if step <= 6 else set()) for step in range(1, 10)]
    network.check_return(steps, 4)
    network.check_return(steps, 2, repeats_steps=True)
    with pytest.raises(AssertionError, match=r"ranks \[2\] have run for 3 steps"):
        network.check_return(steps, 3)


@pytest.mark.parametrize("protocol", SAMPLED)
def test_random_schedules_keep_the_invariants(protocol):
    assert max(len(sample(protocol, seed, max_ranks=6).network.failed) for seed in range(60)) >= 2


@pytest.mark.parametrize("late_gradients", ["drop", "wait"])
def test_a_stop_of_gossip_reaches_all_ranks(late_gradients):
    run = GossipRun(Schedule(6), 50, late_gradients, stops_run={0: 2}).run().check()
    assert max(rank.rounds.round for rank in run.ranks) <= 2 + 6


def test_a_violation_shows_its_schedule_and_messages():
    run = MeanRun(Schedule(2, seed=7), n_steps=2).run()
    run.states[1] += 1.0
    with pytest.raises(AssertionError, match="the ends differ") as caught:
        run.check()
    assert all(text in caught.value.__notes__[0] for text in ("seed=7", "rank 0 -> 1", "PART"))


@pytest.mark.parametrize(
    ("seed", "failed"),
    [(4398, {0}), (14412, {2, 3}), (6308, {1, 4}), (13308, set())],
    ids=[
        "only some get the last order before any step",
        "a member has ended a step of a newer order",
        "a frozen rank misses the first order, and others fail",
        "a frozen rank misses the first order",
    ],
)
def test_a_loop_ends_after_a_rare_schedule(seed, failed):
    run = sample("mean", seed)
    assert (run.network.failed, run.error) == (failed, None)


def test_a_rank_that_needs_all_asks_again_if_its_answer_was_replaced():
    stops = Stop(2, 0.5, at_s=0.29), Stop(1, 10.0, at_s=0.32), Stop(4, FOR_EVER, at_s=0.35)
    run = MeanRun(Schedule(5, stops), 6, leaves={4: 2}).run().check()
    assert [run.means[rank].step for rank in run.network.living] == [6] * 4


@pytest.mark.parametrize("seed", [3059, 3319], ids=["not a suspect", "not a slow network"])
def test_a_pause_in_a_wait_is_not_blamed_on_the_neighbours(seed):
    run = sample("gossip", seed)
    assert all(run.ranks[rank].rounds.round >= run.n_rounds for rank in run.network.living)
