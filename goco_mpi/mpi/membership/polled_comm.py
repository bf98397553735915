"""A communicator whose calls do not block inside MPI, so that a rank can notice that another one is frozen."""

import functools
import pickle
import struct
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from itertools import accumulate, pairwise
from typing import Any

from goco_mpi.mpi.membership.presence import abandoned, answers
from goco_mpi.mpi.process.start import MPI

MIN_SLOT_BYTES, MAX_SLOT_BYTES, BYTES_OF_SLOTS = 64, 4000, 1 << 13
"""A collective call on objects begins with a slot for each sender, and ends with it if all objects fit into theirs.
These are the limits of a slot, and the size of all slots that a rank receives."""
HEADER = struct.Struct("q?")
"""The beginning of a slot: the length of the data, and whether they follow."""

Poll = Callable[[Callable[[], object]], None]
Parts = list[memoryview]


@dataclass(eq=False)
class PolledComm:
    """Has mpi4py's blocking calls that the package uses, built from nonblocking ones, and no others.

    A receive takes the tag 0 by default, as the reports of a `Presence` use the same communicator.

    Attributes
    ----------
    plain : MPI.Intracomm
        The same communicator with mpi4py's methods.
    poll : callable (condition) -> None
        Waits until the condition holds, or raises an error.
    blocking : callable () -> context manager
        Guards a call for which MPI has no nonblocking form.
    wait : callable (condition) -> None
        Does as ``poll`` without using the core. It waits for the slots, as some ranks may have had much more work.
    """

    plain: MPI.Intracomm
    poll: Poll
    blocking: Callable[[], AbstractContextManager[None]]
    wait: Poll

    def Get_rank(self) -> int:
        return self.plain.Get_rank()

    def Get_size(self) -> int:
        return self.plain.Get_size()

    def complete(self, requests: list[MPI.Request], poll: Poll | None = None) -> None:
        """Wait for some requests."""
        try:
            (poll or self.poll)(lambda: all(map(MPI.Request.Test, requests)))
        except BaseException:
            abandoned.append(requests)
            raise

    def _call(self, start: Callable[..., MPI.Request], *arguments: Any, poll: Poll | None = None) -> None:
        with answers.turn(False):
            self.complete([start(*arguments)], poll)

    # --- buffers ---

    def Bcast(self, buf: Any, root: int = 0) -> None:
        self._call(self.plain.Ibcast, buf, root)

    def Reduce(self, sendbuf: Any, recvbuf: Any) -> None:
        self._call(self.plain.Ireduce, sendbuf, recvbuf)

    def Allreduce(self, sendbuf: Any, recvbuf: Any, op: MPI.Op = MPI.SUM) -> None:
        self._call(self.plain.Iallreduce, sendbuf, recvbuf, op)

    def Send(self, buf: Any, dest: int, tag: int = 0) -> None:
        self._call(self.plain.Isend, buf, dest, tag)

    def Recv(self, buf: Any, source: int = MPI.ANY_SOURCE, tag: int = 0) -> None:
        self._call(self.plain.Irecv, buf, source, tag)

    # --- objects ---

    def send(self, obj: Any, dest: int, tag: int = 0) -> None:
        self._call(self.plain.isend, obj, dest, tag)

    def ssend(self, obj: Any, dest: int, tag: int = 0) -> None:
        self._call(self.plain.issend, obj, dest, tag)

    def recv(
        self, buf: Any = None, source: int = MPI.ANY_SOURCE, tag: int = 0, status: MPI.Status | None = None
    ) -> Any:
        found = status or MPI.Status()
        self.poll(lambda: self.plain.Iprobe(source, tag, found))
        self.Recv(data := bytearray(found.Get_count()), found.Get_source(), found.Get_tag())
        return pickle.loads(data)

    def bcast(self, obj: Any, root: int = 0) -> Any:
        data = _pickled(obj) if self.Get_rank() == root else b""
        slot = _slot(data, MAX_SLOT_BYTES, _fits(data, MAX_SLOT_BYTES))
        self._call(self.plain.Ibcast, slot, root, poll=self.wait)
        (length,), short = _read_slots(slot, MAX_SLOT_BYTES)
        if short is not None:
            return pickle.loads(short[0])
        self.Bcast(whole := bytearray(data or length), root)
        return pickle.loads(whole)

    def allgather(self, sendobj: Any) -> list[Any]:
        data = _pickled(sendobj)
        lengths, parts = self._swap_slots(self.plain.Iallgather, [data])
        if parts is None:
            self._call(self.plain.Iallgatherv, data, [joined := bytearray(sum(lengths)), lengths])
            parts = _parts(joined, lengths)
        return list(map(pickle.loads, parts))

    def gather(self, sendobj: Any, root: int = 0) -> list[Any] | None:
        data, is_root = _pickled(sendobj), self.Get_rank() == root
        lengths, parts = self._swap_slots(self.plain.Iallgather, [data])
        if parts is None:
            joined = bytearray(sum(lengths) if is_root else 0)
            self._call(self.plain.Igatherv, data, [joined, lengths] if is_root else None, root)
            parts = _parts(joined, lengths)
        return list(map(pickle.loads, parts)) if is_root else None

    def alltoall(self, sendobj: Sequence[Any]) -> list[Any]:
        sent = list(map(_pickled, sendobj))
        lengths, parts = self._swap_slots(self.plain.Ialltoall, sent)
        if parts is None:
            joined = bytearray(sum(lengths))
            self._call(self.plain.Ialltoallv, [b"".join(sent), list(map(len, sent))], [joined, lengths])
            parts = _parts(joined, lengths)
        return list(map(pickle.loads, parts))

    def _swap_slots(self, start: Callable[..., MPI.Request], sent: Sequence[bytes]) -> tuple[list[int], Parts | None]:
        """Return the length of each rank's data for this one, and these data unless any of any rank was too long."""
        size = min(max(BYTES_OF_SLOTS // self.Get_size(), MIN_SLOT_BYTES), MAX_SLOT_BYTES)
        all_fit = all(_fits(data, size) for data in sent)
        slots = b"".join(_slot(data, size, all_fit) for data in sent)
        self._call(start, slots, received := bytearray(size * self.Get_size()), poll=self.wait)
        return _read_slots(received, size)

    def allreduce(self, sendobj: Any, op: Any = MPI.SUM) -> Any:
        if not (hasattr(sendobj, "__array_interface__") and sendobj.ndim):  # only arrays of numpy may be long
            return functools.reduce(op, self.allgather(sendobj))
        self.Allreduce(MPI.IN_PLACE, total := sendobj.copy(), op)
        return total

    # --- new communicators, which are plain ones ---

    def Dup(self) -> MPI.Intracomm:
        with self.blocking():
            return self.plain.Dup()


def _pickled(value: Any) -> bytes:
    return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def _fits(data: bytes, slot_bytes: int) -> bool:
    return HEADER.size + len(data) <= slot_bytes


def _slot(data: bytes, slot_bytes: int, has_data: bool) -> bytearray:
    return bytearray(HEADER.pack(len(data), has_data) + (data if has_data else b"")).ljust(slot_bytes, b"\0")


def _read_slots(slots: bytearray, slot_bytes: int) -> tuple[list[int], Parts | None]:
    """Return the lengths in some slots, and their data if all have them."""
    starts = range(HEADER.size, len(slots), slot_bytes)
    lengths, have_data = zip(*(HEADER.unpack_from(slots, start - HEADER.size) for start in starts), strict=True)
    parts = [memoryview(slots)[start : start + length] for start, length in zip(starts, lengths, strict=True)]
    return list(lengths), parts if all(have_data) else None


def _parts(joined: bytearray, lengths: Sequence[int]) -> Parts:
    return [memoryview(joined)[start:end] for start, end in pairwise(accumulate(lengths, initial=0))]
