"""Take the steps of a solver once for all simulated ranks. With a thousand ranks this saves most of the time."""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import Any

from goco_mpi.linear.solvers.solver_run import SolverRun
from goco_mpi.pieces.sums import Reached, Sums


def shared(run: SolverRun, n_ranks: int) -> list[SolverRun]:
    """Return a run for each rank with the sums and states of this one. The first rank with a total answers the sum."""
    steps_of_ranks = [deque[Any]() for _ in range(n_ranks)]

    def follow(steps: deque[Any], solver: object) -> Sums[object]:
        request = run.request
        while request is not None:
            total = yield request
            if not steps:
                run.end_round(total)
                for of_rank in steps_of_ranks:
                    of_rank.append((run.solver, run.request))
            solver, request = steps.popleft()
            yield Reached(solver)
        return run.result()

    return [SolverRun(partial(follow, steps), run.solver) for steps in steps_of_ranks]
