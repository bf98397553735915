"""Ranks of a standby sum, driven by a script instead of MPI, in which computing and messages take simulated time."""

from __future__ import annotations

import heapq
import itertools
import math
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field

import numpy as np

from goco_mpi.core.standby.piece_holders import PieceHolders
from goco_mpi.core.standby.terms import SparseTerm
from goco_mpi.protocol.actions import Wait
from goco_mpi.protocol.array_messages import Message, decode, encode, n_bytes
from goco_mpi.protocol.standby.standby_sum import StandbySum

LATENCY = 1e-4
NOTICE_S = 0.02
"""Time after which the other ranks know that one has failed."""
MAX_EVENTS_PER_RANK = 50_000


@dataclass(eq=False)
class Rank:
    """One rank of the script: its protocol, what it does, and what it has computed.

    As on MPI, one message is on its way to each receiver, and the others wait in a queue.
    """

    number: int
    protocol: StandbySum
    rounds: Iterator[None] = field(default_factory=lambda: iter(()))
    waits: bool = False
    computes: bool = False
    event: int = 0
    link_free_s: float = 0.0
    sending: set[int] = field(default_factory=set)
    arrived: list[tuple[int, Message]] = field(default_factory=list)
    totals: list[np.ndarray] = field(default_factory=list)
    ended_s: list[float] = field(default_factory=list)
    computed: list[int] = field(default_factory=list)


class Script:
    """Ranks whose pieces and messages take the times of a script.

    Frozen ranks do nothing between two times, and failed ones nothing from a time on. Messages only move during a
    piece if the ranks have a ``thread``. With ``sparse``, two of three pieces are given as indices and values.
    """

    def __init__(
        self,
        n_pieces: int,
        n_ranks: int,
        n_rounds: int,
        piece_s: Callable[[int, int, float], float],
        frozen: dict[int, tuple[float, float]] | None = None,
        length: int = 3,
        failed: dict[int, float] | None = None,
        thread: bool = False,
        sparse: bool = False,
        bytes_per_s: float = math.inf,
        latency_s: float = LATENCY,
        **options: int,
    ) -> None:
        self.now = 0.0
        self.holders = PieceHolders(n_pieces, n_ranks, **options)
        self.piece_s = piece_s
        self.failed = failed or {}
        self.frozen = (frozen or {}) | {rank: (time, math.inf) for rank, time in self.failed.items()}
        self.values = np.random.default_rng(0).standard_normal((n_rounds, n_pieces, length))
        self.thread, self.sparse, self.bytes_per_s, self.latency_s = thread, sparse, bytes_per_s, latency_s
        if sparse:
            self.values *= self.values > 0.8  # some of the zeros are negative
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()
        self.ranks = [Rank(rank, StandbySum(rank, self.holders, lambda: self.now)) for rank in range(n_ranks)]
        for number, rank in enumerate(self.ranks):
            rank.rounds = self._rounds(number, rank, n_rounds)
            self._at(0.0, lambda rank=rank: next(rank.rounds, None))
        for rank, time in self.failed.items():
            for other in set(range(n_ranks)) - {rank}:
                self._at(self._when_awake(other, time + NOTICE_S), lambda one=other, gone=rank: self._notice(one, gone))
        n_events = 0
        while self._events:
            self.now, _, event = heapq.heappop(self._events)
            event()
            n_events += 1
            assert n_events < MAX_EVENTS_PER_RANK * n_ranks, "the ranks wait for ever"

    def _at(self, time: float, event: Callable[[], None]) -> None:
        if time < math.inf:
            heapq.heappush(self._events, (time, next(self._order), event))

    def _notice(self, number: int, failed: int) -> None:
        """Let a rank know that another one has failed."""
        rank = self.ranks[number]
        rank.protocol.ranks_failed([failed])
        rank.sending.discard(failed)
        if rank.waits:
            rank.event += 1
            next(rank.rounds, None)

    def _rounds(self, number: int, rank: Rank, n_rounds: int) -> Generator[None, None, None]:
        for round_ in range(n_rounds):
            actions = rank.protocol.total()
            while True:
                self._transfer(number)
                if rank.protocol.ended:
                    return
                try:
                    action = next(actions)
                except StopIteration as end:
                    rank.totals.append(end.value)
                    rank.ended_s.append(self.now)
                    break
                self._transfer(number)
                if isinstance(action, Wait):
                    rank.waits = True
                    self._wake(rank, action.until)
                    yield
                    rank.waits = False
                elif rank.protocol.needs(action.piece):
                    rank.computes = True
                    self._wake(rank, self.now + self.piece_s(number, round_, self.now))
                    yield
                    rank.computes = False
                    action.value = self._term(self.values[round_, action.piece], number + action.piece)
                    rank.computed.append(action.piece)
        self._transfer(number)

    def _term(self, value: np.ndarray, turn: int) -> np.ndarray | SparseTerm:
        return SparseTerm(np.flatnonzero(value), value[value != 0.0], len(value)) if self.sparse and turn % 3 else value

    def _wake(self, rank: Rank, time: float) -> None:
        """Continue a rank at a time, unless it continues before."""
        rank.event += 1
        time = self._when_awake(rank.number, time)
        self._at(time, lambda event=rank.event: next(rank.rounds, None) if rank.event == event else None)

    def _when_awake(self, number: int, time: float) -> float:
        """Return when something happens that a rank would do at a time."""
        begin, end = self.frozen.get(number, (0.0, 0.0))
        return end if begin <= time < end else time

    def _transfer(self, number: int) -> None:
        """Take in the messages that have arrived at a rank, and start those that can leave."""
        rank = self.ranks[number]
        while rank.arrived:
            sender, message = rank.arrived.pop(0)
            rank.protocol.receive(sender, decode(encode(message)))
            self._at(self.now, lambda sender=sender: self._sent(sender, number))
        if rank.computes:
            rank.protocol.pass_on()
        for other, queue in rank.protocol.outboxes.items():
            if queue and other not in rank.sending:
                rank.sending.add(other)
                message = queue.popleft()
                rank.protocol.counts.bytes_sent += n_bytes(message)
                rank.protocol.counts.messages_sent += 1
                rank.link_free_s = max(rank.link_free_s, self.now) + n_bytes(message) / self.bytes_per_s
                # A rank that freezes now has sent its messages to some of the others only.
                time = self._when_awake(number, rank.link_free_s + self.latency_s * (1 + other / len(self.ranks)))
                self._at(time, lambda other=other, message=message: self._arrive(number, other, message))

    def _sent(self, sender: int, receiver: int) -> None:
        self.ranks[sender].sending.discard(receiver)
        if (self.thread or not self.ranks[sender].computes) and self._when_awake(sender, self.now) == self.now:
            self._transfer(sender)

    def _arrive(self, sender: int, receiver: int, message: Message) -> None:
        rank = self.ranks[receiver]
        if (awake := self._when_awake(receiver, self.now)) > self.now:
            self._at(awake, lambda: self._arrive(sender, receiver, message))
            return
        rank.arrived.append((sender, message))
        if rank.waits:
            rank.event += 1
            next(rank.rounds, None)
        elif self.thread or not rank.computes:  # one that has ended still answers
            self._transfer(receiver)


