"""Add up the gradients of the ranks that take part in one step of a partial mean.

`goco_mpi.partial_means.rules.partial_mean` decides which ranks these are. They are called the members of the step.
"""

import struct
import weakref
from collections import defaultdict, deque
from collections.abc import Callable, Mapping
from itertools import accumulate, pairwise
from typing import Any, Protocol

import numpy as np
from numpy.typing import NDArray

from goco_mpi.errors import RunError
from goco_mpi.partial_means.rules.bfloat16 import pack, unpack
from goco_mpi.partial_means.rules.step_orders import Kind
from goco_mpi.protocol.array_messages import Message

Vector = NDArray[Any]
Pieces = dict[int, Vector]
"""The pieces of a vector, by the index at which each begins."""

BUCKET_BYTES = 2**22
"""A gradient is sent in buckets of this size, so that the first ones leave before the last ones are computed."""
MIN_PIECE_BYTES = 2**17
"""Pieces that are shorter on average are joined, which takes less time than a message for each."""
ALIGNMENT = 64
"""Bytes to which PyTorch aligns its tensors. Libraries may round differently at other addresses."""
N_EXACT = 2**14
"""Numbers at the end of a gradient that are never sent as bfloat16, as callers may have other data there."""
N_SAMPLED = 2048
"""About so many numbers of a gradient stand for its direction."""
TRAILER = struct.Struct("dqqq")
"""Ends the last part: seconds of the gradient, whether it counts, its length, and the length of the note."""


class Gradient(Protocol):
    """A one-dimensional array of float32 or float64 numbers, or an object that looks like one.

    Such an object may return a part as a list of arrays, none of them empty. It may keep values that are writeable.
    """

    @property
    def dtype(self) -> np.dtype[Any]:
        """The type of the numbers."""

    def __len__(self) -> int: ...

    def __getitem__(self, part: slice, /) -> Any: ...

    def __setitem__(self, part: slice, values: Any, /) -> None: ...


def other_length(own: int, other: int) -> RunError:
    """Return the error for gradients of different lengths."""
    if own and other:
        return RunError(f"The gradient must have the same length on all ranks. Got {own} here, and {other} elsewhere.")
    return RunError(
        "One rank exchanges a value, such as a metric, while another one averages gradients. All ranks must make such "
        "calls at the same places of the loop."
    )


class MeanRoom:
    """Keeps the memory for the mean from step to step, as the first use of new memory is slow."""

    def __init__(self) -> None:
        self._memory = np.empty(0, np.uint8)
        self._last: Callable[[], Vector | None] = lambda: None

    def for_step(self, n_numbers: int, dtype: np.dtype[Any]) -> Vector:
        """Return the memory; new one if any view of the last mean is left: in a message, a held step or a gradient."""
        n_bytes = n_numbers * dtype.itemsize + ALIGNMENT
        if len(self._memory) != n_bytes or self._last() is not None:
            self._memory = np.empty(n_bytes, np.uint8)
        # Its base is no array, so that all its views refer to it.
        mean = np.frombuffer(self._memory.data, dtype, n_numbers, -self._memory.ctypes.data % ALIGNMENT)
        self._last = weakref.ref(mean)
        return mean


