"""The state of a fit between two iterations, and the lines that ``verbose`` prints."""

import time
from collections.abc import Callable
from functools import partial
from typing import Any, Self

from goco_mpi.compute import threads
from goco_mpi.compute.vectors import Array
from goco_mpi.estimators.fit_input import FitInput
from goco_mpi.linear.paths.plan import PathPlan, PathScores
from goco_mpi.linear.paths.search import PathState
from goco_mpi.linear.preparation import Preparation
from goco_mpi.linear.solvers.state import InterimResult, Watch
from goco_mpi.pieces.sums import Computation, Sums

Iteration = tuple[int, int, float, float]
"""Target, iteration, seconds and loss."""
FitState = tuple[dict[int, Any], list[Iteration]]
"""The ``states`` and the ``history`` of a `FitProgress`."""


class FitProgress:
    """Follows the iterations of a fit. Use it as a context manager.

    Attributes
    ----------
    states : dict
        For each target that has begun, the state of its solver, or at its end the fields of its model.
    history : list of tuple
        Target, iteration, seconds and loss of each iteration.
    path : PathPlan or None
        The penalties from which the fit chooses. Only the iterations of its last fit are in the history.
    """

    def __init__(self, data: FitInput, verbose: bool, path: PathPlan | None = None) -> None:
        self.path, self._n_printed = path, 0
        self.states: dict[int, Any] = {}
        self.history: list[Iteration] = []
        self._data, self._ranks, self._prints = data, data.ranks, verbose and data.ranks.rank == 0
        self._begin_s = time.perf_counter()

    def __enter__(self) -> Self:
        self._print(f"ranks: {self._ranks.size}, threads per rank: {threads.count()}")
        if self.states:
            self._print(f"resumed after {self.n_iterations} iterations")
            self._n_printed = len(self.scores.fits) if self.scores else 0
        return self

    def __exit__(self, *error: object) -> None:
        self.states = {}

    @property
    def seconds(self) -> float:
        """The duration of the fit so far."""
        return time.perf_counter() - self._begin_s

    @property
    def scores(self) -> PathScores | None:
        """Those of the path so far."""
        state = self.states.get(0)
        return state.get("path") if isinstance(state, dict) else getattr(state, "scores", None)

    @property
    def n_iterations(self) -> int:
        """The number of the iterations so far, with those of a path."""
        state = self.states.get(0)
        return state.n_passes if isinstance(state, PathState) else len(self.history) + self._n_of_path

    @property
    def _n_of_path(self) -> int:
        return sum(fit.n_passes for fit in self.scores.fits) if self.scores else 0

    def run[T](self, algorithm: Callable[[FitState], Sums[T]]) -> T:
        """Return the result of an algorithm that continues from the present state. Collective."""
        return self._run(Computation("fit", algorithm, (self.states, self.history)))

    def _run[T](self, computation: Computation[T]) -> T:
        return self._data.ranks.run(computation)

    def watch(self, target: int) -> Watch:
        """Return the interest in the states of the solver of a target."""
        return Watch(partial(self.observe, target))

    def observe(self, target: int, solver: InterimResult) -> FitState:
        """Note an iteration of a solver, and return the state of the fit."""
        self.states[target], loss = solver.for_restart(), solver.loss()
        if loss is not None and not (self.history and self.history[-1][:2] == (target, solver.n_passes)):
            self.history.append((target, int(solver.n_passes), self.seconds, float(loss)))
            self._print_iteration(self.history[-1])
        if self._prints and self.path and (scores := self.scores):
            for number in range(self._n_printed, len(scores.fits)):
                fold, *place = scores.place(number)
                penalty = f"{self.path.name} = {self.path.shown(scores.strengths)[*place]:.3g}"
                self._print(f"fold {fold}, {penalty}: held-out loss {scores.fits[number].loss:.6g}")
            self._n_printed = len(scores.fits)
        return dict(self.states), list(self.history)

    def count_work(self, compute_s: float, wait_s: float, n_pieces: int) -> None:
        """Note work of this rank that was no part of a `run`."""

    def final_state(self) -> FitState:
        """Return the state for the other ranks at the end. Each keeps its own solver of an unfinished target."""
        return {target: state for target, state in self.states.items() if isinstance(state, dict)}, self.history

    def continue_from(self, state: FitState, is_final: bool = False) -> None:
        """Take over the state of a rank, which may be ahead of this one or behind it."""
        states, history = state
        for iteration in history[len(self.history) :]:
            self._print_iteration(iteration)
        self.states, self.history = self.states | states if is_final else states, history

    def _print_iteration(self, iteration: Iteration) -> None:
        target, number, seconds, loss = iteration
        prefix = f"target {target}, " if target else ""
        self._print(f"{prefix}iteration {number}: loss {loss:.12g} after {seconds:.3g} s")

    def save_first(self, table: Array) -> None:
        """Note the parameters of this rank at the end of gossip, before a long wait for another rank."""

    def finish(self, table: Array, warnings: list[str], preparation: Preparation) -> None:
        """Note the parameters at the end, the doubts about them, and all else that a prediction needs."""
        self._print(f"{'ended with a warning' if warnings else 'converged'} after {self.seconds:.3g} s")

    def _print(self, line: str) -> None:
        if self._prints:
            print(line, flush=True)
