"""Deal out the pieces of a sum by the speed of the ranks. A deal changes the time of a sum, and never its bits.

In each round a rank computes its pieces, and does *fixed* work: the messages and the solver's step. A slow rank gets
fewer pieces. If even its fixed work would delay the others, it becomes a *spare*, which has no rows.

Work is counted in *entries*: one is the time that one thread takes for one stored number of the rows.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import NamedTuple

from goco_mpi.pieces.piece_holders import Deal, PieceHolders

SIMILAR = 1.25
"""Ranks count as equal if their times differ by less. Equal processors differ by up to a fifth."""
MIN_GAIN = 1.08
"""Equal parts stay unless they take so much longer. Each moved piece is a further message."""
ENTRIES_PER_FEATURE = 8
"""Work of the solver's step and of adding up, for each feature."""
ENTRIES_PER_PARTNER = 250_000
"""Work for the messages of one other rank, which threads cannot share."""


class Node(NamedTuple):
    """A rank's time for some work with one thread and with all threads, and the memory for its rows."""

    alone_s: float
    together_s: float
    n_bytes: float


class JobSize(NamedTuple):
    """The stored numbers of all rows, their features, and the memory for one copy of them."""

    n_entries: float
    n_features: float
    n_bytes: float


def levelled(times: Sequence[float]) -> list[float]:
    """Return times in which similar ones have their median. The levels are divided at the widest gaps.

    Examples
    --------
    >>> levelled([1.0, 3.1, 1.1, 2.8, 1.2, 3.0])
    [1.1, 3.0, 1.1, 3.0, 1.1, 3.0]
    """
    level_of: dict[float, float] = {}
    undivided = [sorted(times)]
    while undivided:
        some = undivided.pop()
        if some[-1] < SIMILAR * some[0]:
            level_of |= dict.fromkeys(some, some[len(some) // 2])
        else:
            _, place = max((some[place] / some[place - 1], place) for place in range(1, len(some)))
            undivided += some[:place], some[place:]
    return [level_of[time] for time in times]


@lru_cache(maxsize=4)
def dealt(equal: PieceHolders, nodes: tuple[Node, ...], job: JobSize) -> PieceHolders:
    """Return the fastest holders that fit into the nodes, and that can spare the same nodes as the ``equal`` ones.

    Examples
    --------
    >>> nodes = tuple(Node(time, time, n_bytes=1e12) for time in (1, 1, 3, 3))
    >>> [dealt(PieceHolders(16, 4), nodes, JobSize(n, 1e6, 8 * n)).deal.n_owned for n in (1e10, 1e7)]
    [(6, 6, 2, 2), (8, 8, 0, 0)]
    """
    ranks = range(equal.n_ranks)
    n_partners = len(equal.groups.partners(0))

    def seconds(rank: int, n_pieces: int) -> float:
        shared = ENTRIES_PER_FEATURE * job.n_features + job.n_entries * n_pieces / equal.n_pieces
        return nodes[rank].alone_s * ENTRIES_PER_PARTNER * n_partners + nodes[rank].together_s * shared

    best, best_s = equal, max(seconds(rank, len(equal.block(rank))) for rank in ranks) / MIN_GAIN
    room = _room(equal, nodes, job)
    for slowest_s in sorted({seconds(rank, 1) for rank in ranks}, reverse=True):
        working = [rank for rank in ranks if seconds(rank, 1) <= slowest_s]
        if (deal := _deal_among(working, equal, room, seconds)) is None:
            break
        holders = replace(equal, deal=deal)
        needed_s = max(seconds(rank, deal.n_owned[rank]) for rank in working)
        if needed_s <= best_s and _is_safe(holders, equal, room):  # slow ranks only work if that gains
            best, best_s = holders, needed_s
    return best


def _room(equal: PieceHolders, nodes: Sequence[Node], job: JobSize) -> list[int]:
    """Return the pieces that each rank may hold. If the memory is short, none gets more than with equal parts."""
    piece_bytes = max(job.n_bytes / equal.n_pieces, 1.0)
    room = [int(node.n_bytes // piece_bytes) for node in nodes]
    n_held = [len(equal.held(rank)) for rank in range(equal.n_ranks)]
    return room if sum(room) >= sum(n_held) else list(map(max, room, n_held, strict=False))


def _deal_among(
    working: Collection[int], equal: PieceHolders, room: Sequence[int], seconds: Callable[[int, int], float]
) -> Deal | None:
    """Return a deal in which the other ranks are spares; None if there is none. Pieces stay in their group."""
    n_owned, n_held = [0] * equal.n_ranks, [0] * equal.n_ranks
    for group, members in equal.owners.items():
        n_pieces = len(equal.pieces(group))
        n_copies = n_pieces * (min(equal.copies, len(members)) - 1)
        most = {rank: min(room[rank], n_pieces) for rank in members if rank in working and room[rank]}
        if len(most) < equal.n_teams or sum(most.values()) < n_pieces + n_copies:
            return None
        for _ in range(n_pieces):
            free = [rank for rank in most if n_held[rank] < most[rank]]
            owner = min(free, key=lambda rank: (n_owned[rank] > 0, seconds(rank, n_owned[rank] + 1)))
            n_owned[owner] += 1
            n_held[owner] += 1
        for _ in range(n_copies):
            free = [rank for rank in most if n_held[rank] < most[rank]]
            n_held[min(free, key=lambda rank: (n_held[rank] + 1) / n_owned[rank])] += 1
    return Deal(tuple(n_owned), tuple(n_held))


def _is_safe(holders: PieceHolders, equal: PieceHolders, room: Sequence[int]) -> bool:
    """Return whether dealt holders have all copies, need no further node, and fit into their room."""
    has_copies = all(len(holders.holders(piece)) >= len(equal.holders(piece)) for piece in range(equal.n_pieces))
    fits = all(len(holders.held(rank)) <= most for rank, most in enumerate(room))
    return has_copies and fits and holders.needed_nodes() <= equal.needed_nodes()
