"""Send Python objects of any size: an MPI-3 library counts the bytes of a message in 32 bits.

``mpi4py.util.pkl5`` does so, too, but gathers on a hidden communicator, which the failure of a rank does not revoke.
"""

import pickle
from collections.abc import Iterator, Mapping
from typing import Any

from goco_mpi.mpi.membership.polled_comm import PolledComm

PART_BYTES = 1 << 28
"""Size of the largest message."""
MIN_PART_BYTES = 1 << 15
"""Size from which an array is a message of its own."""
MAX_GATHERED_BYTES = 1 << 20
"""Size of the values of all ranks up to which `one_by_one` takes them in one call."""
TAG = 32001


def broadcast(comm: PolledComm, value: Any, root: int = 0) -> Any:
    """Return the value of rank ``root`` on every rank. Collective."""
    is_root = comm.Get_rank() == root
    buffers = packed(value) if is_root else []
    is_short = len(buffers) == 1 and len(buffers[0]) < MIN_PART_BYTES
    first = comm.bcast(bytes(buffers[0]) if is_short else [len(buffer) for buffer in buffers], root)
    if isinstance(first, bytes):
        buffers = [memoryview(first)]
    else:
        buffers = buffers or empty_buffers(first)
        for part in parts_of(buffers):
            comm.Bcast(part, root)
    return value if is_root else unpacked(buffers)


def one_by_one(comm: PolledComm, value: Any) -> Iterator[Any]:
    """Yield the value of each rank on rank 0, and nothing on the others. Collective: all ranks iterate to the end."""
    is_small = _has_room(comm, value, MAX_GATHERED_BYTES)
    if (small := comm.gather([value] if is_small else [])) is not None:
        yield value
        yield from (sent[0] if sent else receive(comm, source) for source, sent in enumerate(small) if source)
    elif not is_small:
        send(comm, value, 0)


def send(comm: PolledComm, value: Any, dest: int) -> None:
    """Send a value as soon as rank ``dest`` calls `receive`."""
    buffers = packed(value)
    comm.ssend([len(buffer) for buffer in buffers], dest, TAG)
    for part in parts_of(buffers):
        comm.Send(part, dest, TAG)


def receive(comm: PolledComm, source: int) -> Any:
    """Return the value that rank ``source`` passes to `send`."""
    buffers = empty_buffers(comm.recv(source=source, tag=TAG))
    for part in parts_of(buffers):
        comm.Recv(part, source, TAG)
    return unpacked(buffers)


def all_values(comm: PolledComm, value: Any) -> list[Any]:
    """Return the values of all ranks on every rank. Collective."""
    small = comm.allgather([value] if _has_room(comm, value, PART_BYTES) else [])
    return [sent[0] if sent else broadcast(comm, value, rank) for rank, sent in enumerate(small)]


def _has_room(comm: PolledComm, value: Any, n_bytes: int) -> bool:
    """Return whether so many bytes would hold such a value of each rank."""
    return sum(map(len, packed(value))) * comm.Get_size() <= n_bytes


def exchange(comm: PolledComm, values: Mapping[int, Any]) -> dict[int, Any]:
    """Send values to some ranks; return those for this rank by their sender. Its own one is not copied. Collective."""
    rank, ranks = comm.Get_rank(), range(comm.Get_size())
    sent = {dest: packed(value) for dest, value in values.items() if dest != rank}
    sizes = comm.alltoall([[len(buffer) for buffer in sent.get(dest, ())] for dest in ranks])
    received = {source: empty_buffers(own) for source, own in enumerate(sizes) if own}
    requests = [
        comm.plain.Irecv(part, source, TAG) for source, buffers in received.items() for part in parts_of(buffers)
    ]
    requests += [comm.plain.Isend(part, dest, TAG) for dest, buffers in sent.items() for part in parts_of(buffers)]
    comm.complete(requests)
    found = {source: unpacked(buffers) for source, buffers in received.items()}
    return dict(sorted((found | ({rank: values[rank]} if rank in values else {})).items()))


def packed(value: Any) -> list[memoryview]:
    """Return the pickle of a value, and the memory of its larger arrays without a copy."""
    arrays: list[memoryview] = []

    def is_copied(array: pickle.PickleBuffer) -> bool:
        if not (is_small := len(array.raw()) < MIN_PART_BYTES):
            arrays.append(array.raw())
        return is_small

    head = pickle.dumps(value, protocol=5, buffer_callback=is_copied)
    return [memoryview(head), *arrays]


def unpacked(buffers: list[memoryview]) -> Any:
    """Return the value that was `packed`."""
    return pickle.loads(buffers[0], buffers=buffers[1:])


def empty_buffers(sizes: list[int]) -> list[memoryview]:
    """Return the memory in which a packed value is received."""
    from goco_mpi.compute.vectors import returnable  # numpy must load after the limit on threads

    return [returnable((size,), "u1").data for size in sizes]


def parts_of(buffers: list[memoryview]) -> Iterator[memoryview]:
    """Yield the messages of a packed value."""
    for buffer in buffers:
        for start in range(0, len(buffer), PART_BYTES):
            yield buffer[start : start + PART_BYTES]
