"""Sums and means over the ranks for programs of your own, without waiting for slow ones.

`standby_sum` adds up any function of the data, and `partial_mean` averages gradients in a training loop.
"""

import contextlib
import zlib
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from goco_mpi.errors import InputError
from goco_mpi.forks import ending_children

if TYPE_CHECKING:
    import numpy as np
    from mpi4py import MPI
    from numpy.typing import NDArray

    from goco_mpi.mpi.session import Session
    from goco_mpi.partial_means.driver import PartialMeans


@contextlib.contextmanager
def standby_sum(
    function: Callable[..., Any],
    pieces: Sequence[Any],
    *,
    time_limit_s: float | None = None,
    comm: "MPI.Intracomm | None" = None,
) -> "Iterator[Callable[..., NDArray[np.float64]]]":
    """Add up a function over pieces of data, without waiting for slow ranks. Collective.

    Each piece is on two ranks: its owner, and a standby holder, which computes it if the owner is late. Each piece
    counts once. The sum has the same bits on every rank if the function returns the same bits on both holders.

    On different processors it may not, and the sums of two ranks then differ by rounding errors. Pass whatever decides
    the next call through ``total.agree(value)``, which returns the value of one rank on all ranks.

    Parameters
    ----------
    function : callable (piece, *arguments) -> array_like
        Returns an array of numbers, with the same shape for every piece.
    pieces : sequence
        Any objects. A rank only accesses the pieces that it holds, so that the sequence can load them when needed. Use
        several times as many pieces as ranks: the pieces of a slow rank are then spread over the others.
    time_limit_s : float, optional
        The call fails if pieces are missing, and none has arrived for this time. The others wait for a late rank at the
        end, and when it is 64 MiB of totals behind. They exclude it if it is silent, or in one call of ``function``,
        for so long. Default: an hour, but ten minutes for that silence.
    comm : MPI.Intracomm, optional
        Default: all ranks of the job.

    Yields
    ------
    callable (*arguments) -> ndarray of float64
        Returns the sum of ``function(piece, *arguments)``. Every rank must call it as often, with the same arguments.

    Raises
    ------
    InputError
        If there are no pieces; on every rank.
    RunError
        If the ranks have different numbers of pieces, or a piece is missing for too long.

    Examples
    --------
    >>> with standby_sum(lambda piece, power: piece**power, [1, 2, 3]) as total:
    ...     float(total(1)), float(total(2))
    (6.0, 14.0)
    """
    from goco_mpi.mpi.session import Session

    with Session(comm) as session:
        from goco_mpi.exact_sums.driver import PieceSums

        def check() -> None:
            if not (hasattr(pieces, "__len__") and hasattr(pieces, "__getitem__")) or len(pieces) == 0:
                raise InputError(f"pieces must be a sequence of at least one. Got {type(pieces).__name__}.")

        session.on_all_ranks(check)  # only some ranks may have none
        session.check_identical("the number of pieces", len(pieces))
        sums = PieceSums(session, function, pieces, time_limit_s)
        try:
            with ending_children():
                yield sums
        except SystemExit as end:
            _leave(session, end, sums.end)
            raise
        except BaseException:
            sums.stop_answering()
            raise
        sums.end()


@contextlib.contextmanager
def partial_mean(
    state: "NDArray[Any]",
    *,
    bfloat16: bool = False,
    out: str | Path | None = None,
    force: bool = False,
    comm: "MPI.Intracomm | None" = None,
) -> "Iterator[PartialMeans]":
    """Average gradients over the ranks that are ready, without waiting for slow ones. Collective.

    It takes the place of an allreduce in a training loop of your own. All ranks that take part in a step get the same
    mean. A late rank receives the state of the others, and its gradient counts in one of the next steps.

    Parameters
    ----------
    state : ndarray, one-dimensional
        The parameters and everything that the optimizer keeps, the same on every rank. Change it in place after each
        average, by the same function on every rank.
    bfloat16 : bool
        Whether to send gradients as bfloat16 numbers, which are half as long as float32 ones.
    out : path, optional
        Directory for a record of the run, for ``goco report``. During the run ``goco watch`` can follow it.
    force : bool
        Whether to replace an earlier record in ``out``.
    comm : MPI.Intracomm, optional
        Default: all ranks of the job.

    Yields
    ------
    PartialMeans
        With ``average(gradient)``, which replaces the gradient by the mean, and ``step``, the number of steps so far.

    Raises
    ------
    InputError
        If the state is no vector of floating-point numbers; on every rank.
    RunError
        If the ranks have different states at the start.

    Examples
    --------
    >>> import numpy as np
    >>> x = np.zeros(2)
    >>> with partial_mean(x) as means:
    ...     while means.step < 50:
    ...         gradient = x - [1.0, 2.0]
    ...         if means.average(gradient):
    ...             x -= 0.5 * gradient
    >>> x.round(6).tolist()
    [1.0, 2.0]
    """
    from goco_mpi.mpi.session import Session

    with Session(comm) as session:
        import numpy as np

        from goco_mpi.partial_means.driver import PartialMeans
        from goco_mpi.pieces.rank_hosts import hosts_notice

        if not (isinstance(state, np.ndarray) and state.ndim == 1 and state.dtype in (np.float32, np.float64)):
            raise session.agreed(InputError("state must be a one-dimensional array of float32 or float64 numbers."))
        session.check_identical("state", zlib.crc32(np.ascontiguousarray(state).data))
        session.warn_of_hosts(lambda hosts: hosts_notice(hosts, (), voters=range(session.size)))
        means = PartialMeans(session, state, bfloat16, out, force)
        try:
            with ending_children():
                yield means
        except SystemExit as end:
            _leave(session, end, means.finish)
            raise
        means.finish()


def _leave(session: "Session", end: SystemExit, finish: Callable[[], None]) -> None:
    """Leave the sums of all ranks early: after an error with the whole job, and otherwise with ``finish``."""
    if end.code and session.size > 1:
        session.abort(f"{session.prefix} called sys.exit({end.code!r}).")
    finish()
