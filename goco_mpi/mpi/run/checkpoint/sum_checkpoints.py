"""Write the checkpoints of exact sums, in which one rank stores the state of the solver for all."""

from __future__ import annotations

import time
from typing import Any, cast

from goco_mpi.config.schema import CheckpointConfig, RunConfig
from goco_mpi.mpi.run.checkpoint.checkpoint_writer import CheckpointWriter, is_unfinished
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.standby.sum_rounds import SumRounds
from goco_mpi.record.checkpoint_files import CheckpointFiles

MAX_ROUNDS_BEHIND = 10
"""Age of the parameters in a checkpoint by time. Ranks do not agree on a time, so that they join slices by rounds."""


def join_intervals(config: CheckpointConfig) -> tuple[int | None, ...]:
    """Return the numbers of rounds after which the checkpoints need the joined parameters of a solver in slices."""
    return config.every, None if config.every_s is None else MAX_ROUNDS_BEHIND


class SumCheckpoints(CheckpointWriter):
    """Writes one rank's parts. Those of all ranks but one only have counts and the states of observers.

    No message carries the number of a checkpoint. It follows from the round, and from the time since the set-up, which
    all ranks leave together. The parts need not be of the same round. The parameters are those of `CheckpointWriter`.
    """

    def __init__(self, config: CheckpointConfig, files: CheckpointFiles, prefix: str) -> None:
        super().__init__(config, files, prefix)
        self._set_up_s, self._id_at_zero, self._keeper = time.perf_counter(), 0, 0
        self._last: dict[str, Any] | None = None

    def start(self, rank: Rounds) -> None:
        """Note the number after which the checkpoints of this job begin."""
        self._id_at_zero = rank.exchange.checkpoint_id - self._n_by_rounds(rank)

    def finish(self, rank: Rounds) -> None:
        """Keep this rank's state for `write_last`."""
        self._last = rank.state_dict()

    def write_final(self, rank: Rounds, config: RunConfig, stopped_by: str, ids: dict[int, int], keeper: int) -> None:
        """See `CheckpointWriter`."""
        is_spare = config.edition > 1 and stopped_by in ("tolerance", "no_progress")  # no job can resume such a run
        is_wanted = is_unfinished(config, stopped_by) or (config.checkpoint != CheckpointConfig() and not is_spare)
        if is_wanted and len(ids) == rank.context.n_workers:
            self.write_last(rank, max(ids.values()) + 1, keeper)
        super().write_final(rank, config, stopped_by, ids, keeper)

    def write_last(self, rank: Rounds, checkpoint_id: int, keeper: int) -> None:
        """Prepare the final checkpoint for `complete`. All ranks pass its number, and the rank with the result."""
        exchange, self._keeper = rank.exchange, keeper
        exchange.checkpoint_id = checkpoint_id - 1
        exchange.final_checkpoint_id = exchange.newest_checkpoint_id = checkpoint_id
        self._make(rank)

    def _n_by_rounds(self, rank: Rounds) -> int:
        return 0 if self._config.every is None else rank.round // self._config.every

    def _is_due(self, rank: Rounds) -> bool:
        every_s = self._config.every_s
        n_by_time = 0 if every_s is None else int((time.perf_counter() - self._set_up_s) / every_s)
        rank.exchange.newest_checkpoint_id = self._id_at_zero + self._n_by_rounds(rank) + n_by_time
        return self._is_requested(rank)

    def _state_of(self, rank: Rounds, after_sending: bool) -> dict[str, Any]:
        state, common = self._last or rank.state_dict(), cast("SumRounds", rank).common_state()
        if rank.context.worker == self._keeper:
            return state | common
        return {name: value for name, value in state.items() if name not in ("params", "state")}
