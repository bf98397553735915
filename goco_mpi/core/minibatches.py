"""Draw minibatches: a few random rows of each shard, new ones for every gradient."""

from dataclasses import dataclass

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.core.local_objective import LocalObjective


@dataclass(frozen=True)
class Batch:
    """Draw rows as a function of seed, worker and step, so that a run can be replayed.

    Attributes
    ----------
    size : int
        Rows of each shard, at least 1. A shard with no more rows than that is used whole.
    seed : int
    """

    size: int
    seed: int

    def of(self, local: LocalObjective, worker: int, step: int) -> LocalObjective:
        """Return the rows for the gradient that ``worker`` starts in a step; see `LocalObjective.sampled`.

        Each holder of a shard draws different rows, so that their noise averages out.
        """
        return local.sampled(self.size, stream(self.seed, Purpose.BATCH, worker, step))


def n_rows(local: LocalObjective, batch: Batch | None) -> int:
    """Return the number of rows that one gradient of a local objective reads."""
    if batch is None or not local.sizes:
        return local.n_rows
    return sum(min(batch.size, rows) for rows in local.sizes)
