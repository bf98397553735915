"""Write one rank's parts of the checkpoints, in a thread while the rounds continue."""

from __future__ import annotations

import contextlib
import math
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

from goco_mpi.config.schema import CheckpointConfig, RunConfig, to_dict
from goco_mpi.core.methods import State
from goco_mpi.errors import InputError
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer
from goco_mpi.record.checkpoint_files import STOPPED_EARLY, CheckpointFiles
from goco_mpi.record.outcome import needs_more_rounds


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


def is_unfinished(config: RunConfig, stopped_by: str) -> bool:
    """Return whether a run that has ended for this reason is expected to be resumed."""
    return stopped_by in STOPPED_EARLY or needs_more_rounds(stopped_by, to_dict(config))


class CheckpointWriter(Observer):
    """Writes one rank's parts of the checkpoints, without waiting for other ranks.

    A rank begins a checkpoint when it is due by its own rounds or clock, or when a message reports a newer one than its
    own. It copies its state, and a thread writes the copy. A checkpoint that begins while the last one is still being
    written is skipped. From then on the rank writes only every second checkpoint, then every fourth, and so on: all
    ranks write the checkpoints whose number is a multiple of a high power of two, so that these are complete.

    Parameters
    ----------
    config : CheckpointConfig
        Without ``every`` and ``every_s`` the only checkpoint is that of a run that has not finished.
    files : CheckpointFiles
    prefix : str
        Name of this rank, for messages about files that cannot be written.

    Attributes
    ----------
    n_written, n_skipped, n_failed : int
        Parts that were written, skipped because writing takes longer than a checkpoint period, and not written because
        of an error.
    """

    def __init__(self, config: CheckpointConfig, files: CheckpointFiles, prefix: str) -> None:
        self._config = config
        self._files = files
        self._prefix = prefix
        self._periodic = config.every is not None or config.every_s is not None
        self._next_round = self._next_s = math.inf
        self._start_s = 0.0
        self._stride = 1
        self._thread: threading.Thread | None = None
        self._prepared: Callable[[], None] | None = None
        self.n_written = self.n_skipped = self.n_failed = 0

    def start(self, rank: Rounds) -> None:
        """Start the clock."""
        self._start_s = time.perf_counter()
        self._schedule(rank.round)

    def before_round(self, rank: Rounds) -> None:
        """Write this rank's part if one is due before the gradient."""
        if not rank.exchange.n_failed and self._is_due(rank):
            self._make(rank)

    def before_send(self, rank: Rounds) -> None:
        """Write this rank's part if a received message asks for one."""
        if self._is_requested(rank):
            self._make(rank)

    def before_mix(self, rank: Rounds) -> None:
        """Write this rank's part of a checkpoint if a message that has arrived requests one."""
        if self._is_requested(rank):
            self._make(rank, after_sending=True)

    def finish(self, rank: Rounds) -> None:
        """Write the final checkpoint, unless this rank has written its part of a finished neighbour's.

        In a run without regular checkpoints it is only written in `complete`.
        """
        exchange = rank.exchange
        if exchange.n_failed or rank.diverged or exchange.diverged or self._has_final(rank):
            return
        if self._periodic or exchange.stopped or rank.has_one_result:
            exchange.final_checkpoint_id = max(exchange.checkpoint_id + 1, exchange.newest_checkpoint_id)
            self._make(rank)

    def save_now(self, rank: Rounds) -> None:
        """Write the present state of a rank that waits for a silent one, and return when it is written. No MPI."""
        self.complete(True, 60.0)

    def write_final(self, rank: Rounds, config: RunConfig, stopped_by: str, ids: dict[int, int], keeper: int) -> None:
        """Write the final checkpoint if the run needs one, and wait for it. No MPI; the call may be repeated.

        ``ids`` has the ``checkpoint_id`` of each remaining rank, and ``keeper`` is the rank with the newest round.
        """
        self.complete(is_unfinished(config, stopped_by), config.stop.shutdown_s)

    def complete(self, wanted: bool, time_limit_s: float) -> None:
        """Write the part that `finish` prepared if it is ``wanted``, and wait until all parts are written."""
        if wanted and self._prepared is not None:
            self._start_thread(self._prepared)
            self._prepared = None
        if self._thread is not None:
            self._thread.join(time_limit_s)
            if self._thread.is_alive():
                self._print_problem(f"is not complete: writing it took longer than {time_limit_s:g} s")

    def clean_up(self) -> None:
        """Remove old and incomplete checkpoints. Call it when all ranks have written their parts."""
        with contextlib.suppress(OSError):
            self._files.tidy()

    def counts(self) -> dict[str, int]:
        """Return the counts, by column of the record."""
        return {
            "checkpoints": self.n_written,
            "checkpoints_skipped": self.n_skipped,
            "checkpoints_failed": self.n_failed,
        }

    def _is_requested(self, rank: Rounds) -> bool:
        """Return whether this rank knows of a checkpoint that it has not written its part of."""
        exchange = rank.exchange
        return exchange.newest_checkpoint_id > exchange.checkpoint_id and not exchange.n_failed

    def _has_final(self, rank: Rounds) -> bool:
        return 0 < rank.exchange.final_checkpoint_id <= rank.exchange.checkpoint_id

    def _is_due(self, rank: Rounds) -> bool:
        if self._is_requested(rank):
            return True
        if self._has_final(rank):
            return False
        if rank.round >= self._next_round:
            return True
        if time.perf_counter() >= self._next_s:
            self._schedule(rank.round)
            return rank.exchange.request_checkpoint()
        return False

    def _make(self, rank: Rounds, after_sending: bool = False) -> None:
        """Copy the rank's state as its part of the next checkpoint, and start a thread that writes it."""
        try:
            write = self._begin(rank, after_sending)
        except TypeError as error:  # the state of a user's method; see `check_storable`
            self.n_failed += 1
            if self.n_failed == 1 and rank.context.worker == 0:
                self._print(f"cannot be made: {error}. The run continues without checkpoints")
            return
        if write is None:
            self.n_skipped += 1
        elif self._periodic:
            self._start_thread(write)
        else:
            self._prepared = write

    def _begin(self, rank: Rounds, after_sending: bool) -> Callable[[], None] | None:
        """Take the next checkpoint id and copy the state; return the function that writes it, or None to skip it."""
        from goco_mpi.record.flatten import flatten

        exchange, round_ = rank.exchange, rank.round
        first_id, new_id = exchange.checkpoint_id + 1, max(exchange.checkpoint_id + 1, exchange.newest_checkpoint_id)
        # No message with an id in this range was mixed, so this state is valid for all of them.
        ids = self._ids_to_write(range(first_id, new_id + 1), final=bool(exchange.final_checkpoint_id))
        exchange.checkpoint_id = first_id  # messages with this id or a later one do not belong to the state
        try:
            state = self._state_of(rank, after_sending) if ids else None
            part = None if state is None else flatten(state)
        finally:
            exchange.checkpoint_id = new_id
            self._schedule(max(round_, exchange.newest_round))
        if state is None or part is None:
            return None
        text, arrays = part
        worker, resumed_in = rank.context.worker, round_ if "state" in state else None

        def write() -> None:
            for checkpoint_id in ids:
                self._files.write(checkpoint_id, worker, resumed_in, text, arrays)

        return write

    def _state_of(self, rank: Rounds, after_sending: bool) -> dict[str, Any]:
        return rank.state_dict(after_sending)

    def _ids_to_write(self, ids: range, final: bool) -> range:
        """Return those of several checkpoints to write: at most two, as ranks that end may each have begun one."""
        if final:
            return ids[-2:]
        own = range(-(-ids.start // self._stride) * self._stride, ids.stop, self._stride)
        if own and self._thread is not None and self._thread.is_alive():
            self._stride *= 2
            return range(0)
        return own[-2:]

    def _schedule(self, round_: int) -> None:
        """Set the round and the time at which this rank begins the next checkpoint."""
        if self._config.every is not None:
            self._next_round = (round_ // self._config.every + 1) * self._config.every
        if self._config.every_s is not None:
            passed = (time.perf_counter() - self._start_s) / self._config.every_s
            self._next_s = self._start_s + (math.floor(passed + 0.5) + 1) * self._config.every_s

    def _start_thread(self, write: Callable[[], None]) -> None:
        previous = self._thread

        def work() -> None:
            if previous is not None:
                previous.join()
            try:
                write()
                self.n_written += 1
            except OSError as error:
                self.n_failed += 1
                if self.n_failed == 1:
                    self._print_problem(f"cannot be written: {error.strerror or error}. The run continues without")

        self._thread = threading.Thread(target=work, name="goco_mpi.checkpoint", daemon=True)
        self._thread.start()

    def _print_problem(self, problem: str) -> None:
        self._print(f"{problem}. Free some space there, or choose another --out next time")

    def _print(self, problem: str) -> None:
        text = f"goco: {self._prefix} a checkpoint in {str(self._files.directory)!r} {problem}."
        print(text, file=sys.stderr, flush=True)
