"""Time the nodes before they load or fit large data, and deal out the pieces by these times.

All ranks get the same numbers, and so make the same deal. `goco_mpi.pieces.deal` has its rules.

The parts stay equal if the data are small, if ranks share cores, and with ``GOCO_EQUAL_PARTS=1``. A deal also needs
replicas, two shards per rank, and a source that all ranks read. A run has none with ``record.optimum``,
``inject.freezes`` or shards of unequal size, and a fit has none with ``distributed=True``. Rows only move within a
group of ranks.
"""

import math
import os
import time
import zlib
from collections.abc import Callable, Mapping
from dataclasses import replace

import numpy as np

from goco_mpi.compute import threads
from goco_mpi.errors import InputError
from goco_mpi.pieces.deal import JobSize, Node, dealt, levelled
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.record.memory import rank_bytes
from goco_mpi.record.slow_ranks import MIN_SLOWNESS_BY_CHANCE

Nodes = Mapping[int, Node]

MIN_TIMED_BYTES, MIN_TIMED_ARRAY_BYTES = 4 << 20, 32 << 20
"""Size of a rank's part of the files, or of an array, from which its node is timed."""
MIN_TIMING_S, MAX_TIMING_S, TIMING_S_PER_BYTE = 0.01, 0.25, 1e-10
"""Duration of one timing, which grows with a rank's part of the data."""
MIN_TIMINGS, MILD_TIMING_S = 5, 0.35
"""Timings that must confirm a difference, and their duration for a mild one."""
MAX_TRIES = 3
"""Fits of arrays that wait for a rank which has missed the timing."""
READ_BYTES = 4 << 20
"""Memory that each thread reads. That of all threads exceeds the caches of most nodes."""
THREADS_PER_REPEAT = 8
"""More threads do more work in one call, or they would wait for Python's lock."""
SERIAL_PART = 0.02
"""Part of the work on rows that threads cannot share: more in the loading, and less in the rounds."""
MEMORY_FOR_PIECES = 0.5
"""Part of a rank's memory that a deal may fill. A rank with more pieces also parses more."""
MAX_ESTIMATING_SLOWNESS = 2.0

_TEXT = str([number**3 for number in range(1200)]).encode()


def is_worth_timing(n_bytes: int, n_ranks: int) -> bool:
    """Return whether files are so large that the speeds of the nodes matter."""
    return n_bytes >= MIN_TIMED_BYTES * n_ranks


def deal_for_files(
    ranks: Ranks, equal: PieceHolders, n_bytes: int, estimate: Callable[[], JobSize], is_rough: bool = False
) -> PieceHolders:
    """Return the holders for files of this size. Collective; it goes on without ranks that hold it up.

    With ``is_rough``, small differences in speed are ignored, as confirming them would take longer than it saves.
    """
    if not equal.can_be_dealt or not is_worth_timing(n_bytes, ranks.size):
        return equal
    nodes, job = _time_nodes(ranks, equal, n_bytes, estimate, is_rough)
    return _holders(equal, nodes, job)


def deal_for_arrays(ranks: Ranks, job: JobSize) -> PieceHolders:
    """Return the holders for rows that every rank has. Collective; later fits use the first complete timing.

    Such a fit survives more than a timing does: a failed rank, or half of the ranks on a frozen node. Jobs in which
    that may happen are not timed.
    """
    equal = ranks.holders.equal
    if not equal.can_be_dealt or job.n_bytes < MIN_TIMED_ARRAY_BYTES * ranks.size:
        return equal
    is_due = ranks.n_tries_of_timing < MAX_TRIES and len(ranks.timed_nodes) < ranks.size
    if is_due and equal.keeps_majority(range(ranks.size)) and not ranks.fault_tolerant:
        _time_nodes(ranks, equal, job.n_bytes, lambda: job)
    return _holders(equal, ranks.timed_nodes, job)


def _holders(equal: PieceHolders, nodes: Nodes, job: JobSize | None) -> PieceHolders:
    """Return the holders for timed nodes. A rank that has missed the timing counts as slow and small."""
    if not nodes:
        return equal
    by_speed = sorted(nodes.values(), key=lambda node: node.together_s)
    fastest, slowest = by_speed[0], by_speed[-1]
    holders, ranks = equal, range(equal.n_ranks)
    if job is not None and fastest.together_s < slowest.together_s:
        unknown = slowest._replace(n_bytes=min(node.n_bytes for node in by_speed))
        holders = dealt(equal, tuple(nodes.get(rank, unknown) for rank in ranks), job)
    if holders.lost(set(ranks).difference(nodes)):
        holders = equal
    return replace(holders, slowness={rank: node.together_s / fastest.together_s for rank, node in nodes.items()})


