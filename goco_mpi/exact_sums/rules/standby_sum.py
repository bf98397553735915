"""A sum over pieces of data that does not wait for slow ranks: the rules of one rank.

In each round every rank computes its own pieces, and sends their sum to all others. The pieces of a late rank are
computed by their standby holders, which send them one by one. A rank has the total when it has every piece from some
rank. Each piece counts once.

Many ranks do this in groups. Each rank then sends the sum of its group to one rank of every other group, and the next
rank of the group does that for a late one.

Long vectors are divided: each small team of ranks adds up one part, and sends the total of this part to the other ranks
of its group. The bytes that a rank sends then do not grow with the group.

A *sliced* sum ends when a team has its part. Only the team then has this part, so that a rank which lacks a piece may
find all others in later rounds. They keep the terms of their sliced sums, and compute such a piece when they next wait.

The pieces of a rank are added in their order, then the sums of the ranks of a group in theirs, and then those of the
groups, no matter which rank computed them. So all ranks get the same total, to the last bit, if the holders of a piece
compute the same bits. Otherwise two ranks may have taken the piece from different holders.

A *spare* has no pieces, and no rank waits for it. It gets the total from its team, and the terms only while the rest of
this team is late.

Each sum has a *label*, which says what is added. Parts with another label are never added, and are a conflict. The
ranks can then leave their *series* of rounds, and begin the next one.

A rank may be stopped when only some of the others have its message. Those without it ask the other ranks, which send
what they have. Every rank keeps its totals until all ranks that it exchanges messages with are past their rounds. A
rank that fell behind takes them and computes nothing for these rounds. `goco_mpi.exact_sums.rules.catching_up` limits
these totals for solvers, and `goco_mpi.exact_sums.rules.flow_control` for programs.
"""

import math
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from functools import partial

from goco_mpi.compute.vectors import Array
from goco_mpi.exact_sums.rules.kept_totals import KeptTotal
from goco_mpi.exact_sums.rules.patience import LATENCY_S, Patience
from goco_mpi.exact_sums.rules.round_parts import RoundParts
from goco_mpi.exact_sums.rules.stand_in import StandIn
from goco_mpi.exact_sums.rules.sum_messages import ALL_PIECES, SLICED, Kind
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.rank_groups import served_places
from goco_mpi.pieces.terms import Term, as_term
from goco_mpi.protocol.actions import Call, ComputePiece, Wait
from goco_mpi.protocol.array_messages import Message
from goco_mpi.protocol.counters import ExchangeCounts

MAX_AHEAD = 64
"""Rounds before which the sums of faster ranks are kept. If they are further ahead, this rank asks for the totals."""
MAX_AHEAD_BYTES = 1 << 27
"""Memory for these sums, beyond those of the next round."""
MAX_SHORT_TERM_BYTES = 1 << 21
"""Size up to which a rank may hold the terms of all its pieces at once."""
MAX_SILENT_ROUNDS = 16
"""Rounds after which a rank without messages to send reports its round, so that the others can drop old totals."""
KEPT_TOTALS = 4
"""Number of totals that a rank of several groups keeps in any case: another rank may have asked in vain elsewhere."""
SERIES_LENGTH = 1 << 26
"""Distance between the first rounds of two series."""
SHARE_KINDS = frozenset({Kind.SHARE, Kind.SHARE_REQUEST, Kind.WANTED})
STATE_KINDS = frozenset({Kind.STATE_REQUEST, Kind.STATE})
KEPT_KINDS = SHARE_KINDS | STATE_KINDS | {Kind.REQUEST, Kind.END, Kind.CONFLICT, Kind.SOLVED, Kind.DROPPED, Kind.WINDOW}
"""Messages that stay in an outbox when their round is over."""
DEALT_PATIENCE = 2.0
"""Factor on the patience after a deal, whose ranks do not end at quite the same time."""
SPARE_WAIT_S = 0.3
"""Time that a spare waits for the total from its team, before it asks for the terms."""
TIMED_ROUNDS = 256
"""Number of rounds of which a rank keeps the time of its pieces."""
BYTES_PER_SUM = 1 << 14
"""Memory that a kept sum counts beside its numbers."""


