"""Record a training loop, and write its status for `goco watch`."""

from __future__ import annotations

import math
import time
from pathlib import Path
from statistics import median
from typing import Any

from goco_mpi.mpi.session import Session
from goco_mpi.mpi.status_file import StatusFile
from goco_mpi.protocol.mean.partial_mean import PartialMean
from goco_mpi.record import loop_directory, status_files


class LoopFiles:
    """The record and the status of a training loop with partial means. Collective.

    Parameters
    ----------
    session : Session
    protocol : PartialMean
    out : Path
        The directory for the record.
    force : bool
        Whether it may replace an earlier one.

    Raises
    ------
    InputError
        On all ranks, if the record could not be written.
    """

    def __init__(self, session: Session, protocol: PartialMean, out: Path, force: bool) -> None:
        self._session, self._protocol, self._out = session, protocol, out
        session.from_root(lambda: loop_directory.check_output(out, force))
        self._created = session.from_root(self._begin)
        self._status = StatusFile(status_files.directory_of(out), session.rank, session.size, session.host)
        self._gradients_s: list[float] = []
        self._wait_s = 0.0
        self._begin_s = self._left_s = time.perf_counter()
        self._status.start(**self._numbers())

    def _begin(self) -> list[Path]:
        n_ranks = self._session.size
        job = {"n_ranks": n_ranks, "method": "partial mean", "period_s": status_files.period_s(n_ranks)}
        return status_files.begin(status_files.directory_of(self._out), job)

    def average_begins(self) -> None:
        """Note that this rank has computed a gradient."""
        self._gradients_s.append(time.perf_counter() - self._left_s)
        self._left_s = time.perf_counter()

    def average_ended(self, counted: bool) -> None:
        """Note the end of a step."""
        self._wait_s += time.perf_counter() - self._left_s
        self._left_s = time.perf_counter()
        if not counted:
            self._gradients_s.pop()
        if self._status.is_due:
            self._status.update("running", **self._numbers())

    def finish(self) -> None:
        """Write the record. Collective."""
        self._status.update("ended", **self._numbers())
        self._status.close()
        summary = loop_directory.RankSummary(
            rank=self._session.rank,
            host=self._session.host,
            gradients=len(self._gradients_s),
            gradient_s=median(self._gradients_s) if self._gradients_s else math.nan,
            wait_s=self._wait_s,
            n_late=self._protocol.n_late,
            waited_s=self._protocol.waited_s,
        )
        ranks, environment = self._session.comm.allgather(summary), self._session.environment()
        steps, wall_s = self._protocol.step, time.perf_counter() - self._begin_s
        self._session.from_root(lambda: loop_directory.write(self._out, steps, wall_s, ranks, environment))
        if self._session.root:
            status_files.end(status_files.directory_of(self._out), self._created)

    def _numbers(self) -> dict[str, Any]:
        protocol = self._protocol
        left_out = set(range(self._session.size)).difference(protocol.members) if protocol.members else set()
        return {
            "round": protocol.step,
            "gradients": len(self._gradients_s),
            "late": protocol.n_catch_ups,
            "wait_s": round(self._wait_s, 3),
            "suspects": sorted(left_out),
        }
