"""The mean of the gradients that are ready: the rules of one rank.

All ranks have the same state: the parameters, and what the optimizer keeps. In each step the ranks that are ready
average their gradients. Each rank adds up one part of the vector, and sends the sum to the others, so that all get the
same bits.

The members of a step are fixed by an *order*. It stands for all steps until something changes: a step that ends shows
that all members took part, so that no rank is asked. If a member is late, or a rank that was left out is ready, the
ranks agree on a new order (`goco_mpi.protocol.mean.step_agreement`), and every member must have accepted it before a
step can end.

A late rank reports when its gradient is finished, and is a member of the next step. The others send it the state that
it lacks. Its gradient counts there, as any other. If it was counted before, in a step whose end the rank did not see,
it does not count again: with each version of the state goes a list of the steps in which each rank was last counted.
"""

from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Callable, Generator, Iterable, Sequence
from dataclasses import replace
from typing import Any, Protocol

import numpy as np
from numpy.typing import NDArray

from goco_mpi.protocol.actions import Wait
from goco_mpi.protocol.array_messages import Message
from goco_mpi.protocol.counters import ExchangeCounts
from goco_mpi.protocol.mean.step_agreement import StepAgreement
from goco_mpi.protocol.mean.step_orders import STEPS, Kind, Order
from goco_mpi.protocol.mean.step_sum import StepSum
from goco_mpi.protocol.mean.step_times import StepTimes

Vector = NDArray[Any]
Actions = Generator[Wait, None, bool]


