"""The mean of the gradients that are ready: the rules of one rank.

All ranks have the same state: the parameters, and what the optimizer keeps. In each step the ranks that are ready
average their gradients. Each rank adds up one part of the vector, and sends the sum to the others, so that all get the
same bits.

The members of a step are fixed by an *order*. It stands for all steps until something changes: a step that ends shows
that all members took part, so that no rank is asked. If a member is late, or a rank that was left out is ready, the
ranks agree on a new order (`goco_mpi.partial_means.rules.step_agreement`), and every member must have accepted it
before a step can end.

A rank that has the whole mean *holds* the step, and confirms that to the other members. It ends the step when a
quorum holds it. Each later order has the report of one of these ranks, which passes the mean on if no member has
ended the step. So a step that has ended for one rank is never repeated with other gradients.

A late rank reports when its gradient is finished, and is a member of the next order. It tells the others what it has,
and they send it the rest of the state and wait for its confirmation. Its gradient counts there, as any other. If it was
counted before, in a step whose end the rank did not see, it does not count again: with each version of the state goes a
list of the steps in which each rank was last counted.

Data that only a late rank draws would count too little. If its gradients show that, later steps wait for it.
"""

import math
import pickle
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Generator, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from goco_mpi.partial_means.rules.state_transfer import LoopState, State, VectorState
from goco_mpi.partial_means.rules.step_agreement import StepAgreement
from goco_mpi.partial_means.rules.step_orders import STEPS, Kind, Order, Waiting
from goco_mpi.partial_means.rules.step_sum import Gradient, MeanRoom, StepSum
from goco_mpi.partial_means.rules.step_times import TRANSFERS, StepTimes
from goco_mpi.protocol.actions import Wait
from goco_mpi.protocol.array_messages import Message
from goco_mpi.protocol.counters import ExchangeCounts
from goco_mpi.protocol.own_data import OwnData

Vector = NDArray[Any]
Actions = Generator[Wait, None, bool]
Review = Callable[[Mapping[int, bytes]], Collection[int] | None]
"""Gets the notes of the members that are not behind. Returns None to accept the step, or else the members whose state
is right: the step is then repeated, and the others receive that state. The result must be the same on all members."""


class StepOutcome(NamedTuple):
    """All that the members of a step learn in it, beside the mean.

    Attributes
    ----------
    counted, behind : tuple of int
        The members whose gradients count, and those that received the state.
    leader : int
    notes : dict of int to bytes
    last_counted : tuple of int
        For each rank, the version in which its gradient was last counted.
    """

    counted: tuple[int, ...]
    behind: tuple[int, ...]
    leader: int
    notes: dict[int, bytes]
    last_counted: tuple[int, ...]

    @classmethod
    def of(cls, order: Order, step_sum: StepSum) -> StepOutcome:
        """Return the outcome of a complete sum. If that sum passes on an earlier step, return the outcome of that."""
        if order.holder is not None:
            return cls(*pickle.loads(step_sum.notes[order.holder]))
        counted = tuple(step_sum.counted)
        last_counted = tuple(order.version if rank in counted else old for rank, old in enumerate(order.counted))
        return cls(
            counted=counted,
            behind=order.behind,
            leader=min(order.regulars or order.members),
            notes=step_sum.notes,
            last_counted=last_counted,
        )

    def encoded(self) -> bytes:
        """Return it as the note of the rank that passes the step on."""
        return pickle.dumps(tuple(self))


