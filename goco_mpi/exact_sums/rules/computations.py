"""Run the algorithms of `goco_mpi.pieces.sums` on ranks that may round differently: the rules of one rank.

**Equal ranks** each answer their proposals with their own values, which costs no message. A checksum of these values
labels each sum and each share, and only terms with the same label are added. At the end the ranks agree on the result
of one of them. A rank that is behind takes that result, and skips the rest.

**Mixed ranks** find different labels in a sum. They then agree on the state of one rank instead of a result, and repeat
the iteration from there. For the rest of the job they agree on each proposal.

Either agreement ends the sums so far, so that no term of theirs is taken for a later one.
"""

import contextlib
import math
from collections import deque
from collections.abc import Callable, Generator, Iterable
from functools import partial
from typing import Any, cast

from goco_mpi.compute import threads
from goco_mpi.compute.vectors import Array
from goco_mpi.errors import RunError
from goco_mpi.exact_sums.rules.agreement import LOST_QUORUM, Agreement
from goco_mpi.exact_sums.rules.catching_up import Actions as Actions
from goco_mpi.exact_sums.rules.catching_up import CatchingUp
from goco_mpi.exact_sums.rules.flow_control import FlowControl
from goco_mpi.exact_sums.rules.shares import Shares
from goco_mpi.exact_sums.rules.standby_sum import STATE_KINDS, StandbySum
from goco_mpi.exact_sums.rules.sum_messages import Kind
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.sums import Computation, Proposal, Share, Sum, Team
from goco_mpi.pieces.terms import read_only
from goco_mpi.protocol.actions import Call, ComputePiece, Wait
from goco_mpi.protocol.array_messages import Message
from goco_mpi.protocol.counters import ExchangeCounts

RESULT, STATE, VALUE = "result", "state", "value"
"""The things on which ranks agree."""
DROPPED = "dropped"
"""In place of these, for a choice of a value that no rank keeps any more."""
BEHIND_S = 1.0
"""Time that a rank which is behind waits for the state of another one, before it offers its own."""