class State(Protocol):
    """A one-dimensional array, or an object that looks like one."""

    def __len__(self) -> int: ...

    def __getitem__(self, part: slice, /) -> Any: ...

    def __setitem__(self, part: slice, values: Any, /) -> None: ...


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
    n_counted : int
        Gradients of the last step.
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
        self._rank, self._n_ranks, self._state, self._clock, self._halves = rank, n_ranks, state, clock, halves
        self._counted = (0,) * n_ranks
        self._own_order = 0  # its number
        self._times = StepTimes()
        self._left_s = clock()
        self._sum: StepSum | None = None
        self._early: defaultdict[int, list[tuple[Kind, int, Vector]]] = defaultdict(list)  # for steps not begun here
        self._states: defaultdict[int, dict[int, Vector]] = defaultdict(dict)
        self._wait = Wait()
        self.version = self.step = 0
        self.members: tuple[int, ...] = ()
        self.leader = self.n_counted = 0
        self.finished = False
        self._final: Vector = np.empty(0)
        self.outboxes: dict[int, deque[Message]] = {other: deque() for other in range(n_ranks) if other != rank}
        self.n_unanswered = 0
        self.failed: set[int] = set()
        self.counts = ExchangeCounts()
        self.n_catch_ups = 0
        self.n_late = [0] * n_ranks
        self.waited_s = [0.0] * n_ranks
        self._agreement = StepAgreement(rank, n_ranks, clock, self._times, self.outboxes, self.failed)

    @property
    def n_orders(self) -> int:
        """Number of new orders that this rank took."""
        return self._agreement.n_orders

    # --- what the driver calls ---

    def begin(self, gradient: Vector, n_ready: int) -> None:
        """Send the first numbers of a gradient while the others are computed, if the next members are known."""
        if self._agreement.stands:
            self._sum_of(self.version + 1, self._agreement.regulars, gradient).begin(gradient, n_ready)

    def average(self, gradient: Vector) -> Actions:
        """Replace a gradient by the mean of those that are ready. Return False if the others have finished.

        The state is that of the others before the step, so that all ranks make the same step from it.
        """
        seconds, attempts = self._clock() - self._left_s, set[int]()
        while not self.finished:
            order = self._next_of_standing() if self._agreement.stands else (yield from self._ask(seconds))
            # A step that stopped for this rank may have ended for others, with this gradient.
            is_new = order.counted[self._rank] not in attempts
            if (yield from self._take_part(order, gradient, is_new, seconds)):
                self._left_s = self._clock()
                return not self.finished
            if is_new:
                attempts.add(order.version)
            self._agreement.stands = False
        return False

    def finish(self) -> Actions:
        """Wait for all ranks, so that all end with the same state."""
        while not self.finished:
            order = yield from self._ask(0.0, finishing=True)
            yield from self._take_part(order, np.empty(0), is_new=False, seconds=0.0)
        return True

    def receive(self, sender: int, message: Message) -> None:
        """Take in a message."""
        kind, version, number, value, *_ = message
        if sender in self.failed:
            return
        if kind not in (Kind.PART, Kind.SUM, Kind.STATE):
            self._agreement.take_in(sender, Kind(kind), number, value)
        elif version > self.version and value is not None:
            if kind == Kind.STATE:
                self._states[version][number] = value
            elif self._sum is not None and self._sum.version == version:
                self._sum.receive(Kind(kind), number, value)
            else:
                self._early[version].append((Kind(kind), number, value))

    def ranks_failed(self, ranks: Iterable[int]) -> None:
        """Continue without ranks that have failed."""
        for rank in ranks:
            self.failed.add(rank)
            self.outboxes.pop(rank, None)
            self._agreement.rank_failed(rank)

    # --- who takes part ---

    def _next_of_standing(self) -> Order:
        """Return the order of the next step if the present one stands."""
        version = self.version + 1
        self._agreement.seen = max(self._agreement.seen, version)
        members = self._agreement.regulars
        return Order(
            version, self.version, self.step, members, (), members, self._times.gradient_s, False, self._counted
        )

    def _ask(self, seconds: float, finishing: bool = False) -> Generator[Wait, None, Order]:
        """Wait for a new order."""
        self._sum = None  # so that no step ends for others after this rank has given it up
        return self._agreement.ask(self.version, self.step, self._counted, seconds, finishing, self._left_s)

    def _let_finish(self, rank: int, number: int) -> None:
        """Give the final state to a rank that has missed the last order, or has not received all of the state."""
        version = self.version // STEPS * STEPS + 1 + self._rank
        members = tuple(sorted((self._rank, rank)))
        order = Order(
            version, self.version, self.step, members, (rank,), (), self._times.gradient_s, True, self._counted
        )
        order = replace(order, answers=tuple(number if other == rank else 0 for other in range(self._n_ranks)))
        self._agreement.send(rank, Kind.ORDER, order.encoded())
        if rank in self.outboxes:
            self.outboxes[rank].append(Message(Kind.STATE, version, 0, self._final))

    # --- one step ---

    def _take_part(self, order: Order, gradient: Vector, is_new: bool, seconds: float) -> Actions:
        """Make the step of an order with the other members; return False if one of them is late.

        ``is_new`` says whether the gradient counts, and ``seconds`` how long it took.
        """
        self._own_order = order.version // STEPS
        margin_s = self._times.begin_step()
        self._forget_old()
        donors = [rank for rank in order.members if rank not in order.behind]
        is_behind = self._rank in order.behind
        if order.behind and not is_behind:
            self._donate(order, donors)
        step_sum = None if order.finishing else self._sum_of(order.version, order.members, gradient)
        if step_sum is not None:
            step_sum.finish(gradient, seconds, is_new)
            if not (yield from self._add_up(step_sum, order.regulars, margin_s)):
                return False
        if is_behind and not (yield from self._catch_up(order.version, donors)):
            return False
        counted = []
        if step_sum is not None:
            step_sum.write_mean(gradient)
            counted = step_sum.counted
            self.n_counted = len(counted)
        self._counted = tuple(order.version if rank in counted else last for rank, last in enumerate(order.counted))
        self.version, self.step, self.members = order.version, order.step + (not order.finishing), order.members
        self.leader = min(order.regulars or order.members)
        self.finished = order.finishing
        if self.finished:  # the caller may change its state before a late rank asks for it
            self._final = self._state[0 : len(self._state)].copy()
            self._agreement.let_finish = self._let_finish
        self._times.end_step()
        self._agreement.stands = (
            order.regulars == self._agreement.regulars  # no other order has left this rank out in the meantime
            and self._rank in order.regulars
            and len(order.regulars) >= self._agreement.majority
            and not (step_sum is not None and step_sum.is_asked)
        )
        return True

    def _add_up(self, step_sum: StepSum, regulars: Sequence[int], margin_s: float) -> Actions:
        """Wait for the gradients of the other members, and for their sums; return False if one of them is late."""
        now = self._clock()
        deadline_s = max(now, self._left_s + self._times.gradient_s) + margin_s
        members = step_sum.members
        if not (yield from self._until(lambda: not step_sum.without_part, members, deadline_s)):
            return self._give_up(step_sum.without_part, now)
        self._times.observe_gradients([step_sum.seconds[rank] for rank in members if rank in regulars])
        if not (yield from self._until(lambda: not step_sum.without_sum, members, self._clock() + margin_s)):
            return self._give_up(step_sum.without_sum, now)
        waited_s = max(step_sum.seconds.values()) - step_sum.seconds[self._rank]  # for the slowest gradient
        self._times.observe_exchange(max(self._clock() - now - waited_s, 0.0))
        return True

    def _give_up(self, late: Sequence[int], since_s: float) -> bool:
        """Note which ranks are late; return False."""
        if self._others_went_on:
            return False  # this rank is the late one, and must not turn away from a coordinator that works
        for rank in late:
            self._agreement.missing.add(rank)
            self.n_late[rank] += 1
            self.waited_s[rank] += self._clock() - since_s
        return False

    def _donate(self, order: Order, donors: Sequence[int]) -> None:
        """Send this rank's part of the state to the members that lack it."""
        place, size = donors.index(self._rank), len(self._state)
        part = self._state[size * place // len(donors) : size * (place + 1) // len(donors)].copy()
        for rank in set(order.behind) - self.failed:
            self.outboxes[rank].append(Message(Kind.STATE, order.version, place, part))

    def _catch_up(self, version: int, donors: Sequence[int]) -> Actions:
        """Wait for the state that the others had before this step."""
        parts = self._states[version]
        limit_s = (
            self._clock()
            + self._times.slack_s()
            + 5.0 * self._times.patience * (self._times.gradient_s if math.isfinite(self._times.gradient_s) else 1.0)
        )
        if not (yield from self._until(lambda: len(parts) == len(donors), donors, limit_s)):
            return False
        self._state[:] = np.concatenate([parts[place] for place in range(len(donors))])
        self.n_catch_ups += 1
        return True

    def _sum_of(self, version: int, members: tuple[int, ...], gradient: Vector) -> StepSum:
        """Return the sum of a step, which is begun if it is another one than before."""
        if self._sum is None or self._sum.version != version:
            form = len(gradient), gradient.dtype
            self._sum = StepSum(
                version, members, self._rank, *form, self.outboxes, lambda: self._agreement.is_asked, self._halves
            )
            for kind, number, value in self._early.pop(version, ()):
                self._sum.receive(kind, number, value)
        return self._sum

    @property
    def _others_went_on(self) -> bool:
        """Whether there is a newer order than that of this rank's step."""
        return self._agreement.newest_order > self._own_order

    def _until(self, condition: Callable[[], bool], ranks: Iterable[int], deadline_s: float) -> Actions:
        """Wait for a condition that needs these ranks; return whether it holds before the deadline."""
        while not condition():
            if self._others_went_on or self._clock() >= deadline_s or self.failed.intersection(ranks):
                return False
            self._wait.until = deadline_s
            yield self._wait
        return True

    def _forget_old(self) -> None:
        """Drop the messages of steps before the last one, also those that a late rank has not taken."""
        for early in (self._early, self._states):
            for old in [version for version in early if version <= self.version]:
                del early[old]
        for outbox in self.outboxes.values():
            if any(0 < message.round < self.version for message in outbox):
                kept = [message for message in outbox if not 0 < message.round < self.version]
                outbox.clear()
                outbox.extend(kept)
