"""Keep a bounded past for late ranks, and give a rank that is further behind the solver's state: the rules of one rank.

A late rank repeats the steps of the others with their totals, shares and choices. These are kept up to a budget. A rank
that needs dropped ones asks another rank for its newest `Entry`, and for its position in the sums and choices at that
moment. It then takes the same steps as all others, which change nothing for it.

A spare may always be behind, and only its team can give it a state in slices. So after a deal, the past beyond the
budget goes into a *reserve* until the late rank has its state. If the team freezes before that, it repeats the steps.

If all other ranks of its team have failed, no rank has that state. All ranks then return to the last whole state.

A rank also asks for the last state of a solver that has ended on another rank, unless it reaches this end soon. It goes
on with its own sum while it asks, as the other rank may be frozen.
"""

import io
import math
import pickle
import weakref
from collections import Counter, deque
from collections.abc import Callable, Generator
from functools import partial
from typing import Any, NamedTuple, cast

import numpy as np

from goco_mpi.errors import RunError
from goco_mpi.exact_sums.rules.agreement import Agreement, Packed, Turn
from goco_mpi.exact_sums.rules.shares import Key, Shares
from goco_mpi.exact_sums.rules.standby_sum import StandbySum
from goco_mpi.exact_sums.rules.sum_messages import Kind
from goco_mpi.pieces.sums import Computation, Entry
from goco_mpi.protocol.actions import Call, ComputePiece, Wait
from goco_mpi.protocol.array_messages import Message

type Actions[T] = Generator[Call | ComputePiece | Wait, None, T]

KEPT_BYTES, MIN_KEPT_SUMS = 1 << 26, 8
"""The past that is kept for late ranks: so many bytes, and at least so many sums."""
ANSWER_S, RETRY_S = 1.0, 0.05
"""Time after which a rank asks the next one for its state: for each open request, and after a refusal."""
OWN_END_S = 0.25
"""Time that a timely rank has to reach the end of a solver itself."""
PAUSE_PER_TRANSFER = 8.0
"""Time before a rank asks again, relative to the last transfer. A rank that stays slow then costs the others little."""
LOST_SLICE = (
    "The ranks that had the same slice of the model as this one have failed while it was far behind. "
    "Run again, from the last checkpoint if there is one."
)


class _Position(NamedTuple):
    """The next sum and share of a rank, and its next choice."""

    key: Key
    turn: Turn


class _Mark(NamedTuple):
    """A position to which a rank can skip, the first choice of its series, and all sums and bytes before it."""

    position: _Position
    first_choice: int
    n_sums: int
    n_bytes: int