class Computations:
    """The sums and the agreements of one rank.

    Parameters
    ----------
    rank, holders, clock, latency_s, bytes_per_s
        See `StandbySum`.

    Attributes
    ----------
    sums : StandbySum
    shares : Shares
    agreement : Agreement
    catching_up : CatchingUp
    flow : FlowControl
        It counts the results of `run`, `total` and `agree`. The driver of a program waits for it before each call.
    is_mixed : bool
        Whether the ranks have found that they round differently.
    """

    def __init__(
        self,
        rank: int,
        holders: PieceHolders,
        clock: Callable[[], float],
        latency_s: float,
        bytes_per_s: float | None = None,
    ) -> None:
        self.sums = StandbySum(rank, holders, clock, latency_s, bytes_per_s)
        self.agreement = Agreement(rank, holders.n_ranks, holders.voters, clock, latency_s)
        self.shares = Shares(rank, holders, self.sums, clock)
        self.catching_up = CatchingUp(rank, self.sums, self.shares, self.agreement, clock)
        self.flow = FlowControl(rank, holders.n_ranks, self.sums)
        self.is_mixed = False
        self._rank, self._team = rank, _team_of(rank, holders)
        self._clock, self._waited_until_s = clock, clock()

    def use(self, holders: PieceHolders) -> None:
        """Go on with another deal of the same pieces, between two computations. All ranks must do so."""
        self._team = _team_of(self._rank, holders)
        for rules in (self.sums, self.shares):
            rules.use(holders)
            rules.begin_series()

    def run(self, computation: Computation[Any]) -> Actions[None]:
        """Take a computation to its end, which is the same on all ranks."""
        self._waited_until_s, computation.team = self._clock(), self._team
        self.catching_up.begin_series()
        self.sums.stand_in.expect_new_rows()
        yield Call(partial(computation.start, self.is_mixed))
        while not computation.is_agreed:
            yield from self.catching_up.unless_skipped(computation, self._until_agreed(computation))

    def _until_agreed(self, computation: Computation[Any]) -> Actions[None]:
        while not computation.is_agreed:
            total = yield from self.next_total(computation)
            if total is not None:
                yield Call(partial(computation.answer, read_only(total)))
            elif not computation.is_agreed:
                yield from self._agree_on_result_or_state(computation)

    def next_total(self, computation: Computation[Any]) -> Actions[Array | None]:
        """Return the total that a computation needs next; None if it ends before that.

        Raises
        ------
        RunError
            If the ranks make different calls.
        """
        while (request := (yield from self.next_sum(computation))) is not None:
            self.shares.end_round()
            term, n_threads = request.of if request.is_sliced else None, 0 if request.is_custom else threads.count()
            total = yield from self._unless_ended(self.sums.total(self._label(computation), term, n_threads))
            if total is not None:
                return total
            yield from self._agree_on_result_or_state(computation)
        return None

    def next_sum(self, computation: Computation[Any]) -> Actions[Sum | None]:
        """Answer the proposals and shares of a computation, and return its next sum; None if it ends before that."""
        computation.team = self._team
        while True:
            self.catching_up.note(computation.entry)
            if not isinstance(request := computation.request, Proposal | Share):
                return request
            if isinstance(request, Proposal):
                kind, value = yield from self._choose(computation.name, VALUE, request.value)
                if kind == DROPPED:  # until this rank gets a later state, or the series ends
                    yield from self._unless_ended(_for_ever())
                    yield from self._agree_on_result_or_state(computation)
                    continue
                if kind != VALUE:
                    yield from self._continue_with(computation, kind, value)
                    continue
            else:
                own_s = self._clock() - self._waited_until_s
                value = yield from self._unless_ended(self.shares.share(request, self._label(computation), own_s))
                if value is None:
                    yield from self._agree_on_result_or_state(computation)
                    continue
            yield Call(partial(computation.answer, value))

    def total(self) -> Actions[Array]:
        """Return the sum of all pieces, between two computations."""
        total = yield from self.sums.total()
        self.flow.count(8 * total.size)
        return total

    def agree[T](self, name: str, value: T) -> Actions[T]:
        """Return the value of one rank, between two computations."""
        self._waited_until_s = self._clock()
        _, chosen = yield from self._choose(name, VALUE, value)
        self.flow.count(self.agreement.chosen_bytes)
        return cast("T", chosen)

    def _label(self, computation: Computation[Any]) -> int:
        """Return the label of the next sum or share. It differs on ranks that have taken different chosen values."""
        return computation.label ^ self.agreement.history

    def _unless_ended[T](self, actions: Generator[ComputePiece | Wait, None, T]) -> Actions[T | None]:
        """Return the result of a sum or a share; None if ranks differ, or if the others have ended the computation."""
        sums = self.sums
        with contextlib.closing(actions):
            while not (sums.has_conflict or self.agreement.has_end(lambda: sums.is_behind)):
                try:
                    action = next(actions)
                except StopIteration as end:
                    self._waited_until_s = self._clock()
                    return cast("T", end.value)
                yield from sums.compute_owed() if sums.owed and isinstance(action, Wait) else (action,)
        return None

    def _agree_on_result_or_state(self, computation: Computation[Any]) -> Actions[None]:
        """End a computation with the result of one rank, or go on from the state of one rank as mixed ranks."""
        name, has_ended, kind = computation.name, computation.request is None, VALUE
        if not (has_ended or self.agreement.is_decided):
            self.sums.report_conflict()
        while kind in (VALUE, DROPPED):  # these are the choices of ranks that were ahead
            self.agreement.skip_gap()
            if has_ended:
                kind, value = yield from self._choose(name, RESULT, computation.outcome)
            else:
                delay_s = BEHIND_S if self.sums.is_behind else 0.0
                kind, value = yield from self._choose(name, STATE, (computation.state, computation.n_sums), delay_s)
            if kind == VALUE and has_ended and self.is_mixed:
                raise RunError(f"Another rank has gone on after the end of {name!r}. All must make the same calls.")
        yield from self._continue_with(computation, kind, value)

    def _continue_with(self, computation: Computation[Any], kind: str, value: Any) -> Actions[None]:
        """Leave the sums so far, and take over the result or the state on which the ranks have agreed."""
        self.sums.begin_series()
        self.shares.begin_series()
        self.catching_up.begin_series()
        if kind == RESULT:
            self.flow.count(self.agreement.chosen_bytes)
            computation.end(value, is_agreed=True)
        elif self.is_mixed and self.agreement.is_quorum_lost:
            raise RunError(LOST_QUORUM)
        elif self.is_mixed:
            name = getattr(computation.request, "name", computation.name)
            raise RunError(f"Another rank takes another sum than {name!r}. All must make the same calls.")
        else:
            self.is_mixed, (computation.state, computation.n_sums) = True, value
            yield Call(partial(computation.start, asks_others=True))

    def _choose(self, name: str, kind: str, value: Any, delay_s: float = 0.0) -> Actions[tuple[str, Any]]:
        own_s, is_common = self._clock() - self._waited_until_s, kind == RESULT and not self.is_mixed
        turn = self.agreement.turn
        waits = self.agreement.choose((name, kind, value), own_s, delay_s, is_end=kind != VALUE, is_common=is_common)
        try:
            while True:
                wait = next(waits)
                yield from self.sums.compute_owed() if self.sums.owed else (wait,)
        except StopIteration as end:
            other, kind, value = end.value or (name, DROPPED, None)
        self._waited_until_s = self._clock()
        if other != name:
            raise RunError(f"Another rank is in {other!r}, and this one in {name!r}. All must make the same calls.")
        if kind in (RESULT, STATE):
            self.catching_up.mark(turn)
        return kind, value

    # --- for the transport ---

    @property
    def outboxes(self) -> dict[int, deque[Message]]:
        """The next messages to each rank. Those of agreements come first."""
        first = self.agreement.outboxes
        if not any(first.values()):
            return self.sums.outboxes
        return self.sums.outboxes | {rank: outbox for rank, outbox in first.items() if outbox}

    @property
    def counts(self) -> ExchangeCounts:
        """The counts of all messages."""
        return self.sums.counts

    @property
    def n_unanswered(self) -> int:
        """Number of requests for sums without an answer."""
        return self.sums.n_unanswered

    def receive(self, sender: int, message: Message) -> None:
        """Take in a message."""
        if sender in self.sums.failed:
            return
        if message.kind in STATE_KINDS:
            self.catching_up.receive(sender, message)
        elif message.kind == Kind.WINDOW:
            self.sums.receive(sender, message)  # it has the round of the sender
            self.flow.receive(sender, message)
        elif message.kind < Kind.PREPARE:
            self.sums.receive(sender, message)
            if message.kind >= Kind.SHARE:
                self.shares.receive(sender, message)
        else:
            self.agreement.receive(sender, message)

    def looked(self, found: bool) -> None:
        """Note a look for messages, and whether one or a part of one has arrived."""
        self.flow.follow()
        if (partner := self.agreement.partner) is not None:
            partner.expect(self.sums.longest_bytes)
            partner.looked(found)

    def ranks_failed(self, ranks: Iterable[int]) -> None:
        """Continue without ranks that have failed."""
        ranks = list(ranks)
        self.sums.ranks_failed(ranks)
        self.shares.forget()
        self.agreement.ranks_failed(ranks)
        self.flow.ranks_failed(ranks)


def _team_of(rank: int, holders: PieceHolders) -> Team:
    return Team(holders.groups.part_of(rank, holders.n_teams), holders.n_teams, holders.held(rank))


def _for_ever() -> Generator[Wait]:
    while True:
        yield Wait(math.inf)
