"""Write the checkpoints of methods that exchange vectors, in which each rank stores its own state."""

import contextlib
import math
import threading
import time
from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import Any

from goco_mpi.config.layout import Layout
from goco_mpi.core.methods import State
from goco_mpi.protocol.attendance import MIN_GAP
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.record.checkpoint_files import LOOSE, CheckpointFiles
from goco_mpi.record.recorders import Snapshots
from goco_mpi.run.checkpoint.checkpoint_writer import CheckpointWriter, Part

PAUSES_S = (0.0, 0.02, 0.08, 0.3, 0.6)
"""Before the looks for the parts of other ranks. Without a silent neighbour a rank only takes the last look."""


class VectorCheckpoints(CheckpointWriter):
    """Writes one rank's parts. The parameters are those of `CheckpointWriter`.

    A rank begins a checkpoint when it is due by its own rounds or clock, or when a message reports a newer one than its
    own. If parts stay missing, the rank accepts the checkpoint with those of at least half of the ranks.
    """

    def __init__(self, layout: Layout, files: CheckpointFiles, prefix: str, snapshots: Snapshots) -> None:
        super().__init__(layout, files, prefix, snapshots)
        self._next_round = self._next_s = math.inf
        self._start_s = 0.0
        self._written: deque[tuple[int, int]] = deque(maxlen=3)  # the number and the round of each part
        self._watcher: threading.Thread | None = None
        self._has_finished, self._is_over = False, threading.Event()

    def start(self, rank: Rounds) -> None:
        """Start the clock."""
        super().start(rank)
        self._start_s = time.perf_counter()
        self._schedule(rank.round)

    def before_round(self, rank: Rounds) -> None:
        """Write this rank's part if one is due before the gradient."""
        if self._is_due(rank):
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
        """Write the final checkpoint, unless this rank has written its part of a finished neighbour's."""
        exchange, self._has_finished = rank.exchange, True
        if rank.diverged or exchange.diverged or self._has_final(rank):
            return
        exchange.final_checkpoint_id = max(exchange.checkpoint_id + 1, exchange.newest_checkpoint_id)
        self._make(rank)

    def _save_now(self, rank: Rounds) -> None:
        self._write_present(rank)
        self._start_thread(partial(self._accept_present, self._layout.n_workers - rank.exchange.n_failed))

    def _write_final(self, rank: Rounds, ids: dict[int, int], keeper: int) -> None:
        self._is_over.set()
        self._write_present(rank)
        oldest, newest = min(ids.values()), max(ids.values())

        def accept() -> None:
            # A woken rank may have ended before it heard of the newer checkpoints.
            is_old = oldest < newest and dict(self._written).get(oldest, -math.inf) + MIN_GAP < rank.round
            if is_old or len(ids) < self._layout.n_workers:
                self._accept_present(len(ids))

        self._start_thread(accept)

    def _write_present(self, rank: Rounds) -> None:
        """Write a part that no message announces, unless this rank has written its final one."""
        if not (self._has_finished and self._has_final(rank)):
            number = rank.exchange.checkpoint_id + 1
            part = self._copy(rank, rank.state_dict() | {LOOSE: True})
            self._write(rank, range(number, number + 1), rank.round, part)

    def _accept_present(self, n_ranks: int) -> None:
        """Accept the newest checkpoint that half of so many ranks have. If that is old, this rank's part is enough."""
        for pause_s in PAUSES_S:
            time.sleep(pause_s)
            if not self._written or self._accept(*self._written[-1], n_ranks):
                return
        *older, (number, round_) = self._written
        for one in older:
            self._accept(*one, n_ranks)
        if (saved := self._files.newest_round()) < 0 or saved + MIN_GAP < round_:
            self._accept(number, round_, 1)

    def _watch(self, number: int, round_: int, n_ranks: int, pauses_s: Sequence[float]) -> None:
        for pause_s in pauses_s:
            if self._is_over.wait(pause_s) or self._accept(number, round_, n_ranks):
                return

    def _accept(self, number: int, round_: int, n_ranks: int) -> bool:
        """Accept a checkpoint if half of so many ranks have it; return whether nothing is left to do."""
        with contextlib.suppress(OSError):  # newer checkpoints have replaced it
            return self._files.accept(number, round_, math.ceil(n_ranks / 2))
        return True

    def _is_requested(self, rank: Rounds) -> bool:
        """Return whether this rank knows of a checkpoint that it has not written its part of."""
        return rank.exchange.newest_checkpoint_id > rank.exchange.checkpoint_id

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
        exchange = rank.exchange
        # No message with an id in this range was mixed, so this state is valid for all of them.
        due = range(exchange.checkpoint_id + 1, max(exchange.checkpoint_id + 1, exchange.newest_checkpoint_id) + 1)
        ids = (due if exchange.final_checkpoint_id else self._not_skipped(due))[-2:]  # ending ranks may begin two
        exchange.checkpoint_id = due[0]  # messages with this id or a later one do not belong to the state
        # Ranks that need states of one round do not reach a time in the same round.
        is_untimely = self._layout.method.in_step and self._config.every is None and not self._has_finished
        loose = {LOOSE: True} if exchange.n_failed or is_untimely else {}
        part = self._copy(rank, rank.state_dict(after_sending) | loose) if ids else None
        exchange.checkpoint_id = due[-1]
        self._schedule(max(rank.round, exchange.newest_round))
        self._write(rank, ids, rank.round, part, is_watched=not exchange.final_checkpoint_id)

    def _copy(self, rank: Rounds, state: dict[str, Any]) -> Part | None:
        """See `CheckpointWriter`. If a method of the user has its own class of state, it begins again at the mean."""
        from goco_mpi.record.flatten import flatten

        try:
            return flatten(state)
        except TypeError:
            return super()._copy(rank, state | {"state": State(rank.params), LOOSE: True})

    def _write(self, rank: Rounds, ids: range, round_: int, part: Part | None, is_watched: bool = False) -> None:
        """Start a thread that writes a part. Another one may then watch whether the other ranks write theirs."""
        if part is None:
            return
        n_ranks = self._layout.n_workers - rank.exchange.n_failed
        is_silent = rank.exchange.n_failed or rank.exchange.oldest_round() + MIN_GAP < round_

        def write() -> None:
            for number in ids:
                self._files.write(number, rank.context.worker, round_, *part)
                self._written.append((number, round_))
            self.n_written += 1
            if is_watched and (is_silent or self._watcher is None or not self._watcher.is_alive()):
                watch = partial(self._watch, ids[-1], round_, n_ranks, PAUSES_S if is_silent else [sum(PAUSES_S)])
                self._watcher = threading.Thread(target=watch, name="goco_mpi.checkpoint", daemon=True)
                self._watcher.start()

        self._start_writing(rank, write)

    def _schedule(self, round_: int) -> None:
        """Set the round and the time at which this rank begins the next checkpoint."""
        if self._config.every is not None:
            self._next_round = (round_ // self._config.every + 1) * self._config.every
        if self._config.every_s is not None:
            passed = (time.perf_counter() - self._start_s) / self._config.every_s
            self._next_s = self._start_s + (math.floor(passed + 0.5) + 1) * self._config.every_s
