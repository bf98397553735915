"""A communicator whose calls do not block inside MPI, so that a rank can notice that another one is frozen."""

from __future__ import annotations

import functools
import pickle
from array import array
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from itertools import accumulate, pairwise
from typing import Any

from goco_mpi.mpi.membership.presence import abandoned, answers
from goco_mpi.mpi.start import MPI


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
    """

    plain: MPI.Intracomm
    poll: Callable[[Callable[[], object]], None]
    blocking: Callable[[], AbstractContextManager[None]]

    def Get_rank(self) -> int:
        return self.plain.Get_rank()

    def Get_size(self) -> int:
        return self.plain.Get_size()

    def complete(self, requests: list[MPI.Request]) -> None:
        """Wait for some requests."""
        try:
            self.poll(lambda: all(map(MPI.Request.Test, requests)))
        except BaseException:
            abandoned.append(requests)
            raise

    def _call(self, start: Callable[..., MPI.Request], *arguments: Any) -> None:
        with answers.turn(False):
            self.complete([start(*arguments)])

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
        data = bytearray(_pickled(obj) if self.Get_rank() == root else b"")
        self.Bcast(size := _numbers([len(data)]), root)
        self.Bcast(data := data or bytearray(size[0]), root)
        return pickle.loads(data)

    def allgather(self, sendobj: Any) -> list[Any]:
        data, sizes = _pickled(sendobj), _numbers([0] * self.Get_size())
        self._call(self.plain.Iallgather, _numbers([len(data)]), sizes)
        self._call(self.plain.Iallgatherv, data, [joined := bytearray(sum(sizes)), list(sizes)])
        return _objects(joined, sizes)

    def gather(self, sendobj: Any, root: int = 0) -> list[Any] | None:
        data, sizes = _pickled(sendobj), _numbers([0] * self.Get_size())
        self._call(self.plain.Igather, _numbers([len(data)]), sizes, root)
        self._call(self.plain.Igatherv, data, [joined := bytearray(sum(sizes)), list(sizes)], root)
        return _objects(joined, sizes) if self.Get_rank() == root else None

    def alltoall(self, sendobj: Sequence[Any]) -> list[Any]:
        parts = list(map(_pickled, sendobj))
        sent, sizes = list(map(len, parts)), _numbers([0] * len(parts))
        self._call(self.plain.Ialltoall, _numbers(sent), sizes)
        self._call(self.plain.Ialltoallv, [b"".join(parts), sent], [joined := bytearray(sum(sizes)), list(sizes)])
        return _objects(joined, sizes)

    def allreduce(self, sendobj: Any, op: Any = MPI.SUM) -> Any:
        if not (hasattr(sendobj, "__array_interface__") and sendobj.ndim):  # only arrays of numpy may be long
            return functools.reduce(op, self.allgather(sendobj))
        self.Allreduce(MPI.IN_PLACE, total := sendobj.copy(), op)
        return total

    # --- new communicators, which are plain ones ---

    def Dup(self) -> MPI.Intracomm:
        with self.blocking():
            return self.plain.Dup()

    def Create_dist_graph_adjacent(self, *arguments: Any, **options: Any) -> MPI.Distgraphcomm:
        with self.blocking():
            return self.plain.Create_dist_graph_adjacent(*arguments, **options)


def _pickled(value: Any) -> bytes:
    return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def _numbers(values: list[int]) -> array[int]:
    return array("q", values)


def _objects(joined: bytearray, sizes: Sequence[int]) -> list[Any]:
    return [pickle.loads(memoryview(joined)[start:end]) for start, end in pairwise(accumulate(sizes, initial=0))]
