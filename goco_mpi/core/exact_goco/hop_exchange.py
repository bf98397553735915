"""The gossip of exact GOCO: each round has several hops, and a rank without work pauses."""

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import override

from goco_mpi.compute.vectors import Array
from goco_mpi.core.exchange.gossip_exchange import GossipExchange, GossipOptions, Neighbor
from goco_mpi.core.exchange.wait_policy import WaitPolicy
from goco_mpi.core.mixing import Received
from goco_mpi.protocol.actions import Wait
from goco_mpi.protocol.deadline import TIME_SLICES_S, Deadline

PATIENT_FACTOR, PATIENT_FIRST_S = 0.5, 0.5
"""Factor and first value of a learned deadline. It is long, as a missing message costs much of a round's progress."""
MIN_PAUSE_S, MAX_PAUSE_S, PAUSE_GROWTH = 0.02, 4.0, 2.0
"""A rank without work or news sends its message again after a pause. The pauses grow, so that few rounds pass."""
POLL_S = 0.25
"""Longest time in a pause between two looks at the stop conditions."""


def hop_deadline(setting: float | None) -> Deadline:
    """Return the deadline for the messages of the first hop."""
    return Deadline(setting, PATIENT_FACTOR, PATIENT_FIRST_S, TIME_SLICES_S)


class PatientWait(WaitPolicy):
    """A learned wait for ranks whose work differs in each round. A neighbour may need as long as most once did."""

    _network_weight = 3.0 / PATIENT_FACTOR
    _longest_work_s = 0.0

    @override
    def _longest_wait_s(self) -> float:
        works_s = sorted([self._work_s, *(neighbor.receive.work_s for neighbor in self._neighbors)])
        self._longest_work_s = max(self._longest_work_s, works_s[(len(works_s) - 1) // 2])
        return max(self._deadline.seconds, self._deadline.after(self._prompt_work_s()))

    @override
    def _prompt_work_s(self) -> float:
        return max(self._work_s, self._longest_work_s)


@dataclass(frozen=True)
class HopOptions(GossipOptions):
    """Adds the neighbours of each hop of a round, by their positions."""

    hops: Sequence[Sequence[int]] = ((),)


class HopExchange(GossipExchange):
    """Sends to the neighbours of one hop, and waits for them, until the next call of `begin_hop`."""

    def __init__(
        self,
        rank: int,
        neighbors: Sequence[Neighbor],
        message_size: int,
        options: HopOptions,
        clock: Callable[[], float],
    ) -> None:
        super().__init__(rank, neighbors, message_size, options, clock)
        self._hops, self.n_hops = options.hops, len(options.hops)
        # The partners of a later hop may have waited in all hops before.
        deadlines = [options.deadline, *(options.deadline.times(1 + hop) for hop in range(1, self.n_hops))]
        policy = PatientWait if options.deadline.learns else WaitPolicy
        self._policies = [
            policy([neighbors[place] for place in places], deadline, clock())
            for places, deadline in zip(self._hops, deadlines, strict=True)
        ]
        self._steps = [-1] * len(neighbors)
        self._pause_s = MIN_PAUSE_S
        self.begin_hop(0)

    def begin_hop(self, hop: int) -> None:
        """Turn to the neighbours of a hop."""
        self._hop, self.wait_policy = hop, self._policies[hop]
        self._partners = self._targets = [self.neighbors[place] for place in self._hops[hop]]

    def pause(self, round_: int, has_news: Callable[[list[Received]], bool], action: Wait) -> Iterator[None]:
        """Wait until a neighbour has begun this round or has sent news, or for a time. A synchronous rank does not.

        Each yield asks for the action.
        """
        channels, end_s = [neighbor.receive for neighbor in self.neighbors], self._clock() + self._pause_s
        while channels and not self.wait_policy.synchronous:
            if has_news([Received(channel.vector, 0) for channel in channels]):
                self._pause_s = max(self._pause_s / math.sqrt(PAUSE_GROWTH), MIN_PAUSE_S)
                break
            if self.newest_round >= round_ or self._clock() >= end_s:
                self._pause_s = min(PAUSE_GROWTH * self._pause_s, MAX_PAUSE_S)
                break
            action.until = min(end_s, self._clock() + POLL_S)
            yield
        self._start_work()

    @override
    def end_wait(self) -> None:
        super().end_wait()
        if 0 < self._hop == self.n_hops - 1:
            self._start_work()

    @override
    def received(self, round_: int) -> tuple[Array, list[Received]]:
        for place in self._hops[self._hop]:  # a newer message of this hop may arrive before the round ends
            self._steps[place] = self.neighbors[place].receive.vector_step
        return super().received(round_)

    @override
    def received_steps(self) -> list[int]:
        return list(self._steps)
