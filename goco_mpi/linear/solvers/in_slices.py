"""L-BFGS on the slices of `goco_mpi.pieces.slices`: when it begins, and how its state becomes whole again.

The algorithm is that of `LbfgsState`, on local vectors. Only a whole state is stored, or taken over by another team.

Members of a team differ in the last bits if ranks round differently. They cannot agree on each step of a slice without
waiting for each other. Such ranks therefore confirm their result with whole vectors, at a point on which they agree.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.solvers.checks import IdleCount
from goco_mpi.linear.solvers.lbfgs import LbfgsState
from goco_mpi.linear.solvers.start import Start
from goco_mpi.linear.solvers.state import SolverState, Watch
from goco_mpi.pieces import slices as slicing
from goco_mpi.pieces.slices import Slices
from goco_mpi.pieces.sums import Sums, Team, agreed


def in_slices(state: SolverState, problem: Problem, watch: Watch) -> Sums[SolverState]:
    """Return a state in slices if that saves time, and otherwise the same one."""
    if isinstance(state, SlicedState):  # it has the slices of the fit before
        return replace(state, watch=watch, period=None if watch.period is None else watch.period())
    if not isinstance(state, LbfgsState) or len(state.l2) < slicing.MIN_SLICED or state.course.fraction < 1.0:
        return state
    team: Team = yield Team()
    columns, heads = state.columns, [plan.head for plan in (state.course.plan, *state.course.later_plans)]
    if team.n_parts == 1 or 2 * max(map(len, heads)) > len(columns.used):
        return state
    slices = _slices(state, problem, team, np.unique(np.concatenate(heads)))
    return sliced(state, slices, watch)


def sliced(state: LbfgsState, slices: Slices, watch: Watch) -> SlicedState:
    """Return a state in some slices, whose common columns have the heads of its plans."""
    local = _converted(state, slices.local, slices.local(state.l2, filler=1.0), slices.places(state.course.plan.head))
    period = None if watch.period is None else watch.period()
    return SlicedState(
        n_passes=state.n_passes, local=local, slices=slices, whole=state, l2=state.l2, watch=watch, period=period
    )


def _slices(state: LbfgsState, problem: Problem, team: Team, common: NDArray[np.intp]) -> Slices:
    held = None if state.columns.is_dense else problem.held_columns(team.held, state.columns, common)
    return Slices(team.part, team.n_parts, len(state.columns.used), state.n_outputs, common, held)


@dataclass(eq=False, kw_only=True)
class SlicedState(SolverState):
    """The state of one team between two iterations.

    Attributes
    ----------
    local : LbfgsState
    slices : Slices
    whole : SolverState
        The last state that all ranks had.
    l2 : ndarray
        The penalty of all coefficients.
    watch : Watch
    period : object
        The `Watch.period` of this iteration.
    has_moved : bool
        Whether the point may differ from that of ``whole``.
    """

    local: LbfgsState
    slices: Slices
    whole: SolverState
    l2: Array
    watch: Watch
    period: object = None
    has_moved: bool = False

    def __getstate__(self) -> dict[str, object]:
        """Leave out the fields that `on_this_rank` sets."""
        return vars(self) | {"watch": None, "slices": replace(self.slices, held=None)}

    def on_this_rank(self, problem: Problem, watch: Watch) -> Sums[SlicedState]:
        """Return the state of another member of the team for this rank's pieces."""
        return replace(self, slices=_slices(self.local, problem, (yield Team()), self.slices.common), watch=watch)

    def iterate(self, problem: Problem, tolerance: float) -> Sums[SolverState]:
        """See `SolverState`."""
        local = yield from self.local.iterate(problem.in_slices(self.slices), tolerance)
        has_moved = self.has_moved or local.course.age != self.local.course.age or local.search.value is None
        state = replace(self, local=local, n_passes=local.n_passes, has_moved=has_moved)
        if local.ending is not None:
            if local.ending.converged and (yield Team()).is_mixed:
                course = replace(local.course, idle=IdleCount())  # their differences may have stalled the steps
                again = replace(local, ending=None, search=local.search.restarted(), course=course)
                return (yield from state._joined(again))
            if self.watch.needs_matrix and problem.is_approximate:  # the next fit goes on in these slices
                ended = replace(local, search=local.search.only_point())
                return (yield from replace(state, local=ended, ending=local.ending, has_moved=True).with_params())
            matrix = local.matrix if self.watch.needs_matrix else None
            return (yield from state._joined(replace(local, matrix=matrix, search=local.search.only_point())))
        if self.watch.is_due is not None and (yield from agreed(self.watch.is_due(), is_own=True)):
            state.whole, state.has_moved = (yield from state.made_whole()), False
        elif self.watch.period is not None and (period := self.watch.period()) != self.period:
            return (yield from replace(state, period=period).with_params())
        return state

    def with_params(self) -> Sums[SlicedState]:
        """See `SolverState`. A solver that starts at the whole state lacks the earlier steps."""
        if not self.has_moved:
            return self
        local = self.local
        params = local.columns.params((yield from self.slices.joined(local.search.point)), local.n_outputs)
        return replace(self, whole=Start(params, value=local.loss(), n_passes=self.n_passes), has_moved=False)

    def made_whole(self) -> Sums[SolverState]:
        """See `SolverState`."""
        return (yield from self._joined(self.local))

    def _joined(self, local: LbfgsState) -> Sums[LbfgsState]:
        vectors: list[Array] = []

        def note(vector: Array) -> Array:
            vectors.append(vector)
            return vector

        _converted(local, note, self.l2, local.course.plan.head)
        for place, vector in enumerate(vectors):
            vectors[place] = yield from self.slices.joined(vector)
        return _converted(local, lambda _: vectors.pop(0), self.l2, local.course.plan.head)

    @property
    def can_be_saved(self) -> bool:
        """See `SolverState`."""
        return isinstance(self.whole, LbfgsState) and self.whole.course is self.local.course

    @property
    def has_params(self) -> bool:
        """See `SolverState`."""
        return not self.has_moved

    def for_restart(self) -> SolverState:
        """See `SolverState`."""
        return self.whole if self.whole.n_passes == self.n_passes else replace(self.whole, n_passes=self.n_passes)

    def params(self) -> Array:
        """Return the parameters of the last whole state."""
        return self.whole.params()

    def loss(self) -> float | None:
        """See `SolverState`."""
        return self.local.loss()


def _converted(state: LbfgsState, convert: Callable[[Array], Array], l2: Array, head: NDArray[np.intp]) -> LbfgsState:
    """Return a state with other long vectors, and other places of the head."""

    def given(vector: Array | None) -> Array | None:
        return None if vector is None else convert(vector)

    search, history, matrix = state.search, state.search.history.copy(), state.matrix
    history.steps, history.changes = list(map(convert, history.steps)), list(map(convert, history.changes))
    gradient = convert(search.gradient) if len(search.gradient) else search.gradient
    search = replace(search, point=convert(search.point), gradient=gradient, step=given(search.step), history=history)
    if matrix is not None:
        diagonal, inverses, means = convert(matrix.diagonal), given(matrix.inverses), given(matrix.means)
        matrix = replace(matrix, head=head, diagonal=diagonal, inverses=inverses, means=means)
    return replace(state, l2=l2, search=search, matrix=matrix)
