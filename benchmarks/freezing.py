"""Stop a process for a while, and train while one rank is stopped."""

from __future__ import annotations

import math
import os
import signal
import threading
import time
from typing import TYPE_CHECKING, Self

from benchmarks.measuring import light_experiment
from goco_mpi.config.layout import lay_out
from goco_mpi.config.schema import replace
from goco_mpi.core.topology import Topology
from goco_mpi.errors import InputError, RunError
from goco_mpi.protocol.observer import CallAfterRound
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
    """Train while a rank is stopped for ``frozen_s``; return the outcome and when that was, on rank 0's clock."""
    from goco_mpi.mpi.run.setup import Control
    from goco_mpi.mpi.run.training import train_experiment

    pids = session.comm.allgather(os.getpid())

    def check() -> None:
        if session.ranks_on_node < session.size:
            raise InputError("This benchmark stops a process of its own node. Start all ranks on one node.")
        if not 0 < rank < session.size:
            raise InputError(f"The frozen rank must be between 1 and {session.size - 1}. Got {rank}.")

    session.on_all_ranks(check)
    config = light_experiment(10**6)
    config = replace(
        config,
        stop=replace(config.stop, time_limit_s=before_s + frozen_s + after_s),
        record=replace(config.record, timeline=True),
    )
    with Freeze(pids[rank], before_s, frozen_s) as freeze:
        observers = [CallAfterRound(lambda round_, params: freeze.start())] if session.rank == 0 else []
        outcome = train_experiment(session, config, Control(observers))
    if session.rank == 0 and freeze.window is None:
        raise RunError("The run ended before the frozen rank continued.")
    return outcome, freeze.window or (math.nan, math.nan)


def graph(session: Session) -> Topology:
    """Return the graph of `train_with_frozen_rank`."""
    return lay_out(light_experiment(1), session.size).topology


def events(session: Session, outcome: Outcome) -> list[Events]:
    """Return the events of every rank."""
    assert outcome.events is not None  # record.events is the default
    return [Events(table, int(graph(session).degrees[rank])) for rank, table in enumerate(outcome.events)]
