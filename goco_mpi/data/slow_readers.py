"""Find the ranks without which the loading is faster, and the other holders that take their pieces.

The ranks compare their processors before they open a source, and their reading afterwards. All get the same numbers,
and so decide alike.
"""

from __future__ import annotations

import time
import zlib
from collections.abc import Callable, Collection, Sequence

from goco_mpi.core.placement import Placement
from goco_mpi.data.read_rows import read_features
from goco_mpi.data.source import Source
from goco_mpi.pieces.ranks import Ranks

SLOW_PROCESSOR = 1.3
"""A processor is slow if it takes this many times as long as the median one. Equal ones differ by up to a fifth."""
MIN_GAIN = 1.15
"""The loading must be so much faster without the slow ranks, although the others then have more rows."""
MIN_TIMED_BYTES = 4 << 20
"""Size of a rank's part of the files from which its processor is timed."""
MIN_TIMING_S, MAX_TIMING_S, TIMING_S_PER_BYTE = 0.01, 1.0, 2e-10
"""Duration of that timing: about a hundredth of the loading."""
SECOND_TIMING = 4.0
"""Relative duration of the timing that must confirm a slow processor, as a healthy one may have stalled."""
SLOW_READING, MIN_DELAY_S = 3.0, 2.0
"""A rank reads slowly if it takes this many times as long as the median rank, and so much longer. Rows differ, too."""
PROBED_PART, MIN_PROBE_BYTES = 1 / 64, 2 << 20
"""Part of its rows with which a rank measures its reading, and their smallest size."""

_TEXT = str([number**3 for number in range(200)]).encode()


def leave_out_slow_processors(ranks: Ranks, n_bytes: int) -> None:
    """Go on without the ranks that compute slowly, before files of this size are read. Collective."""
    if n_bytes < MIN_TIMED_BYTES * ranks.size or not _can_spare_any(ranks):
        return
    duration_s = min(max(TIMING_S_PER_BYTE * n_bytes / ranks.size, MIN_TIMING_S), MAX_TIMING_S)
    first = ranks.gather(_time_processor(ranks, duration_s))
    if all(first) and (suspects := slow_ranks(first, ranks.can_spare, SLOW_PROCESSOR)):
        second = ranks.gather(_time_processor(ranks, SECOND_TIMING * duration_s))
        slow = slow_ranks(second, ranks.can_spare, SLOW_PROCESSOR)
        if slow and slow.keys() <= suspects.keys():
            ranks.leave_out(slow)


def leave_out_slow_readers(ranks: Ranks, source: Source) -> None:
    """Go on without the ranks that read an open source slowly. Collective."""
    if not source.on_root and _can_spare_any(ranks):
        seconds = source.reading_s or ranks.gather_or_raise(lambda: _probe(source, ranks))
        if slow := slow_ranks(seconds, ranks.can_spare, SLOW_READING, MIN_DELAY_S):
            ranks.leave_out(slow)


def slow_ranks(
    seconds: Sequence[float], can_spare: Callable[[Collection[int]], bool], factor: float, delay_s: float = 0.0
) -> dict[int, float]:
    """Return the slowest ranks without which the work ends soonest, with their times relative to the median.

    Each takes more than ``factor`` times as long as the median rank, and ``delay_s`` longer.

    Examples
    --------
    >>> slow_ranks([1, 1, 1, 6, 1, 1, 3, 1], lambda ranks: len(ranks) == 1, factor=1.3)
    {3: 6.0}
    >>> slow_ranks([1, 1, 1, 3, 1, 1, 3, 1], lambda ranks: len(ranks) == 1, factor=1.3)
    {}
    """
    n_ranks = len(seconds)
    order = sorted(range(n_ranks), key=lambda rank: -seconds[rank])
    usual, best, n_slow = seconds[order[n_ranks // 2]], seconds[order[0]] / MIN_GAIN, 0
    for n in range(1, n_ranks):
        if seconds[order[n - 1]] <= max(factor * usual, usual + delay_s) or not can_spare(order[:n]):
            break
        if (without := seconds[order[n]] * n_ranks / (n_ranks - n)) < best:
            best, n_slow = without, n
    return {rank: seconds[rank] / usual for rank in sorted(order[:n_slow])}


def _can_spare_any(ranks: Ranks) -> bool:
    return any(ranks.can_spare([rank]) for rank in range(ranks.size))


def _time_processor(ranks: Ranks, duration_s: float) -> float:
    """Return the seconds for a fixed piece of work; 0 if ranks take turns on the cores, and chance would decide.

    Like parsing, packing text gains little from the vector instructions in which processors differ the most.
    """
    if ranks.share_cores:
        return 0.0
    began_s, n_done = time.perf_counter(), 0
    while not n_done or time.perf_counter() < began_s + duration_s:
        zlib.compress(_TEXT, wbits=11)
        n_done += 1
    return (time.perf_counter() - began_s) / n_done


def _probe(source: Source, group: Ranks) -> float:
    """Estimate the time for this rank's equal part from its first rows; 0 if it is small, or in whole blocks."""
    part, n_rows = group.local_slice(source.n_samples), int(PROBED_PART * source.n_samples / group.size)
    if n_rows * source.row_bytes < MIN_PROBE_BYTES or source.cuts is not None:
        return 0.0
    began_s = time.perf_counter()
    read_features(source, [slice(part.start, part.start + n_rows)], intercept=False)
    return (time.perf_counter() - began_s) / PROBED_PART


def summed_pieces(placement: Placement, rank: int, late: Collection[int]) -> list[int]:
    """Return the pieces of a rank that is on time: its own ones, and those for which it replaces a late owner."""
    of_late = (piece for other in late for piece in placement.owned_by(other))
    replaced = [piece for piece in of_late if rank == min(set(placement.holders(piece)).difference(late))]
    return sorted([*placement.owned_by(rank), *replaced])
