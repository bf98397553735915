"""The sums of the fits on a part of the job. They start in the first fit on a communicator, and end when it is freed.

Communicators with the same ranks share their sums, so that a program which never frees one gets no further threads.
"""

import contextlib
import functools
import threading
from array import array
from typing import cast, override

from goco_mpi.exact_sums.fit_ranks import FitRanks, job_ranks
from goco_mpi.mpi.membership import exit_hooks
from goco_mpi.mpi.membership.first_call import wait_for_start
from goco_mpi.mpi.membership.presence import lock
from goco_mpi.mpi.membership.waiting import notices
from goco_mpi.mpi.process.start import MPI
from goco_mpi.pieces.ranks import Ranks

_all_sums: list[GroupRanks] = []


class GroupRanks(FitRanks):
    """Runs computations on the ranks of a communicator. Collective.

    Attributes
    ----------
    n_users : int
        Number of the program's communicators that use these sums, and are not freed.
    is_open : bool
        False when this rank begins no further fit.
    """

    def __init__(self, comm: MPI.Intracomm, for_gossip: bool) -> None:
        super().__init__(comm, for_gossip)
        self._for_gossip, self.n_users, self.is_open = for_gossip, 0, True
        self._closer: threading.Thread | None = None

    def serves(self, comm: MPI.Intracomm, for_gossip: bool) -> bool:
        """Return whether a fit on a communicator can use these sums."""
        return self.is_open and for_gossip == self._for_gossip and comm.Compare(self.comm.plain) == MPI.CONGRUENT

    @property
    def has_ended(self) -> bool:
        """Whether all ranks have left, and the threads and communicators are freed."""
        return self._closer is not None and not self._closer.is_alive()

    def _count_call(self) -> None:
        self.members.presence.rules.n_calls += 1

    @override
    def leave(self) -> None:
        self.is_open = False
        if self._closer is None:
            self._leave()

    def _leave(self) -> None:
        with lock:
            self.members.presence.rules.end_calls()
        super().leave()

    def end_later(self) -> None:
        """End in a thread, which answers late ranks. This makes no call of MPI, so that MPI may call it."""
        if self.is_open:
            self.is_open = False
            closer = threading.Thread(target=self._close, name="goco_mpi.closing", daemon=True)
            with contextlib.suppress(RuntimeError):  # Python starts no thread at its exit, at which `end` follows
                closer.start()
                self._closer = closer

    @override
    def end(self) -> None:
        if self._closer is None:
            self._close()
        else:
            self._closer.join()

    def _close(self) -> None:
        self.is_open = False
        self._leave()
        super().end()
        self.close()


def ranks_of_fit(comm: MPI.Intracomm | None, for_gossip: bool) -> Ranks:
    """Return the ranks of a communicator, or of the whole job, at the start of a fit. Collective."""
    if comm is None or comm.Compare(MPI.COMM_WORLD) in (MPI.IDENT, MPI.CONGRUENT):
        ranks = job_ranks(for_gossip)
    else:
        ranks = _group_ranks(MPI.Intracomm(comm), for_gossip)  # not a subclass with other methods
    if isinstance(ranks, FitRanks):
        ranks.members.unseen = set(range(ranks.size))
        notices.is_joining = True
    return ranks


def _group_ranks(comm: MPI.Intracomm, for_gossip: bool) -> GroupRanks:
    """Return the ranks of a communicator. Collective; only the first call waits for the others."""
    used = cast("dict[bool, GroupRanks] | None", comm.Get_attr(_key()))
    if used is None:
        comm.Set_attr(_key(), used := {})
    if for_gossip not in used or not used[for_gossip].is_open:
        used[for_gossip] = _shared_or_new(comm, for_gossip)
        used[for_gossip].n_users += 1
    return used[for_gossip]


def _shared_or_new(comm: MPI.Intracomm, for_gossip: bool) -> GroupRanks:
    """Return the sums of an earlier communicator with these ranks, unless one of the ranks has freed that."""
    for sums in [sums for sums in _all_sums if sums.has_ended]:
        _all_sums.remove(sums)
        exit_hooks.cancel(sums.leave, sums.end)
    earlier = next((sums for sums in _all_sums if sums.serves(comm, for_gossip)), None)
    all_have_it = array("i", [earlier is not None])
    wait_for_start(comm, comm.Iallreduce(MPI.IN_PLACE, all_have_it, MPI.MIN))
    if earlier is not None:
        if all_have_it[0]:
            return earlier
        earlier.end_later()
    _all_sums.append(sums := GroupRanks(comm, for_gossip))
    sums.end_with_process(on_all_ranks=False)
    return sums


@functools.cache
def _key() -> int:
    """Return the key of the attribute in which a communicator keeps its sums."""

    def release(comm: MPI.Comm, key: int, used: dict[bool, GroupRanks]) -> None:
        for sums in used.values():
            sums.n_users -= 1
            if not sums.n_users:
                sums.end_later()

    return MPI.Comm.Create_keyval(delete_fn=release)
