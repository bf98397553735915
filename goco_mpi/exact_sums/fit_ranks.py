"""The ranks of fits, with sums that any number of fits use one after the other.

The sums start at the first use, and end with the process. A rank that is late in one fit therefore does not delay the
next one, within the limit of `goco_mpi.exact_sums.rules.flow_control`.
"""

import contextlib
import functools
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import AbstractContextManager
from typing import override

from goco_mpi.compute import threads
from goco_mpi.exact_sums.driver import SumDriver
from goco_mpi.mpi.membership import exit_hooks
from goco_mpi.mpi.membership.answering_ranks import AnsweringRanks
from goco_mpi.mpi.membership.first_call import wait_for_start
from goco_mpi.mpi.membership.members import EndedEarlyError
from goco_mpi.mpi.membership.timely_ranks import Work
from goco_mpi.mpi.membership.waiting import notices
from goco_mpi.mpi.process import launcher
from goco_mpi.mpi.process.start import MPI
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.piece_holders import PieceHolders, default_copies, default_n_pieces
from goco_mpi.pieces.rank_groups import default_n_groups
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.pieces.sums import Computation
from goco_mpi.pieces.terms import Term
from goco_mpi.protocol.membership.limits import Phase

PIECES_OF_TWO_RANKS = 4
"""Two ranks cannot spread the work of a slow one, and each further piece costs a pass over the vector."""
MIN_RANKS_IN_TWO_GROUPS = 16
"""A group of half so many still spreads the pieces of a slow rank singly, and a rank sends half the messages."""


def holders_of_fit(n_ranks: int, for_gossip: bool = False) -> PieceHolders:
    """Return the holders of the pieces of a fit. With ``for_gossip`` the pieces are the shares of exact GOCO."""
    if for_gossip:
        from goco_mpi.core.exact_goco.grid import share_holders

        return share_holders(n_ranks, default_copies(n_ranks))
    n_pieces = PIECES_OF_TWO_RANKS if n_ranks == 2 else default_n_pieces(n_ranks)
    n_groups = max(default_n_groups(n_ranks), 1 + (n_ranks >= MIN_RANKS_IN_TWO_GROUPS))
    return PieceHolders(n_pieces, n_ranks, default_copies(n_ranks), n_groups)


class FitRanks(Session):
    """A session that runs computations without waiting for slow ranks. Collective.

    Its creation waits for all ranks. Each rank does as little as it can before the last collective call, that of the
    driver. A slow rank does the rest while the others compute.

    Attributes
    ----------
    driver : SumDriver
    """

    def __init__(self, comm: MPI.Intracomm | None = None, for_gossip: bool = False) -> None:
        super().__init__(comm, is_hurried=True)
        if comm is not None and not (launch := launcher.inspect()).is_guess:  # other groups use cores, too
            self.ranks_on_node = max(self.ranks_on_node, launch.n_local)
        self.holders = holders_of_fit(self.size, for_gossip).on_hosts(self.hosts)
        self.driver = SumDriver(self, self.holders, in_program=True)
        self.warn_of_hosts(self.holders.hosts_notice)
        self._ended = False
        launcher.limit_loaded_blas()

    @property
    @override
    def wait_s(self) -> float:
        return self.driver.wait_s

    @override
    def use(self, holders: PieceHolders) -> None:
        if holders != self.holders:
            self.driver.use(holders)
        super().use(holders)

    @override
    def run[T](self, computation: Computation[T], term: Callable[[int], Term] | None = None) -> T:
        try:
            with threads.single_blas():  # one BLAS limit for all pieces
                return self.driver.run(
                    computation, functools.partial(self.driver.compute, term=term or computation.term)
                )
        except Exception as error:
            if not computation.is_agreed:  # the next sum of this rank would not be that of the others
                self.end_job(error)
            raise

    @override
    def without_late[T](
        self,
        action: Callable[[Ranks], T],
        can_spare: Callable[[Collection[int]], bool],
        root_reads: bool = False,
        ends_in_gather: bool = False,
    ) -> tuple[Ranks, T | None]:
        """Run an action without the late ranks. The next sum does not wait for them either."""
        ranks, result = super().without_late(action, can_spare, root_reads, ends_in_gather)
        self.driver.rules.sums.expect_late(ranks.late)
        return ranks, result

    def count_for_late(self, n_bytes: int) -> None:
        """Count these bytes like a result, so that the rows of many fits do not pile up."""
        self.driver.rules.flow.count(n_bytes)

    @override
    def answering(self, late: Mapping[int, float] = Ranks.late, is_first_look: bool = False) -> Ranks:
        work = Work.FIRST_LOOK if is_first_look else Work.SET_UP
        return AnsweringRanks(self, lambda ranks: not self.holders.lost(set(ranks)), late, work)

    @override
    def agree[T](self, name: str, value: T) -> T:
        try:
            return self.driver.agree(value, name)
        except Exception as error:
            self.end_job(error)
            raise

    def _needing_all(self) -> AbstractContextManager[None]:
        if self.members.is_together:
            return contextlib.nullcontext()
        self.members.require_all()
        return self.in_call()

    @contextlib.contextmanager
    @override
    def in_call(self) -> Iterator[None]:
        self._count_call()
        try:
            yield
        except EndedEarlyError as error:
            self.end_job(error)
            raise
        notices.is_joining = False

    def _count_call(self) -> None:
        exit_hooks.needs_all_ranks()

    def end_with_process(self, on_all_ranks: bool = True) -> None:
        """End when the process does. It first leaves all its sums, as a rank may wait in another one than the first."""
        exit_hooks.at_end(self.leave, is_first=True, on_all_ranks=on_all_ranks)
        exit_hooks.at_end(self.end, on_all_ranks=on_all_ranks)

    def leave(self) -> None:
        """Begin no further sum. A rank that needs this one then fails, and does not wait."""
        self.driver.rules.sums.left.add(self.rank)

    def end(self) -> None:
        """Answer late ranks until all have ended. Collective."""
        if self._ended:
            return
        self._ended = True
        try:
            self.driver.close(Phase.EXIT)
        except Exception as error:
            self.end_job(error)


@functools.cache
def job_ranks(for_gossip: bool) -> Ranks:
    """Return all ranks of the job. Collective; only the first call waits for the other ranks."""
    if not exit_hooks.needs_all_ranks(waits=True):
        wait_for_start(MPI.COMM_WORLD, MPI.COMM_WORLD.Ibarrier())
    if MPI.COMM_WORLD.Get_size() == 1:
        Session().close()  # which checks that the launcher has started no more
        return Ranks()
    ranks = FitRanks(None, for_gossip)
    ranks.end_with_process()
    return ranks
