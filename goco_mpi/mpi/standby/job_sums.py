"""Sums over all ranks of a job that any number of trainings use one after the other.

They start at the first use, and end with the process. A rank that is late in one training therefore does not delay the
next one.
"""

from __future__ import annotations

import functools
import math
import os
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, TypeVar

from goco_mpi.core import threads
from goco_mpi.core.standby.piece_holders import PieceHolders, default_copies, default_n_pieces
from goco_mpi.core.standby.rank_groups import default_n_groups
from goco_mpi.core.standby.terms import Term
from goco_mpi.core.sums import Computation, computed_alone
from goco_mpi.errors import ArgumentError
from goco_mpi.mpi import job_end, launcher, rank_process
from goco_mpi.protocol.counters import ExchangeCounts

if TYPE_CHECKING:
    from mpi4py import MPI

    from goco_mpi.mpi.session import Session

T = TypeVar("T")

TIME_LIMIT_S = 3600.0
"""Time without a new piece after which a sum fails. Two ranks may do something else for long between two fits."""
PIECES_OF_TWO_RANKS = 4
"""Two ranks cannot spread the work of a slow one, and each further piece costs a pass over the vector."""
MIN_RANKS_IN_TWO_GROUPS = 16
"""A group of half so many still spreads the pieces of a slow rank singly, and a rank sends half the messages."""


class JobSums:
    """Runs computations on pieces of data. This class is for a job of one process, and `RankSums` for more.

    Every rank must make the same calls in the same order.

    Attributes
    ----------
    rank : int
    holders : PieceHolders
        The ranks that have the data of each piece. Their number never changes. With ``for_gossip`` the pieces are the
        shares of exact GOCO.
    session : Session or None
        None without other ranks.
    """

    session: Session | None = None

    def __init__(self, rank: int = 0, n_ranks: int = 1, ranks_per_node: int = 1, for_gossip: bool = False) -> None:
        self.rank = rank
        copies = default_copies(n_ranks)
        n_pieces = PIECES_OF_TWO_RANKS if n_ranks == 2 else default_n_pieces(n_ranks)
        n_groups = max(default_n_groups(n_ranks), 1 + (n_ranks >= MIN_RANKS_IN_TWO_GROUPS))
        self.holders = PieceHolders(n_pieces, n_ranks, copies, n_groups, ranks_per_node)
        if for_gossip:
            from goco_mpi.core.share_models.grid import share_holders

            self.holders = share_holders(n_ranks, copies, ranks_per_node)

    @property
    def wait_s(self) -> float:
        """Seconds that this rank has waited for others in its computations."""
        return 0.0

    @property
    def counts(self) -> ExchangeCounts:
        """The messages of this rank so far."""
        return ExchangeCounts()

    def run(self, computation: Computation[T], term: Callable[[int], Term] | None = None) -> T:
        """Return the result of a computation, with the same bits on every rank. ``term`` may wrap its own.

        Raises
        ------
        InputError
            That of the computation, on every rank.
        RunError
            If a piece is missing for too long.
        """
        return computed_alone(computation, lambda own: self.holders.total(term or own))

    def agree(self, name: str, value: T) -> T:
        """Return the value that one of the ranks has passed, the same one on every rank. It waits for no slow one."""
        return value

    def begin_fit(self) -> None:
        """Note the start of a fit, which says so if it waits long for ranks that may not have joined it."""

    def meet(self) -> None:
        """Wait for all ranks without using the core. Collective."""

    def gather(self, part: T) -> list[T]:
        """Return the objects of all ranks in their order. Collective, and waits for all ranks."""
        return [part]

    def send_copies(self, pieces: Mapping[int, T]) -> dict[int, T]:
        """Send each piece that this rank has to its other holders; return the pieces that this rank holds. Collective.

        Parameters
        ----------
        pieces : mapping of int to object
            Each piece is on exactly one rank.
        """
        return dict(pieces)

    def on_all_ranks(self, action: Callable[[], T]) -> T:
        """Run an action on every rank, and return its result. If it fails on one rank, it fails on all. Collective."""
        return action()

    def end_job(self, error: BaseException) -> None:
        """End all ranks, if there are others, as this one cannot continue."""


