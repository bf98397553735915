"""``method.tolerance`` of gossip on MPI: end the rounds without a barrier."""

from __future__ import annotations

import time
from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.config.layout import Layout
from goco_mpi.linear.remaining_error import LossChecks
from goco_mpi.mpi.polling import wait
from goco_mpi.mpi.process_failures import is_process_failure
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.start import MPI
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer

WEIGHT_BEHIND = 1e-12
"""Weight in the mean of a rank that is far behind. It is above 0, as all ranks may be."""


class ToleranceCheck(Observer):
    """Ends the run when the loss at the mean of the ranks has settled. Collective.

    Two nonblocking sums give the mean and then its loss. The rounds go on meanwhile, so that a slow rank only delays
    the check. After a rank has failed there are no more checks.

    Parameters
    ----------
    session : Session
    layout : Layout
    tolerance : float
    start : ndarray of shape (n_params,)
    """

    def __init__(self, session: Session, layout: Layout, tolerance: float, start: Array) -> None:
        self._comm, self._size, self._start = session.comm.Dup(), session.size, start
        self._checks = LossChecks(tolerance)
        self._request: MPI.Request | None = None
        self._total = np.empty(0)
        self._n_sums, self._has_failed = 0, False
        self._first_loss: float | None = None

    def before_round(self, rank: Rounds) -> None:
        """Compute this rank's part of the first loss. A preconditioner has moved a regression to its best constant."""
        if self._first_loss is None:
            self._first_loss = rank.local_loss(self._start if rank.round else rank.params)

    def after_round(self, rank: Rounds) -> None:
        """Go on with the check as far as that needs no waiting."""
        if self._has_failed or rank.exchange.n_failed:
            return
        try:
            if self._request is None:
                if self._checks.is_due(rank.round):
                    weight = WEIGHT_BEHIND if rank.attendance.is_behind(rank.round) else 1.0
                    self._begin_sum(weight * np.append(rank.result, [rank.round, 1.0]))
            elif self._request.Test():
                self._take_sum(rank)
        except MPI.Exception as error:
            if not is_process_failure(error):
                raise
            self._has_failed = True

    def _take_sum(self, rank: Rounds) -> None:
        self._request, total = None, self._total
        if self._n_sums % 2:
            mean = total[:-1] / total[-1]
            self._begin_sum(np.array([mean[-1] / self._size, rank.local_loss(mean[:-1]), self._first_loss]))
        elif self._checks.has_settled(float(total[0]), float(total[1]), None if self._start.any() else float(total[2])):
            rank.stop("tolerance")

    def _begin_sum(self, own: Array) -> None:
        self._total, self._n_sums = own, self._n_sums + 1
        self._request = self._comm.Iallreduce(MPI.IN_PLACE, own)

    def close(self, session: Session, time_limit_s: float) -> None:
        """Complete the sum that only some ranks may have begun. Collective, unless ranks have failed."""
        if self._comm == MPI.COMM_NULL or session.comm.Get_size() < self._size:
            return
        n_sums, end_s = session.comm.allreduce(self._n_sums, MPI.MAX), time.perf_counter() + time_limit_s
        while self._request is None or wait(self._request, end_s):
            if self._n_sums == n_sums:
                self._comm.Free()
                return
            self._begin_sum(np.zeros(3 if self._n_sums % 2 else len(self._start) + 2))

    def state_dict(self) -> dict[str, Any]:
        """Return the checks so far."""
        return {"checks": self._checks.checks, "first_loss": self._first_loss}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned."""
        self._checks.checks, self._first_loss = state.get("checks", []), state.get("first_loss")
