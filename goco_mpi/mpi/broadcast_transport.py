"""Send the messages of standby sums and partial means over MPI, without waiting for any rank."""

import time
from array import array
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any, Protocol

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.mpi.membership.members import Members
from goco_mpi.mpi.membership.presence import EMPTY_TESTS, abandoned, attend
from goco_mpi.mpi.process.polling import pause
from goco_mpi.mpi.process.process_failures import FailedRanks, is_process_failure
from goco_mpi.mpi.process.start import MPI
from goco_mpi.protocol.array_messages import Message, decode, encode, header, n_bytes
from goco_mpi.protocol.counters import ExchangeCounts
from goco_mpi.protocol.membership.limits import Phase

MAX_SHORT_BYTES = 1 << 16
"""Longer values follow their header in messages of their own. They need no copy if they are read-only."""
MAX_BLOCK_BYTES = 1 << 30
"""Length of these messages at most. MPI 3 counts with 32 bits."""
HEADER_TAG, BLOCK_TAG = 0, 1
CLOSING_POLL_S = 2e-3
"""Time for which a rank at its end keeps testing after a message, as a late rank soon asks again."""


class BroadcastRules(Protocol):
    """The rules of one rank that sends messages to all others."""

    @property
    def outboxes(self) -> dict[int, deque[Message]]:
        """The messages to each rank."""

    @property
    def counts(self) -> ExchangeCounts:
        """The counts of the messages, which the transport updates."""

    @property
    def n_unanswered(self) -> int:
        """Number of requests without an answer."""

    def receive(self, sender: int, message: Message) -> None:
        """Take in a message."""

    def ranks_failed(self, ranks: Iterable[int]) -> None:
        """Continue without ranks that have failed."""


@dataclass(eq=False, slots=True)
class _Arriving:
    """A message on its way to this rank: first as numbers, and decoded when these have arrived."""

    sender: int
    requests: list[MPI.Request]
    numbers: Array
    message: Message | None = None


def _buffers(message: Message) -> list[NDArray[Any]]:
    """Return the arrays that MPI sends for a message."""
    value = message.value
    if value is None or value.nbytes <= MAX_SHORT_BYTES:
        return [encode(message)]
    return [header(message), *_blocks(value.copy() if value.flags.writeable else value)]


def _blocks(value: NDArray[Any]) -> list[NDArray[np.uint8]]:
    """Return the bytes of an array in blocks that every MPI library can send."""
    data = value.ravel().view(np.uint8)
    return [data[first : first + MAX_BLOCK_BYTES] for first in range(0, len(data), MAX_BLOCK_BYTES)]


