"""The directory that a run, a fit or a training loop writes, and its status. This module does not start MPI."""

import contextlib
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from goco_mpi.errors import GocoError, InputError
from goco_mpi.mpi.membership.own_signs import own
from goco_mpi.mpi.membership.watchdog import limited_save
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.record import atomic_files, status_files
from goco_mpi.record.claim import Claim, Ticket, new_token

FINAL_WRITE_LIMIT_S = 2.0
"""Time that a rank waits at the end of the run until its last status is written."""

Check = Callable[[], None]
"""Called right before a file is replaced. It raises an InputError if another job has taken the directory."""


class OutputDirectory:
    """A directory that one job has from `open` to `close`.

    Parameters
    ----------
    ranks : Ranks
    host : str
    path : Path
    option : str
        The option that sets ``path``, such as ``--out``, for messages.

    Attributes
    ----------
    claim : Claim
    status : StatusFile
        That of this rank, after `open`.
    """

    def __init__(self, ranks: Ranks, host: str, path: Path, option: str) -> None:
        self._ranks, self._host, self.path, self._option = ranks, host, path, option
        self.claim = Claim(path, option)
        self._is_open = False

    def open[T](
        self,
        prepare: Callable[[], T],
        any_error: bool = False,
        replaces_own: bool = False,
        on_time: Ranks | None = None,
    ) -> T:
        """Claim the directory and run ``prepare`` on the root; return its result on every rank. Collective.

        ``any_error`` is that of `Ranks.from_root`, and ``replaces_own`` that of `Claim.take`. If the ranks that are
        ``on_time`` are given, the first of them does so, and the next one if that freezes.

        Raises
        ------
        InputError
            On every rank, if another job is using the directory, or if ``prepare`` refuses it.
        """
        ranks, openers = self._ranks, on_time or self._ranks
        own.out = self.path
        token = openers.from_root(new_token)

        def on_root() -> tuple[Ticket | None, T, Path]:
            ticket = self.claim.take(ranks.fault_tolerant, replaces_own, token, ranks.rank)
            return ticket, prepare(), status_files.directory_of(self.path)

        with own.in_package(ranks.size > 1):
            try:
                # Other nodes must not look for a path before it exists: NFS would remember its absence.
                ticket, prepared, self._status_directory = openers.from_root(on_root, any_error)
            except BaseException:
                self.claim.close()
                raise
            self.claim.join(ticket, ranks.rank, ranks.size)
        if ticket is not None and ranks.size > 1:
            own.claim = self.claim
        self.status = StatusFile(self._status_directory, ranks.rank, ranks.size, self._host, self.claim)
        self._is_open = True
        return prepared

    def describe_job(self, **facts: Any) -> None:
        """Write the facts about the job that ``goco watch`` needs. Call it at the end of ``prepare``."""
        job = {"n_ranks": self._ranks.size, **facts, "period_s": status_files.period_s(self._ranks.size)}
        status_files.begin(status_files.directory_of(self.path), job)

    def save(self, write: Callable[[Path, Check], None], name: str) -> str | None:
        """Write the result, on the root.

        If the claim is lost or ``write`` raises an InputError, the result goes into a new directory. The return value
        is then a message that says so, and that calls the result by its ``name``. If the disk of this node
        alone has failed, the next rank becomes the root.
        """
        try:
            with limited_save(self.path):
                return self._save(write, name)
        except (OSError, GocoError) as error:
            self._ranks.give_way(error)
            raise

    def _save(self, write: Callable[[Path, Check], None], name: str) -> str | None:
        if self._ranks.absent:
            self.claim.exclude(self._ranks.absent)
        with contextlib.suppress(InputError):
            self.claim.check()
            write(self.path, self.claim.check)
            return None
        self._ranks.stop_if_excluded()
        spare = atomic_files.spare_name(self.path)
        write(spare, lambda: None)
        changed = f"{self._option} {str(self.path)!r} has changed during the run"
        return (
            f"{self.claim.loss if self.claim.was_lost else changed}, and is not replaced. {name} is in {str(spare)!r}."
        )

    def close_together(self, tidy: Callable[[], None] = lambda: None) -> None:
        """Do `close` on all ranks, and before that ``tidy`` on the root. Collective.

        The root keeps the claim until no rank can have to save in its place. The others renew it until it is gone, so
        that a rank which is cut off does not take them for frozen.
        """
        ranks = self._ranks

        def root_first() -> None:
            ranks.barrier()
            self._stop_watching()  # the claim will no longer show whether the root runs
            if ranks.root:
                tidy()
                self.close()
            ranks.barrier()
            self.close()

        ranks.together(root_first)

    def close(self) -> None:
        """Delete the status, give up the claim, and let this node see the result. It may be called again."""
        self._stop_watching()
        with own.in_package(self._ranks.size > 1):
            if self._is_open:
                self.status.close()
                if self._ranks.root and not self.claim.is_lost():
                    status_files.end(self._status_directory)
                    self._is_open = False  # any later status is that of another job
            self.claim.close(self._ranks.root)
            atomic_files.refresh(self.path)

    def _stop_watching(self) -> None:
        if own.claim is self.claim:
            own.claim = None


class StatusFile:
    """The status file of one rank, for `goco watch`.

    The rank only copies a few numbers, and a thread writes them. A slow file system delays only the thread.

    Parameters
    ----------
    directory : Path
        Created by rank 0 with `goco_mpi.record.status_files`. A rank whose node does not see it tries again.
    rank, size : int
        This rank, and the number of ranks. With many ranks each writes less often.
    host : str
    claim : Claim, optional
        No status is written when it is lost.

    Attributes
    ----------
    period_s : float
        Seconds between two writes.
    """

    def __init__(self, directory: Path, rank: int, size: int, host: str, claim: Claim | None = None) -> None:
        self._directory, self._rank, self._host, self._claim = directory, rank, host, claim
        self.period_s = status_files.period_s(size)
        self._numbers: dict[str, Any] = {}
        self._due_s = self._start_s = 0.0
        self._ended = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self, **numbers: Any) -> None:
        """Write the first status, and start the thread."""
        self._start_s = time.perf_counter()
        self.update(**numbers)
        self._thread = threading.Thread(target=self._write_periodically, name="goco_mpi.status", daemon=True)
        self._thread.start()

    @property
    def is_due(self) -> bool:
        """Whether it is time for new numbers."""
        return time.perf_counter() >= self._due_s

    def update(self, state: str = "running", **numbers: Any) -> None:
        """Note new numbers; the state is ``running`` or ``ended``."""
        now = time.perf_counter()
        self._due_s = now + self.period_s
        noted = {"host": self._host, "state": state, "noted_s": round(now - self._start_s, 3)}
        self._numbers = {**noted, **numbers}  # a new dictionary, as the thread may be writing the previous one

    def finish(self, **numbers: Any) -> None:
        """Write the last status."""
        self.update("ended", **numbers)
        self.close()

    def close(self) -> None:
        """End the thread after a last write, also after an error."""
        self._ended.set()
        if self._thread is not None:
            self._thread.join(FINAL_WRITE_LIMIT_S)  # with a limit, as the file system may hang

    def _write_periodically(self) -> None:
        is_seen = False
        while self._claim is None or not self._claim.was_lost:
            last = self._ended.is_set()
            status = {**self._numbers, "up_s": round(time.perf_counter() - self._start_s, 3)}
            if not is_seen:
                atomic_files.refresh(self._directory)
            with contextlib.suppress(OSError):
                status_files.write(self._directory, self._rank, status)
                is_seen = True
            if last:
                return
            self._ended.wait(self.period_s)
