"""A sum over pieces of data that does not wait for slow ranks: the rules of one rank.

In each round every rank computes its own pieces, and sends their sum to all others. The pieces of a late rank are
computed by their standby holders, which send them one by one. A rank has the total when it has every piece from some
rank. Each piece counts once.

Many ranks do this in groups. Each rank then sends the sum of its group to one rank of every other group, and the next
rank of the group does that for a late one. Long vectors are divided: each rank adds up one part, and sends the total of
this part to the other ranks of its group.

All ranks get the same total, to the last bit: the pieces of a rank are added in their order, then the sums of the ranks
of a group in theirs, and then those of the groups, no matter which rank computed them.

A rank may be stopped when only some of the others have its message. Those without it ask the other ranks, which send
what they have. Every rank keeps its totals until all ranks that it exchanges messages with are past their rounds. A
rank that fell behind takes them and computes nothing for these rounds.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core.standby.piece_holders import PieceHolders
from goco_mpi.core.standby.rank_groups import served_places
from goco_mpi.protocol.actions import ComputePiece, Wait
from goco_mpi.protocol.array_messages import Message
from goco_mpi.protocol.counters import ExchangeCounts
from goco_mpi.protocol.deadline import Deadline
from goco_mpi.protocol.standby.round_parts import ANY_PIECE, Kind, RoundParts, cut

Array = NDArray[np.float64]

PATIENCE = 0.3
"""Time that a rank waits for the pieces of the others after its own, as a multiple of the time for its own."""
LATENCY_S = 2e-4
"""Time that a message may take. It is added to that wait."""
SHARED_CORES_LATENCY_S = 3e-3
"""The same where ranks share cores. Pieces that are computed in vain delay all ranks there."""
MAX_AHEAD = 64
"""Rounds before which the sums of faster ranks are kept. If they are further ahead, this rank asks for the totals."""
MAX_SILENT_ROUNDS = 16
"""Rounds after which a rank without messages to send reports its round, so that the others can drop old totals."""
KEPT_TOTALS = 4
"""Number of totals that a rank of several groups keeps in any case: another rank may have asked in vain elsewhere."""


def latency_s(share_cores: bool) -> float:
    """Return the time that a message may take, which is long if the ranks of a node share its cores."""
    return SHARED_CORES_LATENCY_S if share_cores else LATENCY_S


class StandbySum:
    """The state of one rank between and in the rounds.

    Parameters
    ----------
    rank : int
    holders : PieceHolders
    clock : callable () -> float
        Time in seconds; never decreases.
    latency_s : float
        Time that a message usually takes at most.

    Attributes
    ----------
    round : int
        The round in progress, or the next one.
    outboxes : dict of int to deque of Message
        Messages to each rank. The driver sends the next one when that rank has taken the last. Sums and pieces of older
        rounds are dropped, as a rank that is so far behind asks for the totals.
    late : set of int
        Ranks of the group whose own sum was not there at the end of the last round. Their pieces are computed without
        patience. If it is wrong this costs time, and does not change the total.
    failed : set of int
        Ranks that have failed. The others compute their pieces, and expect no messages from them.
    computed : list of int
        The pieces that this rank has computed in the last round.
    compute_s : float
        Seconds that it has spent on pieces, also on those that another rank finished first.
    n_standby : int
        Number of pieces that this rank has computed for others.
    ended : bool
        Whether this rank must end its rounds: another rank has asked it to, or all holders of a piece have failed.
    counts : ExchangeCounts
        Updated by the driver.
    """

    def __init__(
        self, rank: int, holders: PieceHolders, clock: Callable[[], float], latency_s: float = LATENCY_S
    ) -> None:
        self._rank = rank
        self._holders = holders
        self._groups = holders.groups
        self._group = holders.groups.group_of(rank)
        self._pieces = holders.pieces(self._group)
        self._clock = clock
        self._latency_s = latency_s
        self._own = holders.own(rank)
        self._standby = [piece for piece in holders.held(rank) if holders.owner(piece) != rank]
        self._rounds: dict[int, RoundParts] = {}
        self._totals: dict[int, Array] = {}
        self._round_of = dict.fromkeys(holders.groups.partners(rank), 0)
        self._last_sent_round = 0
        self._patience = Deadline(None, PATIENCE, 0.0)
        self._patience_s = 0.0
        self._compute_action = ComputePiece(self.needs)
        self._wait_action = Wait()
        self.round = 0
        self.outboxes: dict[int, deque[Message]] = {other: deque() for other in self._round_of}
        self.late: set[int] = set()
        self.failed: set[int] = set()
        self._n_unanswered: Counter[int] = Counter()
        self.computed: list[int] = []
        self.compute_s = 0.0
        self.n_standby = 0
        self.ended = False
        self.counts = ExchangeCounts()

    @property
    def n_own(self) -> int:
        """Number of pieces that this rank owns."""
        return len(self._own)

    @property
    def n_unanswered(self) -> int:
        """Number of requests without an answer. A rank may only leave when there are none."""
        return self._n_unanswered.total()

    def ranks_failed(self, ranks: Iterable[int]) -> None:
        """Continue without ranks that have failed."""
        for rank in ranks:
            self.failed.add(rank)
            self.late.add(rank)
            for links in (self.outboxes, self._round_of, self._n_unanswered):
                links.pop(rank, None)
        self.ended |= bool(self.lost())

    def lost(self) -> list[int]:
        """Return the pieces that cannot be added up any more, as too many ranks have failed."""
        return self._holders.lost(self.failed) if self.failed else []

    def end_all(self) -> None:
        """Ask all other ranks to end their rounds."""
        self._send_to_all(Message(Kind.END, self.round))

    def receive(self, sender: int, message: Message) -> None:
        """Take in a message."""
        if sender in self.failed:
            return
        kind, round_, number, value, answers, n_parts = message
        self._n_unanswered[sender] -= answers
        if kind == Kind.END and not self.ended:
            self.ended = True
            if self._groups.n_groups > 1:
                self.end_all()  # as the sender does not exchange messages with all ranks
        if kind == Kind.REQUEST:
            self._put(sender, self._answer(sender, round_, number))
        if not answers and sender in self._round_of:
            self._round_of[sender] = max(self._round_of[sender], round_)
        if value is None:
            return
        if self.round <= round_ <= self.round + MAX_AHEAD:
            self._parts_of(round_).add(Kind(kind), number, value, n_parts)
        elif kind == Kind.SUM:
            self.late.discard(number)  # it was hardly late

    @property
    def stage(self) -> int:
        """Number of the step in progress; see `RoundParts.stage`."""
        return self._parts_of(self.round).stage

    def needs(self, piece: int) -> bool:
        """Return whether a piece of the round in progress is still missing."""
        return piece in self._parts_of(self.round).missing

    def missing(self) -> list[int]:
        """Return the missing pieces of the round in progress."""
        now = self._parts_of(self.round)
        groups = now.missing_groups() if not now.missing else ()
        return (
            sorted(now.missing) or [piece for group in groups for piece in self._holders.pieces(group)] or self._pieces
        )

    def total(self) -> Generator[ComputePiece | Wait, None, Array]:
        """Go through one round, and return the sum of all pieces."""
        now = self._parts_of(self.round)
        self.computed.clear()
        began_s = self._clock()
        yield from self._compute_own(now)
        # Rounds may differ in length, so that the usual one may be too short.
        self._patience_s = max(self._patience.seconds, PATIENCE * (self._clock() - began_s))
        end_of_own_s = self._clock() + self._latency_s
        answer_s, n_requests, stage = self._patience_s + self._latency_s, 0, now.stage
        request_s = end_of_own_s + answer_s
        while not self._pass_on(now):
            due = [(self._due(piece, end_of_own_s), piece) for piece in self._standby if piece in now.missing]
            due_s, piece = min(due, default=(math.inf, 0))
            time_s = self._clock()
            if stage != now.stage:
                stage, request_s = now.stage, time_s + answer_s
            if due_s <= time_s:
                if (yield from self._compute(now, piece)):
                    self._send(now, Kind.PIECE, piece, [piece])
                    self.n_standby += 1
            elif request_s <= time_s and not due:
                self._request_missing(now, n_requests)
                n_requests += 1
                if n_requests % self._holders.n_ranks == 0:  # all have been asked
                    answer_s *= 2.0
                request_s = time_s + answer_s
            else:
                self._wait_action.until = due_s if due else request_s
                yield self._wait_action
        return self._end_round(now)

    def _take_total(self, now: RoundParts) -> Iterator[Wait]:
        """If another rank has finished this round, ask it for the total, and wait a short time for the answer."""
        ahead = [rank for rank in self._ahead() if not self._n_unanswered[rank]]  # others may be stopped
        if not ahead or self._pass_on(now):
            return
        self._request(ahead[0], min(now.missing, default=ANY_PIECE))
        end_s = self._clock() + self._patience.seconds + 2 * self._latency_s
        while not self._pass_on(now) and self._clock() < end_s:
            self._wait_action.until = end_s
            yield self._wait_action

    def _end_round(self, now: RoundParts) -> Array:
        """Keep the total as long as another rank may need it, and return it."""
        if not now.has_missed:
            self.late = self._late_in(now) | self.failed
        total = now.total()
        del self._rounds[self.round]
        self._totals[self.round] = total
        self.round += 1
        if self.round - self._last_sent_round > MAX_SILENT_ROUNDS:
            self._send_to_all(Message(Kind.ROUND, self.round))
        needed = min(self._round_of.values(), default=self.round)
        if self._groups.n_groups > 1:
            needed = min(needed, self.round - KEPT_TOTALS)
        for round_ in [round_ for round_ in self._totals if round_ < needed]:
            del self._totals[round_]
        return total

    def _late_in(self, now: RoundParts) -> set[int]:
        """Return the ranks of the group that have not sent their own sum yet."""
        return {rank for rank in self._holders.owners.get(self._group, ()) if rank != self._rank} - now.sums.keys()

    def _parts_of(self, round_: int) -> RoundParts:
        if round_ not in self._rounds:
            self._rounds[round_] = RoundParts(self._rank, self._holders, self._pieces)
        return self._rounds[round_]

    def _ahead(self) -> list[int]:
        """Return the ranks that have finished the round, the next ones first."""
        ahead = [rank for rank, round_ in self._round_of.items() if round_ > self.round]
        return sorted(ahead, key=lambda rank: (rank - self._rank) % self._holders.n_ranks)

    def _due(self, piece: int, end_of_own_s: float) -> float:
        """Return when this rank computes a piece of another one: after all holders before it that are not late."""
        holders = self._holders.holders(piece)
        n_before = sum(rank not in self.late for rank in holders[: holders.index(self._rank)])
        return end_of_own_s + n_before * self._patience_s

    def _compute_own(self, now: RoundParts) -> Generator[ComputePiece | Wait]:
        """Compute and send this rank's pieces; if others compute some of them, send each one on its own."""
        start_s, unsent = self._clock(), list[int]()
        for piece in sorted(self._own, key=lambda piece: (not self._all_late(piece), piece)):
            if (yield from self._compute(now, piece)):
                unsent.append(piece)
            if len(unsent) == len(self._own):
                self._send(now, Kind.SUM, self._rank, self._own)
                self._patience.observe(self._clock() - start_s)
            elif len(unsent) + len(now.missing.intersection(self._own)) < len(self._own):
                for computed in unsent:
                    self._send(now, Kind.PIECE, computed, [computed])
                unsent.clear()

    def _all_late(self, piece: int) -> bool:
        """Return whether all standby holders of a piece were late in the last round."""
        standby = self._holders.holders(piece)[1:]
        return bool(standby) and self.late.issuperset(standby)

    def _compute(self, now: RoundParts, piece: int) -> Generator[ComputePiece | Wait, None, bool]:
        """Compute a piece unless another rank has; return whether this rank computed it."""
        yield from self._take_total(now)
        if piece not in now.missing:
            return False
        action = self._compute_action
        action.piece, action.value = piece, None
        began_s = self._clock()
        yield action
        self.compute_s += self._clock() - began_s
        if action.value is None:
            return False
        self.computed.append(piece)
        now.add_computed(piece, action.value)
        return True

    # --- messages ---

    def _send(self, now: RoundParts, kind: Kind, number: int, pieces: Sequence[int]) -> None:
        """Send the sum of pieces that this rank has computed to its group, each part to the ranks that add it up."""
        value = now.computed_sum(pieces)
        messages = [
            Message(kind, self.round, number, cut(value, part, now.n_parts), n_parts=now.n_parts)
            for part in range(now.n_parts)
        ]
        self._last_sent_round = self.round
        for rank in self._groups.members(self._group):
            if rank != self._rank:
                self._put(rank, messages[self._groups.part_of(rank, now.n_parts)])

    def _pass_on(self, now: RoundParts) -> bool:
        """Send sums that are now complete to the teams that need them; return whether this rank has the total."""
        groups, group, n_parts = self._groups, self._group, now.n_parts
        if (value := now.new_group_sum()) is not None and groups.n_groups > 1:
            others = [groups.team(other, now.part, n_parts) for other in range(groups.n_groups) if other != group]
            self.late |= set() if now.has_missed else self._late_in(now)
            self._send_to_teams(Message(Kind.GROUP, self.round, group, value, n_parts=n_parts), others)
        if (value := now.new_total()) is not None and n_parts > 1:
            others = [groups.team(group, part, n_parts) for part in range(n_parts) if part != now.part]
            self._send_to_teams(Message(Kind.PART, self.round, now.part, value, n_parts=n_parts), others)
        return now.is_complete

    def _send_to_teams(self, message: Message, teams: Iterable[range]) -> None:
        """Send a message to those ranks of other teams that expect it from this one, or from a late one before it."""
        own = self._groups.team(self._group, self._groups.part_of(self._rank, message.n_parts), message.n_parts)
        places = served_places(self._rank, own, self.late)
        for team in teams:
            for place in places:
                for rank in team[place :: len(own)]:
                    self._put(rank, message)

    def _send_to_all(self, message: Message) -> None:
        """Send a message to all ranks with which this one exchanges messages in each round."""
        self._last_sent_round = self.round
        for rank in self._round_of:
            self._put(rank, message)

    def _put(self, rank: int, message: Message) -> None:
        """Add a message to the outbox of a rank, which has no use for those of older rounds."""
        if rank in self.failed:
            return
        outbox = self.outboxes.setdefault(rank, deque())
        if outbox and outbox[0].round < self.round:
            kept = [old for old in outbox if old.answers or old.kind == Kind.REQUEST or old.round == self.round]
            outbox.clear()
            outbox.extend(kept)
        outbox.append(message)

    # --- requests ---

    def _request_missing(self, now: RoundParts, n_requests: int) -> None:
        """Ask other ranks for missing sums: those that have finished the round, and those that may have them."""
        ahead = self._ahead()
        if ahead and n_requests % 2 == 1 - bool(now.missing):
            self._request(ahead[n_requests // 2 % len(ahead)], min(now.missing, default=ANY_PIECE))
            return
        groups, part, n_parts = self._groups, now.part, max(now.n_parts, 1)
        if now.stage == 0:
            piece = min(now.missing)
            wanted = [(piece, [*self._holders.holders(piece)[::-1], *groups.team(self._group, part, n_parts)])]
        elif now.stage == 1:
            missing = now.missing_groups()
            wanted = [(self._holders.first_piece(group), [*groups.team(group, part, n_parts)]) for group in missing]
        else:
            wanted = [(ANY_PIECE, [*groups.team(self._group, part, n_parts)]) for part in now.missing_parts()]
        for piece, ranks in wanted:
            if others := [rank for rank in dict.fromkeys(ranks) if rank != self._rank and rank not in self.failed]:
                self._request(others[n_requests % len(others)], piece)

    def _request(self, rank: int, piece: int) -> None:
        self._put(rank, Message(Kind.REQUEST, self.round, piece))
        self._n_unanswered[rank] += 1

    def _answer(self, sender: int, round_: int, piece: int) -> Message:
        """Return the answer to a request."""
        if round_ in self._totals:
            return Message(Kind.TOTAL, round_, 0, self._totals[round_], answers=True)
        if round_ >= self.round:
            parts = self._parts_of(round_)
            if (found := parts.answer(sender, piece)) is not None:
                return Message(found.kind, round_, found.number, found.value, answers=True, n_parts=parts.n_parts)
            if parts.n_parts > 1 and piece in self._standby and sender in self._groups.members(self._group):
                parts.missing.add(piece)  # this rank has only a part of it
        return Message(Kind.NOT_YET, round_, answers=True)
