"""Collect the last parameters of all ranks, without memory for all of them on one rank."""

import contextlib
import os
from pathlib import Path

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.mpi.membership.large_messages import one_by_one
from goco_mpi.mpi.session import Session
from goco_mpi.record.outcome import STACKED_BYTES


def stack[T](
    session: Session, params: Array, facts: T, one_row: bool, directory: Path | None
) -> tuple[Array | None, list[T]]:
    """Return the parameters of all ranks on `Session.root`, shape (n_ranks, n_params), and their facts. Collective.

    With ``one_row`` it has only the root's parameters. A large result is mapped from a file without a name in
    ``directory``, by default in that for temporary files.
    """
    shape = session.comm.Get_size(), params.size
    is_large = shape[0] * params.nbytes > STACKED_BYTES
    stacked, of_ranks = None, []
    if session.root and one_row:
        stacked = np.array([params])
    elif session.root:
        stacked = _on_disk(shape, directory) if is_large else np.empty(shape)
    for rank, (row, own) in enumerate(one_by_one(session.comm, (None if one_row else params, facts))):
        assert stacked is not None  # only the root receives rows
        if row is not None:
            stacked[rank] = row
        of_ranks.append(own)
    return stacked, of_ranks


def writable(stacked: Array, out: Path | None) -> Array:
    """Return the result of `stack` for a program, which may change it. ``out`` is a run directory that has it."""
    if stacked.flags.writeable:
        return stacked
    if out is not None:
        from goco_mpi.record.run_directory import read_params

        return read_params(out)
    copy = _on_disk((stacked.shape[0], stacked.shape[1]), None)
    copy[:] = stacked
    return copy


def _on_disk(shape: tuple[int, int], directory: Path | None) -> Array:
    """Return an array in a file; in memory if there is no room for the file."""
    import tempfile

    with contextlib.suppress(OSError), tempfile.TemporaryFile(dir=directory) as file:
        if hasattr(os, "posix_fallocate"):  # on a full disk, writing to the array would end the process
            os.posix_fallocate(file.fileno(), 0, 8 * shape[0] * shape[1])
        return np.asarray(np.memmap(file, np.float64, "r+", shape=shape))
    return np.empty(shape)
