"""Activity of the ranks, with times and events made by hand."""

import numpy as np

from goco_mpi.record.events import NONE, Events
from goco_mpi.report import rank_figures
from goco_mpi.report.activity import Activity, RankState, by_round, by_time
from goco_mpi.report.message_ages import ages
from goco_mpi.report.run_report import SAMPLES_PER_INTERVAL

NEIGHBORS = [[1, 2], [0, 2], [0, 1]]
N_STEPS = 20


def steady(rank: int, seconds: float = 1.0, wait: float = 0.0, n_steps: int = N_STEPS) -> tuple[np.ndarray, list]:
    """Return times and events of a rank that goes through rounds of some length, with all neighbours there."""
    offered = np.arange(1, n_steps + 1) * (seconds + wait) - wait
    times = np.zeros((n_steps, 3 + 4))
    times[:, 0], times[:, 1], times[:, 2] = offered, offered + wait, offered + wait
    rows = [[step, step, step, step] for step in range(n_steps)]
    return times, [*rows, [n_steps, NONE, NONE, NONE]]


def build(parts: list[tuple[np.ndarray, list]]) -> tuple[list[np.ndarray], list[Events], list[np.ndarray]]:
    """Return times, events and ages of all."""
    times = [table for table, _ in parts]
    events = [Events(np.array(rows, dtype=np.int32), 2) for _, rows in parts]
    return times, events, ages(events, NEIGHBORS, [len(table) for table in times])


def states(times: list[np.ndarray], events: list[Events], found: list[np.ndarray], n_intervals: int = 40) -> np.ndarray:
    return by_time(times, events, NEIGHBORS, found, n_intervals).states


def test_ranks_that_finish_every_round_are_working() -> None:
    times, events, found = build([steady(rank) for rank in range(3)])
    activity = by_time(times, events, NEIGHBORS, found, 40)
    assert (activity.states == RankState.WORKING).all()
    assert not activity.suspected.any()
    assert activity.timed
    assert activity.edges[0] == 0.0
    assert activity.edges[-1] == 20.0  # the first step began as long before it ended as the others


def test_rank_that_mostly_waits_is_waiting() -> None:
    times, events, found = build([steady(0), steady(1), steady(2, seconds=0.25, wait=0.75)])
    activity = by_time(times, events, NEIGHBORS, found, 20)
    assert activity.fraction(2, RankState.WAITING) > 0.9
    assert activity.fraction(0, RankState.WAITING) == 0.0


def test_rank_is_slow_during_a_long_gradient() -> None:
    times, rows = steady(2, n_steps=16)
    times[8:, :3] += 4.0  # the ninth took five seconds
    times, events, found = build([steady(0), steady(1), (times, rows)])
    activity = by_time(times, events, NEIGHBORS, found, 200)
    slow = np.flatnonzero(activity.states[2] == RankState.SLOW)
    middles = (activity.edges[1:] + activity.edges[:-1]) / 2.0
    assert 8.0 - 0.2 < middles[slow].min() < 8.2
    assert 12.8 < middles[slow].max() < 13.0 + 0.2
    assert (np.diff(slow) == 1).all()
    assert not (activity.states[:2] == RankState.SLOW).any()


def test_waiting_does_not_count_as_slow_gradient() -> None:
    # As in an allreduce: all wait for one.
    times, events, found = build([steady(0, 1.0, 4.0), steady(1, 1.0, 4.0), steady(2, 5.0, 0.0)])
    activity = by_time(times, events, NEIGHBORS, found, 50)
    assert activity.fraction(2, RankState.SLOW) > 0.8
    assert activity.fraction(0, RankState.SLOW) == 0.0
    assert activity.fraction(0, RankState.WAITING) >= 0.6


def test_rank_with_old_vectors_is_skipped() -> None:
    first, second, third = (steady(rank) for rank in range(3))
    for step in range(10, 15):  # both use what rank 2 sent in step 9
        first[1][step][3] = second[1][step][3] = 9
    times, events, found = build([first, second, third])
    activity = by_time(times, events, NEIGHBORS, found, 20)
    assert np.flatnonzero(activity.states[2] == RankState.SKIPPED).tolist() == [11, 12, 13, 14, 15]
    assert not (activity.states[:2] == RankState.SKIPPED).any()


