"""Compute pieces of a standby sum that last as long as the experiment's artificial slowness demands."""

from __future__ import annotations

import time
from collections.abc import Callable

from goco_mpi.protocol.actions import ComputePiece
from goco_mpi.protocol.rounds import RankRounds


class TimedPieces:
    """Computes the pieces that a rank's rounds ask for, and takes in messages meanwhile.

    Parameters
    ----------
    rank : RankRounds
    progress : callable (float) -> object
        Transfers messages until one has arrived, or until a time of `time.perf_counter`.
    """

    def __init__(self, rank: RankRounds, progress: Callable[[float], object]) -> None:
        self._rank = rank
        self._progress = progress
        self._too_long_s = 0.0

    def compute(self, action: ComputePiece) -> None:
        """Compute a piece, unless another rank has finished it before."""
        self._progress(0.0)
        if not action.is_needed:
            return
        began_s = time.perf_counter()
        value = self._rank.compute_piece(action.piece)
        duration_s = self._rank.piece_s()
        if duration_s > 0.0:
            end_s = began_s + max(duration_s - self._too_long_s, 0.0)
            while time.perf_counter() < end_s:
                self._progress(end_s)
                if not action.is_needed:
                    return
            # A sleep often lasts too long. The next one is shorter by that.
            self._too_long_s = time.perf_counter() - end_s
        action.value = value
