"""Gather Python values from the ranks whose program still runs, before and after a training."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from goco_mpi.mpi.membership import exit_hooks
from goco_mpi.mpi.membership.mailbox import Mailbox
from goco_mpi.mpi.membership.presence import absent
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.start import MPI
from goco_mpi.protocol.membership.limits import Phase


class RankValues:
    """An allgather without the ranks that have ended or are missing: one rank may test or save alone. Collective.

    Attributes
    ----------
    rank, size : int
    local_rank, node_rank : int
        Number of this rank on its node, and number of the node.
    """

    def __init__(self, comm: MPI.Intracomm | None) -> None:
        session = Session(comm)
        self.rank, self.size = session.rank, session.size
        hosts = session.hosts
        self.local_rank = hosts[: self.rank].count(session.host)
        self.node_rank = list(dict.fromkeys(hosts)).index(session.host)
        self._members = session.members
        presence = session.members.presence
        self._mail = presence.mailbox = Mailbox(presence.comm)
        self._unread = {rank: deque[Any]() for rank in range(self.size) if rank != self.rank}
        self._running = set(self._unread)
        exit_hooks.at_end(self._end)

    @property
    def is_first(self) -> bool:
        """Whether all lower ranks were excluded, so that this one writes the files."""
        return absent.issuperset(self._members.presence.job_ranks[: self.rank])

    def gather(self, value: Any) -> list[Any]:
        """Return the values in the order of the ranks."""
        self._mail.send(self._running, self._mail.first_label, [value])
        self._wait_for(lambda: {rank for rank in self._running if not self._unread[rank]})
        found = {rank: unread.popleft() for rank, unread in self._unread.items() if unread}
        found[self.rank] = value
        return [found[rank] for rank in sorted(found.keys() - self._members.missing.ranks)]

    def _end(self) -> None:
        """Send the last letter, which is empty, and wait for that of the others."""
        self._mail.send(self._unread, self._mail.first_label, [])
        self._wait_for(lambda: self._running)

    def _wait_for(self, senders: Callable[[], set[int]]) -> None:
        """Transfer letters until only missing ranks are awaited as senders or receivers."""

        def is_done() -> bool:
            self._mail.transfer(self._members.missing)
            for rank, letter in self._mail.take(self._mail.first_label):
                self._unread[rank].extend(letter)
                if not letter:
                    self._running.remove(rank)
            return senders() | self._mail.receivers() <= self._members.missing.ranks

        self._members.presence.look()
        self._members.waiting(Phase.END).until(is_done)


_known: list[tuple[MPI.Intracomm | None, RankValues]] = []


def rank_values(comm: MPI.Intracomm | None) -> RankValues:
    """Return the one object for a communicator. The first call is collective."""
    if not any(known is comm for known, _ in _known):
        _known.append((comm, RankValues(comm)))
    return next(values for known, values in _known if known is comm)
