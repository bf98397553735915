"""Note the status of one rank between its rounds, for `goco watch`."""

import math
import time
from typing import Any

from goco_mpi.core.own_rows import OwnRows
from goco_mpi.errors import GocoError
from goco_mpi.exact_sums.rules.sum_rounds import SumRounds
from goco_mpi.mpi.output import StatusFile
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer

LOSS_TIME_FRACTION = 0.01
"""Fraction of its time that a rank may spend on the loss for its status."""


class LossClock:
    """Decides in which rounds a rank computes its part of the loss, in at most `LOSS_TIME_FRACTION` of its time.

    The interval is a power of two, so that ranks with different intervals still have rounds in common. In a synchronous
    run, ranks that compute the loss in different rounds would delay all others in each of these rounds.

    Parameters
    ----------
    period_s : float
        Shortest time between two losses.

    Examples
    --------
    >>> clock = LossClock(period_s=1.0)
    >>> clock.due(1), clock.computed(1, seconds=0.002, round_s=0.01), clock.due(2)
    (True, None, False)
    >>> clock.every
    128
    """

    def __init__(self, period_s: float) -> None:
        self._period_s = period_s
        self._last = -1
        self.every = 1

    def due(self, round_: int) -> bool:
        """Return whether the loss is due in a round."""
        return round_ // self.every > self._last

    def computed(self, round_: int, seconds: float, round_s: float) -> None:
        """Set the interval, from the duration of the loss in ``seconds`` and that of a round."""
        interval_s = max(self._period_s, seconds / LOSS_TIME_FRACTION)
        self.every = 2 ** max(math.ceil(math.log2(interval_s / max(round_s, 1e-9))), 0)
        self._last = round_ // self.every


def _measures(rank: Rounds) -> dict[str, float]:
    """Return this rank's part of the loss. A model of the user also gives the scores of its part of the test rows."""
    local = rank.context.local
    if not isinstance(local, OwnRows):
        return {"loss": part} if math.isfinite(part := rank.loss_part()) else {}
    try:
        scores, n_rows, _ = local.test_sums(rank.params)
    except GocoError, MemoryError:  # the evaluation reports it, after the training is saved
        scores, n_rows = 0.0, 0
    rank.test_score = scores / n_rows if n_rows else None
    found = {"loss": local.sampled_loss(rank.params), "scores": scores, "test_rows": n_rows}
    return {name: value for name, value in found.items() if math.isfinite(value)}


class StatusWriter(Observer):
    """Notes the status of one rank while the run lasts."""

    needs_params = False

    def __init__(self, file: StatusFile) -> None:
        self._file = file
        self._clock = LossClock(self._file.period_s)
        self._loss: dict[str, float] = {}
        self._start_s = 0.0
        self._first_round = 0

    def start(self, rank: Rounds) -> None:
        """Write the first status."""
        self._first_round = rank.round
        self._start_s = time.perf_counter()
        self._file.start(**self._numbers(rank))

    def after_round(self, rank: Rounds) -> None:
        """Copy the rank's numbers if a new status is due."""
        if self._clock.due(rank.round) and not (isinstance(rank, SumRounds) and rank.known_loss() is None):
            before = time.perf_counter()
            self._loss = _measures(rank)
            now = time.perf_counter()
            n_rounds = max(rank.round - self._first_round, 1)
            self._clock.computed(rank.round, now - before, (now - self._start_s) / n_rounds)
        if self._file.is_due:
            self._file.update(**self._numbers(rank))

    def finish(self, rank: Rounds) -> None:
        """Write the last status."""
        self._file.finish(**self._numbers(rank))

    def _numbers(self, rank: Rounds) -> dict[str, Any]:
        counts = rank.gradient_counts
        return {
            "round": rank.round,
            "gradients": counts.gradients + counts.partial_gradients,
            "late": counts.late_gradients,
            "wait_s": round(rank.counts.wait_s, 3),
            "suspects": rank.exchange.suspects(),
            **self._loss,
        }
