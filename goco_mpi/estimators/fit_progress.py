"""The state of a fit between two sums, and the lines that ``verbose`` prints."""

from __future__ import annotations

import time
from typing import Any, Self

from goco_mpi.core import threads
from goco_mpi.core.solvers.solver import Solver
from goco_mpi.core.vectors import Array
from goco_mpi.mpi.standby.job_sums import JobSums, Term


class FitProgress:
    """Follows the sums of a fit. Use it as a context manager.

    Attributes
    ----------
    states : dict
        For each target that has begun, its solver, or at its end the fields of its solution.
    history : list of tuple
        Target, iteration, seconds and loss of each iteration.
    """

    def __init__(self, sums: JobSums, verbose: bool) -> None:
        self.states: dict[int, Any] = {}
        self.history: list[tuple[int, int, float, float]] = []
        self._sums, self._prints = sums, verbose and sums.rank == 0
        self._begin_s = time.perf_counter()

    def __enter__(self) -> Self:
        self._print(f"ranks: {self._sums.holders.n_ranks}, threads per rank: {threads.count()}")
        if self.states:
            self._print(f"resumed after {len(self.history)} iterations")
        return self

    def __exit__(self, *error: object) -> None:
        self.states = {}

    @property
    def seconds(self) -> float:
        """The duration of the fit so far."""
        return time.perf_counter() - self._begin_s

    def total(self, term: Term) -> Array:
        """Return the sum of a term over all pieces, read-only."""
        return self._sums(term, copy=False)

    def observe(self, target: int, solver: Solver) -> None:
        """Note that a solver has taken a sum."""
        loss = solver.loss()
        if loss is not None and not (self.history and self.history[-1][:2] == (target, solver.n_passes)):
            self.history.append((target, int(solver.n_passes), self.seconds, float(loss)))
            prefix = f"target {target}, " if target else ""
            self._print(f"{prefix}iteration {solver.n_passes}: loss {loss:.12g} after {self.seconds:.3g} s")

    def finish(self, table: Array, warnings: list[str]) -> None:
        """Note the parameters at the end, and the doubts about them."""
        self._print(f"{'ended with a warning' if warnings else 'converged'} after {self.seconds:.3g} s")

    def _print(self, line: str) -> None:
        if self._prints:
            print(line, flush=True)
