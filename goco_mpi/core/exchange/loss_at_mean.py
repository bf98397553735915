"""Find the loss at the mean of the ranks of gossip from time to time, without waiting for a frozen rank.

The parameters are added up along a tree. Its root, the *leader*, sends their mean back down. Every rank reports the
loss of each shard that it holds, and the leader judges as soon as it has all shards, from whichever holders.

A rank waits for its children only for some of its own steps. If its parent takes no message for as long, it turns to
the next rank, and leads if there is none. The ranks need not agree: with two leaders, each has the whole loss at a mean
of some ranks, or nothing. After a wait in vain, the next checks do not wait for more ranks, until another one answers.
"""

import math
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from typing import Protocol

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.remaining_error import WINDOW, LossChecks, next_check

PING, PART, MEAN, LOSSES, CHECKS, STOP = range(6)
"""A message has its kind, the round of the next check, and then

- PART: the number of some ranks, and the sums of their rounds and of their parameters;
- MEAN: the leader, and the means of the rounds and of the parameters;
- LOSSES: for each shard its number, its parts of the loss at the mean and at the start, and perhaps of the gradient;
- CHECKS: the round and the loss of each check so far;
- STOP: the round in which the run ends.
"""
RADIX = 4
"""So many successive ranks form a branch of the tree, and so many branches a larger one. A node has few branches."""
MIN_PATIENCE, PATIENCE_PER_ROUND = 8, 0.02
"""Steps for which a rank waits for another one: at least, and relative to the rounds so far."""
WAVERING_ROUNDS = 700
"""Rounds beside a frozen rank after which a wavering loss ends the run. Until then the learning rate may calm it."""
STOP_ROUNDS = 4
"""Rounds from the leader's decision to the end. Ranks in step must end together: the last vector of one that has ended
has no step, and would move the mean."""


class Link(Protocol):
    """Carries messages. One that has not left yet may be replaced by a newer one of its kind for the same rank."""

    @property
    def failed(self) -> Collection[int]:
        """The ranks that have failed."""

    def send(self, receiver: int, message: Array) -> None:
        """Send a message, which must not change afterwards."""

    def has_taken_all(self, receiver: int) -> bool:
        """Return whether a rank has taken all messages."""


@dataclass(eq=False)
class _Check:
    """One rank's state from one mean to the next."""

    due: int
    news: Array  # for ranks that are still at an earlier check
    informed: set[int] = field(default_factory=set)
    total: Array | None = None  # a PART
    has_own_part: bool = False
    senders: set[int] = field(default_factory=set)
    receivers: set[int] = field(default_factory=set)
    n_steps: int = 0  # since it was due


