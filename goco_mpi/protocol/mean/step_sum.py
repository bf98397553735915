"""Add up the gradients of the ranks that take part in one step of a partial mean.

`goco_mpi.protocol.mean.partial_mean` decides which ranks these are. They are called the members of the step.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.protocol.array_messages import Message
from goco_mpi.protocol.mean.bfloat16 import pack, unpack
from goco_mpi.protocol.mean.step_orders import Kind

Vector = NDArray[Any]

BUCKET_BYTES = 2**22
"""A gradient is sent in buckets of this size, so that the first ones leave before the last ones are computed."""
N_EXACT = 2**14
"""Numbers at the end of a gradient that are never sent as bfloat16, as callers may have other data there."""
N_NOTES = 2
"""Numbers beside each part: the seconds of the gradient, and whether it counts."""


class StepSum:
    """The sum of the gradients of one step.

    Each member adds up its own part of each bucket, and sends the sum to the others. All use these numbers, so that
    they have the same sum to the last bit.

    Parameters
    ----------
    version : int
        Version of the state after the step.
    members : tuple of int
    rank : int
    n_numbers : int
        Length of the gradients.
    dtype : dtype
        float32 or float64.
    outboxes : mapping of int to deque of Message
        Messages to each of the other ranks.
    asked : callable () -> bool
        Whether another rank asks for an order. All members learn that with the sum.
    halves : bool
        Whether messages have bfloat16 numbers, except those of the last bucket, which then has only `N_EXACT` numbers.

    Attributes
    ----------
    seconds : dict of int to float
        For each member, how long its gradient took.
    """

    def __init__(
        self,
        version: int,
        members: tuple[int, ...],
        rank: int,
        n_numbers: int,
        dtype: np.dtype[Any],
        outboxes: Mapping[int, deque[Message]],
        asked: Callable[[], bool],
        halves: bool = False,
    ) -> None:
        self.version, self.members, self.n_numbers = version, members, n_numbers
        self._rank, self._place, self._dtype = rank, members.index(rank), dtype
        self._outboxes, self._asked, self._halves = outboxes, asked, halves
        n_exact = min(N_EXACT, n_numbers) if halves else 0
        n_buckets = -(-(n_numbers - n_exact) * dtype.itemsize // BUCKET_BYTES)
        self._ends = [(n_numbers - n_exact) * bucket // max(n_buckets, 1) for bucket in range(n_buckets + 1)]
        if n_exact or not n_buckets:
            self._ends.append(n_numbers)
        self._parts: list[dict[int, Vector]] = [{} for _ in self._ends[1:]]
        self._sums: list[dict[int, Vector]] = [{} for _ in self._ends[1:]]
        self._n_sent = 0
        self._n_received = dict.fromkeys(members, 0)
        self.seconds: dict[int, float] = {}

    def begin(self, gradient: Vector, n_ready: int) -> None:
        """Send the buckets of which all numbers are among the first ``n_ready`` of a gradient, but not the last one."""
        while self._n_sent < len(self._parts) - 1 and self._ends[self._n_sent + 1] <= n_ready:
            self._send(gradient, 0.0, counts=True)

    def finish(self, gradient: Vector, seconds: float, counts: bool) -> None:
        """Send the other buckets of this rank's gradient."""
        while self._n_sent < len(self._parts):
            self._send(gradient, seconds, counts)

    def _send(self, gradient: Vector, seconds: float, counts: bool) -> None:
        """Send the next bucket: a part to each member."""
        bucket, self._n_sent = self._n_sent, self._n_sent + 1
        notes = np.array([seconds, counts], self._dtype)
        for place, member in enumerate(self.members):
            part = np.concatenate([gradient[self._part(bucket, place)], notes])
            self._deliver(member, Kind.PART, bucket, part)

    def receive(self, kind: Kind, number: int, value: Vector) -> None:
        """Take in a part of a gradient, or a sum."""
        bucket, place = divmod(number, len(self.members))
        self._take_in(kind, bucket, place, unpack(value) if value.dtype == np.uint16 else value)

    @property
    def without_part(self) -> list[int]:
        """The members from which this rank lacks a part."""
        return [rank for rank, n_received in self._n_received.items() if n_received < len(self._parts)]

    @property
    def without_sum(self) -> list[int]:
        """The members from which this rank lacks a sum."""
        return [rank for place, rank in enumerate(self.members) if any(place not in sums for sums in self._sums)]

    @property
    def counted(self) -> list[int]:
        """The members whose gradients count."""
        counts = self._sums[-1][0][-len(self.members) :]
        return [rank for rank, one in zip(self.members, counts, strict=True) if one]

    @property
    def is_asked(self) -> bool:
        """Whether a rank asks for an order; the same on all members."""
        return any(self._sums[-1][place][-len(self.members) - 1] for place in range(len(self.members)))

    def write_mean(self, gradient: Vector) -> None:
        """Write the mean of the gradients that count."""
        scale = 1.0 / max(len(self.counted), 1)
        for bucket, sums in enumerate(self._sums):
            for place, total in sums.items():
                np.multiply(total[: -len(self.members) - 1], scale, out=gradient[self._part(bucket, place)])

    def _part(self, bucket: int, place: int) -> slice:
        """Return the part of a bucket that a member adds up."""
        first, size = self._ends[bucket], self._ends[bucket + 1] - self._ends[bucket]
        return slice(first + size * place // len(self.members), first + size * (place + 1) // len(self.members))

    def _is_halved(self, bucket: int) -> bool:
        return self._halves and bucket < len(self._parts) - 1

    def _deliver(self, member: int, kind: Kind, bucket: int, value: Vector) -> None:
        if member == self._rank:
            self._take_in(kind, bucket, self._place, value)
        elif member in self._outboxes:
            number = bucket * len(self.members) + self._place
            sent = pack(value) if self._is_halved(bucket) else value
            self._outboxes[member].append(Message(kind, self.version, number, sent))

    def _take_in(self, kind: Kind, bucket: int, place: int, value: Vector) -> None:
        if kind == Kind.SUM:
            self._sums[bucket][place] = value
            return
        parts = self._parts[bucket]
        parts[place] = value
        self._n_received[self.members[place]] += 1
        if bucket == len(self._parts) - 1:
            self.seconds[self.members[place]] = float(value[-N_NOTES])
        if len(parts) == len(self.members):
            self._add_up(bucket)

    def _add_up(self, bucket: int) -> None:
        """Add up this rank's part of a bucket, always in the same order, and send the sum."""
        parts = [self._parts[bucket].pop(place) for place in range(len(self.members))]
        total = np.zeros(len(parts[0]) - N_NOTES, self._dtype)
        for part in parts:
            if part[-1]:
                total += part[:-N_NOTES]
        notes = np.array([self._asked(), *(part[-1] for part in parts)], total.dtype)
        value = np.concatenate([total, notes])
        if self._is_halved(bucket):
            value = unpack(pack(value))  # as the others get it
        for member in self.members:
            self._deliver(member, Kind.SUM, bucket, value)
