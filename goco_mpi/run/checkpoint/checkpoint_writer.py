"""Write one rank's parts of the checkpoints, in a thread while the rounds continue."""

import errno
import math
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

from numpy.typing import NDArray

from goco_mpi.config.layout import Layout
from goco_mpi.config.schema import CheckpointConfig, RunConfig
from goco_mpi.core.methods import State
from goco_mpi.errors import InputError
from goco_mpi.protocol.membership.limits import END_OF_RUN_S
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer
from goco_mpi.record.checkpoint_files import CheckpointFiles, periods_of
from goco_mpi.record.recorders import Snapshots
from goco_mpi.record.snapshot_file import SnapshotFile

REST = 8.0
"""A rank skips fewer checkpoints when its last one began so many times longer ago than writing it took."""
FREE_SPACE = "Free some space there, or choose another --out next time"
CHECK_MOUNT = "Check that directory and its mount on this node"

Part = tuple[str, dict[str, NDArray[Any]]]


def check_checkpoints(config: RunConfig, files: CheckpointFiles, state: State | None) -> None:
    """Raise an `InputError` if a rank cannot write checkpoints. The root gives its state.

    Without a key of ``[checkpoint]`` only the root checks its disk, as other nodes may not see it.
    """
    is_asked_for = config.checkpoint != CheckpointConfig()
    if is_asked_for and state is not None:
        check_storable(state)
    if is_asked_for or state is not None:
        files.check_writable()


def check_storable(state: State) -> None:
    """Check that a method's state can be written to a checkpoint.

    Raises
    ------
    InputError
        If it cannot, as with a method of the user's that has its own class for the state.
    """
    from goco_mpi.record.flatten import flatten  # only runs with checkpoints need it

    try:
        flatten(state)
    except TypeError as error:
        raise InputError(
            "[checkpoint] needs a method whose state consists of goco_mpi's classes, numbers, arrays and lists. Got a "
            f"state of which {error}. Store the data as attributes of a State, or leave [checkpoint] out."
        ) from None


