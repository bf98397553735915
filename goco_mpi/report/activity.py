"""Compute when each rank was slow, skipped or suspected, from the events and the timeline of a run."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.config.layout import Layout
from goco_mpi.record.events import NONE, Events
from goco_mpi.report.message_ages import NOT_DUE
from goco_mpi.report.timeline import MIXED, OFFERED, WAITED

SLOW_GRADIENT_RATIO = 2.0
"""A gradient is slow if it takes this many times as long as the median gradient."""
MAJORITY = 0.5
"""Fraction of the neighbours, or of an interval, from which a state applies."""


class RankState(IntEnum):
    """State of a rank in an interval. If several apply, the highest value counts."""

    ENDED = 0
    WORKING = 1
    WAITING = 2
    SKIPPED = 3
    SLOW = 4


@dataclass(frozen=True, eq=False)
class Activity:
    """State of each rank in each interval of a run.

    Attributes
    ----------
    edges : ndarray of shape (n_intervals + 1,)
        Seconds since the start of the run, or rounds.
    states : ndarray of int8, shape (n_ranks, n_intervals)
        Values of `RankState`.
    suspected : ndarray of bool, shape (n_ranks, n_intervals)
        Whether most neighbours did not wait for the rank.
    timed : bool
        Whether the edges are seconds. For rounds, waiting and suspicion are unknown.
    """

    edges: Array
    states: NDArray[np.int8]
    suspected: NDArray[np.bool_]
    timed: bool

    def fraction(self, rank: int, state: RankState) -> float:
        """Return the fraction of its time that a rank was in a state."""
        active = self.states[rank] != RankState.ENDED
        return float((self.states[rank][active] == state).mean()) if active.any() else 0.0

    def fraction_suspected(self, rank: int) -> float:
        """Return the fraction of its time that a rank was suspected."""
        active = self.states[rank] != RankState.ENDED
        return float(self.suspected[rank][active].mean()) if active.any() else 0.0


def by_time(
    times: Sequence[Array],
    events: Sequence[Events],
    neighbors: Sequence[Sequence[int]],
    found_ages: Sequence[NDArray[np.int32]],
    n_intervals: int,
) -> Activity:
    """Return the activity of each rank over time.

    Parameters
    ----------
    times : sequence of ndarray of shape (n_steps, 3 + 2 degree)
        Timeline of each rank (`goco_mpi.report.timeline`).
    events : sequence of Events
    neighbors : sequence of sequence of int
    found_ages : sequence of ndarray
        From `goco_mpi.report.message_ages.ages`.
    n_intervals : int

    Notes
    -----
    *Slow*: the rank computes a gradient that takes more than `SLOW_GRADIENT_RATIO` times the median of all ranks.
    *Suspected*: most neighbours do not wait for the rank. *Skipped*: in their latest step, most neighbours mixed
    without the rank's vector of that round.
    """
    start = min((float(table[0, OFFERED]) for table in times if len(table)), default=0.0)
    end = max((float(table[-1, MIXED]) for table in times if len(table)), default=start)
    work = [_work(table, found, start) for table, found in zip(times, events, strict=True)]
    gradients = np.concatenate([seconds for seconds, _, _ in work])
    usual = float(np.median(gradients)) if gradients.size else 0.0
    edges = np.linspace(start - usual, end, n_intervals + 1)
    middles = (edges[1:] + edges[:-1]) / 2.0
    n_ranks = len(times)
    states = np.full((n_ranks, n_intervals), RankState.WORKING, dtype=np.int8)
    for rank, table in enumerate(times):
        waited = _overlap(edges, table[:, OFFERED], table[:, WAITED])
        states[rank, waited > MAJORITY * np.diff(edges)] = RankState.WAITING
    expected, skipped, suspected = np.zeros((3, n_ranks, n_intervals))
    for rank, (table, sources) in enumerate(zip(times, neighbors, strict=True)):
        for place, source in enumerate(sources):
            due = np.flatnonzero(found_ages[rank][:, place] != NOT_DUE)
            last = np.searchsorted(table[due, MIXED], middles, side="right") - 1
            seen, steps = last >= 0, due[last[last >= 0]]
            expected[source] += len(due) > 0
            skipped[source, seen] += found_ages[rank][steps, place] > 0
            suspected[source, seen] += table[steps, 3 + len(sources) + place]
    degrees = np.maximum(expected, 1.0)
    states[skipped / degrees >= MAJORITY] = RankState.SKIPPED
    for rank, (seconds, begins, finishes) in enumerate(work):
        slow = seconds > SLOW_GRADIENT_RATIO * usual
        firsts = np.searchsorted(middles, begins[slow], side="left")
        ends = np.searchsorted(middles, finishes[slow], side="right")
        for first, past in zip(firsts, ends, strict=True):
            states[rank, first:past] = RankState.SLOW
    for rank, table in enumerate(times):
        states[rank, middles > (table[-1, MIXED] if len(table) else -np.inf)] = RankState.ENDED
    active = states != RankState.ENDED
    return Activity(edges - edges[0], states, (suspected / degrees >= MAJORITY) & active, timed=True)


def by_round(
    events: Sequence[Events],
    neighbors: Sequence[Sequence[int]],
    found_ages: Sequence[NDArray[np.int32]],
    n_intervals: int,
) -> Activity:
    """Return the activity of each rank over the rounds, for a run without a timeline. Parameters as in `by_time`.

    Notes
    -----
    *Slow*: the rank finished less than half as many gradients as the median rank. *Skipped*: as in `by_time`.
    """
    n_rounds = max((int(found.rounds[-1]) for found in events), default=0)
    first = min((int(found.rounds[0]) for found in events), default=0)
    n_intervals = max(min(n_intervals, n_rounds - first), 1)
    edges = np.linspace(first, max(n_rounds, first + 1), n_intervals + 1)
    n_ranks = len(events)
    states = np.full((n_ranks, n_intervals), RankState.WORKING, dtype=np.int8)
    intervals = [
        np.clip(np.searchsorted(edges, found.rounds[:-1], side="right") - 1, 0, n_intervals - 1) for found in events
    ]
    mixed, skipped = np.zeros((2, n_ranks, n_intervals))
    for rank, sources in enumerate(neighbors):
        for place, source in enumerate(sources):
            np.add.at(mixed[source], intervals[rank], found_ages[rank][:, place] != NOT_DUE)
            np.add.at(skipped[source], intervals[rank], found_ages[rank][:, place] > 0)
    states[skipped > MAJORITY * np.maximum(mixed, 1.0)] = RankState.SKIPPED
    gradients = np.array(
        [
            np.bincount(own[_ends(found, len(own))], minlength=n_intervals)
            for found, own in zip(events, intervals, strict=True)
        ]
    )
    states[gradients < MAJORITY * np.median(gradients, axis=0)] = RankState.SLOW
    for rank, found in enumerate(events):
        states[rank, edges[:-1] >= max(int(found.rounds[-1]), first + 1)] = RankState.ENDED
    return Activity(edges, states, np.zeros(states.shape, dtype=bool), timed=False)


def _ends(events: Events, n_steps: int) -> NDArray[np.intp]:
    """Return the steps in which a new gradient was finished: the first steps that use it."""
    points, firsts = np.unique(events.points[:n_steps], return_index=True)
    return np.sort(firsts[points != NONE])


def _work(times: Array, events: Events, start: float) -> tuple[Array, Array, Array]:
    """Return for each gradient its seconds of work, without waiting, and when it began and ended.

    A gradient that was dropped counts as part of the next one.
    """
    ends = _ends(events, len(times))
    if not ends.size:
        return np.zeros(0), np.zeros(0), np.zeros(0)
    before = np.concatenate([[start], times[:-1, MIXED]])
    done = np.cumsum(times[:, OFFERED] - before)
    seconds = np.diff(done[ends], prepend=0.0)
    finishes = times[ends, OFFERED]
    begins = np.concatenate([[start], finishes[:-1]])
    return seconds[1:], begins[1:], finishes[1:]  # the beginning of the first gradient is not recorded


def _overlap(edges: Array, begins: Array, ends: Array) -> Array:
    """Return the part of each interval between ``edges`` that is covered by spans, which do not overlap each other.

    Examples
    --------
    >>> _overlap(np.array([0.0, 1.0, 2.0]), np.array([0.5]), np.array([1.75])).tolist()
    [0.5, 0.75]
    """
    if not begins.size:
        return np.zeros(len(edges) - 1)
    knots = np.ravel(np.column_stack([begins, ends]))
    passed = np.ravel(np.column_stack([np.zeros(len(begins)), ends - begins])).cumsum()
    covered: Array = np.diff(np.interp(edges, knots, passed, left=0.0))
    return covered


def computed_for(layout: Layout, events: Sequence[Events], round_: int | None = None) -> NDArray[np.int64]:
    """Return how many pieces each rank (row) computed for each owner (column) in a round, by default in all rounds."""
    counts = np.zeros((layout.n_workers, layout.n_workers), dtype=np.int64)
    for rank, own in enumerate(events):
        held = layout.placement.shards_of(rank)
        rounds = own.rounds[:-1]
        for step in range(len(rounds)) if round_ is None else np.flatnonzero(rounds == round_).tolist():
            for place in own.finished_shards(step) or ():
                counts[rank, layout.piece_holders.owner(held[place])] += 1
    return counts
