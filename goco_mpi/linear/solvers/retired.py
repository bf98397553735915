"""Continue from the checkpoints of solver states 1 and 2, whose classes no longer exist.

Only their best parameters are read. A new solver starts there, and goes on to the same optimum.
"""

from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.solvers.start import Start


class Retired:
    """The stored attributes of an object of such a class. `goco_mpi.record.flatten` lists their names."""


def start_of_run(state: Any) -> Start:
    """Return the start for the state of the method ``lbfgs``."""
    first_norm = getattr(state.solver, "_first_norm", 0.0) if hasattr(state, "solver") else state.first_norm
    return Start(state.params, first_norm=first_norm)


def start_of_fit(solver: Any) -> Start:
    """Return the start for a solver in the directory of a fit."""
    return Start(_best_params(solver), n_passes=int(getattr(solver, "n_passes", 0)))


def _best_params(solver: Any) -> Array:
    columns, n_outputs = solver._statistics.columns, solver._n_outputs
    params: Array | None = solver._start
    if hasattr(solver, "search"):  # L-BFGS after the sums of the columns
        params = columns.params(solver.search.point, n_outputs)
    elif getattr(solver, "_value", None) is not None:  # the solver for L1 after its first gradient
        params = solver._working.params(solver._point)
    return np.zeros(columns.n_all * n_outputs) if params is None else params