class BroadcastTransport:
    """Carries the messages of a protocol between all ranks.

    One message is on its way to each rank, in synchronous mode. A frozen rank therefore takes few of MPI's buffers, and
    its other messages wait in the outbox of the protocol.

    Parameters
    ----------
    comm : MPI.Intracomm
        Nothing else receives the two tags on it.
    protocol : BroadcastRules
    poll_s : float
        Sleep between two tests of the requests, in seconds.
    looked : callable (bool) -> None
        Called after each look for messages, with whether one or a part of one has arrived.
    room_for : callable (Message) -> ndarray or None
        Called with the header of a long message. Returns the memory for its value, or None for new memory.
    """

    def __init__(
        self,
        comm: MPI.Intracomm,
        protocol: BroadcastRules,
        poll_s: float,
        looked: Callable[[bool], None] = lambda found: None,
        room_for: Callable[[Message], NDArray[Any] | None] = lambda message: None,
    ) -> None:
        self._looked, self._room_for = looked, room_for
        self._missing: set[int] = set()
        self._comm = comm
        self._protocol = protocol
        self.poll_s = poll_s
        self._sends: dict[int, list[MPI.Request]] = {}
        self._arriving: list[_Arriving] = []
        self._encoded: tuple[Message | None, list[NDArray[Any]]] = None, []
        self._is_over = False

    def progress(self, until: float = 0.0) -> bool:
        """Transfer messages; wait until one arrives or a time of `time.perf_counter`. Return whether one arrived."""
        n_tests = 0
        while not (arrived := self._transfer()) and time.perf_counter() < until:
            n_tests += 1
            pause(n_tests, self.poll_s)
        return arrived

    def close(self, members: Members, phase: Phase = Phase.END, frees_comm: bool = True) -> None:
        """Answer the other ranks until all have ended, or are excluded. Collective; see `Members.meet`."""

        def is_idle() -> bool:
            if not members.is_together:  # whose action has its own numbers of the ranks
                self.drop(members.missing.ranks)
            until = 0.0
            while self.progress(until):
                attend()
                until = time.perf_counter() + CLOSING_POLL_S
            return not self.receivers()

        members.meet(lambda: is_idle() and not self._protocol.n_unanswered, phase)
        # Now no rank needs anything more, but some messages may be on their way. A rank leaves when all have arrived.
        self._is_over = True
        members.meet(is_idle, phase)
        members.waiting(phase).until(lambda: is_idle() and (not self._arriving or members.missing.ranks))
        if members.missing.ranks:
            abandoned.append(self._arriving)
        elif frees_comm:
            self._comm.Free()

    def drop(self, ranks: Iterable[int]) -> bool:
        """Continue without ranks that have failed or were excluded; return whether any of them is new."""
        if not (new := sorted(set(ranks) - self._missing)):
            return False
        self._missing.update(new)
        self._protocol.ranks_failed(new)
        abandoned.append([self._sends.pop(rank, None) for rank in new])
        abandoned.append([one for one in self._arriving if one.sender in new])
        self._arriving = [one for one in self._arriving if one.sender not in new]
        return True

    def receivers(self) -> list[int]:
        """Return the ranks that have not taken all messages yet."""
        unsent = [rank for rank, outbox in self._protocol.outboxes.items() if outbox]
        return sorted({*unsent, *self._sends})

    def _transfer(self) -> bool:
        """Start and complete transfers; return whether a message arrived."""
        self._send()  # first, so that two ranks copy their long messages at the same time
        if arrived := self._receive():
            self._send()
        return arrived

    def _send(self) -> None:
        """Start the next message to each rank that has taken the last one."""
        if self._is_over:
            for outbox in self._protocol.outboxes.values():
                outbox.clear()
        if self._sends and MPI.Request.Testsome(list(chain.from_iterable(self._sends.values()))) != []:
            self._sends = {rank: sends for rank, sends in self._sends.items() if any(sends)}
        if not self._sends:
            self._encoded = None, []
        for rank, outbox in self._protocol.outboxes.items():
            if outbox and rank not in self._sends:
                message = outbox.popleft()
                if message is not self._encoded[0]:
                    self._encoded = message, _buffers(message)  # once for all receivers
                buffers = self._encoded[1]
                sends = self._sends[rank] = [self._comm.Issend(buffers[0], rank, HEADER_TAG)]
                sends.extend(self._comm.Issend(block, rank, BLOCK_TAG) for block in buffers[1:])
                self._protocol.counts.messages_sent += 1
                self._protocol.counts.bytes_sent += n_bytes(message)

    def _receive(self) -> bool:
        """Take in the messages that have arrived; return whether there was one."""
        status, sources, n_empty, n_before = MPI.Status(), self._sources(), 0, len(self._arriving)
        while sources and n_empty < EMPTY_TESTS:  # there are none when all others have failed
            for source in sources:
                n_empty += 1
                if (found := self._comm.Improbe(source, HEADER_TAG, status)) is not None:
                    numbers, n_empty = np.empty(status.Get_count(MPI.DOUBLE)), 0
                    self._arriving.append(_Arriving(status.Get_source(), [found.Irecv(numbers)], numbers))
        arrived, has_begun = False, len(self._arriving) > n_before
        for one in list(self._arriving):
            if (message := self._completed(one)) is not None:
                self._arriving.remove(one)
                if not self._is_over:
                    self._protocol.receive(one.sender, message)
                self._protocol.counts.messages_received += 1
                arrived = True
        if not self._is_over:
            self._looked(arrived or has_begun)
        return arrived

    def _completed(self, one: _Arriving) -> Message | None:
        """Return a message if all of it has arrived. After the header of a long one, start to receive its value."""
        if one.message is None:
            if not one.requests[0].Test():
                return None
            one.message = decode(one.numbers)
            if (value := one.message.value) is None or value.nbytes <= MAX_SHORT_BYTES:
                return one.message
            if (room := self._room_for(one.message)) is not None:
                one.message, value = one.message._replace(value=room), room
            one.requests.extend(self._comm.Irecv(block, one.sender, BLOCK_TAG) for block in _blocks(value))
        return one.message if all(map(MPI.Request.Test, one.requests)) else None

    def _sources(self) -> Sequence[int]:
        """Return the arguments with which the arrival of messages is tested."""
        return (MPI.ANY_SOURCE,)

    def barrier(self) -> Callable[[], bool]:
        """Enter a barrier; return a function that returns whether all ranks have."""
        return self._comm.Ibarrier().Test


class FaultTolerantBroadcast(BroadcastTransport):
    """Continues when ranks fail (ULFM).

    Every call may raise the failure of another rank. The next transfer then removes that rank.
    """

    def __init__(self, comm: MPI.Intracomm, *arguments: Any, **options: Any) -> None:
        super().__init__(comm, *arguments, **options)
        self._failed_ranks = FailedRanks(self._comm)

    def _transfer(self) -> bool:
        has_failures = self.drop(self._failed_ranks.update())
        try:
            return super()._transfer() or has_failures
        except MPI.Exception as error:
            if not is_process_failure(error):
                raise
            return True

    def _sources(self) -> Sequence[int]:
        others = set(range(self._comm.Get_size())) - {self._comm.Get_rank()} - self._missing
        return sorted(others)  # a test for any source fails when one has failed

    def _completed(self, one: _Arriving) -> Message | None:
        try:
            return super()._completed(one)
        except MPI.Exception as error:
            if not is_process_failure(error):
                raise
            self._arriving.remove(one)  # a second test would report the broken message as complete
            return None

    def barrier(self) -> Callable[[], bool]:
        """Enter an agreement, which ends on all remaining ranks, also if some have failed."""
        agreement = self._comm.Iagree(array("i", [1]))

        def is_over() -> bool:
            try:
                return agreement.Test()
            except MPI.Exception as error:
                if not is_process_failure(error):
                    raise
                return True  # the ranks have agreed that one has failed

        return is_over
