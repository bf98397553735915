"""Choose the value of one rank for all ranks, without waiting for a slow one: the rules of one rank.

The ranks make their choices in the same order. Each choice is one instance of Paxos, in which a few ranks vote. The
rank whose value was chosen last *leads* the next choice: it offers its value to the voters, and sends it to all ranks
when a quorum of voters has accepted it. If that takes too long, the next rank asks the voters to accept no earlier
offer any more. It offers the value that one of them has accepted, or else its own. So a chosen value never changes,
whichever rank is slow or stopped, and however long a message takes.

If more than half of the voters fail, the rest may choose again what only the failed ones had accepted. A rank that
knows the first value then ends the job when it hears of the second. Until then, `Agreement.history` keeps sums apart.

A choice may *end* a computation. Ranks that are behind then skip the choices before it. If all ranks are likely to have
the long arrays of the chosen value, those that do not vote only get an *outline* with their checksums.

Old choices within a computation may be dropped. A rank that knows of such a *gap* does not vote in it any more.

Two ranks have no majority without each other. `PartnerWatch` lets one of them go on alone if the other is stopped.

References
----------
Lamport, "Paxos made simple", ACM SIGACT News 32, 2001.
"""

import math
import pickle
import zlib
from array import array
from collections import defaultdict, deque
from collections.abc import Callable, Generator, Iterable
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from goco_mpi.errors import RunError
from goco_mpi.exact_sums.rules.partner_watch import PartnerWatch
from goco_mpi.exact_sums.rules.patience import BYTES_PER_LATENCY, PATIENCE
from goco_mpi.exact_sums.rules.sum_messages import Kind
from goco_mpi.pieces.sums import checksum
from goco_mpi.protocol.actions import Wait
from goco_mpi.protocol.array_messages import Message
from goco_mpi.protocol.quorum import Quorum

Packed = NDArray[np.uint16]
"""A rank and its value, pickled. Then follow the size of the value in eight bytes, the rank in four, and 1 if the
choice ends a computation."""

ANSWER_S = 4e-3
"""Time that a voter may take to answer while it computes."""
N_HOPS = 3
"""Messages on the way from the leader to the voters, back, and to all ranks."""
REPORT_BYTES, BYTES_PER_CHOICE = 1 << 22, 1 << 16
"""A rank reports its progress when the voters keep so many bytes for it. Each choice counts at least so many."""
MIN_OUTLINED_BYTES = 1 << 17
"""Size from which an array is left out of an outline."""
PARTNER_KINDS = Kind.QUESTION, Kind.PRESENT
LOST_CONTACT = (
    "The two ranks have lost contact for a second while both were running, and may have different models. "
    "Run again, or use three ranks or more."
)
LOST_QUORUM = (
    "Most of the ranks that decide for the others have failed, and the rest lack one of their decisions. "
    "Run again, from the last checkpoint if there is one."
)


class Turn(NamedTuple):
    """The number of a choice, the `Agreement.history` before it, and its leader."""

    number: int
    history: int
    leader: int


@dataclass
class _Choice:
    """One choice, as a voter and as a rank that needs its value know it.

    Attributes
    ----------
    promised, accepted : int
        The lowest ballot that this voter still accepts, and the last one that it has accepted.
    offers : dict of int to Packed
        The value of each ballot that this voter knows.
    chosen, outline : Packed or None
    offered_s : float
        The last time at which another rank has asked this voter.
    """

    promised: int = 0
    accepted: int = -1
    offers: dict[int, Packed] = field(default_factory=dict)
    chosen: Packed | None = None
    outline: Packed | None = None
    offered_s: float = -math.inf


class _Proposal:
    """The value of this rank, in the forms in which it is sent."""

    def __init__(self, rank: int, value: Any, is_end: bool, is_common: bool) -> None:
        self._content, self._is_end, self._long = (rank, value), is_end, list[pickle.PickleBuffer]()
        self._short = pickle.dumps(self._content, 5, buffer_callback=self._is_in_band if is_common else None)
        self.n_bytes = len(self._short) + sum(buffer.raw().nbytes for buffer in self._long)

    def _is_in_band(self, buffer: pickle.PickleBuffer) -> bool:
        if is_long := buffer.raw().nbytes >= MIN_OUTLINED_BYTES:
            self._long.append(buffer)
        return not is_long

    @cached_property
    def packed(self) -> Packed:
        return self._pack(pickle.dumps(self._content, 5) if self._long else self._short)

    @property
    def outline(self) -> Packed | None:
        return self._pack(pickle.dumps((self._short, self._checksums))) if self._long else None

    def _pack(self, data: bytes) -> Packed:
        ending = self.n_bytes.to_bytes(8) + self._content[0].to_bytes(4) + bytes([self._is_end] * 2)
        return np.frombuffer(b"".join([data, bytes(len(data) % 2), ending]), np.uint16)

    @cached_property
    def _checksums(self) -> list[int]:
        return [checksum(np.asarray(buffer)) for buffer in self._long]

    def completed(self, outline: Packed | None) -> tuple[int, Any] | None:
        """Return the rank and the value of an outline, if this value has the arrays that it lacks."""
        short, checksums = (None, None) if outline is None else pickle.loads(outline.data)
        return pickle.loads(short, buffers=self._long) if short and checksums == self._checksums else None


