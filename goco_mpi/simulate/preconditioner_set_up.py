"""Take the sums for the shared preconditioner in one process, with the same bits as the ranks of a run."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.config.layout import Layout
from goco_mpi.core.cost_model import CostModel
from goco_mpi.core.local_objective import LocalObjective
from goco_mpi.core.methods.preconditioned import Preconditioned
from goco_mpi.core.shard_holders import shard_holders
from goco_mpi.core.stragglers import StragglerModel
from goco_mpi.exact_sums.rules.sum_messages import bytes_of_round
from goco_mpi.linear.solvers.solver_run import SolverRun
from goco_mpi.linear.solvers.start import Start
from goco_mpi.pieces.sums import Computation, Sum, Sums, computed_alone
from goco_mpi.pieces.terms import Term
from goco_mpi.simulate.timed import Network, Pacing


class PreconditionerSetUp:
    """The set-up of preconditioned gossip. ``disturbed`` adds rounding errors to each sum, as another processor would.

    Attributes
    ----------
    method : Preconditioned
    schedule : StepSchedule
    bytes_sent : int
        Bytes that all ranks together send for the sums, if none is late.
    """

    def __init__(
        self, layout: Layout, local_objectives: Sequence[LocalObjective], start: Array, disturbed: bool = False
    ) -> None:
        self._layout, self._local_objectives = layout, local_objectives
        self._holders = holders = shard_holders(layout.placement)
        self._sums: list[tuple[float, int]] = []
        self.bytes_sent = 0
        contexts = layout.contexts(local_objectives)
        problem = contexts[0].problem
        assert problem is not None  # the models are built in
        computation = Computation("preconditioner", partial(layout.preconditioning, problem, start))

        def add_up(term: Callable[[int], Term]) -> Array:
            total = holders.total(lambda piece: term(holders.shards[piece]))
            self._sums.append((computation.next_sum.work, total.size))
            self.bytes_sent += bytes_of_round(total, holders)
            return np.nextafter(total, total * np.resize([0.0, 2.0], total.size)) if disturbed else total

        self.method = Preconditioned(layout.method)
        found = computed_alone(computation, add_up)
        self.method.matrix, self.schedule = found.matrix, found.schedule
        for context in contexts:
            found.correct_gradients(context)

    def seconds(self, stragglers: StragglerModel, cost: CostModel) -> float:
        """Return the simulated time after which half of the ranks have all sums."""
        layout, holders = self._layout, self._holders
        contexts = [
            replace(layout.context(worker, local), shards=tuple(holders.held(worker)), holders=holders)
            for worker, local in enumerate(self._local_objectives)
        ]
        zeros, n_sums = SolverRun(self._sums_of_zeros, Start(np.zeros(1))), len(self._sums)
        stragglers = stragglers.for_one_copy(float(layout.placement.replication.mean()))
        run = Network(zeros, contexts, [], self.schedule, stragglers, cost, Pacing(), n_sums, zeros.params).run()
        return float(np.median([rank["wall_s"] for rank in run.ranks])) if run.last_round == n_sums else np.inf

    def _sums_of_zeros(self, start: Start, watch: object) -> Sums[None]:
        """Ask for sums with the work and the lengths of the real ones."""
        for work, size in self._sums:
            yield Sum("zeros", partial(lambda size, piece: np.zeros(size), size), work)
