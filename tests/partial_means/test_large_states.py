"""A partial mean whose state takes many steps to send, beside one that always waits, in simulated time."""

import numpy as np
import pytest
from mean_runs import MeanRun
from network import LONG_S, Schedule, Stop

from goco_mpi.partial_means.rules.state_transfer import VectorState
from goco_mpi.partial_means.rules.step_orders import Kind, Waiting

N_MORE = 2_000_000
GRADIENT_S = 1e-3
LINKS = {"as guessed": 2.5e8, "faster": 1e9, "slower": 6e7}
"""Bytes per second from each of the two donors."""

pytestmark = pytest.mark.variants("all")


def loops(link, pause_s, n_steps=100, waits=False, **options):
    """Return a run that has not begun, in which the last rank pauses for ``pause_s(number of its gradient)``."""
    waiting = dict.fromkeys(range(n_steps), Waiting.ALWAYS) if waits else None
    run = MeanRun(Schedule(3, bytes_per_s=LINKS[link], **options), n_steps, waiting, n_more=N_MORE)
    run.gradient_s = lambda rank: GRADIENT_S + (pause_s(run.n_computed[rank]) if rank == 2 else 0.0)
    return run


def transfer_s(link):
    return 4 * N_MORE / LINKS[link]


@pytest.mark.parametrize("link", LINKS)
def test_pauses_shorter_than_a_transfer_are_waited_for(link):
    run = loops(link, lambda number: 0.02 * (number % 10 == 5)).run().check()
    assert [mean.n_catch_ups for mean in run.means] == [0, 0, 0]
    assert run.states[0].tolist() == [100.0] * 3


@pytest.mark.parametrize("link", LINKS)
@pytest.mark.parametrize("pause_s", [0.05, 0.1, 0.3])
def test_a_long_pause_costs_one_transfer_and_the_time_of_another(link, pause_s):
    calm = loops(link, lambda number: 0.0, 300).run()
    run = loops(link, lambda number: pause_s * (number == 10), 300).run().check()
    assert [mean.n_catch_ups for mean in run.means] == [0, 0, 1]
    assert len(run.steps[300]) == 3
    assert run.ended_s()[-1] - calm.ended_s()[-1] < transfer_s("as guessed") + transfer_s(link) + 0.01


@pytest.mark.parametrize(("link", "pause_s", "is_skipped"), [("slower", 0.08, False), ("faster", 0.025, True)])
def test_the_measured_time_replaces_the_guess(link, pause_s, is_skipped):
    """After two long pauses come pauses between the guess and the true time."""
    run = loops(link, lambda number: 0.0 if number % 10 != 5 else 0.1 if number < 20 else pause_s, 400).run().check()
    assert (run.means[2].n_catch_ups > 2) == is_skipped
    assert run.means[2].n_catch_ups >= 2


@pytest.mark.parametrize("link", LINKS)
@pytest.mark.parametrize("more_s", [0.002, 0.02, 0.08, 0.3])
def test_a_rank_that_is_always_slow_costs_little_more_than_waiting(link, more_s):
    run, waiting = (loops(link, lambda number: more_s, 300, waits).run() for waits in (False, True))
    run.check_steps()
    assert run.ended_s()[-1] < 1.05 * waiting.ended_s()[-1]
    assert more_s < 0.3 or run.ended_s()[-1] < 0.02 * waiting.ended_s()[-1]


def test_a_freeze_within_a_transfer_stops_nobody_and_changes_no_deadline():
    def delay(sender, receiver, message):
        if message.kind == Kind.STATE and not run.network.stopped:
            run.network.stop(Stop(2, LONG_S))
        return 0.0

    run = loops("as guessed", lambda number: 0.1 * (number == 10), 200, delay=delay)
    run.run().check()
    assert run.ended_s()[-1] < 0.01 * LONG_S
    assert [mean._times.transfer_s for mean in run.means[:2]] == [pytest.approx(transfer_s("as guessed"), 0.01)] * 2


def test_a_rank_comes_back_over_a_link_that_is_far_slower_than_the_guess(monkeypatch):
    monkeypatch.setitem(LINKS, "far slower", 1.2e7)
    run = loops("far slower", lambda number: 0.1 * (number == 10), 400).run()
    run.check_steps()
    assert len(run.steps[400]) == 3
    assert np.count_nonzero([mean.counts.bytes_sent > 3 * 4 * N_MORE + 1e6 for mean in run.means]) == 0


@pytest.mark.parametrize("link", LINKS)
def test_a_rank_comes_back_if_the_size_is_only_known_in_a_transfer(link, monkeypatch):
    """It needs a second transfer, as it reports its pause before it knows the size."""
    monkeypatch.setattr(VectorState, "n_bytes", lambda state, is_exact: 8 * N_MORE * is_exact)
    run = loops(link, lambda number: 0.02 * (number == 10), 100).run()
    run.check_steps()
    assert len(run.steps[100]) == 3
    assert [mean.n_catch_ups for mean in run.means] == [0, 0, 2]
    assert all(mean.counts.bytes_sent < 2 * 4 * N_MORE + 1e6 for mean in run.means)
