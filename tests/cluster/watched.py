"""Disturb a run on emulated nodes during its rounds, and evaluate the work of its ranks in that time."""

import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from nodes import Nodes, NodesError
from rank import BEGUN

from goco_mpi.errors import POOR_RESULT
from goco_mpi.record.events import NONE
from goco_mpi.record.run_directory import RunRecord, read_run, read_tables
from goco_mpi.report.timeline import MIXED

START_LIMIT_S = 120.0
END_LIMIT_S = 120.0


@dataclass(frozen=True)
class Window:
    """A span of time on the clock of `time.perf_counter`, which all processes of a machine share."""

    begin_s: float
    end_s: float


def during(begin: Callable[[], None], lasts_s: float, end: Callable[[], None]) -> Window:
    """Begin a fault and end it after ``lasts_s``; return the window in which it certainly lasted."""
    begin()
    begun_s = time.perf_counter()
    time.sleep(lasts_s)
    window = Window(begun_s, time.perf_counter())
    end()
    return window


def run[T](
    nodes: Nodes,
    mpiexec: Sequence[str],
    experiment: Path,
    out: Path,
    overrides: Sequence[str],
    disturb: Callable[[], T],
) -> T:
    """Train with one rank on each node, and call ``disturb`` when all ranks are in their rounds.

    Returns
    -------
    T
        The result of ``disturb``.

    Raises
    ------
    NodesError
        If the rounds do not begin, or the run fails; with its output.
    """
    output = out.with_suffix(".log")
    rank = [sys.executable, "-m", "mpi4py", str(Path(__file__).with_name("rank.py"))]
    job = nodes.start(mpiexec, [*rank, str(experiment), str(out), *overrides], output)
    limit = time.monotonic() + START_LIMIT_S
    while output.read_text().count(BEGUN) < nodes.n_nodes:
        if job.poll() is not None or time.monotonic() >= limit:
            raise NodesError(f"the rounds did not begin. {output.read_text()}")
        time.sleep(0.01)
    found = disturb()
    try:
        code = job.wait(END_LIMIT_S)
    except subprocess.TimeoutExpired:
        code = None
    if code not in (0, POOR_RESULT):  # a fault may bias a method, which its record then says
        raise NodesError(f"the run ended with {code}. {output.read_text()}")
    return found


@dataclass(frozen=True, eq=False)
class Watched:
    """The steps of a finished run, with their times.

    Attributes
    ----------
    record : RunRecord
    times_s : list of ndarray
        For each rank the times of the steps with a new gradient.
    steps : list of ndarray
        For each rank the steps of its neighbours whose vectors it mixed, shape (n_steps, degree).
    mixed_s : list of ndarray
        Times of mixing, shape (n_steps,).
    """

    record: RunRecord
    times_s: list[np.ndarray]
    steps: list[np.ndarray]
    mixed_s: list[np.ndarray]

    def gradients(self, rank: int, window: Window) -> int:
        """Return the number of gradients that a rank used in a window."""
        times_s = self.times_s[rank]
        return int(((times_s >= window.begin_s) & (times_s < window.end_s)).sum())

    def rate(self, rank: int, window: Window) -> float:
        """Return the number of gradients per second that a rank used in a window."""
        return self.gradients(rank, window) / (window.end_s - window.begin_s)

    def received_from(self, rank: int, by: int, window: Window) -> int:
        """Return the number of new vectors of a rank that another one mixed in a window, on a complete graph."""
        steps = self.steps[by][:, rank - (rank > by)]
        mixed_s = self.mixed_s[by]
        return len(np.unique(steps[(mixed_s >= window.begin_s) & (mixed_s < window.end_s)])) - 1

    def end_s(self, ranks: Iterable[int]) -> float:
        """Return the time of the last step of the rank that ended first."""
        return float(min(self.times_s[rank][-1] for rank in ranks))


def read(out: Path) -> Watched:
    """Read a run with ``record.timeline``."""
    run = read_run(out)
    times_s, steps, mixed_s = [], [], []
    for events, timeline in zip(read_tables(out, "events"), read_tables(out, "timeline"), strict=True):
        events = events[: len(timeline)]  # without the last message
        points, first = np.unique(events[:, 1], return_index=True)
        times_s.append(timeline[np.sort(first[points != NONE]), MIXED])
        steps.append(events[:, 2:])
        mixed_s.append(timeline[:, MIXED])
    return Watched(run, times_s, steps, mixed_s)
