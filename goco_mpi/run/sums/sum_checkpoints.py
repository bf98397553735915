"""Write the checkpoints of exact sums, in which one rank stores the state of the solver for all."""

import math
import time
from collections import deque
from typing import Any, cast

from goco_mpi.config.layout import Layout
from goco_mpi.config.schema import CheckpointConfig
from goco_mpi.exact_sums.rules.sum_rounds import SumRounds
from goco_mpi.protocol.membership.limits import END_OF_RUN_S
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.record.checkpoint_files import CheckpointFiles
from goco_mpi.record.outcome import SOLVER_ENDS
from goco_mpi.record.recorders import Snapshots
from goco_mpi.run.checkpoint.checkpoint_writer import CheckpointWriter, Part

MAX_ROUNDS_BEHIND = 10
"""Age of the parameters in a checkpoint by time. Ranks do not agree on a time, so that they join slices by rounds."""
TURN_S, BYTES_PER_S = 0.1, 5e7
"""A rank leaves those before it this time to write the solver, and the time for its bytes at this speed."""
N_LOOKS = 10
OVERDUE_S = 2.0
"""Time without a new solver on disk after which the other holders offer theirs, at the next checkpoint."""


def join_intervals(config: CheckpointConfig) -> tuple[int | None, ...]:
    """Return the numbers of rounds after which the checkpoints need the joined parameters of a solver in slices."""
    return config.every, None if config.every_s is None else MAX_ROUNDS_BEHIND


class SumCheckpoints(CheckpointWriter):
    """Writes one rank's parts. Usually those of all ranks but one only have counts and the states of observers.

    The owner of the first shard writes the solver. If it is late, or its files do not appear, the other holders of that
    shard do so: no round ends without one of them. A rank writes no solver if the files have one that is new enough.

    No message carries the number of a checkpoint. It follows from the round, and from the time since the set-up, which
    all ranks leave together. The parts need not be of the same round. The parameters are those of `CheckpointWriter`.
    """

    def __init__(self, layout: Layout, files: CheckpointFiles, prefix: str, snapshots: Snapshots) -> None:
        super().__init__(layout, files, prefix, snapshots)
        self._set_up_s, self._id_at_zero = time.perf_counter(), 0
        self._keepers = layout.piece_holders.holders(0)
        self._due_round: int | None = None  # of the newest checkpoint, until this rank has looked after its solver
        self._with_solver: deque[int] = deque(maxlen=2)
        self._stands_in = self._misses_solver = False
        self._awaited_round, self._looked_round, self._awaited_since_s = -math.inf, 0, 0.0
        self._last: dict[str, Any] | None = None

    def start(self, rank: Rounds) -> None:
        """Note the number after which the checkpoints of this job begin."""
        super().start(rank)
        self._id_at_zero = rank.exchange.checkpoint_id - self._n_by_rounds(rank)

    def before_round(self, rank: Rounds) -> None:
        """Write this rank's part if one is due, and the solver if its usual writer is late."""
        exchange, worker, every_s = rank.exchange, rank.context.worker, self._config.every_s
        n_by_time = 0 if every_s is None else int((time.perf_counter() - self._set_up_s) / every_s)
        number = self._id_at_zero + self._n_by_rounds(rank) + n_by_time
        if ids := range(exchange.checkpoint_id + 1, number + 1):
            exchange.checkpoint_id = exchange.newest_checkpoint_id = number
            self._due_round = rank.round - rank.lag
        if worker == self._keepers[0]:
            if ids and self._not_skipped(ids):
                self._write(rank, number, self._due_round)
        elif self._is_writing:
            self.n_skipped += bool(ids)
        elif self._due_round is not None and worker in self._keepers and self._replaces_first(rank):
            is_sure = self._stands_in and not self._misses_solver
            self._write(rank, number, self._due_round, turn=0 if is_sure else self._keepers.index(worker))
            self._due_round = None
        elif ids:
            self._write(rank, number)

    def finish(self, rank: Rounds) -> None:
        """Keep this rank's counts, without the time in which it waits for the others."""
        self._last = rank.state_dict()

    def _save_now(self, rank: Rounds) -> None:
        # Any ranks may be silent, so all offer the solver: twice as many in each turn.
        self._write(rank, rank.exchange.checkpoint_id + 1, rank.round - rank.lag, rank.context.worker.bit_length())

    def _write_final(self, rank: Rounds, ids: dict[int, int], keeper: int) -> None:
        self._write(rank, max(ids.values()) + 1, math.inf if rank.context.worker == keeper else None)

    def _may_continue_after(self, stopped_by: str) -> bool:
        return stopped_by not in SOLVER_ENDS

    def _n_by_rounds(self, rank: Rounds) -> int:
        return 0 if self._config.every is None else rank.round // self._config.every

    def _write(self, rank: Rounds, number: int, needed_round: float | None = None, turn: int = 0) -> None:
        """Start to write this rank's part: with the solver, unless the files have the needed round by its turn."""
        state, worker, round_ = self._last or rank.state_dict(), rank.context.worker, rank.round - rank.lag
        own = {name: value for name, value in state.items() if name not in ("params", "state")}
        if (counts := self._copy(rank, own)) is None:
            return
        whole = None
        if needed_round is not None:
            sums = cast("SumRounds", rank)
            whole = self._copy(rank, state | sums.common_state() | {"solver": sums.computation.solver.portable()})

        def write() -> None:
            self._stands_in = False
            if whole is not None and needed_round is not None and self._stays_missing(needed_round, turn, whole):
                self._files.write(number, worker, round_, *whole)
                self._with_solver.append(number)
                self._stands_in = True
            elif number not in self._with_solver:
                self._files.write(number, worker, None, *counts)
            self.n_written += 1
            if worker in self._keepers[1:] and not self._stands_in:
                self._look_for_solver(round_)

        self._start_writing(rank, write)

    def _replaces_first(self, rank: Rounds) -> bool:
        return self._misses_solver or self._keepers[0] in rank.exchange.suspects()

    def _look_for_solver(self, round_: int) -> None:
        """Note whether the solver of an earlier checkpoint is overdue."""
        if self._files.newest_round() >= self._awaited_round:
            self._awaited_round = (self._looked_round + round_) / 2  # its writer may be in an earlier round
            self._awaited_since_s = time.perf_counter()
        self._looked_round = round_
        self._misses_solver = time.perf_counter() - self._awaited_since_s > OVERDUE_S

    def _stays_missing(self, round_: float, turn: int, part: Part) -> bool:
        """Return whether no other rank writes the solver of this round, or of a later one, before this rank's turn."""
        turn_s = TURN_S + sum(array.nbytes for array in part[1].values()) / BYTES_PER_S
        wait_s = min(turn * turn_s, (self._layout.config.stop.shutdown_s or END_OF_RUN_S) / 2)
        for _ in range(N_LOOKS if turn else 0):
            if self._files.newest_round() >= round_:
                return False
            time.sleep(wait_s / N_LOOKS)
        return self._files.newest_round() < round_
