"""Pass a value of each team to all ranks of its group, without waiting for a slow member: the rules of one rank.

All members of a team compute the value. Each sends it to the ranks that have its place in the other teams, and to those
of late members. A rank that misses a value for too long asks the whole team. It then gets the further values
before the next sum from all members, without asking.

Shares happen between two sums, and are numbered by the round of the next one. A rank keeps its values until all ranks
of its group are past that round. A rank that fell behind can repeat the steps, unless the sums have dropped that round.

A rank may want only some columns of a value. It sends their mask once, and gets all columns until that has arrived.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable
from dataclasses import dataclass, field

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.exact_sums.rules.standby_sum import StandbySum
from goco_mpi.exact_sums.rules.sum_messages import Kind
from goco_mpi.pieces.column_terms import Mask, taken
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.rank_groups import served_places
from goco_mpi.pieces.sums import Share
from goco_mpi.pieces.terms import read_only
from goco_mpi.protocol.actions import Wait
from goco_mpi.protocol.array_messages import Message

Key = tuple[int, int]
"""The round of the next sum, and the number of the shares since the last one."""

AFTER_ALL_SHARES = 1 << 30


@dataclass(eq=False)
class _Offer:
    """The value of this rank's team. ``masks`` is the share with which its wanted columns were sent, if it has some."""

    whole: Message
    width: int
    masks: Key | None
    served: set[int] = field(default_factory=set)


