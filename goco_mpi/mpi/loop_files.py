"""Record a training loop, and write its status for `goco watch`."""

import math
import os
import sys
import time
import weakref
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Any, Protocol

from goco_mpi.mpi.output import Check, OutputDirectory
from goco_mpi.mpi.session import Session
from goco_mpi.record import loop_directory


class LoopCounts(Protocol):
    """The counts of one rank in a training loop. `RankSummary` explains the two lists."""

    n_late: list[int]
    waited_s: list[float]

    @property
    def step(self) -> int:
        """Number of steps of the whole loop so far."""

    @property
    def n_catch_ups(self) -> int:
        """Number of times that this rank was late."""

    @property
    def members(self) -> Sequence[int]:
        """The ranks that were in time in the last step."""


class LoopFiles:
    """The record and the status of a training loop. Collective.

    Parameters
    ----------
    session : Session
    protocol : LoopCounts
    method : str
        Its name in the status.
    out : Path
        The directory for the record.
    force : bool
        Whether it may replace an earlier one.

    Raises
    ------
    InputError
        On all ranks, if the record could not be written, or another job is using the directory.
    """

    def __init__(self, session: Session, protocol: LoopCounts, method: str, out: Path, force: bool) -> None:
        self._session, self._protocol = session, protocol
        self._directory = directory = OutputDirectory(session, session.host, out, "out")

        def prepare() -> None:
            loop_directory.check_output(out, force)
            directory.describe_job(method=method)

        directory.open(prepare, replaces_own=True)  # a program may have given up an earlier loop without finishing it
        pid = os.getpid()  # a forked child must leave the claim alone
        weakref.finalize(self, lambda: directory.claim.close() if os.getpid() == pid else None)  # if it never finishes
        self._gradients_s: list[float] = []
        self._wait_s = 0.0
        self._begin_s = self._left_s = time.perf_counter()
        self._directory.status.start(**self._numbers())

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
        if self._directory.status.is_due:
            self._directory.status.update(**self._numbers())

    def finish(self) -> None:
        """Write the record. Collective."""
        self._directory.status.finish(**self._numbers())
        self._session.together(self._write)
        self._directory.close_together()

    def _write(self) -> None:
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
        if absent := self._session.absent:
            environment["absent_ranks"] = [{"rank": rank, "host": host} for rank, host in absent.items()]
        steps, wall_s = self._protocol.step, time.perf_counter() - self._begin_s

        def write(path: Path, check: Check) -> None:
            loop_directory.write(path, steps, wall_s, ranks, environment, check)

        message = self._session.from_root(lambda: self._directory.save(write, "The record of this loop"))
        if message and self._session.root:
            print(f"goco: {message}", file=sys.stderr, flush=True)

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
