"""Send Python objects of any size: an MPI-3 library counts the bytes of a message in 32 bits.

``mpi4py.util.pkl5`` does so, too, but gathers on a hidden communicator, which the failure of a rank does not revoke.
"""

from __future__ import annotations

import pickle
from collections.abc import Iterator
from typing import Any

from goco_mpi.mpi.start import MPI

PART_BYTES = 1 << 28
"""Size of the largest message."""
TAG = 32001


def broadcast(comm: MPI.Intracomm, value: Any, root: int = 0) -> Any:
    """Return the value of rank ``root`` on every rank. Collective."""
    is_root = comm.Get_rank() == root
    buffers = _pack(value) if is_root else []
    sizes = comm.bcast([len(buffer) for buffer in buffers], root)
    buffers = buffers or _empty(sizes)
    for part in _parts(buffers):
        comm.Bcast(part, root)
    return value if is_root else _unpack(buffers)


def one_by_one(comm: MPI.Intracomm, value: Any) -> Iterator[Any]:
    """Yield the value of each rank on rank 0, and nothing on the others. Collective: all ranks iterate to the end."""
    if comm.Get_rank():
        send(comm, value, 0)
    else:
        yield value
        yield from (receive(comm, source) for source in range(1, comm.Get_size()))


def send(comm: MPI.Intracomm, value: Any, dest: int) -> None:
    """Send a value as soon as rank ``dest`` calls `receive`."""
    buffers = _pack(value)
    comm.ssend([len(buffer) for buffer in buffers], dest, TAG)
    for part in _parts(buffers):
        comm.Send(part, dest, TAG)


def receive(comm: MPI.Intracomm, source: int) -> Any:
    """Return the value that rank ``source`` passes to `send`."""
    buffers = _empty(comm.recv(source=source, tag=TAG))
    for part in _parts(buffers):
        comm.Recv(part, source, TAG)
    return _unpack(buffers)


def all_values(comm: MPI.Intracomm, value: Any) -> list[Any]:
    """Return the values of all ranks on every rank. Collective."""
    is_small = sum(map(len, _pack(value))) * comm.Get_size() <= PART_BYTES
    small = comm.allgather([value] if is_small else [])
    return [sent[0] if sent else broadcast(comm, value, rank) for rank, sent in enumerate(small)]


def _pack(value: Any) -> list[memoryview]:
    """Return the pickle of a value, and the memory of its arrays without a copy."""
    arrays: list[pickle.PickleBuffer] = []
    head = pickle.dumps(value, protocol=5, buffer_callback=arrays.append)
    return [memoryview(head), *(array.raw() for array in arrays)]


def _unpack(buffers: list[memoryview]) -> Any:
    return pickle.loads(buffers[0], buffers=buffers[1:])


def _empty(sizes: list[int]) -> list[memoryview]:
    return [memoryview(bytearray(size)) for size in sizes]


def _parts(buffers: list[memoryview]) -> Iterator[memoryview]:
    for buffer in buffers:
        for start in range(0, len(buffer), PART_BYTES):
            yield buffer[start : start + PART_BYTES]
