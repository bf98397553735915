"""``method.tolerance`` of gossip on MPI: end the rounds without a barrier, and estimate the error after them."""

from __future__ import annotations

import time
from functools import partial
from typing import Any

import numpy as np
from mpi4py import MPI

from goco_mpi.config.layout import Layout
from goco_mpi.core.methods import WorkerContext
from goco_mpi.core.problem import Problem
from goco_mpi.core.remaining_error import LossChecks, lowest_loss
from goco_mpi.core.standby.piece_holders import shard_holders
from goco_mpi.core.vectors import Array
from goco_mpi.errors import InputError
from goco_mpi.mpi.polling import wait
from goco_mpi.mpi.process_failures import is_process_failure
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.standby.piece_sums import SumDriver
from goco_mpi.protocol.observer import Observer
from goco_mpi.protocol.rounds import RankRounds


class ToleranceCheck(Observer):
    """Ends the run when the loss at the mean of all ranks has settled. Collective.

    Two nonblocking sums give the mean and then its loss. The rounds go on meanwhile, so that a slow rank only delays
    the check. After a rank has failed there are no more checks.

    Parameters
    ----------
    session : Session
    tolerance : float
    start : ndarray of shape (n_params,)
    """

    def __init__(self, session: Session, tolerance: float, start: Array) -> None:
        self._comm, self._size, self._start = session.comm.Dup(), session.size, start
        self._checks = LossChecks(tolerance)
        self._request: MPI.Request | None = None
        self._total = np.empty(0)
        self._n_sums, self._first_loss, self._has_failed = 0, 0.0, False

    def start(self, rank: RankRounds) -> None:
        """Compute this rank's part of the loss at 0."""
        self._first_loss = 0.0 if self._start.any() else rank.local_loss(self._start)

    def after_round(self, rank: RankRounds) -> None:
        """Go on with the check as far as that needs no waiting."""
        if self._has_failed or rank.exchange.n_failed:
            return
        try:
            if self._request is None:
                if self._checks.is_due(rank.round):
                    self._begin_sum(np.append(rank.result, rank.round))
            elif self._request.Test():
                self._take_sum(rank)
        except MPI.Exception as error:
            if not is_process_failure(error):
                raise
            self._has_failed = True

    def _take_sum(self, rank: RankRounds) -> None:
        self._request, total = None, self._total
        if self._n_sums % 2:
            loss = rank.local_loss(total[:-1] / self._size)
            self._begin_sum(np.array([total[-1] / self._size**2, loss, self._first_loss]))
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
            self._begin_sum(np.zeros(3 if self._n_sums % 2 else len(self._start) + 1))

    def state_dict(self) -> dict[str, Any]:
        """Return the checks so far."""
        return {"checks": self._checks.checks}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned."""
        self._checks.checks = state.get("checks", [])


def estimated_optimum(session: Session, layout: Layout, context: WorkerContext, params: Array) -> float | None:
    """Return an estimate of F* from this rank's result; None for an objective of the user's own. Collective."""
    if not isinstance(of_shards := context.terms, Problem):
        return None
    holders, mean = shard_holders(layout.placement), np.empty_like(params)
    session.comm.Allreduce(params, mean)
    problem = Problem(
        of_shards.objective, lambda piece: of_shards.rows(holders.shards[piece]), holders.n_pieces, of_shards.intercept
    )
    computation, driver = lowest_loss(problem, mean / session.size), SumDriver(session, holders)
    try:
        found = driver.run(computation, partial(driver.compute, term=computation.term))
    except InputError:  # all ranks have the same one
        found = None
    driver.close(time_limit_s=layout.config.stop.shutdown_s)
    return found