class RankSums(JobSums):
    """Runs computations on all ranks, without waiting for slow ones. Collective."""

    def __init__(self, session: Session, for_gossip: bool = False) -> None:
        from goco_mpi.mpi.standby.piece_sums import ProgramSums
        from goco_mpi.mpi.wait_notice import WaitNotice

        super().__init__(session.rank, session.size, session.ranks_per_node(), for_gossip)
        self.session = self._session = session
        self._sums = ProgramSums(session, self.holders, TIME_LIMIT_S)
        self._sums.notice = self._notice = WaitNotice()
        self._ended = False

    @property
    def wait_s(self) -> float:
        """See `JobSums`."""
        return self._sums.wait_s

    @property
    def counts(self) -> ExchangeCounts:
        """See `JobSums`."""
        return self._sums.rules.counts

    def run(self, computation: Computation[T], term: Callable[[int], Term] | None = None) -> T:
        """See `JobSums`."""
        try:
            with threads.single_blas():  # once, and not for each piece
                return self._sums.run(computation, lambda action: self._sums.compute(action, term or computation.term))
        except Exception as error:
            if not computation.is_agreed:  # the next sum of this rank would not be that of the others
                self.end_job(error)
            raise

    def agree(self, name: str, value: T) -> T:
        """See `JobSums`."""
        try:
            return self._sums.agree(value, name)
        except Exception as error:
            self.end_job(error)
            raise

    def begin_fit(self) -> None:
        """See `JobSums`."""
        self._notice.begin_call()

    def meet(self) -> None:
        """See `JobSums`."""
        job_end.needs_all_ranks()
        self._notice.wait_for_all(self._session.comm.Ibarrier())

    def gather(self, part: T) -> list[T]:
        """See `JobSums`."""
        from goco_mpi.mpi.large_messages import all_values

        self.meet()
        return all_values(self._session.comm, part)

    def send_copies(self, pieces: Mapping[int, T]) -> dict[int, T]:
        """See `JobSums`."""
        from goco_mpi.mpi.start import pkl5  # sends any size, and does not copy arrays

        comm, rank = pkl5.Intracomm(self._session.comm), self.rank
        source = {piece: sender for sender, sent in enumerate(self.gather(list(pieces))) for piece in sent}
        sends = [
            comm.isend(part, holder, tag=piece)
            for piece, part in pieces.items()
            for holder in self.holders.holders(piece)
            if holder != rank
        ]
        held = {
            piece: pieces[piece] if source[piece] == rank else comm.recv(source=source[piece], tag=piece)
            for piece in self.holders.held(rank)
        }
        for send in sends:
            send.wait()
        return held

    def on_all_ranks(self, action: Callable[[], T]) -> T:
        """See `JobSums`."""
        result: list[T] = []
        own: Exception | None = None
        try:
            result.append(action())
        except Exception as error:
            own = error
        errors = self.gather(None if own is None else str(own))
        if own is not None:
            raise own
        for rank, text in enumerate(errors):
            if text is not None:
                raise ArgumentError(f"fit failed on rank {rank}: {text}")
        return result[0]

    def end_job(self, error: BaseException) -> None:
        """See `JobSums`."""
        self._session.abort(f"{self._session.prefix} {type(error).__name__}: {error}")

    def end_with_process(self, on_all_ranks: bool = True) -> None:
        """End when the process does. It first leaves all its sums, as a rank may wait in another one than the first."""
        job_end.at_end(self.leave, is_first=True, on_all_ranks=on_all_ranks)
        job_end.at_end(self.end, on_all_ranks=on_all_ranks)

    def leave(self) -> None:
        """Begin no further sum. A rank that needs this one then fails, and does not wait."""
        self._sums.rules.sums.left.add(self.rank)

    def end(self) -> None:
        """Answer late ranks until all have ended. Collective."""
        if self._ended:
            return
        self._ended = True
        try:
            self._sums.end(math.inf)
        except Exception as error:
            self.end_job(error)


def job_sums(for_gossip: bool = False, comm: MPI.Intracomm | None = None) -> JobSums:
    """Return the sums for a fit in the main thread of a rank: on a communicator of several ranks, or on the whole job.

    The first call starts MPI, if the process was started with other ranks.

    Raises
    ------
    InputError
        If the launcher does not belong to the MPI library.
    """
    if comm is None and not has_other_ranks():
        return JobSums()
    mpi = rank_process.loaded_mpi()
    if comm is None or comm.Compare(mpi.COMM_WORLD) in (mpi.IDENT, mpi.CONGRUENT):
        sums = _rank_sums(for_gossip)
    else:
        from goco_mpi.mpi.standby.group_sums import group_sums

        sums = group_sums(mpi.Intracomm(comm), for_gossip)  # not a subclass with other methods
    sums.begin_fit()
    return sums


def has_other_ranks() -> bool:
    """Return whether the job may have several ranks. The child of a rank gets the same answer as the rank."""
    if rank_process.sees_other_ranks():
        return True
    n_ranks = launcher.inspect(dict(os.environ)).n_ranks
    if n_ranks is None:  # perhaps an unknown launcher
        return any(name.startswith(("PMI_", "PMIX_", "PALS_")) for name in os.environ)
    return n_ranks > 1


@functools.cache
def _rank_sums(for_gossip: bool) -> JobSums:
    from goco_mpi.mpi.session import Session  # it starts MPI
    from goco_mpi.mpi.wait_notice import WaitNotice

    job_end.needs_all_ranks()
    WaitNotice().wait_for_all(rank_process.loaded_mpi().COMM_WORLD.Ibarrier())
    session = Session()
    if session.size == 1:
        return JobSums()
    sums = RankSums(session, for_gossip)
    sums.end_with_process()
    return sums