class CatchingUp:
    """The past that one rank keeps, and its requests for states and answers to them."""

    reserve_bytes = 0

    def __init__(
        self, rank: int, sums: StandbySum, shares: Shares, agreement: Agreement, clock: Callable[[], float]
    ) -> None:
        self._rank, self._sums, self._shares, self._agreement, self._clock = rank, sums, shares, agreement, clock
        self._marks: deque[_Mark] = deque()
        self._reserve: deque[_Mark] = deque()
        self._first_choice = 0
        self._own: tuple[Entry, _Position] | None = None
        self._in_transfer = weakref.WeakKeyDictionary[Entry, weakref.ref[Packed]]()
        self._requests: dict[int, int] = {}  # the round of each rank that waits for an answer
        self._has_finished = self._has_lost_slice = False
        self._asked_s: dict[int, float] = {}
        self._n_asked: Counter[int] = Counter()
        self._next_request_s, self._own_end_s = -math.inf, math.inf
        self._arrived: Packed | None = None

    # --- a timely rank ---

    def begin_series(self) -> None:
        """Note that all ranks need the choices so far, and no entry before them."""
        self._first_choice, self._own, self._has_lost_slice = self._agreement.number, None, False
        self._answer_all()

    def note(self, entry: Entry | None) -> None:
        """Note the newest entry of a computation, before its next request is answered."""
        if entry is not None and (self._own is None or self._own[0] is not entry):
            self._own = entry, self.mark(self._agreement.turn)

    def mark(self, turn: Turn) -> _Position:
        """Note that a late rank can skip the past of this series, and drop the part that exceeds the budget."""
        marks, sums = self._marks, self._sums
        n_bytes = sums.past_bytes + self._agreement.past_bytes
        marks.append(_Mark(_Position(self._shares.key, turn), self._first_choice, sums.n_sums, n_bytes))
        while n_bytes - marks[0].n_bytes > KEPT_BYTES and sums.n_sums - marks[0].n_sums >= MIN_KEPT_SUMS:
            self._reserve.append(old := marks.popleft())
            kept = 0
            while self._reserve and old.n_bytes - self._reserve[0].n_bytes >= self.reserve_bytes:
                dropped = self._reserve.popleft()
                self._agreement.drop(dropped.first_choice, dropped.position.turn)
                kept = dropped.position.key[0]
            sums.drop_before(kept, old.position.key[0])
        return marks[-1].position

    def finish(self) -> None:
        """Answer requests as they arrive, as the computation changes no more."""
        self._has_finished = True
        self._answer_all()

    def _answer_all(self) -> None:
        while self._requests:
            rank, round_ = self._requests.popitem()
            self._answer(rank, round_, self._packed() if self._helps(rank, round_) else None)

    def _helps(self, rank: int, round_: int) -> bool:
        """Return whether this rank's entry is of use to a rank in a round."""
        if self._own is None or self._sums.ended:
            return False
        entry, position = self._own
        is_later = self._sums.is_in_series(round_) and position.key[0] > round_
        return entry.is_end or (is_later and (not entry.is_sliced or self._sums.is_teammate(rank)))

    def _packed(self) -> Packed:
        """Return this rank's entry and position. All ranks that ask for the same entry share its memory."""
        assert self._own is not None
        known = self._in_transfer.get(self._own[0])
        if known is None or (packed := known()) is None:
            pickle.dump(self._own, file := io.BytesIO(), 5)
            file.write(bytes(file.tell() % 2))
            packed = np.frombuffer(file.getvalue(), np.uint16)
            self._in_transfer[self._own[0]] = weakref.ref(packed)
        return packed

    def _answer(self, rank: int, round_: int, packed: Packed | None) -> None:
        sums = self._sums
        if sums.ended and self._has_finished:
            sums.put(rank, Message(Kind.END, sums.round))
        elif packed is None and round_ < sums.round and not sums.is_in_series(round_):
            sums.put(rank, Message(Kind.CONFLICT, round_))
        sums.put(rank, Message(Kind.STATE, round_, self._own is not None and self._own[0].is_sliced, packed))

    def receive(self, sender: int, message: Message) -> None:
        """Take in a request for a state, or an answer."""
        if message.kind == Kind.STATE_REQUEST:
            self._requests[sender] = message.round
            if self._has_finished or self._own is None:
                self._answer_all()
            return
        now_s, asked_s = self._clock(), self._asked_s.pop(sender)
        if message.value is None:
            self._next_request_s = min(self._next_request_s, now_s + RETRY_S)
            is_sliced = bool(message.number) and self._sums.is_in_series(message.round)
            self._has_lost_slice = is_sliced and not any(map(self._sums.is_teammate, self._sums.partners))
        else:
            self._arrived = message.value
            self._next_request_s = now_s + PAUSE_PER_TRANSFER * min(now_s - asked_s, ANSWER_S)
            self._n_asked.clear()

    def unless_skipped[T](self, computation: Computation[Any], actions: Actions[T]) -> Actions[T | None]:
        """Return the result of a computation's actions; None if it has gone on from the entry of another rank."""
        sums, packed = self._sums, list[Packed]()
        while True:
            while self._requests:  # not in `receive`, whose thread may run beside the solver
                rank, round_ = self._requests.popitem()
                if self._helps(rank, round_):
                    yield Call(lambda: packed.append(self._packed()))
                self._answer(rank, round_, packed.pop() if packed else None)
            if self._arrived is not None and (entry := self._skip(computation)) is not None:
                actions.close()
                yield Call(partial(computation.enter, entry))
                return None
            try:
                action = next(actions)
            except StopIteration as end:
                return cast("T", end.value)
            if sums.solved or self._wants_state:
                until = self._ask(computation)
                action = Wait(min(until, action.until)) if isinstance(action, Wait) else action
            yield action

    # --- a late rank ---

    @property
    def _is_cut_off(self) -> bool:
        """Whether another rank has dropped something that this one may need in its series."""
        return self._sums.is_cut_off or self._agreement.is_cut_off

    @property
    def _wants_state(self) -> bool:
        return self._is_cut_off or self._sums.is_far_behind

    def _ask(self, computation: Computation[Any]) -> float:
        """Ask a rank for its state if that is due; return the time at which this may next be due."""
        sums, now_s = self._sums, self._clock()
        if self._has_lost_slice and (self._is_cut_off or sums.solved):
            if computation.asks_others:
                raise RunError(LOST_SLICE)
            sums.note_conflict(sums.round)  # all ranks go back to a whole state
        if sums.solved and self._own_end_s == math.inf:
            self._own_end_s = self._next_request_s = now_s + (0.0 if sums.is_behind else OWN_END_S)
        ranks = [rank for rank in sums.partners if self._wants_state or rank in sums.solved]
        if not (free := [rank for rank in ranks if rank not in self._asked_s]):
            return math.inf
        if now_s >= self._next_request_s:
            free.sort(key=lambda one: hash((one, self._rank)))  # the ranks of a node that wakes ask different ones
            rank = min(free, key=lambda one: (self._n_asked[one], one not in sums.solved, not sums.is_teammate(one)))
            sums.put(rank, Message(Kind.STATE_REQUEST, sums.round))
            self._n_asked[rank] += 1
            self._asked_s[rank] = now_s
            self._next_request_s = now_s + ANSWER_S * len(self._asked_s)
        return self._next_request_s

    def _skip(self, computation: Computation[Any]) -> Entry | None:
        """Go to the position of the entry that has arrived, and return it; None if it is of no use any more."""
        assert self._arrived is not None
        entry, (key, turn) = cast("tuple[Entry, _Position]", pickle.loads(self._arrived.data))
        sums, agreement, self._arrived = self._sums, self._agreement, None
        if entry.is_end:
            return entry
        is_later = sums.is_in_series(key[0]) and key[0] > sums.round and turn.number >= agreement.number
        if not is_later or sums.has_conflict or agreement.has_end(lambda: True) or computation.request is None:
            return None
        sums.skip_to(key[0])
        self._shares.skip_to(key)
        agreement.skip_to(turn)
        return entry
