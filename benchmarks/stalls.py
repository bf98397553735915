"""Simulate a run whose ranks stand still from time to time, as a node does that swaps or is shared.

These stalls last seconds, and also hold up methods that wait. For freezes from round to round use ``inject.freezes``.
"""

import bisect
import math
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from goco_mpi.config.reading import parse_config
from goco_mpi.simulate.simulated_rounds import Simulation
from goco_mpi.simulate.simulated_seconds import cost_model
from goco_mpi.simulate.timed import Network, Pacing
from goco_mpi.simulate.timed.event_queue import Kind
from goco_mpi.simulate.timed.timed_rank import TimedRank

Stalls = Sequence[tuple[float, float]]
"""Beginning and end of each stall of one rank, in order."""

EXPONENT, HORIZON_S = 1.5, 1000.0


def random_stalls(fraction: float, mean_s: float, seed: int, rank: int) -> Stalls:
    """Return stalls of Pareto length that take a ``fraction`` of the time. All ranks begin the run together."""
    rng, now, found = np.random.default_rng([seed, rank]), 0.0, []
    while now < HORIZON_S:
        begin = now + rng.exponential(mean_s * (1.0 - fraction) / fraction)
        now = begin + mean_s * (EXPONENT - 1.0) / EXPONENT * (1.0 + rng.pareto(EXPONENT))
        found.append((begin, now))
    return found


class _StallingRank(TimedRank):
    """Neither computes nor handles messages during its ``stalls``."""

    stalls: Stalls = ()
    _counted_s = 0.0
    _is_called = False

    def _later_stalls(self, time_s: float) -> Stalls:
        first = bisect.bisect_right(self.stalls, time_s, key=lambda stall: stall[1])
        return self.stalls[first : first + 100]

    def _after(self, begin_s: float, work_s: float) -> float:
        """Return the time at which some work ends."""
        for start, end in self._later_stalls(begin_s):
            if begin_s + work_s < start:
                break
            begin_s, work_s = end, work_s - max(start - begin_s, 0.0)
        return begin_s + work_s

    def begin(self) -> None:
        self._queue.add(self._after(0.0, 0.0), Kind.FINISH, super().begin)

    def message_pending(self) -> None:
        if (awake_s := self._after(self._queue.now, 0.0)) == self._queue.now:
            self._is_called = False
            super().message_pending()
        elif not self._is_called:
            self._is_called = True
            self._queue.add(awake_s, Kind.ARRIVAL, self.message_pending)

    def _continue(self) -> None:
        since, now = self._counted_s, self._queue.now
        if self._task is not None:  # the gradient has not advanced in a stall
            overlaps = (min(end, now) - max(start, since) for start, end in self._later_stalls(since))
            self._task._resumed_s += sum(max(overlap, 0.0) for overlap in overlaps)
        self._counted_s = now
        super()._continue()

    def _compute(self, action: Any) -> None:
        self._counted_s = self._queue.now
        super()._compute(action)

    def _at(self, time_s: float, kind: Kind, function: Callable[[], None]) -> None:
        now = self._queue.now
        super()._at(self._after(now, time_s - now) if kind is Kind.FINISH else self._after(time_s, 0.0), kind, function)


def stalling(stalls: Callable[[int], Stalls]) -> type[Network]:
    """Return the class of a network in which each rank has its ``stalls``."""

    class Stalling(Network):
        rank_class = _StallingRank

        def __init__(self, *arguments: Any, **options: Any) -> None:
            super().__init__(*arguments, **options)
            for number, rank in enumerate(self._ranks):
                assert isinstance(rank, _StallingRank)
                rank.stalls = stalls(number)

    return Stalling


def time_to(
    tables: dict[str, Any], n_ranks: int, target: float, stalls: Callable[[int], Stalls] = lambda rank: ()
) -> tuple[float, float]:
    """Return the rounds and the simulated seconds to a loss of the best rank; infinite if it is not reached."""
    simulation = Simulation(parse_config(tables), n_ranks)
    config, start, found = simulation.config, np.zeros(simulation.built_in.objective.n_params), [math.inf, math.inf]
    cost, pacing = cost_model(config, simulation.built_in.train.n_rows / n_ranks), Pacing("drop", math.inf)
    parts = simulation.contexts, simulation.mixings, simulation.step_size, simulation.layout.stragglers
    network = stalling(stalls)(simulation.method, *parts, cost, pacing, config.rounds, start)

    def observe(round_: int, now: float, stacked_params: Any, spent: object) -> bool:
        if (simulation.evaluate(stacked_params)["loss"] or math.inf) <= target:
            found[:] = round_, now
        return math.isinf(found[0]) and now < HORIZON_S

    network.run(observe, every=1)
    return found[0], found[1]
