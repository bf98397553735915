"""Run a solver in one process, perhaps through a checkpoint after each iteration."""

from functools import partial

from goco_mpi.linear.solvers.solver import minimize
from goco_mpi.linear.solvers.start import Start
from goco_mpi.pieces.sums import Computation
from goco_mpi.pieces.terms import added
from goco_mpi.record.flatten import flatten, restore


def solution_of(problem, params, tolerance, max_sums, resumes=False):
    """Return the solution after at most so many sums. If it ``resumes``, each iteration begins from a stored state."""
    computation = Computation("fit", partial(minimize, problem, tolerance=tolerance), Start(params))
    computation.start()
    while computation.request is not None and computation.n_sums < max_sums:
        computation.answer(added(map(computation.term, range(problem.n_pieces))))
        if resumes and computation.request is not None and not computation.n_sums_of_iteration:
            computation.state = restore(*flatten(computation.state))
            computation.start()
    return computation.state[0].solution() if computation.request is not None else computation.result()
