"""Choose the solver for a loss and its penalty. `fit` and ``goco run`` both start here."""

from __future__ import annotations

from goco_mpi.core.solvers.preconditioned_lbfgs import PreconditionedLbfgs
from goco_mpi.core.solvers.shard_terms import RowTerms, Terms
from goco_mpi.core.solvers.solver import Solver
from goco_mpi.core.vectors import Array


def solver_for(terms: Terms, params: Array, tolerance: float) -> Solver:
    """Return a solver that starts at these parameters."""
    if isinstance(terms, RowTerms) and not terms.objective.penalty.is_smooth:
        from goco_mpi.core.solvers.l1_solver import L1Solver

        return L1Solver(terms, params, tolerance)
    if isinstance(terms, RowTerms):
        return PreconditionedLbfgs(terms, params, tolerance)
    from goco_mpi.core.solvers.plain_lbfgs import PlainLbfgs

    return PlainLbfgs(params, tolerance)
