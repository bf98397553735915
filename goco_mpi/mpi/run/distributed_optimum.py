"""Compute the optimum after a run: rank 0 minimises F, and all ranks evaluate the loss of their shards for it."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core.local_objective import RowObjective
from goco_mpi.core.solvers.optimum import minimize_sum
from goco_mpi.data.problem import PooledProblem
from goco_mpi.mpi.polling import wait
from goco_mpi.mpi.session import Session

Array = NDArray[np.float64]


def optimum(session: Session, local: RowObjective, problem: PooledProblem | None) -> float | None:
    """Return F at its optimum, on `Session.root`; None on the others. Collective.

    If that rank has all samples it computes the optimum alone: the data are small then, and some hundred evaluations by
    all ranks would take longer where ranks share cores.

    Parameters
    ----------
    session : Session
    local : RowObjective
        This rank's part of F; the parts of all ranks add up to F.
    problem : PooledProblem or None
        All samples, if this rank has them.
    """
    if session.comm.bcast(problem is not None):
        loss = problem.optimum() if session.root and problem is not None else None
        session.barrier()
        return loss
    request = np.empty(local.n_params + 1)  # whether to go on, and the parameters
    part, total = np.empty_like(request), np.empty_like(request)  # loss and gradient

    def evaluate() -> None:
        part[0], part[1:] = local.loss_and_gradient(request[1:])
        _reduce(session, part, total)

    def evaluate_on_all(params: Array) -> tuple[float, Array]:
        request[0], request[1:] = 1.0, params
        _bcast(session, request)
        evaluate()
        return float(total[0]), total[1:].copy()

    if session.root:
        _, loss = minimize_sum(evaluate_on_all, local.n_params, local.objective.penalty)
        request[0] = 0.0
        _bcast(session, request)
        return loss
    while True:
        _bcast(session, request)
        if not request[0]:
            return None
        evaluate()


def _bcast(session: Session, values: Array) -> None:
    if session.fault_tolerant:  # only blocking calls report failed ranks
        session.comm.Bcast(values)
    else:
        wait(session.comm.Ibcast(values))


def _reduce(session: Session, values: Array, total: Array) -> None:
    if session.fault_tolerant:
        session.comm.Reduce(values, total)
    else:
        wait(session.comm.Ireduce(values, total))