class Agreement:
    """The choices of one rank.

    In its messages, ``round`` is the number of the choice, and ``number`` is a ballot. The leader has the ballot 0,
    and the others have numbers that no other rank has.

    Parameters
    ----------
    rank, n_ranks : int
    voters : list of int
    clock : callable () -> float
    latency_s : float
        Time that a message usually takes at most.

    Attributes
    ----------
    number : int
        The choice in progress, or the next one.
    history : int
        A checksum of the ranks whose values were chosen so far.
    past_bytes : int
        The memory that all choices so far would take if they were kept.
    chosen_bytes : int
        Size of the last chosen value, the same on all ranks.
    outboxes : dict of int to deque of Message
    partner : PartnerWatch or None
        With two ranks.
    """

    def __init__(
        self, rank: int, n_ranks: int, voters: list[int], clock: Callable[[], float], latency_s: float
    ) -> None:
        self._rank, self._n_ranks, self._clock, self._latency_s = rank, n_ranks, clock, latency_s
        self._voters, self._failed, self._leader = voters, set[int](), 0
        self._quorum = Quorum(self._voters)
        self._choices: dict[int, _Choice] = defaultdict(_Choice)
        self._number_of = dict.fromkeys(range(n_ranks) if rank in self._voters else [rank], 0)
        self._n_forgotten = self._n_known = self._unreported_bytes = 0
        self._last_end = self._last_outline = self._last_gap_end = -1
        self._request = Message(Kind.PREPARE, -1)
        self._answers: dict[int, Message] = {}
        self._origins = array("i")  # for each choice the rank whose value was chosen, or -1
        self._gaps: dict[int, Turn] = {}  # by their first choice
        self.number = self.history = self.past_bytes = self.chosen_bytes = 0
        self.outboxes: dict[int, deque[Message]] = defaultdict(deque)
        self.partner = PartnerWatch(clock, self._ask_partner) if n_ranks == 2 else None

    @property
    def is_quorum_lost(self) -> bool:
        """Whether more than half of the voters have failed."""
        return self._quorum.is_lost

    @property
    def is_decided(self) -> bool:
        """Whether other ranks have made the next choice already."""
        return self._choices[self.number].chosen is not None or self.number <= self._last_outline

    @property
    def turn(self) -> Turn:
        """That of the choice in progress, or of the next one."""
        return Turn(self.number, self.history, self._leader)

    @property
    def is_cut_off(self) -> bool:
        """Whether the next choice has been dropped."""
        return self._gap_of(self.number) is not None

    def has_end(self, is_behind: Callable[[], bool]) -> bool:
        """Return whether others have ended the computation. After an outline, a rank that is not behind finishes it."""
        return self.number <= self._last_end or (self.number <= self._last_outline and is_behind())

    @property
    def silent_voters(self) -> list[int]:
        """The voters that have not answered this rank's request, if it has one."""
        return sorted(set(self._voters) - self._answers.keys()) if self._request.round >= 0 else []

    def choose(
        self, value: Any, own_s: float = 0.0, delay_s: float = 0.0, is_end: bool = False, is_common: bool = False
    ) -> Generator[Wait, None, Any]:
        """Return the value of one rank, the same one on all ranks; None if the choice has been dropped.

        Parameters
        ----------
        value : object
        own_s : float
            Time that this rank took for the value. The leader may take somewhat longer.
        delay_s : float
            Further time before this rank offers its value, as those of other ranks are better.
        is_end, is_common : bool
            Whether this value would end a computation, and whether the others are likely to have its long arrays.
        """
        choice, found = self._choices[self.number], None
        if choice.chosen is None:
            own = _Proposal(self._rank, value, is_end, is_common)
            found = yield from self._decide(choice, own, own_s, delay_s)
            if choice.chosen is vars(own).get("packed", ()):
                found = self._rank, value
        packed = choice.outline if found and choice.chosen is None else choice.chosen
        if packed is None:
            return None
        leader, value = found or pickle.loads(packed.data)
        self.chosen_bytes = int.from_bytes(packed[-7:-3].tobytes())
        self.past_bytes += self.chosen_bytes
        self._unreported_bytes += max(self.chosen_bytes, BYTES_PER_CHOICE)
        self.skip_to(Turn(self.number + 1, zlib.crc32(leader.to_bytes(4), self.history), leader))
        return value

    def skip_to(self, turn: Turn) -> None:
        """Go on with a later choice."""
        self.number, self.history, self._leader = turn
        self._number_of[self._rank], self._n_known = self.number, max(self._n_known, self.number)
        self._request, self._answers = Message(Kind.PREPARE, -1), {}
        if self._unreported_bytes >= REPORT_BYTES:
            self._unreported_bytes = 0
            self._send(Message(Kind.PASSED, self.number), self._voters)
        self._forget()

    def skip_gap(self) -> None:
        """Go on after the dropped choices, if the next one is among them."""
        if (first := self._gap_of(self.number)) is not None:
            self.skip_to(self._gaps[first])

    def drop(self, first: int, turn: Turn) -> None:
        """Drop the choices from one up to a turn. A notice takes the place of their unsent messages."""
        known = self._gaps[first].number if first in self._gaps else first
        if turn.number <= known:
            return
        self._gaps[first] = turn
        self._last_gap_end = max(self._last_gap_end, turn.number)
        for number in range(max(known, self._n_forgotten), turn.number):
            self._choices.pop(number, None)
        for outbox in self.outboxes.values():
            kept = [old for old in outbox if old.kind in PARTNER_KINDS or not first <= old.round < turn.number]
            if len(kept) < len(outbox):
                outbox.clear()
                outbox.extend([self._notice(first), *kept])

    def _gap_of(self, number: int) -> int | None:
        """Return the first choice of the gap in which a choice is."""
        if number >= self._last_gap_end:
            return None
        return next((first for first, turn in self._gaps.items() if first <= number < turn.number), None)

    def _notice(self, first: int) -> Message:
        return Message(Kind.GAP, first, value=np.array(self._gaps[first], np.float64))

    def _decide(
        self, choice: _Choice, own: _Proposal, own_s: float, delay_s: float
    ) -> Generator[Wait, None, tuple[int, Any] | None]:
        """Wait for the ranks before this one in turn, and make ballots until a value is chosen.

        Return its rank and the value if an outline has been enough.
        """
        sending_s = self._latency_s * (N_HOPS + self._n_ranks * (0.25 + own.n_bytes / BYTES_PER_LATENCY))
        patience_s, n_before = ANSWER_S + sending_s, (self._rank - self._leader) % self._n_ranks
        due_s = self._clock() + delay_s + n_before * (patience_s + PATIENCE * own_s)
        ballot = 0 if n_before == 0 else -1
        found = None
        while choice.chosen is None and not self.is_cut_off:
            if choice.outline is not None:
                if found := own.completed(choice.outline):
                    break
                choice.outline, due_s, ballot = None, -math.inf, max(ballot, 1)  # the voters answer with the value
            due_s = max(due_s, choice.offered_s + patience_s)
            if self._clock() < due_s:
                yield Wait(due_s)
                continue
            if ballot != 0:
                ballot = (max(ballot, choice.promised) // self._n_ranks + 1) * self._n_ranks + self._rank
            yield from self._make_ballot(choice, ballot, own)
            # Another rank has a higher ballot. It gets more time with each attempt, so that one of the two succeeds.
            ballot, patience_s = max(ballot, 1, *(answer.number for answer in self._answers.values())), 2 * patience_s
            due_s = self._clock() + patience_s * (1.0 + n_before / self._n_ranks)
        self._request, self._answers = Message(Kind.PREPARE, -1), {}
        return found

    def _make_ballot(self, choice: _Choice, ballot: int, own: _Proposal) -> Generator[Wait]:
        earlier = None
        if ballot > 0:
            if not (yield from self._ask_voters(choice, Message(Kind.PREPARE, self.number, ballot))):
                return
            earlier = max(self._answers.values(), key=lambda promise: promise.label).value
        value = own.packed if earlier is None else earlier
        if (yield from self._ask_voters(choice, Message(Kind.OFFER, self.number, ballot, value))):
            self._learn(self.number, value)
            others = [(self._rank + step) % self._n_ranks for step in range(1, self._n_ranks)]
            short = Message(Kind.CHOSEN, self.number, ballot)
            self._send(short, (rank for rank in others if rank in self._voters))
            if others := [rank for rank in others if rank not in self._voters]:
                outline = own.outline if earlier is None else None
                kind = Kind.CHOSEN if outline is None else Kind.OUTLINE
                self._send(Message(kind, self.number, ballot, value if outline is None else outline), others)

    def _ask_voters(self, choice: _Choice, request: Message) -> Generator[Wait, None, bool]:
        """Return whether enough voters agree to a request, before one refuses it or a value is chosen."""
        self._request, self._answers, asked_s = request, {}, self._clock()
        self._send(request, self._voters)
        if self.partner is not None and request.value is not None:
            self.partner.expect(request.value.nbytes)
        while choice.chosen is None and all(answer.kind != Kind.REFUSAL for answer in self._answers.values()):
            if self.is_cut_off:
                break
            if not self._quorum.remaining:
                raise RunError(f"All ranks that decide for the others have failed: {self._voters}. Run again.")
            if self._quorum.is_met_by(self._answers):
                return True
            if self.partner is not None and self.partner.is_stopped(asked_s, self.number):
                return True
            yield Wait(math.inf if self.partner is None else self.partner.next_look_s)
        return False

    def receive(self, sender: int, message: Message) -> None:
        """Take in a message.

        Raises
        ------
        RunError
            If two values were chosen.
        """
        kind, number, ballot = message.kind, message.round, message.number
        if kind in (Kind.CHOSEN, Kind.OUTLINE) and message.value is not None:
            self._check_origin(number, message.value)  # also of a choice that this rank has forgotten
        if kind == Kind.PASSED:
            if sender in self._number_of:
                self._number_of[sender] = number
                self._forget()
        elif kind == Kind.QUESTION:
            self._send(Message(Kind.PRESENT, self._n_known, ballot), [sender])
        elif kind == Kind.PRESENT and self.partner is not None:
            self.partner.take_answer(ballot, number)
        elif kind == Kind.GAP and message.value is not None:
            self.drop(number, Turn(*map(int, message.value)))
        elif number < self._n_forgotten:
            return
        elif (first := self._gap_of(number)) is not None:
            if kind in (Kind.PREPARE, Kind.OFFER):
                self._send(self._notice(first), [sender])
        elif kind in (Kind.PREPARE, Kind.OFFER):
            self._send(self._vote(sender, message), [sender])
        elif kind == Kind.CHOSEN:
            self._learn(number, self._choices[number].offers[ballot] if message.value is None else message.value)
        elif kind == Kind.OUTLINE:
            self._choices[number].outline, self._last_outline = message.value, max(self._last_outline, number)
        elif number == self._request.round and _is_answer(message, self._request):
            self._answers[sender] = message

    def _vote(self, sender: int, request: Message) -> Message:
        choice, ballot = self._choices[request.round], request.number
        if request.value is not None:
            choice.offers[ballot] = request.value
        if choice.chosen is not None:
            return Message(Kind.CHOSEN, request.round, ballot, choice.chosen)
        if ballot < choice.promised:
            return Message(Kind.REFUSAL, request.round, choice.promised)
        choice.promised = ballot
        if sender != self._rank:
            choice.offered_s = self._clock()
        if request.kind == Kind.PREPARE:
            earlier = choice.offers.get(choice.accepted)
            return Message(Kind.PROMISE, request.round, ballot, earlier, label=choice.accepted + 1)
        choice.accepted = ballot
        return Message(Kind.ACCEPTANCE, request.round, ballot)

    def _learn(self, number: int, value: Packed) -> None:
        self._check_origin(number, value)
        choice, self._n_known = self._choices[number], max(self._n_known, number + 1)
        if choice.chosen is None:
            choice.chosen, self._last_end = value, max(self._last_end, number if value[-1] else -1)

    def _check_origin(self, number: int, value: Packed) -> None:
        self._origins.extend([-1] * (number + 1 - len(self._origins)))
        if self._origins[number] not in (-1, _origin(value)):
            raise RunError(LOST_CONTACT if self._n_ranks == 2 else LOST_QUORUM)
        self._origins[number] = _origin(value)

    def ranks_failed(self, ranks: Iterable[int]) -> None:
        """Continue without ranks that have failed."""
        for rank in ranks:
            self._failed.add(rank)
            self._quorum.ranks_failed([rank])
            self._number_of.pop(rank, None)
            self.outboxes.pop(rank, None)
        self._forget()

    def _forget(self) -> None:
        """Drop the choices for which no rank will ask this one."""
        for number in range(self._n_forgotten, min(self._number_of.values())):
            self._choices.pop(number, None)
            self._n_forgotten = number + 1

    def _ask_partner(self, question: int) -> None:
        self._send(Message(Kind.QUESTION, self.number, question), [1 - self._rank])

    def _send(self, message: Message, ranks: Iterable[int]) -> None:
        for rank in ranks:
            if rank == self._rank:
                self.receive(rank, message)
            elif rank not in self._failed:
                self.outboxes[rank].append(message)


def _is_answer(message: Message, request: Message) -> bool:
    if message.kind == Kind.REFUSAL:
        return message.number > request.number
    wanted = Kind.PROMISE if request.kind == Kind.PREPARE else Kind.ACCEPTANCE
    return (message.kind, message.number) == (wanted, request.number)


def _origin(value: Packed) -> int:
    """Return the rank that has proposed a value. As each proposes one per choice, this tells two values apart."""
    return int.from_bytes(value[-3:-1].tobytes())
