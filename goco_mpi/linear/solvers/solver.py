"""Minimise a problem. `fit`, ``goco run`` and simulations all start here."""

import math
from typing import cast

from goco_mpi.linear.problem import CustomProblem, Problem
from goco_mpi.linear.solvers.in_slices import SlicedState, in_slices
from goco_mpi.linear.solvers.state import Solution, SolverState, Watch
from goco_mpi.pieces.sums import Entering, Reached, Sum, Sums


def minimize(
    problem: Problem | CustomProblem,
    state: SolverState,
    tolerance: float,
    max_passes: float = math.inf,
    watch: Watch | None = None,
) -> Sums[Solution]:
    """Iterate from a `Start` or a later state until the solver ends, or would take a sum beyond ``max_passes``.

    With a negative limit it takes no sum, and returns the parameters at which the state stands.

    Raises
    ------
    ArgumentError
        If no model can be fitted to the data.
    """
    watch = watch or Watch()
    slices_begin = isinstance(problem, Problem) and not watch.needs_whole

    def reached() -> Reached:
        goes_on = state.ending is None and state.n_passes <= max_passes
        return Reached(watch.observe(state), (state, slices_begin) if goes_on else None, isinstance(state, SlicedState))

    if (variables := (yield Entering())) is not None:
        if state.ending is not None or state.n_passes > max_passes:  # they belong to a later solver of the algorithm
            return state.solution()
        state, slices_begin = variables
        if isinstance(state, SlicedState):
            state = yield from state.on_this_rank(cast("Problem", problem), watch)
        yield reached()
    while state.ending is None and max_passes >= 0:
        if slices_begin and (sliced := (yield from in_slices(state, cast("Problem", problem), watch))) is not state:
            state, slices_begin = sliced, False
        iteration = state.iterate(problem, tolerance)
        following = yield from iteration if state.n_passes <= max_passes else _unless_it_needs_a_sum(iteration)
        if following is None:
            if (whole := (yield from state.made_whole())) is not state:
                yield Reached(watch.observe(whole))
            return whole.solution()
        state = following
        yield reached()
    return state.solution()


def _unless_it_needs_a_sum(iteration: Sums[SolverState]) -> Sums[SolverState | None]:
    """Return the state after an iteration that only judges the last sum, and None for any other."""
    try:
        request = next(iteration)
        while not isinstance(request, Sum):
            request = iteration.send((yield request))
    except StopIteration as end:
        return cast("SolverState", end.value)
    return None
