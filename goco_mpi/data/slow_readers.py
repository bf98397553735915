"""Find the ranks without which the loading is faster, and the other holders that take their pieces.

The deal shows slow processors before a source is opened, and the ranks compare their reading afterwards. All get the
same numbers, and so decide alike. A silent rank is bypassed too, and one that gets errors from its disk.

The loading still waits for a rank in these cases:

- Its shards have no other holder, or the run has ``record.optimum`` or ``inject.freezes``.
- The method needs it: an allreduce, a master, a fit with ``solver="goco"``, and gossip whose holders do not take over
  or that waits for all messages. So does gossip with an automatic learning rate and no preconditioner, or with a
  checkpoint that lacks a rank.
- It is a slow rank 0 that reads alone, or a silent rank 0 whose files the next rank does not see.
- It is sending the others a checkpoint.
- No majority would remain, as when one of three ranks stops after another was bypassed.
"""

import time
from collections.abc import Callable, Collection, Sequence

from goco_mpi.core.placement import Placement
from goco_mpi.data.read_rows import read_features
from goco_mpi.data.source import Source
from goco_mpi.pieces.deal import SIMILAR
from goco_mpi.pieces.ranks import Ranks

MIN_GAIN = 1.15
"""The loading must be so much faster without the slow ranks, although the others then have more rows."""
SLOW_READING, MIN_DELAY_S = 3.0, 2.0
"""A rank reads slowly if it takes this many times as long as the median rank, and so much longer. Rows differ, too."""
PROBED_PART, MIN_PROBE_BYTES = 1 / 64, 2 << 20
"""Part of its rows with which a rank measures its reading, and their smallest size."""


def leave_out_idle_ranks(ranks: Ranks) -> None:
    """Go on without the spares before a source is opened, if the others can still lose a node. Collective.

    They would hold up the imports and the vocabularies. Two or three ranks never keep such a majority. They go on
    without a rank that has at most one piece, if that gains much. Two ranks also do so without a deal: they have no
    spare, and so keep equal parts if the fixed work dominates.
    """
    holders, on_time = ranks.holders, ranks.on_time
    if not holders.slowness:
        return
    slowest = max(holders.slowness.values())
    slowness = [holders.slowness.get(rank, slowest) for rank in on_time]
    idle = []
    if holders.n_ranks <= 3:
        slow = slow_ranks(slowness, ranks.can_spare, SIMILAR)
        is_undealt_pair = holders.n_ranks == 2 and holders.deal is None
        idle = [place for place in slow if is_undealt_pair or len(holders.own(on_time[place])) <= 1]
    elif holders.keeps_majority(set(on_time) - holders.spares):
        idle = [place for place, rank in enumerate(on_time) if rank in holders.spares]
    if idle and ranks.can_spare(idle):
        ranks.bypass({place: slowness[place] for place in idle})


def leave_out_slow_readers(ranks: Ranks, source: Source) -> None:
    """Go on without the ranks that read an open source slowly. Collective."""
    has_times = bool(source.reading_s) or source.cuts is None  # whole blocks allow no small probe
    if has_times and not source.on_root and any(ranks.can_spare([rank]) for rank in range(ranks.size)):
        seconds = source.reading_s or ranks.gather_or_raise(lambda: _probe(source, ranks))
        if slow := slow_ranks(seconds, ranks.can_spare, SLOW_READING, MIN_DELAY_S):
            ranks.bypass(slow)


def slow_ranks(
    seconds: Sequence[float], can_spare: Callable[[Collection[int]], bool], factor: float, delay_s: float = 0.0
) -> dict[int, float]:
    """Return the slowest ranks without which the work ends soonest, with their times relative to the median.

    Each takes more than ``factor`` times as long as the median rank, and ``delay_s`` longer. Ranks without a time
    do not count.

    Examples
    --------
    >>> slow_ranks([1, 1, 1, 6, 1, 1, 3, 1], lambda ranks: len(ranks) == 1, factor=1.3)
    {3: 6.0}
    >>> slow_ranks([1, 1, 1, 3, 1, 1, 3, 1], lambda ranks: len(ranks) == 1, factor=1.3)
    {}
    """
    order = sorted((rank for rank, own in enumerate(seconds) if own), key=lambda rank: -seconds[rank])
    if not (n_ranks := len(order)):
        return {}
    usual, best, n_slow = seconds[order[n_ranks // 2]], seconds[order[0]] / MIN_GAIN, 0
    for n in range(1, n_ranks):
        if seconds[order[n - 1]] <= max(factor * usual, usual + delay_s) or not can_spare(order[:n]):
            break
        if (without := seconds[order[n]] * n_ranks / (n_ranks - n)) < best:
            best, n_slow = without, n
    return {rank: seconds[rank] / usual for rank in sorted(order[:n_slow])}


def _probe(source: Source, group: Ranks) -> float:
    """Estimate the time for this rank's part from some rows; 0 if it is small."""
    part, n_rows = group.local_slice(source.n_samples), int(PROBED_PART * source.n_samples / group.size)
    if n_rows * source.row_bytes < MIN_PROBE_BYTES:
        return 0.0
    began_s = time.perf_counter()
    read_features(source, [slice(part.start, part.start + n_rows)], intercept=False)
    equal_part_s, readers = (time.perf_counter() - began_s) / PROBED_PART, group.readers_of_parts()
    return equal_part_s * group.size * readers.count(group.rank) / len(readers)


def summed_pieces(placement: Placement, rank: int, late: Collection[int]) -> list[int]:
    """Return the pieces of a rank that is on time: its own ones, and those for which it replaces a late owner."""
    of_late = (piece for other in late for piece in placement.owned_by(other))
    replaced = [piece for piece in of_late if rank == min(set(placement.holders(piece)).difference(late))]
    return sorted([*placement.owned_by(rank), *replaced])