class StepSum:
    """The sum of the gradients of one step.

    Each member adds up its own part of each bucket, and sends the sum to the others. All use these numbers, so that
    they have the same sum to the last bit.

    Parameters
    ----------
    version : int
        Version of the state after the step.
    members : tuple of int
    rank : int
    mean : ndarray
        Room for the result, with the length and the type of the gradients. It is only written after all members have
        begun this step.
    outboxes : mapping of int to deque of Message
        Messages to each of the other ranks.
    asked : callable () -> bool
        Whether another rank asks for an order. All members learn that with the sum.
    halves : bool
        Whether messages have bfloat16 numbers, except those of the last bucket, which then has only `N_EXACT` numbers.

    Attributes
    ----------
    seconds : dict of int to float
        For each member, how long its gradient took.
    is_asked : bool
        Whether a rank asks for an order; in the end the same on all members.
    notes : dict of int to bytes
        For each member, the bytes that it has sent to all others with its gradient.
    holders : set of int
        The members that have confirmed that they have the whole mean.
    """

    def __init__(
        self,
        version: int,
        members: tuple[int, ...],
        rank: int,
        mean: Vector,
        outboxes: Mapping[int, deque[Message]],
        asked: Callable[[], bool],
        halves: bool = False,
    ) -> None:
        self._mean, n_numbers, dtype = mean, len(mean), mean.dtype
        self.version, self.members, self.n_numbers = version, members, n_numbers
        self._rank, self._place, self._dtype = rank, members.index(rank), dtype
        self._outboxes, self._asked, self._halves = outboxes, asked, halves
        n_exact = min(N_EXACT, n_numbers) if halves else 0
        n_buckets = -(-(n_numbers - n_exact) * dtype.itemsize // BUCKET_BYTES)
        self._ends = [(n_numbers - n_exact) * bucket // max(n_buckets, 1) for bucket in range(n_buckets + 1)]
        if n_exact or not n_buckets:
            self._ends.append(n_numbers)
        self._parts: list[dict[int, Pieces]] = [{} for _ in self._ends[1:]]
        self._arriving: defaultdict[tuple[int, int], Pieces] = defaultdict(dict)
        self.is_asked = False
        self._n_sent = 0
        self._n_received = dict.fromkeys(members, 0)
        self._n_sums = dict.fromkeys(members, 0)
        self.seconds: dict[int, float] = {}
        self.notes: dict[int, bytes] = {}
        self.holders: set[int] = set()
        self._counts: dict[int, bool] = {}

    def begin(self, gradient: Gradient, n_ready: int) -> bool:
        """Send the buckets among the first ``n_ready`` numbers, but not the last one; return whether any is new."""
        n_before = self._n_sent
        while self._n_sent < len(self._parts) - 1 and self._ends[self._n_sent + 1] <= n_ready:
            self._send(gradient, counts=True)
        return self._n_sent > n_before

    def finish(self, gradient: Gradient, seconds: float, counts: bool, note: bytes) -> None:
        """Send the other buckets of this rank's gradient."""
        while self._n_sent < len(self._parts) - 1:
            self._send(gradient, counts)
        self._send(
            gradient, counts, bytes(-len(note) % 8) + note + TRAILER.pack(seconds, counts, self.n_numbers, len(note))
        )

    def _send(self, gradient: Gradient, counts: bool, end: bytes = b"") -> None:
        """Send the next bucket: a part to each member. The parts of a gradient that does not count are empty."""
        bucket, self._n_sent = self._n_sent, self._n_sent + 1
        for place, member in enumerate(self.members):
            part = gradient[self._part(bucket, place)] if counts else np.empty(0, self._dtype)
            pieces = part if isinstance(part, list) else [part]
            if end:
                pieces = [np.concatenate([*pieces, np.frombuffer(end, self._dtype)])]
            elif self._halves and member != self._rank:
                pieces = [pack(*pieces)]
            elif len(pieces) > max(sum(piece.nbytes for piece in pieces) // MIN_PIECE_BYTES, 1):
                pieces = [np.concatenate(pieces)]
            self._deliver(member, Kind.PART, bucket, *pieces)

    def pass_on(self, earlier: StepSum, seconds: float, note: bytes) -> None:
        """Send the mean of an earlier sum. If no other gradient counts, this sum has the same bits."""
        self.finish(earlier._mean, seconds, True, note)

    def confirm(self) -> None:
        """Report to all members that this rank has the whole mean."""
        for member in self.members:
            self._deliver(member, Kind.HELD, len(self._parts) - 1, np.empty(0, self._dtype))

    def receive(self, message: Message) -> None:
        """Take in a piece of a gradient, a sum, or a confirmation.

        Raises
        ------
        RunError
            If the gradient of the sender has another length.
        """
        bucket, place = self._address(message)
        if bucket < 0 or message.value is None:  # the last part shows the other length
            return
        if message.kind == Kind.HELD:
            self.holders.add(self.members[place])
        elif message.kind == Kind.SUM:
            self._take_sum(bucket, place, message.value)
        else:
            self._take_piece(bucket, place, message, message.value)

    def room_for(self, message: Message) -> Vector | None:
        """Return the place in the mean for the value of a message that begins to arrive; None if it has none."""
        (bucket, place), value = self._address(message), message.value
        if message.kind != Kind.SUM or value is None or not 0 <= bucket < len(self._parts) - 1:
            return None
        room = self._mean[self._part(bucket, place)]
        return room if (room.shape, room.dtype) == (value.shape, value.dtype) else None

    def _address(self, message: Message) -> tuple[int, int]:
        """Return the bucket of a message, and the place of its sender."""
        from_end, place = divmod(message.number, len(self.members))
        return len(self._parts) - 1 - from_end, place

    @property
    def is_begun(self) -> bool:
        """Whether this rank has sent a bucket."""
        return self._n_sent > 0

    @property
    def without_part(self) -> list[int]:
        """The members from which this rank lacks a part."""
        return [rank for rank, n_received in self._n_received.items() if n_received < len(self._parts)]

    @property
    def without_sum(self) -> list[int]:
        """The members from which this rank lacks a sum."""
        return [rank for rank, n_sums in self._n_sums.items() if n_sums < len(self._parts)]

    @property
    def counted(self) -> list[int]:
        """The members whose gradients count."""
        return [rank for rank in self.members if self._counts[rank]]

    def write_mean(self, gradient: Gradient) -> None:
        """Write the mean of the gradients that count."""
        if len(gradient) != self.n_numbers:
            raise other_length(len(gradient), self.n_numbers)
        mean = self._mean.view()
        mean.flags.writeable = self.holders.issuperset(self.members)  # otherwise messages may still need it
        gradient[0 : self.n_numbers] = mean

    def samples(self, gradient: Gradient, n_counted: int) -> tuple[Vector, Vector]:
        """Return evenly spaced numbers of a gradient that counts in the mean, and of the sum of the others."""
        whole, stride = gradient[0 : self.n_numbers], self.n_numbers // N_SAMPLED | 1
        pieces = whole if isinstance(whole, list) else [whole]
        starts = accumulate(map(len, pieces), initial=0)
        parts = [piece[-start % stride :: stride] for piece, start in zip(pieces, starts, strict=False)]
        own = np.concatenate(parts, dtype=np.float64)
        with np.errstate(over="ignore", invalid="ignore"):
            return own, n_counted * self._mean[::stride].astype(np.float64) - own

    def _part(self, bucket: int, place: int) -> slice:
        """Return the part of a bucket that a member adds up."""
        first, size = self._ends[bucket], self._ends[bucket + 1] - self._ends[bucket]
        return slice(first + size * place // len(self.members), first + size * (place + 1) // len(self.members))

    def _deliver(self, member: int, kind: Kind, bucket: int, *pieces: Vector) -> None:
        """Send a vector, with one message for each piece. Its label is the index at which the piece begins."""
        number, first = (len(self._parts) - 1 - bucket) * len(self.members) + self._place, 0
        for piece in pieces:
            sent = piece.view()
            sent.flags.writeable = False  # the transport then makes no copy
            message = Message(kind, self.version, number, sent, n_parts=len(pieces), label=first)
            first += len(piece)
            if member == self._rank:
                self.receive(message)
            elif member in self._outboxes:
                self._outboxes[member].append(message)

    def _take_sum(self, bucket: int, place: int, value: Vector) -> None:
        if bucket == len(self._parts) - 1:
            self.is_asked, value = self.is_asked or bool(value[-1]), value[:-1]
        self._n_sums[self.members[place]] += 1
        room = self._mean[self._part(bucket, place)]
        if len(room) != len(value):  # `_read_end` reports that
            return
        if value.dtype == np.uint16:
            unpack(value, room)
        elif not np.may_share_memory(room, value):
            room[:] = value

    def _take_piece(self, bucket: int, place: int, message: Message, value: Vector) -> None:
        member, pieces = self.members[place], self._arriving[bucket, place]
        if bucket == len(self._parts) - 1:
            value = self._read_end(member, value)
        pieces[message.label] = unpack(value) if value.dtype == np.uint16 else value
        if len(pieces) == message.n_parts:
            self._parts[bucket][place] = self._arriving.pop((bucket, place))
            self._n_received[member] += 1
            if len(self._parts[bucket]) == len(self.members):
                self._add_up(bucket)

    def _read_end(self, member: int, value: Vector) -> Vector:
        """Take the note and the trailer from a member's last part; return the numbers before them."""
        content, end = value.view(np.uint8), value.nbytes - TRAILER.size
        self.seconds[member], self._counts[member], n_numbers, n_bytes = TRAILER.unpack(content[end:].tobytes())
        if n_numbers != self.n_numbers:
            raise other_length(self.n_numbers, n_numbers)
        self.notes[member] = content[end - n_bytes : end].tobytes()
        return value[: (end - n_bytes - (-n_bytes % 8)) // value.itemsize]

    def _add_up(self, bucket: int) -> None:
        """Average this rank's part of a bucket, always in the same order, and send the result."""
        total = self._mean[self._part(bucket, self._place)]
        received = (self._parts[bucket].pop(place) for place in range(len(self.members)))
        parts = [part for part in received if sum(map(len, part.values())) == len(total)]
        for first, end in pairwise(sorted({0, len(total)}.union(*parts))):
            _average([_between(part, first, end) for part in parts], total[first:end])
        if bucket == len(self._parts) - 1:
            total = np.append(total, self._dtype.type(self._asked()))
        elif self._halves:
            total = pack(total)  # this rank takes it in as the others do
        for member in self.members:
            self._deliver(member, Kind.SUM, bucket, total)


def _between(part: Pieces, first: int, end: int) -> Vector:
    """Return a range of numbers that lies within one piece."""
    start = max(start for start in part if start <= first)
    return part[start][first - start : end - start]


def _average(vectors: list[Vector], out: Vector) -> None:
    if len(vectors) < 2:
        out[:] = vectors[0] if vectors else 0.0
        return
    with np.errstate(over="ignore", invalid="ignore"):  # loss scaling expects infinite gradients
        np.add(vectors[0], vectors[1], out=out)
        for vector in vectors[2:]:
            out += vector
        out *= 1.0 / len(vectors)