def _keep(outbox: deque[Message], is_kept: Callable[[Message], bool]) -> None:
    """Drop the other messages of an outbox."""
    kept = list(filter(is_kept, outbox))
    outbox.clear()
    outbox.extend(kept)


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
    bytes_per_s : float, optional
        Bandwidth of the rank, if it is known.

    Attributes
    ----------
    round : int
        The round in progress, or the next one.
    oldest_needed : int
        The first round for which another rank may still ask, and which has not been dropped.
    n_sums, past_bytes : int
        Number of the sums so far, and the memory that all of them and their shares would take if they were kept.
    owed : deque of (round, piece, rank)
        Pieces of finished sliced sums that another rank lacks; see `compute_owed`.
    patience : Patience
    stand_in : StandIn
    outboxes : dict of int to deque of Message
        Messages to each rank. The driver sends the next one when that rank has taken the last. Sums and pieces of older
        rounds are dropped, as a rank that is so far behind asks for the totals.
    late : set of int
        Ranks of the group whose own sum was not there at the end of recent rounds. Their pieces are computed without
        patience. If it is wrong this costs time, and does not change the total.
    failed : set of int
        Ranks that have failed. The others compute their pieces, and expect no messages from them.
    left : set of int
        Ranks that begin no further round, and still answer. The driver adds this rank.
    solved : set of int
        Ranks whose solver has ended.
    computed : list of int
        The pieces that this rank has computed in the last round.
    compute_s : float
        Seconds that it has spent on pieces, also on those that another rank finished first.
    computed_for : Counter of int
        Number of pieces that this rank has computed for each other owner.
    piece_times : deque of (round, seconds)
        The mean time of an own piece, in the last rounds in which this rank has finished one.
    ended : bool
        Whether this rank must end its rounds: another rank has asked it to, enough ranks have the result, or all
        holders of a piece have failed.
    has_sent_end : bool
        Whether it has asked the others to end theirs.
    longest_bytes : int
        Length of the longest part so far.
    counts : ExchangeCounts
        Updated by the driver.
    """

    def __init__(
        self,
        rank: int,
        holders: PieceHolders,
        clock: Callable[[], float],
        latency_s: float = LATENCY_S,
        bytes_per_s: float | None = None,
    ) -> None:
        self._rank = rank
        self._group = holders.groups.group_of(rank)
        self._pieces = holders.pieces(self._group)
        self._clock = clock
        self._rounds: dict[int, RoundParts] = {}
        self._early: list[Message] = []  # of the next series, which may have another deal
        self._totals: dict[int, KeptTotal] = {}
        self._was_helped = self._has_slices = self._has_begun = False
        self._dropped_before = self._others_dropped_before = self._old_before = 0
        self._series = range(SERIES_LENGTH)
        self._conflicts: set[int] = set()  # a round of each series that has one
        self._round_of = dict.fromkeys(holders.groups.partners(rank), 0)
        self._last_sent_round = 0
        self.patience = Patience(latency_s, bytes_per_s)
        self._compute_action = ComputePiece(self.needs)
        self._wait_action = Wait()
        self.round = self.oldest_needed = self.n_sums = self.past_bytes = 0
        self.owed: deque[tuple[int, int, int]] = deque()
        self.outboxes: dict[int, deque[Message]] = {other: deque() for other in self._round_of}
        self.late: set[int] = set()
        self.failed: set[int] = set()
        self.left: set[int] = set()
        self.solved: set[int] = set()
        self._n_unanswered: Counter[int] = Counter()
        self.computed: list[int] = []
        self.compute_s = 0.0
        self.computed_for: Counter[int] = Counter()
        self.piece_times: deque[tuple[int, float]] = deque(maxlen=TIMED_ROUNDS)
        self.longest_bytes = 0
        self.ended = self.has_sent_end = False
        self.counts = ExchangeCounts()
        self.use(holders)

    def use(self, holders: PieceHolders) -> None:
        """Take another deal of the same pieces, just before `begin_series`."""
        self._holders, self._groups, self._own = holders, holders.groups, holders.own(self._rank)
        self._other_owners = set(holders.owners.get(self._group, ())) - holders.spares - {self._rank}
        self._spares = holders.spares.intersection(holders.groups.members(self._group)) - {self._rank}
        self.stand_in = StandIn(self._rank, holders, self.patience)
        self.late = self.late | self._spares

    @property
    def n_own(self) -> int:
        """Number of pieces that this rank owns."""
        return len(self._own)

    @property
    def n_standby(self) -> int:
        """Number of pieces that this rank has computed for others."""
        return self.computed_for.total()

    @property
    def n_unanswered(self) -> int:
        """Number of requests without an answer. A rank may only leave when there are none."""
        return self._n_unanswered.total()

    @property
    def has_conflict(self) -> bool:
        """Whether the rounds of this series cannot go on."""
        return bool(self._conflicts) and any(round_ in self._series for round_ in self._conflicts)

    @property
    def is_behind(self) -> bool:
        """Whether another rank has completed more than the round in progress."""
        return max(self._round_of.values(), default=0) > self.round + 1

    @property
    def is_cut_off(self) -> bool:
        """Whether another rank has dropped the round in progress."""
        return self.round < self._others_dropped_before

    @property
    def is_far_behind(self) -> bool:
        """Whether another rank has dropped the round in progress, or only keeps it in its reserve."""
        return self.round < self._old_before

    @property
    def partners(self) -> list[int]:
        """The ranks with which this one exchanges messages in each round."""
        return list(self._round_of)

    def is_in_series(self, round_: int) -> bool:
        """Return whether a round belongs to the series in progress."""
        return round_ in self._series

    def is_in_later_series(self, round_: int) -> bool:
        """Return whether a round belongs to a series that this rank has not begun."""
        return self.round < self._series.stop <= round_

    def note_conflict(self, round_: int) -> None:
        """Note that the ranks take different steps in the series of a round."""
        self._conflicts.add(round_)

    def report_conflict(self) -> None:
        """Make the other ranks leave this series, too."""
        self._send_to_all(Message(Kind.CONFLICT, self.round))

    def begin_series(self) -> None:
        """Drop the rounds so far, and go on with the first one of the next series. All ranks must do so."""
        self.round = self._last_sent_round = self._series.stop
        self._series = range(self.round, self.round + SERIES_LENGTH)
        self._rounds.clear()
        early, self._early = self._early, []
        for message in early:
            self._add(message)
        self._conflicts = {round_ for round_ in self._conflicts if round_ >= self.round}
        self._totals.clear()
        self._refuse_owed(Kind.CONFLICT)
        for outbox in filter(None, map(self.outboxes.get, self.late)):  # a late rank skips the rest of a series
            _keep(outbox, lambda old: old.kind != Kind.SHARE)

    def leave(self) -> None:
        """Begin no further round, and compute no further piece."""
        self.left.add(self._rank)
        self._refuse_owed(Kind.NOT_YET)

    def _refuse_owed(self, kind: Kind) -> None:
        """Answer the open requests without their pieces. A rank cannot close before it has all answers."""
        while self.owed:
            round_, _, rank = self.owed.pop()
            self.put(rank, Message(kind, round_, answers=True))

    def drop_before(self, kept: int, round_: int) -> None:
        """Keep nothing before the round ``kept``, and report that to the ranks that may still be before ``round_``."""
        self._dropped_before = kept = max(kept, self._dropped_before)
        round_ = max(round_, kept)
        self._forget()
        for rank in [rank for rank, reached in self._round_of.items() if reached < round_]:
            outbox, notice = self.outboxes[rank], Message(Kind.DROPPED, round_, round_ - kept)
            rest = [old for old in outbox if old.kind not in SHARE_KINDS or old.round >= round_]
            outbox.clear()
            outbox.extend(notice if old.kind == Kind.DROPPED else old for old in rest)
            if all(old.kind != Kind.DROPPED for old in rest):
                outbox.append(notice)

    def skip_to(self, round_: int) -> None:
        """Go on with a later round of this series."""
        self.round = self._dropped_before = round_
        self._rounds = {later: parts for later, parts in self._rounds.items() if later >= round_}
        self._forget()
        self._send_to_all(Message(Kind.ROUND, round_))

    def expect_late(self, ranks: Iterable[int]) -> None:
        """Stand in for some ranks from the next sum on, without waiting for them, until they are on time."""
        self.late = self.late | self._other_owners.intersection(ranks)  # a thread may read the old set

    def ranks_failed(self, ranks: Iterable[int]) -> None:
        """Continue without ranks that have failed."""
        for rank in ranks:
            self.failed.add(rank)
            self.late.add(rank)
            self.solved.discard(rank)
            for links in (self.outboxes, self._round_of, self._n_unanswered):
                links.pop(rank, None)
        self._forget()
        self.ended |= bool(self.lost())

    def lost(self) -> list[int]:
        """Return the pieces that cannot be added up any more, as too many ranks have failed or left."""
        return self._holders.lost(gone) if (gone := self.failed | self.left) else []

    def end_all(self) -> None:
        """Ask all other ranks to end their rounds. They get no more values of these rounds."""
        self.has_sent_end = True
        for outbox in self.outboxes.values():
            _keep(outbox, lambda old: old.answers or old.value is None or old.kind in STATE_KINDS)
        self._send_to_all(Message(Kind.END, self.round))

    def report_solved(self) -> None:
        """Report that this rank's solver has ended."""
        self._send_to_all(Message(Kind.SOLVED, self.round))
        self._note_solved(self._rank)

    def _note_solved(self, rank: int) -> None:
        """End when two holders of a piece have the result. They are on different nodes, of which one may freeze."""
        solved, holders = self.solved, self._holders
        solved.add(rank)
        pieces = (piece for owner in solved for piece in holders.own(owner))
        if any(len(solved.intersection(holders.holders(piece))) > 1 for piece in pieces):
            self._end()
        elif not self._has_begun and self._rank not in solved:  # it need not prepare its rows any more
            self.ended = True

    def _end(self) -> None:
        if not self.has_sent_end:
            self.end_all()  # a late rank, or one of another group, may not know that yet
        self.ended = True

    def receive(self, sender: int, message: Message) -> None:
        """Take in a message."""
        if sender in self.failed:
            return
        kind, round_, number, value, answers, *_ = message
        self._n_unanswered[sender] -= answers
        if kind == Kind.END:
            self._end()
        if kind == Kind.SOLVED:
            self._note_solved(sender)
        if kind == Kind.DROPPED:
            self._others_dropped_before = max(self._others_dropped_before, round_ - number)
            self._old_before = max(self._old_before, round_)
        if kind == Kind.NEVER and sender not in self.left:
            self.left.add(sender)
            self.ended |= bool(self.lost())
        if kind == Kind.CONFLICT:
            self._conflicts.add(round_)
        if kind == Kind.REQUEST:
            if self._owes(sender, round_, number):
                self.owed.append((round_, number, sender))
            else:
                self.put(sender, self._answer(sender, round_, number)._replace(answers=True))
        if not answers and sender in self._round_of:
            self._round_of[sender] = max(self._round_of[sender], round_)
        if value is None or kind >= Kind.SHARE:
            return
        ahead = round_ - self.round
        if self.is_in_later_series(round_):
            ahead = round_ - self._series.stop + 1
        if 0 <= ahead <= MAX_AHEAD and (ahead - 1) * value.nbytes * len(self._round_of) <= MAX_AHEAD_BYTES:
            self._add(message)
        is_hardly_late = kind == Kind.SUM and ahead == -1 and number + 1 == self._holders.kept(sender).stop
        if is_hardly_late and self.stand_in.excuse(sender):
            self.late.discard(sender)

    def _add(self, message: Message) -> None:
        if self.is_in_later_series(message.round):
            self._early.append(message)
        elif (parts := self._parts_of(message.round)).belongs_to(message.label):
            parts.add(message, self._clock())
        else:
            self._conflicts.add(message.round)

    def pass_on(self) -> None:
        """Send what other ranks wait for. A driver may call this while a piece is computed, and between the rounds."""
        self._pass_on(self._parts_of(self.round))

    @property
    def stage(self) -> int:
        """Number of the step in progress; see `RoundParts.stage`."""
        return self._parts_of(self.round).stage

    def needs(self, piece: int) -> bool:
        """Return whether a piece of the round in progress is still missing."""
        return piece in self._parts_of(self.round).missing

    @property
    def progress(self) -> tuple[int, int]:
        """Numbers that change when a piece or the sum of a group arrives that the round in progress needs."""
        now = self._parts_of(self.round)
        return len(now.missing), 0 if now.missing else len(now.missing_groups())

    def missing(self) -> list[int]:
        """Return the missing pieces of the round in progress."""
        now = self._parts_of(self.round)
        groups = now.missing_groups() if not now.missing else ()
        return (
            sorted(now.missing) or [piece for group in groups for piece in self._holders.pieces(group)] or self._pieces
        )

    def total(
        self, label: int = 0, sliced_term: Callable[[int], Term] | None = None, n_threads: int = 0
    ) -> Generator[ComputePiece | Wait, None, Array]:
        """Go through one round, and return the sum of all pieces, which the caller must not change.

        If labels may differ, the caller must leave the round as soon as it `has_conflict`. A sum is sliced if its term
        is given. A driver with ``n_threads`` for the term gets as many of the rank's own pieces at once, or all that
        are short, unless the rank is slow.
        """
        if sliced_term is not None:
            label += SLICED
        now = self._parts_of(self.round)
        while not now.belongs_to(label):
            self._conflicts.add(self.round)
            yield Wait(0.0)
        self.computed.clear()
        self.stand_in.begin_round(self._clock())
        self._has_slices, self._has_begun = now.is_sliced, True
        if is_spare := self._rank in self._holders.spares:
            yield from self._await_team(now)
        yield from self._compute_own(now, n_threads)
        patience = self.patience
        answer_s, n_requests, stage, asked = patience.answer_s, 0, now.stage, Counter[tuple[int, int]]()
        request_s, n_missing = patience.end_of_own_s + answer_s, len(now.missing)
        has_paused = patience.work_s > 2.0 * patience.total_s  # in its own pieces, which makes it far too patient
        while not self._pass_on(now):
            time_s = self._clock()
            due_s, piece = self.stand_in.next_due(now, self.late, time_s)
            if stage != now.stage:
                stage, request_s = now.stage, time_s + answer_s
            request_s = max(request_s, now.last_arrival_s + 2.0 * patience.transfer_s)
            if due_s <= time_s:
                yield from self._compute(now, piece)
                request_s = max(request_s, self._clock() + patience.latency_s + 2.0 * patience.transfer_s)
            elif has_paused and self.is_behind:
                has_paused = False
                yield from self._take_total(now)
            elif request_s <= time_s and due_s == math.inf:
                self._request_missing(now, n_requests, asked)
                n_requests += 1
                if n_requests % self._holders.n_ranks == 0:  # all have been asked
                    is_collecting = is_spare and len(now.missing) < n_missing  # it must ask for each piece
                    answer_s = patience.answer_s if is_collecting else 2.0 * answer_s
                    n_missing = len(now.missing)
                request_s = time_s + answer_s
            else:
                self._wait_action.until = request_s if due_s == math.inf else due_s
                yield self._wait_action
        patience.end_wait(now.arrivals_s.values(), len(self._other_owners))
        return self._end_round(now, sliced_term)

    def _compute_own(self, now: RoundParts, n_threads: int) -> Iterator[ComputePiece | Wait]:
        """Compute this rank's pieces, first those for which no timely rank can stand in, and note their time."""
        own = sorted(self._own, key=lambda piece: not self._all_late(piece)) if self.late else self._own
        before_s, finished_s = self.compute_s, 0.0
        for place, piece in enumerate(own):
            if piece in now.missing:
                n = len(own) if n_threads and 0 < now.part_bytes * now.n_parts <= MAX_SHORT_TERM_BYTES else n_threads
                n_before, began_s = len(self.computed), self.compute_s
                yield from self._compute(now, piece, () if self._was_helped else own[place + 1 : place + n])
                if len(self.computed) > n_before:
                    finished_s += self.compute_s - began_s
        own_s = (self.compute_s - before_s) * (DEALT_PATIENCE if self._holders.deal else 1.0)
        self.patience.begin_wait(self._clock(), own_s, now.part_bytes * len(self._other_owners))
        if self.computed:
            self.piece_times.append((self.round, finished_s / len(self.computed)))
            self.stand_in.note_own_pieces()

    def _await_team(self, now: RoundParts) -> Iterator[Wait]:
        """Give the team of this spare some time for the total. Ask for it if that round is long past."""
        end_s, has_asked = self._clock() + SPARE_WAIT_S, False
        while not self._pass_on(now) and self._clock() < end_s:
            if self.is_behind and not has_asked and (ahead := self._ahead(now)):
                self._request(ahead[0], ALL_PIECES)
                has_asked = True
            self._wait_action.until = end_s
            yield self._wait_action

    def compute_owed(self) -> Iterator[Call]:
        """Compute the pieces that other ranks lack in sliced sums which this one has finished."""

        def compute(total: KeptTotal, rank: int, piece: int) -> None:
            found.append(total.compute(rank, piece))

        while self.owed:
            (round_, piece, rank), found = self.owed[0], list[Message]()
            if round_ in self._totals and self._round_of.get(rank, round_) <= round_:
                yield Call(partial(compute, self._totals[round_], rank, piece))
            self.owed.popleft()
            self.put(rank, (found[0] if found else Message(Kind.NOT_YET, round_))._replace(answers=True))

    def _take_total(self, now: RoundParts) -> Iterator[Wait]:
        """If another rank has finished this round, ask it for the total, and wait a short time for the answer."""
        ahead = self._ahead(now)
        if not ahead or self._pass_on(now):
            return
        self._request(ahead[0], ALL_PIECES)
        end_s = self._clock() + self.patience.total_s
        while not self._pass_on(now) and self._clock() < end_s:
            self._wait_action.until = end_s
            yield self._wait_action

    def _end_round(self, now: RoundParts, sliced_term: Callable[[int], Term] | None) -> Array:
        """Keep the total as long as another rank may need it, and return it."""
        late = self._late_in(now) | self.failed
        running = {rank for rank in self._other_owners if self._round_of.get(rank, -1) >= self.round}
        self.late = self.stand_in.still_late(now, late, running, self._clock()) | self._spares
        total = now.total()
        del self._rounds[self.round]
        self._totals[self.round] = KeptTotal(
            self._rank, self.round, self._holders, total, label=now.label or 0, shape=now.shape, term=sliced_term
        )
        self._was_helped = self._rank in now.helped or now.has_missed
        if not now.is_sliced:
            self._shorten_outboxes(total)
        self.round += 1
        self.n_sums += 1
        # The term of a sliced sum holds its point, which may have all slices.
        n_vectors = 1 + self._holders.n_teams if now.is_sliced else 1
        self.past_bytes += BYTES_PER_SUM + total.nbytes * n_vectors
        if self.round - self._last_sent_round > MAX_SILENT_ROUNDS:
            self._send_to_all(Message(Kind.ROUND, self.round))
        self._forget()
        return total

    def _forget(self) -> None:
        """Drop the totals that no rank needs, or that are too old."""
        needed = min(self._round_of.values(), default=self.round)
        if self._groups.n_groups > 1:
            needed = min(needed, self.round - KEPT_TOTALS)
        self.oldest_needed = max(needed, self._dropped_before)
        while self._totals and (oldest := next(iter(self._totals))) < self.oldest_needed:
            del self._totals[oldest]

    def _late_in(self, now: RoundParts) -> set[int]:
        """Return the ranks of the group that have not sent their own sum yet, as far as this one knows."""
        suspects = self._other_owners & (self.late | now.helped) if now.has_missed else self._other_owners
        return suspects - now.arrivals_s.keys()

    def _parts_of(self, round_: int) -> RoundParts:
        if round_ not in self._rounds:
            self._rounds[round_] = RoundParts(self._rank, round_, self._holders, self._pieces)
        return self._rounds[round_]

    def _ahead(self, now: RoundParts) -> list[int]:
        """Return the ranks that have finished the round and owe no answer. Another one is first in each round.

        Of a sliced sum only this rank's team has its total. It is likely to have finished if any rank has.
        """
        ahead = [rank for rank, round_ in self._round_of.items() if round_ > self.round]
        if ahead and now.is_sliced:
            ahead = [rank for rank in self._round_of if self.is_teammate(rank)]
        ahead = [rank for rank in ahead if not self._n_unanswered[rank]]
        return sorted(
            ahead, key=lambda rank: (rank in self.late, (rank - self._rank - self.round) % self._holders.n_ranks)
        )

    def is_teammate(self, rank: int) -> bool:
        """Return whether a rank adds up the same part of long vectors as this one."""
        n_teams = self._holders.n_teams
        return self._groups.part_of(rank, n_teams) == self._groups.part_of(self._rank, n_teams)

    def _all_late(self, piece: int) -> bool:
        """Return whether all standby holders of a piece were late in the last round."""
        standby = self._holders.holders(piece)[1:]
        return bool(standby) and self.late.issuperset(standby)

    def _compute(self, now: RoundParts, piece: int, others: Sequence[int] = ()) -> Iterator[ComputePiece | Wait]:
        """Compute a piece unless another rank has, and perhaps some others with it."""
        if piece in now.missing and max(self._round_of.values(), default=0) > self.round:
            yield from self._take_total(now)
        if piece not in now.missing:
            return
        self.stand_in.note_prepared(self._holders.owner(piece))
        action = self._compute_action
        action.piece, action.value, began_s = piece, None, self._clock()  # a round that was left may have set a value
        action.others = dict.fromkeys(other for other in others if other in now.missing)
        yield action
        for number, value in ((piece, action.value), *action.others.items()):
            if value is not None:
                now.add_computed(number, as_term(value))
                self.longest_bytes = max(self.longest_bytes, now.part_bytes)
                self.computed.append(number)
                if number not in self._own:
                    self.computed_for[self._holders.owner(number)] += 1
        action.value, action.others = None, {}
        self.compute_s += self._clock() - began_s
        self._send_computed(now)

    # --- messages ---

    def _send_computed(self, now: RoundParts) -> None:
        """Send what this rank has computed to its group, each part to the ranks that add it up."""
        for messages in now.new_computed():
            self._last_sent_round = self.round
            for rank in self._groups.members(self._group):
                if rank != self._rank and (rank not in self._spares or self.late.issuperset(self._team_of(rank))):
                    self.put(rank, messages[self._groups.part_of(rank, now.n_parts)])

    def _team_of(self, rank: int) -> list[int]:
        n_teams = self._holders.n_teams
        return self._groups.team(self._group, self._groups.part_of(rank, n_teams), n_teams)

    def _pass_on(self, now: RoundParts) -> bool:
        """Send sums that are now complete to the teams that need them; return whether this rank has the total."""
        groups, group, n_parts = self._groups, self._group, now.n_parts
        self._send_computed(now)
        if (message := now.new_group_sum()) is not None:
            self.late |= self._late_in(now)
            others = [groups.team(other, now.part, n_parts) for other in range(groups.n_groups) if other != group]
            self._send_to_teams(message, others)
        if (message := now.new_total()) is not None:
            if not now.is_sliced:
                others = [groups.team(group, part, n_parts) for part in range(n_parts) if part != now.part]
                self._send_to_teams(message, others)
            for spare in filter(self.is_teammate, self._spares if self._own else ()):
                self.put(spare, message)
        return now.is_complete

    def _send_to_teams(self, message: Message, teams: list[list[int]]) -> None:
        """Send a message to those ranks of other teams that expect it from this one, or from a late one before it."""
        if not teams:
            return
        own = self._groups.team(self._group, self._groups.part_of(self._rank, message.n_parts), message.n_parts)
        places = served_places(self._rank, own, self.late)
        for team in teams:
            for place in places:
                for rank in team[place :: len(own)]:
                    self.put(rank, message)

    def _send_to_all(self, message: Message) -> None:
        """Send a message to all ranks with which this one exchanges messages in each round."""
        self._last_sent_round = self.round
        for rank in self._round_of:
            self.put(rank, message)

    def put(self, rank: int, message: Message) -> None:
        """Add a message to the outbox of a rank, which has no use for those of older rounds."""
        if rank in self.failed:
            return
        outbox = self.outboxes.setdefault(rank, deque())
        oldest = self.round if rank in self.late and not self._has_slices else self.round - 1
        if outbox and outbox[0].round < oldest:
            _keep(outbox, lambda old: old.answers or old.kind in KEPT_KINDS or old.round >= oldest)
        outbox.append(message)

    def _shorten_outboxes(self, total: Array) -> None:
        """Replace pieces that still wait for a rank by the total of this round, if that is shorter."""
        for rank, outbox in self.outboxes.items():
            if len(outbox) < 2:
                continue
            pieces = [old.value for old in outbox if old[:2] == (Kind.PIECE, self.round) and not old.answers]
            if sum(piece.nbytes for piece in pieces if piece is not None) > total.nbytes:
                kept = [old for old in outbox if old.kind != Kind.PIECE or old.answers]
                self.outboxes[rank] = deque([*kept, self._answer(rank, self.round, ALL_PIECES)])

    # --- requests ---

    def _request_missing(self, now: RoundParts, n_requests: int, asked: Counter[tuple[int, int]]) -> None:
        """Ask other ranks in turn for missing sums: those that have finished the round, and those that may have them.

        A rank that owes an answer is not asked again: it is stopped, or its long answer is on the way.
        """
        ahead = self._ahead(now) if n_requests % 2 == 1 - bool(now.missing) else []
        for piece, ranks in [(ALL_PIECES, ahead)] if ahead else now.wanted():
            free = [
                rank for rank in ranks if rank != self._rank and not (rank in self.failed or self._n_unanswered[rank])
            ]
            if free:
                *_, rank = min((asked[piece, rank], rank in self.late, place, rank) for place, rank in enumerate(free))
                asked[piece, rank] += 1
                self._request(rank, piece)

    def _request(self, rank: int, piece: int) -> None:
        self.put(rank, Message(Kind.REQUEST, self.round, piece))
        self._n_unanswered[rank] += 1

    def _owes(self, sender: int, round_: int, piece: int) -> bool:
        """Return whether to compute a piece of a finished sliced sum."""
        kept = self._totals.get(round_)
        return kept is not None and self._rank not in self.left and kept.note_request(sender, piece)

    def _answer(self, sender: int, round_: int, piece: int) -> Message:
        """Return the answer to a request."""
        if round_ >= self.round and self._rank in self.left:
            return Message(Kind.NEVER, round_)
        if round_ < self._series.start:
            return Message(Kind.CONFLICT, round_)
        if round_ in self._totals:
            return self._totals[round_].answer(sender, piece)
        found = self._rounds[round_].answer(sender, piece) if round_ in self._rounds else None
        return found or Message(Kind.NOT_YET, round_)
