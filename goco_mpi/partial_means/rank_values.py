"""Gather Python values from the ranks whose program still runs, before and after a training."""

from collections.abc import Callable
from typing import Any

from goco_mpi.mpi.membership import exit_hooks
from goco_mpi.mpi.membership.presence import abandoned, absent
from goco_mpi.mpi.process.start import MPI, pkl5
from goco_mpi.mpi.session import Session
from goco_mpi.protocol.membership.limits import Phase

TAG = 0


class RankValues:
    """An allgather without the ranks that have ended or are missing: one rank may test or save alone. Collective.

    It uses no `Mailbox`, whose sends would wait for a rank that has frozen after it gave its value.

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
        self._comm = pkl5.Intracomm(session.comm.plain)
        self._members = session.members
        self._others = set(range(self.size)) - {self.rank}
        self._running = set(self._others)
        exit_hooks.at_end(self._end)

    @property
    def is_first(self) -> bool:
        """Whether all lower ranks were excluded, so that this one writes the files."""
        return absent.issuperset(self._members.presence.job_ranks[: self.rank])

    def gather(self, value: Any) -> list[Any]:
        """Return the values in the order of the ranks."""
        sends = self._send([value], self._running)
        found = {self.rank: [value]} | {rank: self._receive(rank) for rank in sorted(self._running)}
        self._complete(sends)
        return [one for rank in sorted(found) for one in found[rank]]

    def _end(self) -> None:
        sends = self._send([], self._others)
        while self._running:
            for rank in sorted(self._running):
                self._receive(rank)
        self._complete(sends)

    def _send(self, message: list[Any], ranks: set[int]) -> dict[int, pkl5.Request]:
        self._members.presence.look()
        return {rank: self._comm.isend(message, rank, TAG) for rank in ranks - self._members.missing.ranks}

    def _complete(self, sends: dict[int, pkl5.Request]) -> None:
        for rank, send in sends.items():
            if not self._wait_for(rank, lambda send=send: send.test()[0]):  # type: ignore[misc]
                abandoned.append(send)

    def _wait_for(self, rank: int, condition: Callable[[], bool]) -> bool:
        """Wait for a condition that needs a rank; return False if that rank is missing."""
        members = self._members
        members.waiting(Phase.END).until(lambda: rank in members.missing.ranks or condition())
        return rank not in members.missing.ranks

    def _receive(self, rank: int) -> list[Any]:
        has_sent = self._wait_for(rank, lambda: self._comm.iprobe(rank, TAG))
        message: list[Any] = self._comm.recv(source=rank, tag=TAG) if has_sent else []
        if not message:
            self._running.remove(rank)
        return message


_known: list[tuple[MPI.Intracomm | None, RankValues]] = []


def rank_values(comm: MPI.Intracomm | None) -> RankValues:
    """Return the one object for a communicator. The first call is collective."""
    if not any(known is comm for known, _ in _known):
        _known.append((comm, RankValues(comm)))
    return next(values for known, values in _known if known is comm)