class Shares:
    """The shares of one rank. Their messages go through the outboxes of its sums.

    Attributes
    ----------
    silent : list of int
        The ranks that this one has asked for a value that it still misses.
    """

    def __init__(self, rank: int, holders: PieceHolders, sums: StandbySum, clock: Callable[[], float]) -> None:
        self._rank, self._sums, self._clock = rank, sums, clock
        self._next: Key = 0, 0
        self._skipped_to = self._next
        self._offers: dict[Key, _Offer] = {}
        self._arrived: dict[Key, dict[int, Message]] = defaultdict(dict)
        self._early: list[tuple[int, Message]] = []  # of later series, which may have other teams
        self._askers: dict[Key, set[int]] = defaultdict(set)
        self._asked_in: dict[int, int] = {}  # the last round in which each rank has asked
        self._wanted: tuple[Key, object] = self._next, None
        self._masks: dict[int, tuple[Key, Mask]] = {}
        self.silent: list[int] = []
        self.use(holders)

    def use(self, holders: PieceHolders) -> None:
        """Take the teams of another deal, just before `begin_series`."""
        self._groups = groups = holders.groups
        group, n_teams = groups.group_of(self._rank), holders.n_teams
        self._teams = [groups.team(group, part, n_teams) for part in range(n_teams)]
        self._part = groups.part_of(self._rank, n_teams)

    @property
    def key(self) -> Key:
        """That of the share in progress, or of the next one."""
        return max(self._next, (self._sums.round, 0))

    def share(self, request: Share, label: int, own_s: float) -> Generator[Wait, None, list[Array]]:
        """Return the value of each team. This rank took ``own_s`` seconds for its own.

        If labels may differ, the caller must leave the share as soon as the sums have a conflict.
        """
        self._next = key = self.key
        own = self._offer(key, request, label)
        arrived = self._arrived[key]
        arrived[self._part], self.silent = own, []
        patience_s = 0.0 if self._sums.is_behind else self._sums.patience.share_s(own_s, request.value.nbytes)
        due_s = self._clock() + patience_s
        while len(arrived) < len(self._teams):
            if any(message.label != label for message in arrived.values()):
                break
            if self._clock() >= due_s:
                self.silent = [rank for part, team in enumerate(self._teams) if part not in arrived for rank in team]
                self._send(Message(Kind.SHARE_REQUEST, *key), self.silent)
                due_s = math.inf
            yield Wait(due_s)
        while any(message.label != label for message in arrived.values()):
            self._sums.note_conflict(key[0])
            yield Wait(0.0)
        del self._arrived[key]
        self._next, self.silent = (key[0], key[1] + 1), []
        return [value for _, message in sorted(arrived.items()) if (value := message.value) is not None]

    def _offer(self, key: Key, request: Share, label: int) -> Message:
        """Send this rank's value to the ranks that it serves and to those that have asked, and keep it for others."""
        others = [(part, team) for part, team in enumerate(self._teams) if part != self._part]
        if request.wanted is not None and request.wanted is not self._wanted[1]:
            self._wanted = key, request.wanted
            for part, team in others:
                self._send(Message(Kind.WANTED, *key, request.wanted[part].view(np.uint16)), team)
        whole = Message(Kind.SHARE, *key, read_only(request.value), label=label)
        offer = self._offers[key] = _Offer(whole, request.width, None if request.wanted is None else self._wanted[0])
        self._sums.past_bytes += 2 * request.value.nbytes  # with its wanted columns in an outbox
        own = self._teams[self._part]
        places = served_places(self._rank, own, self._sums.late)
        served = [rank for _, team in others for place in places for rank in team[place :: len(own)]]
        served += [rank for rank, round_ in self._asked_in.items() if round_ == key[0]]
        for rank in (*served, *self._askers.pop(key, ())):
            self._serve(offer, rank)
        return whole

    def _serve(self, offer: _Offer, rank: int) -> None:
        if rank in offer.served or rank in self._sums.failed or self._sums.has_sent_end:
            return
        offer.served.add(rank)
        message = offer.whole
        if rank in self._masks and self._masks[rank][0] == offer.masks and message.value is not None:
            message = message._replace(value=read_only(taken(message.value, self._masks[rank][1], offer.width)))
        self._sums.put(rank, message)

    def end_round(self) -> None:
        """Note that the shares before the next sum are over."""
        self._pass((self._sums.round, AFTER_ALL_SHARES))
        self.forget()

    def forget(self) -> None:
        """Drop the values of the rounds that the sums do not keep."""
        for key in [key for key in self._offers if key[0] < self._sums.oldest_needed]:
            del self._offers[key]

    def begin_series(self) -> None:
        """Drop the values of the series that the sums have left."""
        self._pass((self._sums.round, 0))
        self._offers, self._wanted, self.silent = {}, (self._next, None), []
        early, self._early = self._early, []
        for sender, message in early:
            self.receive(sender, message)

    def skip_to(self, key: Key) -> None:
        """Go on with a later share. The rest of the team has the values before it."""
        for old in [old for old in self._askers if old < key]:
            del self._askers[old]
        self._pass(key)
        self._skipped_to, self.silent = key, []

    def _pass(self, key: Key) -> None:
        """Go on to a later share. A rank that waits for one before it takes other steps than this one."""
        self._next = key
        for old in [old for old in self._askers if old < key]:
            self._send(Message(Kind.CONFLICT, old[0]), self._askers.pop(old))
        for old in [old for old in self._arrived if old < key]:
            del self._arrived[old]

    def receive(self, sender: int, message: Message) -> None:
        """Take in a message."""
        key = message.round, message.number
        if message.kind == Kind.SHARE:
            if self._sums.is_in_later_series(key[0]):
                self._early.append((sender, message))
            elif key >= self._next:
                self._arrived[key].setdefault(self._groups.part_of(sender, len(self._teams)), message)
        elif message.kind == Kind.WANTED and message.value is not None:
            self._masks[sender] = key, message.value.view(np.uint8)
        elif key in self._offers:
            self._asked_in[sender] = key[0]
            while key in self._offers:
                self._serve(self._offers[key], sender)
                key = key[0], key[1] + 1
        elif key >= self._next:
            self._asked_in[sender] = key[0]
            self._askers[key].add(sender)
        elif key >= max((self._sums.oldest_needed, 0), self._skipped_to) or not self._sums.is_in_series(key[0]):
            self._send(Message(Kind.CONFLICT, key[0]), [sender])

    def _send(self, message: Message, ranks: Iterable[int]) -> None:
        for rank in ranks:
            self._sums.put(rank, message)