def test_rank_is_suspected_if_half_of_its_neighbours_suspect_it() -> None:
    first, second, third = (steady(rank) for rank in range(3))
    first[0][5:10, 3 + 2 + 1] = 1.0  # rank 0 of rank 2
    second[0][7:10, 3 + 2 + 1] = 1.0
    first[0][12:14, 3 + 2 + 0] = 1.0  # rank 0 of rank 1, alone: half of its neighbours
    times, events, found = build([first, second, third])
    activity = by_time(times, events, NEIGHBORS, found, 20)
    assert np.flatnonzero(activity.suspected[2]).tolist() == [6, 7, 8, 9, 10]
    assert np.flatnonzero(activity.suspected[1]).tolist() == [13, 14]
    assert activity.fraction_suspected(0) == 0.0


def test_rank_is_ended_after_its_last_step() -> None:
    times, events, found = build([steady(0), steady(1), steady(2, n_steps=10)])
    assert set(states(times, events, found)[2, 21:].tolist()) == {RankState.ENDED}
    assert RankState.ENDED not in states(times, events, found)[2, :19]


def test_states_by_round_without_a_timeline() -> None:
    parts = [steady(rank) for rank in range(3)]
    slow = [[step, step // 5 * 5, step, step] for step in range(N_STEPS)]  # one gradient in five rounds
    for rank in (0, 1):
        for step in range(10, 15):
            parts[rank][1][step][2] = 5  # rank 0 of rank 1, and the other way round
    parts[2] = (parts[2][0], [*slow, [N_STEPS, NONE, NONE, NONE]])
    _, events, found = build(parts)
    activity = by_round(events, NEIGHBORS, found, 4)
    assert not activity.timed
    assert activity.edges.tolist() == [0.0, 5.0, 10.0, 15.0, 20.0]
    assert (activity.states[2] == RankState.SLOW).all()
    assert activity.states[0].tolist() == [RankState.WORKING] * 4  # half of its neighbours is not most
    for rank in (0, 1):
        for step in range(10, 15):
            parts[2][1][step][2 + rank] = 5
    _, events, found = build(parts)
    assert by_round(events, NEIGHBORS, found, 4).states[0].tolist() == [
        RankState.WORKING,
        RankState.WORKING,
        RankState.SKIPPED,
        RankState.WORKING,
    ]


def test_short_states_fill_part_of_a_map_row() -> None:
    samples = np.full((2, 2 * SAMPLES_PER_INTERVAL), RankState.WORKING, dtype=np.int8)
    suspected = np.zeros(samples.shape, dtype=bool)
    samples[0, 3] = RankState.SLOW  # an eighth of the first column, in its middle
    suspected[0, 2:4] = True
    samples[1, SAMPLES_PER_INTERVAL:] = RankState.SLOW
    found = Activity(np.arange(2.0 * SAMPLES_PER_INTERVAL + 1.0), samples, suspected, timed=True)
    pixels = rank_figures.map_pixels(found, stripe=5)
    first, second = np.split(pixels, 2)
    assert (first[: 2 * SAMPLES_PER_INTERVAL, 0] == RankState.SLOW).mean() == 1 / SAMPLES_PER_INTERVAL
    assert (first[2 * SAMPLES_PER_INTERVAL :, 0] == 5).sum() == 2
    assert (first[: 2 * SAMPLES_PER_INTERVAL, 1] == RankState.WORKING).all()
    assert (second[: 2 * SAMPLES_PER_INTERVAL] == [RankState.WORKING, RankState.SLOW]).all()


def test_map_of_many_ranks_shows_median_states() -> None:
    n_ranks = rank_figures.MAX_LABELLED_RANKS + 1
    samples = np.full((n_ranks, 2 * SAMPLES_PER_INTERVAL), RankState.WORKING, dtype=np.int8)
    suspected = np.zeros(samples.shape, dtype=bool)
    samples[3, :2], samples[4, :5], suspected[5, :5] = RankState.SLOW, RankState.SLOW, True
    pixels = rank_figures.map_pixels(
        Activity(np.arange(2.0 * SAMPLES_PER_INTERVAL + 1.0), samples, suspected, timed=True), stripe=5
    )
    assert pixels.shape == (n_ranks, 2)
    assert pixels[3:6, 0].tolist() == [RankState.WORKING, RankState.SLOW, 5]
    assert (pixels[:, 1] == RankState.WORKING).all()


def test_run_without_steps_has_an_activity() -> None:
    events = [Events(np.array([[0, NONE]], dtype=np.int32), 0)]
    assert by_round(events, [[]], [np.zeros((0, 0), np.int32)], 10).states.shape == (1, 1)
    nothing = by_time([np.zeros((0, 3))], events, [[]], [np.zeros((0, 0), np.int32)], 10)
    assert (nothing.states == RankState.ENDED).all()
