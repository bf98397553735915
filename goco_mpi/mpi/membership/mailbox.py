"""Send labelled Python objects between ranks, without waiting for any of them."""

import pickle
from collections import Counter, deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from goco_mpi.mpi.membership import large_messages
from goco_mpi.mpi.membership.presence import EMPTY_TESTS, abandoned, lock
from goco_mpi.mpi.process import process_failures
from goco_mpi.mpi.process.start import MPI
from goco_mpi.protocol.membership.roster import Missing

HEADER_TAG, PART_TAG = 32002, 32005
MAX_OPEN_SENDS = 16
"""Messages on their way to one rank. A frozen rank must not take all buffers of MPI, of which MPICH has 64."""
MAX_SHORT_BYTES = 1 << 12
"""Size up to which an object is in its header."""

Label = tuple[Any, ...]


@dataclass(eq=False)
class _Arriving:
    """A letter on its way to this rank. It has its label and its buffers when its header has arrived."""

    requests: list[MPI.Request]
    header: bytearray
    label: Label | None = None
    buffers: list[memoryview] = field(default_factory=list)


class Mailbox:
    """The letters from and to one rank. A letter is a header with a label, followed by the parts of a long object.

    Each rank receives all its letters, also those that it no longer needs. Unlike a collective call, an exchange of
    letters can therefore be given up, and leaves nothing behind in MPI.

    Parameters
    ----------
    comm : MPI.Intracomm
        Nothing else receives the two tags on it.

    Attributes
    ----------
    first_label : tuple
        Letters with lower labels are thrown away.
    n_sent, n_received : Counter
        The number of letters to and from each rank.
    """

    def __init__(self, comm: MPI.Intracomm) -> None:
        self._comm = comm
        self.first_label: Label = (0,)
        self.n_sent, self.n_received = Counter[int](), Counter[int]()
        self._unsent: dict[int, deque[tuple[Any, int]]] = {}
        self._sends: dict[int, deque[tuple[MPI.Request, int]]] = {}
        self._arriving: dict[int, deque[_Arriving]] = {}
        self._arrived: dict[Label, list[tuple[int, list[memoryview]]]] = {}

    def send(self, ranks: Iterable[int], label: Label, value: Any, copies: bool = False) -> None:
        """Queue a letter. Unless this ``copies`` them, its arrays must not change while it has `receivers`."""
        if not (ranks := list(ranks)):
            return
        buffers = large_messages.packed(value)
        if copies:  # outside of the pickle, so that a slow receiver need not copy them again
            buffers[1:] = [memoryview(buffer.tobytes()) for buffer in buffers[1:]]
        sizes = list(map(len, buffers))
        is_short = len(sizes) == 1 and sizes[0] <= MAX_SHORT_BYTES
        messages: list[tuple[Any, int]] = [
            (pickle.dumps((label, bytes(buffers[0]) if is_short else sizes)), HEADER_TAG)
        ]
        messages += [] if is_short else [(part, PART_TAG) for part in large_messages.parts_of(buffers)]
        with lock:
            self.n_sent.update(ranks)
            for rank in ranks:
                self._unsent.setdefault(rank, deque()).extend(messages)

    def take(self, label: Label) -> list[tuple[int, Any]]:
        """Return the sender and the object of each new letter with a label. Those of one sender are in their order."""
        with lock:
            letters = self._arrived.pop(label, [])
        return [(letters[0][0], large_messages.unpacked(letters.pop(0)[1])) for _ in range(len(letters))]

    def receivers(self) -> set[int]:
        """Return the ranks that have not taken all their letters yet."""
        with lock:
            return set(self._unsent)

    @property
    def is_moving(self) -> bool:
        """Whether a long letter is in the middle of its way. MPI only moves it while both ranks call MPI."""
        with lock:
            return bool(self._arriving) or any(sends[0][1] == PART_TAG for sends in self._sends.values() if sends)

    def transfer(self, missing: Missing) -> None:
        """Start and complete messages, except those from and to missing ranks."""
        with lock:
            for rank in missing.ranks:
                self._unsent.pop(rank, None)
                abandoned.extend(filter(None, (self._sends.pop(rank, None), self._arriving.pop(rank, None))))
            for rank in list(self._unsent):
                with process_failures.ignored():
                    self._send_to(rank)
            with process_failures.ignored():
                self._find_headers(missing)
            for rank in list(self._arriving):
                with process_failures.ignored():
                    self._receive_from(rank)
            self._arrived = {label: own for label, own in self._arrived.items() if label >= self.first_label}

    def _send_to(self, rank: int) -> None:
        unsent, sends = self._unsent[rank], self._sends.setdefault(rank, deque())
        while sends and sends[0][0].Test():
            sends.popleft()
        while unsent and len(sends) < MAX_OPEN_SENDS:
            buffer, tag = unsent.popleft()
            sends.append((self._comm.Issend(buffer, rank, tag), tag))
        if not sends:
            del self._unsent[rank], self._sends[rank]

    def _find_headers(self, missing: Missing) -> None:
        # With ULFM a test for any source fails when one has failed.
        sources = set(range(self._comm.Get_size())) - missing.ranks if missing.failed else [MPI.ANY_SOURCE]
        status, n_empty = MPI.Status(), 0
        while n_empty < EMPTY_TESTS:
            n_empty += 1
            for source in sources:
                if (found := self._comm.Improbe(source, HEADER_TAG, status)) is not None:
                    header, n_empty = bytearray(status.Get_count()), 0
                    letter = _Arriving([found.Irecv(header)], header)
                    self._arriving.setdefault(status.Get_source(), deque()).append(letter)

    def _receive_from(self, rank: int) -> None:
        letters = self._arriving.pop(rank)  # after a failure, a second test would report a broken one as complete
        while letters and all(map(MPI.Request.Test, letters[0].requests)):
            if (letter := letters[0]).label is not None:
                self._arrived.setdefault(letter.label, []).append((rank, letters.popleft().buffers))
                self.n_received[rank] += 1
                continue
            letter.label, content = pickle.loads(letter.header)
            if isinstance(content, bytes):
                letter.buffers = [memoryview(content)]
            else:
                letter.buffers = large_messages.empty_buffers(content)
                parts = large_messages.parts_of(letter.buffers)
                letter.requests = [self._comm.Irecv(part, rank, PART_TAG) for part in parts]
        if letters:
            self._arriving[rank] = letters
