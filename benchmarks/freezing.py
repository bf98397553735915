"""Stop a process for a while, and train while one rank is stopped."""

import math
import os
import signal
import threading
import time
from itertools import accumulate
from typing import TYPE_CHECKING, Self

from benchmarks.measuring import light_experiment
from goco_mpi.config.layout import lay_out
from goco_mpi.config.schema import replace
from goco_mpi.core.topology import Topology
from goco_mpi.record.events import Events

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session
    from goco_mpi.record.outcome import Outcome

Window = tuple[float, float]


class Freeze:
    """Stop a process by SIGSTOP for a while; the process always continues at the end of the ``with`` block.

    Parameters
    ----------
    pid : int
    after_s : float
        Seconds from `start` to the stop.
    lasts_s : float

    Attributes
    ----------
    window : (float, float) or None
        Start and end by `time.perf_counter`; None before the end.
    """

    def __init__(self, pid: int, after_s: float, lasts_s: float) -> None:
        self._pid = pid
        self._lasts_s = lasts_s
        self._timer = threading.Timer(after_s, self._freeze)
        self._over = threading.Event()
        self._started = False
        self.window: Window | None = None

    def start(self) -> None:
        """Set the timer; later calls do nothing."""
        if not self._started:
            self._started = True
            self._timer.start()

    def _freeze(self) -> None:
        try:
            os.kill(self._pid, signal.SIGSTOP)
            start = time.perf_counter()
            self._over.wait(self._lasts_s)
            self.window = start, time.perf_counter()
        finally:
            os.kill(self._pid, signal.SIGCONT)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        """End the freeze if it is not over."""
        self._over.set()
        if self._started:
            self._timer.cancel()
            self._timer.join()


def train_with_frozen_rank(
    session: Session, rank: int, frozen_s: float, before_s: float, after_s: float
) -> tuple[Outcome | None, Window]:
    """Train while a rank is frozen for about ``frozen_s``; return the outcome and when that was, on rank 0's clock."""
    from goco_mpi.run.setup import Control
    from goco_mpi.run.training import train_experiment

    work_s = light_experiment(1).inject.work_s
    first, end, last = (round(seconds / work_s) for seconds in accumulate((before_s, frozen_s, after_s)))
    config = light_experiment(last, freezes=[[rank, first, end]])
    outcome = train_experiment(session, replace(config, record=replace(config.record, timeline=True)), Control())
    if outcome is None or outcome.timeline is None:
        return None, (math.nan, math.nan)
    sent_s = outcome.timeline[rank][:, 0]
    n_before = int((events(session, outcome)[rank].rounds < first).sum())
    return outcome, (sent_s[n_before - 1], sent_s[n_before])


def graph(session: Session) -> Topology:
    """Return the graph of `train_with_frozen_rank`."""
    return lay_out(light_experiment(1), session.size).topology


def events(session: Session, outcome: Outcome) -> list[Events]:
    """Return the events of every rank."""
    assert outcome.events is not None  # record.events is the default
    return [Events(table, int(graph(session).degrees[rank])) for rank, table in enumerate(outcome.events)]
