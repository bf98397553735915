"""What the other ranks lose while one rank is ten times slower, or stopped for 5 s."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from benchmarks.freezing import Window, events, train_with_frozen_rank
from benchmarks.measuring import Row, Setup, figure, light_experiment
from goco_mpi.record.events import NONE, Events

if TYPE_CHECKING:
    from goco_mpi.config.schema import RunConfig
    from goco_mpi.mpi.session import Session

MIXED = 2  # column of a timeline


def measure(setup: Setup) -> Iterator[Row]:
    """Yield a row for the slow rank and one for the frozen rank."""
    ratios = setup.call(slow_rank, rank=3, factor=10.0, rounds=150, repeats=setup.repeats)
    yield figure("round rate of the others, rank 3 ten times slower / no slow rank", ratios, at_least=0.95)
    lost_s = setup.call(frozen_rank, rank=3, frozen_s=5.0, repeats=setup.repeats)
    yield figure("time that the others lose, rank 3 stopped for 5 s", lost_s, "s", at_most=0.2)


def slow_rank(session: Session, rank: int, factor: float, rounds: int, repeats: int) -> list[float]:
    """Return the median round rate of the other ranks with one slow rank / without, one run each a repeat."""
    from goco_mpi.run.setup import Control
    from goco_mpi.run.training import train_experiment

    undisturbed = light_experiment(rounds)
    slowed = light_experiment(rounds, ranks=(rank,), factor=factor)

    def rate(config: RunConfig) -> float:
        outcome = train_experiment(session, config, Control())
        rates = [] if outcome is None else [r["rounds"] / r["wall_s"] for r in outcome.ranks if r["rank"] != rank]
        return float(session.comm.bcast(float(np.median(rates)) if rates else 0.0))

    return [rate(slowed) / rate(undisturbed) for _ in range(repeats + 1)][1:]


def frozen_rank(session: Session, rank: int, frozen_s: float, repeats: int) -> list[float]:
    """Return the seconds lost by the other rank that loses most while ``rank`` is stopped, one run a repeat."""
    samples = []
    for _ in range(repeats):
        outcome, window = train_with_frozen_rank(session, rank, frozen_s, before_s=2.5, after_s=1.0)
        if outcome is not None:
            assert outcome.timeline is not None  # record.timeline is set
            tables = zip(outcome.timeline, events(session, outcome), strict=True)
            samples.append(max(seconds_lost(*table, window) for r, table in enumerate(tables) if r != rank))
    return samples


def seconds_lost(times: NDArray[np.float64], events: Events, window: Window) -> float:
    """Return how much of a window of time one rank lost.

    That is the window less the rounds that ended in it, each counted as the rank's median round before the window. Only
    rounds with a gradient count: a rank that computes nothing loses its time, though its rounds go on.

    Parameters
    ----------
    times : ndarray of shape (n_steps, 3 + 2 degree)
        The rank's timeline.
    events : Events
        The rank's.
    window : (float, float)
        Start and end, on the clock of ``times``.
    """
    start, end = window
    ends = times[:, MIXED][events.points[: len(times)] != NONE]
    round_s = float(np.median(np.diff(ends[ends < start])))
    return end - start - round_s * int(np.count_nonzero((ends >= start) & (ends < end)))
