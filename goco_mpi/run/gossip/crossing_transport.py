"""Let the long messages of two hosts cross at the same time.

MPICH on TCP sends a long message when the receiver has answered its announcement. That answer waits behind a message
that is under way in the other direction, so two messages would take turns. Here a message has parts, of which the
receiver asks for only a few at a time. The sender announces all at once, and so a network that reads remote memory
needs nothing more from it.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import Any, cast, override

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.mpi.process.start import MPI
from goco_mpi.run.gossip.gossip_transport import TAG, GossipTransport, Starter

MAX_PARTS, MIN_PART_BYTES, PARTS_AT_ONCE = 16, 1 << 18, 3


class CrossingTransport(GossipTransport):
    """A `GossipTransport` for ranks that call MPI while they compute, as each part needs a call of its receiver.

    Parameters
    ----------
    distant : collection of int
        The neighbours on other hosts.
    """

    def __init__(self, distant: Collection[int], *arguments: Any, **options: Any) -> None:
        self._distant = distant
        self._later_parts: dict[int, Iterator[MPI.Request]] = {}
        super().__init__(*arguments, **options)

    @override
    def _prepare(self, create: Any, buffer: Array, rank: int, index: int) -> Starter:
        n_parts = min(buffer.nbytes // MIN_PART_BYTES, MAX_PARTS)
        if rank not in self._distant or n_parts <= PARTS_AT_ONCE:
            return super()._prepare(create, buffer, rank, index)
        parts = [cast("MPI.Prequest", create(part, rank, TAG)) for part in np.array_split(buffer, n_parts)]
        self._persistent += parts

        def start() -> MPI.Request:
            self._later_parts[index] = _in_turn(parts, PARTS_AT_ONCE if index < self._degree else n_parts)
            self._requests[index] = next(self._later_parts[index])
            return parts[-1]

        return start

    @override
    def _completed(self, until: float) -> list[int]:
        whole: list[int] = []
        while completed := super()._completed(until):
            for index in completed:
                self._requests[index] = next(self._later_parts.get(index, iter(())), MPI.REQUEST_NULL)
            whole += [index for index in completed if not self._requests[index]]
            if whole:
                break
        return whole


def _in_turn(parts: Sequence[MPI.Prequest], n_at_once: int) -> Iterator[MPI.Request]:
    """Yield each part when the one before has completed, and keep so many of them under way."""
    for request in parts[:n_at_once]:
        request.Start()
    for number, request in enumerate(parts):
        yield request
        if number + n_at_once < len(parts):
            parts[number + n_at_once].Start()