class LossAtMean:
    """The rules of one rank.

    Parameters
    ----------
    rank, n_ranks, n_shards : int
    link : Link
    checks : LossChecks
    losses : callable (params) -> ndarray of shape (n_held, 3), or (n_held, 3 + n_params) if the checks have a safe step
        The rows of LOSSES. The loss at the start is NaN after a warm start.
    recovery_rounds : int
        Rounds in which gossip recovers from a frozen rank. The loss may stand still for so long, far from its minimum.
    recovery_from_one : int, optional
        Replaces these rounds for a mean that lacks only one rank.
    """

    def __init__(
        self,
        rank: int,
        n_ranks: int,
        n_shards: int,
        link: Link,
        checks: LossChecks,
        losses: Callable[[Array], Array],
        recovery_rounds: int,
        recovery_from_one: int | None = None,
    ) -> None:
        self._recovery_from_one = recovery_from_one
        self._rank, self._n_ranks, self._n_shards, self._link = rank, n_ranks, n_shards, link
        self._checks, self._losses, self._recovery_rounds = checks, losses, recovery_rounds
        self._n_levels = next(level for level in range(n_ranks) if RADIX**level >= n_ranks)
        widths = [RADIX**level for level in range(self._n_levels + 1)]
        heights = [sum(one % width == 0 for width in widths[1:]) for one in range(n_ranks)]
        self._height = height = heights[rank]
        self._branch = range(rank, min(rank + widths[height], n_ranks))
        self._children = {child for width in widths[:height] for child in self._branch[width : RADIX * width : width]}
        leaders = sorted(range(n_ranks), key=lambda one: -heights[one])
        self._superiors = [rank - rank % width for width in widths[height + 1 :]] + leaders[: leaders.index(rank)]
        self._check = _Check(checks.due, _message(PING, checks.due))
        self._mean: Array | None = None  # its losses are yet to be computed
        self._led: dict[int, tuple[Array, bool, dict[float, Array]]] = {}
        self._n_steps = self._round = 0
        self._lacks_since = math.inf  # the round from which all means of this leader have lacked a rank
        self._silent_from: dict[int, int] = {}  # a step, unless that rank takes its messages
        self._n_answered: dict[int | None, float] = {}  # in the last sum for a parent, or as the leader
        self._last_round = self._last_step = math.inf

    @property
    def has_settled(self) -> bool:
        """Whether the run ends now."""
        return self._round >= self._last_round or self._n_steps >= self._last_step

    @property
    def _patience(self) -> int:
        return max(MIN_PATIENCE, int(PATIENCE_PER_ROUND * self._check.due))

    def step(self, round_: int, params: Callable[[], Array | None]) -> None:
        """Count a step, and compute what is due. ``params`` returns None if this rank is too far behind to count."""
        self._n_steps, self._round = self._n_steps + 1, round_
        self._report_losses()
        if round_ >= (check := self._check).due:
            check.n_steps += 1
            if not check.has_own_part and (own := params()) is not None:
                self._add(_message(PART, check.due, 1, round_, own))
                check.has_own_part, check.receivers = True, set()
            self._pass_on()
            self._report_losses()

    def _pass_on(self) -> None:
        """Send the sum up the tree, or its mean down, if it is complete or the time for it is over."""
        check, link, patience = self._check, self._link, self._patience
        count = 0 if check.total is None else check.total[2]
        parent = next((one for one in self._superiors if not self._is_silent(one)), None)
        has_usual = count >= self._n_answered.get(parent, math.inf) > 0
        if parent is None:
            has_all = count >= self._n_ranks - len(link.failed)
            # The other ranks need time to find a leader other than rank 0.
            is_over = check.n_steps > patience * (self._n_levels + bool(self._rank))
            if check.total is not None and (has_all or has_usual or is_over):
                self._n_answered = {parent: count}
                self._lead(check.total, has_all)
        elif count >= len(self._branch) or has_usual or check.n_steps > patience * self._height:
            self._n_answered = {parent: count}
            is_new = parent not in check.receivers
            if is_new or self._n_steps >= self._silent_from[parent]:  # it may have frozen since it took the sum
                check.receivers.add(parent)
                self._send([parent], check.total if is_new and check.total is not None else _message(PING, check.due))

    def receive(self, sender: int, message: Array) -> None:
        """Take in a message."""
        kind, due = int(message[0]), int(message[1])
        if kind == STOP:
            self._last_round = min(self._last_round, float(message[2]))
            self._last_step = min(self._last_step, self._n_steps + self._patience)  # this rank may be far behind
        elif kind == LOSSES:
            self._take_losses(due, message[2:])
        elif kind == CHECKS:
            known = dict(zip(message[2::2].tolist(), message[3::2].tolist(), strict=True)) | dict(self._checks.checks)
            if len(known) > len(self._checks.checks):
                self._checks.checks = sorted(known.items())
                self._send(self._check.informed - {sender}, message)
        elif kind == MEAN:
            if self._mean is None or due >= self._mean[1]:
                self._mean = message
            self._advance(message)
        elif due < self._check.due:
            if kind == PART:
                self._n_answered = {}
            self._inform({sender})
        else:
            self._advance(_message(PING, due))
            self._check.senders.add(sender)
            if kind == PART:
                self._add(message)

    def _is_silent(self, rank: int) -> bool:
        is_overdue = self._n_steps >= self._silent_from.get(rank, math.inf)
        return rank in self._link.failed or (is_overdue and not self._link.has_taken_all(rank))

    def _add(self, part: Array) -> None:
        if self._check.total is not None:
            part[2:] += self._check.total[2:]  # not the other way round: the total may be on its way
        self._check.total = part

    def _lead(self, total: Array, has_all: bool) -> None:
        mean = total / total[2]
        round_ = float(mean[3])
        mean[:3] = MEAN, (due := next_check(round_)), self._rank
        self._lacks_since = math.inf if has_all else min(self._lacks_since, round_)
        lacks_one = total[2] >= self._n_ranks - 1
        recovery_rounds = self._recovery_from_one if lacks_one and self._recovery_from_one else self._recovery_rounds
        self._led[due] = mean, has_all or round_ - round_ / WINDOW > recovery_rounds, {}
        self.receive(self._rank, mean)
        self._inform(set(self._superiors))  # one of them may be slow, and the only holder of a shard

    def _advance(self, news: Array) -> None:
        """Go on to the check that a message names, if that is a later one."""
        if news[1] > self._check.due:
            waiting, self._check = self._check.senders, _Check(int(news[1]), news)
            self._inform(waiting | self._children)

    def _inform(self, ranks: set[int]) -> None:
        self._send(ranks - self._check.informed, self._check.news)
        self._check.informed |= ranks

    def _report_losses(self) -> None:
        """Compute the losses at the last mean, unless other holders were faster. A slow rank would delay the end."""
        mean, self._mean = self._mean, None
        if mean is not None and self._last_round == math.inf and not self._is_judged(float(mean[3])):
            self._send([int(mean[2])], _message(LOSSES, mean[1], self._losses(mean[4:]).ravel()))

    def _is_judged(self, round_: float) -> bool:
        return bool(self._checks.checks) and round_ <= self._checks.checks[-1][0]

    def _take_losses(self, due: int, rows: Array) -> None:
        if due not in self._led:
            return
        mean, may_end, shards = self._led[due]
        round_, params = float(mean[3]), mean[4:]
        rows = rows.reshape(-1, 3 if self._checks.safe_step is None else 3 + len(params))
        shards.update(zip(rows[:, 0].tolist(), rows[:, 1:], strict=True))
        if len(shards) < self._n_shards:
            return
        self._led = {later: one for later, one in self._led.items() if later > due}
        if self._is_judged(round_):
            return  # another leader was faster
        total = np.sum([shards[shard] for shard in sorted(shards)], axis=0)
        if self._checks.safe_step is not None:
            self._checks.note_gradient(params, total[2:])
        loss, first = total[:2].tolist()
        first = None if math.isnan(first) else first
        # Beside a frozen rank some shards have one holder, whose changing speed keeps the loss from coming to rest.
        is_frozen = round_ > self._lacks_since + self._recovery_rounds + WAVERING_ROUNDS
        has_settled = self._checks.has_settled(round_, loss, first) and not self._checks.is_far(first)
        if may_end and (has_settled or (is_frozen and self._checks.only_wavers(first))):
            # To all ranks, as frozen ones may have cut the graph of the gossip.
            self._send(range(self._n_ranks), _message(STOP, due, self._round + STOP_ROUNDS))
        self._send(self._check.informed, _message(CHECKS, due, np.ravel(self._checks.checks)))

    def _send(self, receivers: Iterable[int], message: Array) -> None:
        for receiver in receivers:
            if receiver == self._rank:
                self.receive(receiver, message)
            else:
                if self._link.has_taken_all(receiver):
                    self._silent_from[receiver] = self._n_steps + self._patience
                self._link.send(receiver, message)


def _message(*fields: float | Array) -> Array:
    return np.hstack(fields, dtype=np.float64)