def check_totals(script: Script) -> None:
    """Check that all ranks have the same bits in every round, and that these are the sums over all pieces.

    Ranks may only miss rounds if they have failed, or if all holders of a piece have.
    """
    first = np.array(max((rank.totals for rank in script.ranks), key=len)).reshape(-1, script.values.shape[-1])
    values = script.values[: len(first)]
    rounding = 10.0 * np.finfo(float).eps * np.abs(values).sum(axis=1)  # it grows with the number of pieces
    assert (np.abs(first - values.sum(axis=1)) <= rounding).all()
    for total, pieces in zip(first, values, strict=True):
        assert total.tobytes() == script.holders.total(pieces.__getitem__).tobytes()
    lost = [
        piece for piece in range(script.holders.n_pieces) if script.failed.keys() >= set(script.holders.holders(piece))
    ]
    for rank in script.ranks:
        assert np.array(rank.totals).tobytes() == first[: len(rank.totals)].tobytes()
        if rank.number not in script.failed:
            assert rank.protocol.lost() == lost
            assert lost or len(rank.totals) == len(script.values)


def random_script(seed: int, n_ranks: int, n_rounds: int, n_groups: int = 0) -> Script:
    """Return rounds in which some ranks are slow, fail, or are frozen for a while or until the others have ended."""
    rng = np.random.default_rng(seed)
    slowness = np.where(rng.random(n_ranks) < 0.03, 10.0, rng.uniform(1.0, 1.1, n_ranks))
    frozen, failed = dict[int, tuple[float, float]](), dict[int, float]()
    n_own = int(rng.integers(1, 8))
    for rank in rng.permutation(n_ranks)[: rng.integers(4)].tolist():
        # Half of them stop when only some of the others have their sum.
        sends_s = 1e-3 * slowness[rank] * n_own + LATENCY * rng.uniform(1.0, 2.0)
        begin = rng.choice([sends_s, rng.uniform(0.0, 0.05)])
        if rng.random() < 0.3:
            failed[rank] = begin
        else:
            frozen[rank] = begin, begin + rng.choice([0.02, 0.2, 100.0])
    return Script(
        n_own * n_ranks,
        n_ranks,
        n_rounds,
        lambda rank, round_, now: 1e-3 * slowness[rank],
        frozen,
        int(rng.choice([3, 60])),
        failed,
        n_groups=n_groups,
        copies=int(rng.integers(2, 4)),
        thread=bool(rng.integers(2)),
        sparse=bool(rng.integers(2)),
    )