class PartialMean:
    """The state of one rank between and in the steps.

    Parameters
    ----------
    rank, n_ranks : int
    state : State
        The same on every rank at the start. The caller changes it after each average, by the same function on every
        rank. If this rank falls behind, it is overwritten with that of the others.
    clock : callable () -> float
        Time in seconds; never decreases.
    halves : bool
        Whether gradients are sent as bfloat16 numbers.

    Attributes
    ----------
    version, step : int
        Of the state: ranks with the same version have the same state. The step is the number of changes so far.
    members : tuple of int
        Those of the last step.
    leader : int
        The lowest of these ranks whose gradient was not slow.
    counted, behind : sequence of int
        The members whose gradients counted in the last step, and those that received the state in it.
    notes : dict of int to bytes
        The notes of the members of the last step.
    waiting : Waiting
        Set by the caller: how long the next steps must wait for late ranks.
    own_data : OwnData or None
        Set by the caller, unless other ranks draw the samples of a late one.
    outboxes : dict of int to deque of Message
        Messages to each of the other ranks.
    failed : set of int
        Ranks that have failed.
    counts : ExchangeCounts
        Updated by the driver.
    n_catch_ups : int
        Number of times that this rank received the state of the others.
    n_late : list of int
        For each rank, how often this one gave up a step because of it.
    waited_s : list of float
        For each rank, how long this one waited for it in these steps.
    """

    def __init__(self, rank: int, n_ranks: int, state: State, clock: Callable[[], float], halves: bool = False) -> None:
        self._rank, self._n_ranks, self._clock, self._halves = rank, n_ranks, clock, halves
        self._state: LoopState = VectorState(state) if isinstance(state, np.ndarray) else state
        self._counted = (0,) * n_ranks
        self._own_order = 0  # its number
        self._times, self._room = StepTimes(), MeanRoom()
        self._sum: StepSum | None = None
        self._held: tuple[StepSum, StepOutcome] | None = None  # a step that may have ended for other ranks
        self._lacks_mean = False  # of a step that may have ended for other ranks
        self._early: defaultdict[int, list[Message]] = defaultdict(list)  # for steps not begun here
        self._states: defaultdict[int, dict[int, Vector]] = defaultdict(dict)
        self._inventories: defaultdict[int, dict[int, Vector]] = defaultdict(dict)  # by version and sender
        self._wait = Wait()
        self.version = self.step = 0
        self.members: tuple[int, ...] = ()
        self.leader = 0
        self.counted: Sequence[int] = ()
        self.behind: Sequence[int] = ()
        self.notes: dict[int, bytes] = {}
        self.waiting = Waiting.USUAL
        self.own_data: OwnData | None = None
        self.finished = False
        self._final: Vector | None = None
        self.outboxes: dict[int, deque[Message]] = {other: deque() for other in range(n_ranks) if other != rank}
        self.n_unanswered = 0
        self.counts = ExchangeCounts()
        self.n_catch_ups = 0
        self.n_late = [0] * n_ranks
        self.waited_s = [0.0] * n_ranks
        self._agreement = StepAgreement(rank, n_ranks, clock, self._times, self.outboxes)
        self.failed = self._agreement.failed

    @property
    def n_orders(self) -> int:
        """Number of new orders that this rank took."""
        return self._agreement.n_orders

    @property
    def n_counted(self) -> int:
        """Number of gradients in the last step."""
        return len(self.counted)

    @property
    def exchange_s(self) -> float:
        """Usual time in which all parts and sums of a step are sent."""
        return self._times.exchange_s

    @property
    def waited_for_all(self) -> bool:
        """Whether the last step had no deadline. All ranks then end it."""
        return self._agreement.waiting == Waiting.ALWAYS

    @property
    def has_awaited_messages(self) -> bool:
        """Whether a member waits without a deadline for a message that has not left yet."""
        return self.waited_for_all and any(message.round for outbox in self.outboxes.values() for message in outbox)

    @property
    def has_gone_on_alone(self) -> bool:
        """Whether this rank has let the steps go on after more than half of the ranks failed at once."""
        return self._agreement.has_gone_on_alone

    def is_blocked_by(self, other: PartialMean) -> bool:
        """Return whether this step needs a rank that waits at the end of another partial mean."""
        return bool(other._agreement.finishers.intersection(self._sum.without_part if self._sum else self.outboxes))

    # --- what the driver calls ---

    def begin(self, gradient: Gradient, n_ready: int) -> bool:
        """Send the first numbers of a gradient if the next members are known; return whether any are new."""
        if not self._stands:
            return False
        members = self._agreement.regulars
        return self._sum_of(self.version + 1, members, len(gradient), gradient.dtype).begin(gradient, n_ready)

    def withdraw(self) -> None:
        """Take back the numbers that `begin` has sent, as they have changed."""
        if self._sum is not None and self._sum.is_begun:
            self._sum = None
            self._agreement.give_up_order()

    def average(self, gradient: Gradient, note: Callable[[], bytes] = bytes, review: Review | None = None) -> Actions:
        """Replace a gradient by the mean of those that are ready. Return False if the others have finished.

        The state is that of the others before the step, so that all ranks make the same step from it. An empty gradient
        with a note only exchanges notes, and is not counted as a step.
        """
        is_step = bool(len(gradient)) or note is bytes
        seconds, attempts = self._clock() - self._agreement.left_s, set[int]()
        if not is_step and math.isfinite(self._times.gradient_s):
            seconds = self._times.gradient_s
        self._times.observe_own(seconds)
        while not self.finished:
            if self._stands:
                order = self._agreement.continue_order(self.version, self.step, self._counted)
            else:
                order = yield from self._ask(self._times.next_gradient_s(seconds), len(gradient))
            # A step that stopped for this rank may have ended for others, with this gradient.
            is_new = order.counted[self._rank] not in attempts
            if order.finishing:
                yield from self._end(order)
            else:
                began_s = self._clock()
                has_ended = yield from self._take_part(order, gradient, is_new, seconds, note=note(), review=review)
                if order.behind:
                    self._times.observe_transfer(self._clock() - began_s, has_ended)
                if has_ended:
                    self.step = order.step + is_step
                    return True
            if is_new:
                attempts.add(order.version)
            self._agreement.give_up_order()
        return False

    def finish(self, lets_others_end: bool = False) -> Actions:
        """Wait for all ranks, so that all end with the same state.

        With ``lets_others_end``, a rank that was late in its last step does not end the steps of the others, unless one
        of them asks it.
        """
        if lets_others_end and self._rank in self.behind and not self._agreement.waiting:
            while not (self.finished or self.failed or any(map(self._agreement.has_left, self.outboxes))):
                yield Wait(math.inf)
        while not self.finished:
            yield from self._end((yield from self._ask(0.0, 0, finishing=True)))
        return True

    def receive(self, sender: int, message: Message) -> None:
        """Take in a message."""
        kind, version, number, value, *_ = message
        if sender in self.failed:
            return
        if kind not in (Kind.PART, Kind.SUM, Kind.HELD, Kind.STATE, Kind.INVENTORY):
            self._agreement.take_in(sender, Kind(kind), number, value)
        elif version > self.version and value is not None:
            if kind == Kind.STATE:
                self._states[version][number] = value
            elif kind == Kind.INVENTORY:
                self._inventories[version][sender] = value
            elif self._sum is not None and self._sum.version == version:
                self._sum.receive(message)
            else:
                self._early[version].append(message)

    def room_for(self, message: Message) -> Vector | None:
        """Return the place into which the vector of a message can be received; None if it needs a new one."""
        return self._sum.room_for(message) if self._sum is not None and self._sum.version == message.round else None

    def ranks_failed(self, ranks: Iterable[int]) -> None:
        """Continue without ranks that have failed."""
        for rank in ranks:
            self.outboxes.pop(rank, None)
            self._agreement.rank_failed(rank)

    # --- who takes part ---

    @property
    def _waiting(self) -> Waiting:
        """A deadline is of no use if a quorum needs all ranks."""
        least = Waiting.LONG if self._agreement.has_own_data else Waiting.USUAL
        return Waiting.ALWAYS if self._agreement.quorum.needs_all else max(self.waiting, least)

    @property
    def _stands(self) -> bool:
        return self._agreement.stands and self._agreement.waiting == self._waiting

    def _ask(self, seconds: float, n_numbers: int, finishing: bool = False) -> Generator[Wait, None, Order]:
        """Wait for a new order."""
        self._sum = None  # so that no step ends for others after this rank has given it up
        self._times.state_bytes = self._state.n_bytes(is_exact=False)
        held = 0 if self._held is None else self._held[0].version
        return self._agreement.ask(
            self.version,
            self.step,
            counted=self._counted,
            seconds=seconds,
            finishing=finishing,
            waiting=self._waiting,
            n_numbers=n_numbers,
            held=held,
            lacks_mean=self._lacks_mean,
        )

    def _let_finish(self, rank: int, number: int) -> None:
        """Give the final state to a rank that has missed the last order, or has not received all of the state."""
        version = self.version // STEPS * STEPS + 1 + self._rank
        members = tuple(sorted((self._rank, rank)))
        answers = tuple(number if other == rank else 0 for other in range(self._n_ranks))
        order = Order(
            version=version,
            base=self.version,
            step=self.step,
            members=members,
            behind=(rank,),
            regulars=(),
            seconds=self._times.gradient_s,
            finishing=True,
            counted=self._counted,
            answers=answers,
        )
        self._agreement.send(rank, Kind.ORDER, order.encoded())
        if rank in self.outboxes and self._final is not None:
            self.outboxes[rank].append(Message(Kind.STATE, version, 0, self._final))

    # --- one step ---

    def _begin_order(self, order: Order) -> list[int]:
        """Return the members that have the state. If this rank lacks it, tell them what they may leave out."""
        self._own_order = order.version // STEPS
        self._forget_old()
        donors = [rank for rank in order.members if rank not in order.behind]
        if order.behind:
            self._times.state_bytes = self._state.n_bytes(is_exact=True)
        if self._rank in order.behind and (inventory := self._state.inventory()) is not None:
            self._send(donors, Message(Kind.INVENTORY, order.version, 0, inventory))
        return donors

    def _donate(self, order: Order, donors: Sequence[int]) -> None:
        """Send this rank's part of the state to the members that lack it, if it has the state."""
        if order.behind and self._rank in donors:
            place, inventories = donors.index(self._rank), self._inventories.pop(order.version, {})
            part = self._state.part(place, len(donors), [inventories.get(rank) for rank in order.behind])
            part.flags.writeable = False  # the transport then makes no copy
            self._send(order.behind, Message(Kind.STATE, order.version, place, part))

    def _send(self, ranks: Iterable[int], message: Message) -> None:
        for rank in set(ranks) - self.failed:
            self.outboxes[rank].append(message)

    def _end(self, order: Order) -> Generator[Wait]:
        """Finish, unless the final state does not arrive. Only a vector is sent; other states keep their version."""
        if isinstance(self._state, VectorState):
            self._times.begin_step()
            donors = self._begin_order(order)
            self._donate(order, donors)
            if self._rank in order.behind and not (yield from self._catch_up(order, donors)):
                return
            self.version = order.version
            self._final = self._state.part(0, 1, [])  # the caller may change its state before a late rank asks for it
        self.step, self.members, self.leader = order.step, order.members, min(order.regulars or order.members)
        self.finished = True
        self._agreement.finish(self._let_finish)

    def _take_part(
        self, order: Order, gradient: Gradient, is_new: bool, seconds: float, note: bytes, review: Review | None
    ) -> Actions:
        """Make the step of an order with the other members; return False if it must be repeated.

        ``is_new`` says whether the gradient counts, and ``seconds`` how long it took.
        """
        donors, is_behind = self._begin_order(order), self._rank in order.behind
        n_remaining = len(self._agreement.quorum.remaining)
        if is_behind:
            self._times.forget_gradients()
        n_numbers = order.n_numbers if is_behind else len(gradient)  # the length may depend on the state
        step_sum = self._sum_of(order.version, order.members, n_numbers, gradient.dtype)
        if order.holder is None:
            step_sum.finish(gradient, seconds, is_new and n_numbers == len(gradient), note)
        elif order.holder == self._rank and self._held is not None:
            step_sum.pass_on(self._held[0], seconds, self._held[1].encoded())
        else:
            step_sum.finish(gradient, seconds, False, b"")
        margin_s = self._times.begin_step() + (self._times.transfer_limit_s if order.behind else 0.0)
        if not (yield from self._add_up(step_sum, order, margin_s)):
            return False
        if self._is_given_up(order):
            return False  # the others have given this step up, and repeat it without this rank
        review = review if order.holder is None else None
        if review is not None and (right := review({rank: step_sum.notes[rank] for rank in donors})) is not None:
            if self._rank in right:
                self.version = order.version
            self._times.end_step()
            return False
        self._donate(order, donors)  # an inventory has arrived before its sender's gradient
        if is_behind and not (yield from self._catch_up(order, donors)):
            return False
        outcome = StepOutcome.of(order, step_sum)
        self._lacks_mean = False
        is_confirmed = yield from self._confirm(step_sum, order, margin_s)
        # Ending a step that was averaged without this rank would lose its gradient. The members of that step end it.
        averaging = outcome.notes.keys() & set(order.members)
        if not is_confirmed or (is_new and averaging and self._rank not in averaging):
            self._held = step_sum, outcome
            return False
        if is_behind and self._rank in outcome.counted and len(outcome.counted) > 1:
            self._compare_data(step_sum, gradient, len(outcome.counted))
        step_sum.write_mean(gradient)
        self.counted, self.behind, self.leader, self.notes, self._counted = outcome
        self.version, self.members, self._sum, self._held = order.version, order.members, None, None
        self._times.end_step()
        self._agreement.end_step(n_remaining, step_sum.is_asked)
        return True

    def _compare_data(self, step_sum: StepSum, gradient: Gradient, n_counted: int) -> None:
        """Compare a late gradient with the others of its step."""
        if self.own_data is not None and len(gradient) == step_sum.n_numbers:
            self.own_data.compare(*step_sum.samples(gradient, n_counted))
            if self.own_data.is_found:
                self._agreement.found_own_data()

    def _add_up(self, step_sum: StepSum, order: Order, margin_s: float) -> Actions:
        """Wait for the gradients of the other members, and for their sums; return False if one of them is late."""
        now = self._clock()
        deadline_s = max(now, self._agreement.left_s + self._times.gradient_s) + margin_s
        if not (yield from self._wait_for(lambda: step_sum.without_part, order, deadline_s, now)):
            return False
        self._lacks_mean = True  # the others now get this rank's sum
        self._times.observe_gradients([step_sum.seconds[rank] for rank in order.regulars])
        if not (yield from self._wait_for(lambda: step_sum.without_sum, order, self._clock() + margin_s, now)):
            return False
        if step_sum.n_numbers:
            waited_s = max(step_sum.seconds.values()) - step_sum.seconds[self._rank]  # for the slowest gradient
            self._times.observe_exchange(max(self._clock() - now - waited_s, 0.0))
        return True

    def _confirm(self, step_sum: StepSum, order: Order, margin_s: float) -> Actions:
        """Confirm that this rank holds a step; return whether a quorum does.

        A rank waits a little for all confirmations, as their senders cannot go on until it has taken them, and as the
        state only moves while its donors look for messages.
        """
        now, quorum = self._clock(), self._agreement.quorum
        step_sum.confirm()

        def lacking() -> list[int]:
            return [rank for rank in order.members if rank not in step_sum.holders]

        deadline_s = now + margin_s
        yield from self._until(lacking, order, order.members, deadline_s)
        if not quorum.is_met_by(step_sum.holders):
            yield from self._wait_for(lacking, order, deadline_s, now)
        return quorum.is_met_by(step_sum.holders)

    def _wait_for(self, lacking: Callable[[], list[int]], order: Order, deadline_s: float, since_s: float) -> Actions:
        """Wait until no member's message is lacking, and note which ones are late; return whether all have arrived."""
        if (yield from self._until(lacking, order, order.members, deadline_s)):
            return True
        late = lacking() if self._clock() >= deadline_s or self.failed else []
        deadline_s += self._times.grace_s(self._agreement.waiting)
        has_all = yield from self._until(lacking, order, order.members, deadline_s)
        if self._others_went_on:
            return has_all  # this rank is late, and must not turn away from a working coordinator
        if self._clock() >= deadline_s and not has_all:
            # The order that leaves out a rank only reaches it when the others next look for messages.
            if self._clock() > deadline_s + self._times.slack_s() or self._agreement.quorum.is_met_by(lacking()):
                self._agreement.ranks_missed([self._rank])
                return False
            self._agreement.ranks_missed(lacking())
        for rank in late:
            self.n_late[rank] += 1
            self.waited_s[rank] += self._clock() - since_s
        return has_all

    def _catch_up(self, order: Order, donors: Sequence[int]) -> Actions:
        """Wait for the state that the others had before this step."""
        parts = self._states[order.version]
        limit_s = self._clock() + self._catch_up_s() + (0.0 if order.finishing else self._times.grace_s(order.waiting))

        def lacking() -> list[int]:
            return [rank for place, rank in enumerate(donors) if place not in parts]

        if not (yield from self._until(lacking, order, donors, limit_s)):
            return False
        self._state.take_over([parts.pop(place) for place in range(len(donors))])
        self.version, self.step, self._counted = order.base, order.step, order.counted
        self.n_catch_ups += 1
        return True

    def _catch_up_s(self) -> float:
        """Return the time in which a member must receive the state."""
        gradient_s = self._times.gradient_s if math.isfinite(self._times.gradient_s) else 1.0
        return self._times.slack_s() + max(TRANSFERS * self._times.patience * gradient_s, self._times.transfer_limit_s)

    def _sum_of(self, version: int, members: tuple[int, ...], n_numbers: int, dtype: np.dtype[Any]) -> StepSum:
        """Return the sum of a step, which is begun if it is another one than before."""
        if self._sum is None or self._sum.version != version:
            mean = self._room.for_step(n_numbers, dtype)
            self._sum = StepSum(
                version,
                members,
                self._rank,
                mean=mean,
                outboxes=self.outboxes,
                asked=lambda: self._agreement.is_asked,
                halves=self._halves,
            )
            for message in self._early.pop(version, ()):
                self._sum.receive(message)
        return self._sum

    @property
    def _others_went_on(self) -> bool:
        """Whether there is a newer order than that of this rank's step."""
        return self._agreement.newest_order > self._own_order

    def _is_given_up(self, order: Order) -> bool:
        """Return whether the others continue from the state before this step."""
        return self._others_went_on and self._agreement.newest_base < order.version

    def _until(
        self, lacking: Callable[[], list[int]], order: Order, ranks: Sequence[int], deadline_s: float
    ) -> Actions:
        """Wait for the ``lacking`` messages of a step of these ranks; return whether they arrive in time."""
        while awaited := lacking():
            is_left = self._is_given_up(order) if self.waited_for_all else self._others_went_on
            if is_left or self._clock() >= deadline_s or self.failed.intersection(ranks):
                return False
            if self._agreement.is_deserted(ranks, awaited, order.version):
                return False
            self._wait.until = deadline_s
            yield self._wait
        return True

    def _forget_old(self) -> None:
        """Drop the messages of steps before the last one, also those that a late rank has not taken."""
        for early in (self._early, self._states, self._inventories):
            for old in [version for version in early if version <= self.version]:
                del early[old]
        for outbox in self.outboxes.values():
            if any(0 < message.round < self.version for message in outbox):
                kept = [message for message in outbox if not 0 < message.round < self.version]
                outbox.clear()
                outbox.extend(kept)
