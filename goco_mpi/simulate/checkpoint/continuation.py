"""Pass the state of a simulator from a checkpoint to its rounds, and from its rounds to a checkpoint."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.exact_solver import RoundState
from goco_mpi.core.simulator_state import SimulatorState
from goco_mpi.linear.solvers.solver_run import SolverRun
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.record.flatten import restore


@dataclass
class Continuation:
    """The point at which the rounds begin. The default is that of a new simulation.

    Attributes
    ----------
    round : int
    params : ndarray of shape (n_params,) or None
        The mean of the parameters in that round. Without ``stored``, the method begins again there.
    stored : SimulatorState or None
    present : callable () -> SimulatorState or None
        Set by the rounds. It returns their state between two rounds, or None if they have none that can continue.
    """

    round: int = 0
    params: Array | None = None
    stored: SimulatorState | None = None
    present: Callable[[], SimulatorState | None] = lambda: None

    @classmethod
    def of(cls, saved: Mapping[str, Any]) -> Continuation:
        """Return the point of a checkpoint's content, which is empty for a new simulation."""
        return cls(saved.get("round", 0), saved.get("params"), saved.get("state"))

    def start(self, first_params: Array) -> Array:
        """Return a copy of the parameters at which the method starts."""
        return (first_params if self.params is None else self.params).copy()

    def rank_states(self, likes: Sequence[object]) -> list[Any]:
        """Return the stored state of each rank, given a new state of each; an empty list if none is stored."""
        if self.stored is None:
            return []
        return [restore(*flattened, like) for flattened, like in zip(self.stored.ranks, likes, strict=True)]

    def follow_solver(self, run: SolverRun, holders: PieceHolders) -> None:
        """Bring a new solver to the stored round, and let `present` return its state.

        A solver only restarts at the beginning of an iteration. So the sums since then are taken again, unobserved.
        """
        if self.stored is not None:
            stored: RoundState = self.stored.common["solver"]
            run.start_at(stored.solver)
            for _ in range(stored.n_repeated):
                if run.request is not None:
                    run.end_round(holders.total(run.term))
        self.present = lambda: SimulatorState({"solver": RoundState(run.params, run.solver, run.n_repeated)})


def plain_rows(rows: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Return the rows of a table with Python's numbers. A checkpoint would store each of numpy's as an array."""
    return [{name: one.item() if isinstance(one, np.generic) else one for name, one in row.items()} for row in rows]
