"""Compute a rank's gradients block by block, and decide which part of a late gradient the local step uses."""

from collections import deque
from collections.abc import Iterator
from dataclasses import astuple, dataclass, field
from itertools import chain
from typing import TYPE_CHECKING, Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.local_objective import LocalObjective
from goco_mpi.core.methods import Encoding, Gradient
from goco_mpi.core.stragglers import StragglerModel
from goco_mpi.protocol.counters import GradientCounts

if TYPE_CHECKING:
    from goco_mpi.core.minibatches import Batch


@dataclass(slots=True)
class FinishedGradient:
    """A gradient, or the finished part of one, for local steps to use.

    Attributes
    ----------
    gradient : Gradient
    step : int
        Step of the rank at whose start the gradient began.
    shards : list of int
        Indices of the shards in it, with late_gradients = 'partial'.
    uses : int
        Number of local steps that have used it.
    """

    gradient: Gradient
    step: int
    shards: list[int] = field(default_factory=list)
    uses: int = 0


class Delay:
    """The artificial duration of a gradient. This class has none; a driver with a clock replaces it."""

    def begin(self, round_: int) -> None:
        """Begin the work of a round."""

    def fill(self, part: float) -> Iterator[None]:
        """Yield until this part of the duration has passed."""
        return iter(())


class GradientWork:
    """Computes one rank's coded gradients, one at a time.

    Parameters
    ----------
    rank : int
    local : LocalObjective
    stragglers : StragglerModel
    late : {'drop', 'partial', 'reuse', 'wait'}
        What to do with a gradient that misses its deadline. ``drop``: do not use it. ``partial``: compute the shards in
        random order, and use those that are finished. ``reuse``: continue with it, and use the last finished gradient
        until it is complete. ``wait``: there is no deadline.
    batch : Batch, optional
        The rows from which a gradient is computed. Default: all.

    Attributes
    ----------
    last : FinishedGradient or None
        The gradient that local steps use while a new one is in progress.
    counts : GradientCounts
    delay : Delay
    """

    delay = Delay()

    def __init__(
        self, rank: int, local: LocalObjective, stragglers: StragglerModel, late: str, batch: Batch | None = None
    ) -> None:
        self._rank = rank
        self._own_local = self._local = self._drawn = local
        self._batch = batch
        self._encoding: Encoding | None = None
        self._stragglers = stragglers
        self._late = late
        self.reuses_last = late == "reuse"
        self._params = np.zeros(local.n_params, local.number_type)
        self._vector = np.zeros_like(self._params)
        # The gradient of one shard; with reuse the buffer of the gradient that is not the last one.
        self._spare = np.zeros(local.n_params if late in ("partial", "reuse") else 0, local.number_type)
        self._blocks: Iterator[None] = iter(())
        self.last: FinishedGradient | None = None
        self._step = 0
        self._n_finished = 0
        self._finished: list[int] = []
        self._order: list[int] = []
        self.counts = GradientCounts()

    def start(self, params: Array, round_: int, step: int, encoding: Encoding | None = None) -> None:
        """Begin the gradient at ``params``, with the weights of ``encoding`` if given.

        Then call `compute_block` until it returns False, and `finish`; or call `cut` at any time.
        """
        np.copyto(self._params, params)
        self._step = step
        self.delay.begin(round_)
        if encoding is not self._encoding:
            self._encoding = encoding
            self._local = self._own_local if encoding is None else self._own_local.reweighted(encoding.weights)
        self._drawn = self._local if self._batch is None else self._batch.of(self._local, self._rank, step)
        self._finished = []
        n_shards = self._local.n_shards
        waits = self._late == "wait"
        self._n_finished = n_shards if waits else self._stragglers.shards_finished(self._rank, round_, n_shards)
        if self._late == "partial":
            self._order = self._stragglers.shard_order(self._rank, round_, n_shards)[: self._n_finished]
            self._blocks = self._shard_by_shard()
        else:
            self._blocks = self._in_one_pass()

    def compute_block(self) -> bool:
        """Compute the next block; return False if the gradient was complete before."""
        for _ in self._blocks:
            return True
        return False

    def _lasting(self, blocks: Iterator[None], part: float) -> Iterator[None]:
        """Compute blocks, and fill their time. A large block has no pause in either: its caller adds one after it."""
        for _ in chain(blocks, self.delay.fill(part)):
            if self._local.has_small_blocks:
                yield

    def _in_one_pass(self) -> Iterator[None]:
        yield from self._lasting(self._drawn.gradient_blocks(self._params, self._vector), 1.0)
        if not self._local.has_small_blocks:
            yield

    def _shard_by_shard(self) -> Iterator[None]:
        self._vector[:] = 0.0
        for n_done, shard in enumerate(self._order, 1):
            blocks = self._drawn.gradient_blocks(self._params, self._spare, shard)
            if self._local.has_whole_shards:  # a deadline in the pause after its block would drop a computed shard
                deque(blocks, maxlen=0)
            yield from self._lasting(blocks, n_done / self._local.n_shards)
            self._vector += self._spare
            self._finished.append(shard)
            if self._local.has_whole_shards or not self._local.has_small_blocks:
                yield
        yield from self.delay.fill(1.0)

    def finish(self) -> FinishedGradient | None:
        """Return the gradient for the local step when all blocks are computed.

        If a straggler script makes the gradient late the result is `last`.
        """
        if self._late == "partial":
            return self.cut()
        counts = self.counts
        if self._n_finished < self._local.n_shards:
            counts.late_gradients += 1
            return self.last
        counts.gradients += 1
        counts.shard_gradients += self._local.n_shards
        finished = FinishedGradient(Gradient(self._vector, self._params), self._step)
        if self.reuses_last:
            self._vector, self._spare = self._spare, self._vector
            self._params = np.empty_like(self._params) if self.last is None else self.last.gradient.params
            self.last = finished
        return finished

    def cut(self) -> FinishedGradient | None:
        """End an unfinished gradient; return the part of it, or the earlier gradient, for the local step."""
        counts = self.counts
        if not self._finished:
            counts.late_gradients += self._local.n_shards > 0  # a rank without shards is never late
            return self.last
        complete = len(self._finished) == self._local.n_shards
        counts.gradients += complete
        counts.partial_gradients += not complete
        counts.shard_gradients += len(self._finished)
        part = len(self._finished) / self._local.n_shards
        return FinishedGradient(Gradient(self._vector, self._params, part), self._step, self._finished)

    def weights_in(self, gradient: FinishedGradient) -> Array:
        """Return the weight of each shard in the newest gradient, shape (n_held,)."""
        weights = self._local.weights
        return weights if gradient.gradient.part == 1.0 else weights * np.bincount(gradient.shards, None, len(weights))

    def state_dict(self) -> dict[str, Any]:
        """Return the state for a checkpoint, without a gradient in progress: a resumed run starts that again."""
        return {"last": self.last, "counts": list(astuple(self.counts))}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned, before the first gradient."""
        self.last = state["last"]
        vars(self.counts).update(vars(GradientCounts(*state["counts"])))