def _time_nodes(
    ranks: Ranks, equal: PieceHolders, n_bytes: float, estimate: Callable[[], JobSize], is_rough: bool = False
) -> tuple[Nodes, JobSize | None]:
    """Set and return `Ranks.timed_nodes`, with the size of the job if they differ. Collective."""
    duration_s = min(max(TIMING_S_PER_BYTE * n_bytes / ranks.size, MIN_TIMING_S), MAX_TIMING_S)

    def time_on(timely: Ranks) -> tuple[Nodes, JobSize | None]:
        if (times := _times_of_all(timely, duration_s, is_rough)) is None:
            return {}, None
        (alone_s, together_s), memory, job = times, [math.inf] * timely.size, None
        if len(set(together_s)) > 1:
            # One estimate would do. But it imports the reader, which the other fast ranks may as well do meanwhile.
            is_fast = alone_s[timely.rank] < MAX_ESTIMATING_SLOWNESS * min(alone_s)
            job = next(filter(None, timely.gather(_unless_unreadable(estimate) if is_fast else None)), None)
            memory = [MEMORY_FOR_PIECES * own for own in rank_bytes(timely.gather)]
        return dict(zip(timely.on_time, map(Node, alone_s, together_s, memory, strict=False), strict=True)), job

    timed, own = ranks.without_late(time_on, lambda late: not equal.lost(set(late)), ends_in_gather=True)
    found = timed.from_root(lambda: own) if timed.late else own
    assert found is not None  # only a late rank has no result of its own
    ranks.timed_nodes = found[0]
    ranks.n_tries_of_timing += 1 if ranks.timed_nodes else MAX_TRIES  # nodes that refuse will do so again
    return found


def _unless_unreadable(estimate: Callable[[], JobSize]) -> JobSize | None:
    try:
        return estimate()
    except InputError, OSError:  # the loading reports it
        return None


def _times_of_all(ranks: Ranks, duration_s: float, is_rough: bool = False) -> tuple[list[float], list[float]] | None:
    """Return the levelled times of the ranks with one thread and with all; None if one is not timed. Collective.

    The best timing counts, as a healthy node may be disturbed. The timings go on until a difference has lasted.
    """
    timings = _timings(ranks, duration_s, 2 if is_rough else 1)  # one stall spoils only one of two
    while all(of_ranks := ranks.gather([min(times) for times in zip(*timings, strict=True)])):
        alone_s, together_s = map(levelled, zip(*of_ranks, strict=True))
        if is_rough:
            alone_s, together_s = _without_mild(alone_s), _without_mild(together_s)
        slower = {own / min(together_s) for own in together_s} - {1.0}
        may_be_chance = min(slower, default=1.0) < MIN_SLOWNESS_BY_CHANCE and len(timings) * duration_s < MILD_TIMING_S
        if not slower or (len(timings) >= MIN_TIMINGS and not may_be_chance):
            return alone_s, together_s
        timings += _timings(ranks, duration_s, MIN_TIMINGS - 1)
    return None


def _without_mild(times: list[float]) -> list[float]:
    """Return times in which those that may be chance have the shortest one.

    Examples
    --------
    >>> _without_mild([1.0, 1.5, 4.0])
    [1.0, 1.0, 4.0]
    """
    shortest = min(times)
    return [own if own >= MIN_SLOWNESS_BY_CHANCE * shortest else shortest for own in times]


def _timings(ranks: Ranks, duration_s: float, n_timings: int) -> list[tuple[float, float]]:
    """Return the seconds for fixed work with one thread and with all; none if ranks take turns on the cores.

    The work packs text, which gains as little from vector instructions as parsing does, and reads memory like a sum.
    """
    if ranks.share_cores or os.environ.get("GOCO_EQUAL_PARTS") == "1":
        return []
    n_threads = threads.count()
    n_repeats = 1 + n_threads // THREADS_PER_REPEAT
    text = _TEXT * n_repeats
    arrays = threads.each(np.ones, [READ_BYTES // 8] * n_threads, calls_blas=False)

    def seconds_with(n_used: int) -> float:
        began_s = time.perf_counter()

        def work(thread: int) -> int:
            n_done, repeated = 0, np.broadcast_to(arrays[thread], (n_repeats, READ_BYTES // 8))
            while not n_done or time.perf_counter() < began_s + duration_s:
                zlib.compress(text, wbits=11)  # this window is too short to find the repeats
                repeated.sum()
                n_done += n_repeats
            return n_done

        n_all = sum(threads.each(work, range(n_used), calls_blas=False))
        return (time.perf_counter() - began_s) / n_all

    def timing() -> tuple[float, float]:
        alone_s = seconds_with(1)
        together_s = alone_s if n_threads == 1 else seconds_with(n_threads)
        return alone_s, SERIAL_PART * alone_s + (1.0 - SERIAL_PART) * together_s

    return [timing() for _ in range(n_timings)]