class CheckpointWriter(Observer, ABC):
    """Writes one rank's parts of the checkpoints, without waiting for other ranks and without MPI.

    The rank copies its state, and a thread writes the copy. A checkpoint that begins while the last one is still being
    written is skipped. The rank then writes only every second checkpoint, then every fourth, and so on, until writing
    is quick again. All ranks write the checkpoints whose number is a multiple of a high power of two.

    Parameters
    ----------
    layout : Layout
    files : CheckpointFiles
    prefix : str
        Name of this rank, for messages about files that cannot be written.
    snapshots : Snapshots
        The new ones are written before each part, so that a complete checkpoint has its history.

    Attributes
    ----------
    n_written, n_skipped, n_failed : int
        Parts that were written, skipped because writing takes longer than a checkpoint period, and not written because
        of an error.
    """

    def __init__(self, layout: Layout, files: CheckpointFiles, prefix: str, snapshots: Snapshots) -> None:
        self._layout, self._config = layout, periods_of(layout.config)
        self._files = files
        self._prefix = prefix
        self._snapshots = snapshots
        self._snapshot_file: SnapshotFile
        self._first_step, self._has_written_final = math.inf, False
        self._spare_after: int | None = None
        self._stride, self._rested_s = 1, 0.0
        self._thread: threading.Thread | None = None
        self.n_written = self.n_skipped = self.n_failed = 0

    def start(self, rank: Rounds) -> None:
        """Note the step after which this job begins."""
        self._first_step = rank.counts.rounds
        self._snapshot_file = self._files.snapshot_file(rank.context.worker)

    def save_now(self, rank: Rounds) -> None:
        """Save the present state while the rank waits for a silent one, in a round or after the rounds.

        The call returns when a run can resume from that state, or after ``stop.shutdown_s``. It may be repeated.
        """
        if rank.counts.rounds > self._first_step and not (rank.diverged or rank.exchange.diverged):
            self._save_now(rank)
            self._join()

    def write_final(self, rank: Rounds, stopped_by: str, ids: dict[int, int], keeper: int, is_costly: bool) -> None:
        """Write the checkpoint before the evaluation, and wait for it. The call may be repeated with fewer ranks.

        ``ids`` has the ``checkpoint_id`` of each remaining rank, and ``keeper`` is the rank with the newest round. A
        checkpoint that ``is_costly`` is left out if only a failed evaluation would need it.
        """
        absent = set(range(self._layout.n_workers)) - set(ids)
        is_kept = self._may_continue_after(stopped_by) or (absent and self._layout.without(absent).lost_shards)
        self._spare_after = None if is_kept else max(ids.values())
        if is_costly and not is_kept:
            return
        n_failed = self.n_failed
        self._write_final(rank, ids, keeper)
        self._join()
        self._has_written_final = self.n_written > 0 and self.n_failed == n_failed and not self._is_writing

    def announce_final(self) -> None:
        """Print where the training is saved, if `write_final` has succeeded."""
        if self._has_written_final:
            sys.stderr.write(
                f"goco: the training is saved in {str(self._files.directory)!r}. --resume continues it, and "
                "--warm-start takes its parameters for a changed model.\n"
            )

    def clean_up(self, has_history: bool) -> None:
        """Remove old checkpoints, and the last ones if the solver has ended. On one rank, after `write_final`.

        The snapshots stay unless the record ``has_history`` of all shards.
        """
        if has_history:
            self._files.remove_snapshots()
        if self._spare_after is not None:
            self._files.remove_after(self._spare_after)
        self._files.tidy()

    def counts(self) -> dict[str, int]:
        """Return the counts, by column of the record."""
        return {
            "checkpoints": self.n_written,
            "checkpoints_skipped": self.n_skipped,
            "checkpoints_failed": self.n_failed,
        }

    @abstractmethod
    def _save_now(self, rank: Rounds) -> None:
        """Start the threads of `save_now`."""

    @abstractmethod
    def _write_final(self, rank: Rounds, ids: dict[int, int], keeper: int) -> None:
        """Start the threads of `write_final`."""

    def _may_continue_after(self, stopped_by: str) -> bool:
        return True

    def _copy(self, rank: Rounds, state: dict[str, Any]) -> Part | None:
        """Return the copy of a state for `CheckpointFiles.write`; None if it cannot be stored."""
        from goco_mpi.record.flatten import flatten

        try:
            return flatten(state)
        except TypeError as error:  # the state of a user's method or observer; see `check_storable`
            self.n_failed += 1
            if self.n_failed == 1 and rank.context.worker == 0:
                self._print(f"cannot be made: {error}. The run continues without checkpoints")
            return None

    @property
    def _is_writing(self) -> bool:
        return self._thread is not None and self._thread.is_alive()

    def _not_skipped(self, ids: range) -> range:
        """Return those of several checkpoints for which the rank has time."""
        if not self._is_writing and time.perf_counter() > self._rested_s:
            self._stride = max(self._stride // 2, 1)
        own = range(-(-ids.start // self._stride) * self._stride, ids.stop, self._stride)
        if own and self._is_writing:
            self._stride, own = 2 * self._stride, range(0)
        self.n_skipped += not own
        return own

    def _start_writing(self, rank: Rounds, write_part: Callable[[], None]) -> None:
        """Start a thread that writes the new snapshots, and then a part."""
        snapshots = self._snapshots.stored(rank.losses)

        def write() -> None:
            if not self._files.is_displaced():
                self._snapshot_file.write(list(snapshots))
            write_part()

        self._start_thread(write)

    def _start_thread(self, write: Callable[[], None]) -> None:
        previous = self._thread

        def work() -> None:
            if previous is not None:
                previous.join()
            began_s = time.perf_counter()
            try:
                write()
            except OSError as error:
                self.n_failed += 1
                if is_full := error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
                    self._snapshot_file.give_up()
                if self.n_failed == 1:
                    advice = FREE_SPACE if is_full else CHECK_MOUNT
                    self._print(f"cannot be written: {error.strerror or error}. The run continues without. {advice}")
            self._rested_s = began_s + REST * (time.perf_counter() - began_s)

        self._thread = threading.Thread(target=work, name="goco_mpi.checkpoint", daemon=True)
        self._thread.start()

    def _join(self) -> None:
        if self._thread is not None:
            time_limit_s = self._layout.config.stop.shutdown_s or END_OF_RUN_S
            self._thread.join(min(time_limit_s, threading.TIMEOUT_MAX))
            if self._thread.is_alive():
                self._print(f"is not complete: writing it took longer than {time_limit_s:g} s. {CHECK_MOUNT}")

    def _print(self, problem: str) -> None:
        text = f"goco: {self._prefix} a checkpoint in {str(self._files.directory)!r} {problem}."
        print(text, file=sys.stderr, flush=True)
