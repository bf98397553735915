"""Simulate a method on the stacked parameters of all workers, in synchronous rounds and one process.

The methods are those of `goco_mpi.simulate.matrix`. A script decides which gradients and messages are late. No time is
simulated.
"""

from collections.abc import Callable, Sequence

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.local_objective import LocalObjective
from goco_mpi.core.minibatches import Batch
from goco_mpi.core.simulator_state import SimulatorState
from goco_mpi.core.stragglers import StragglerModel
from goco_mpi.errors import divergence
from goco_mpi.simulate.checkpoint.continuation import Continuation
from goco_mpi.simulate.matrix.base import StackedMethod
from goco_mpi.simulate.matrix.matrix_gradients import StackedGradients

Observe = Callable[[int, Array], bool]
Count = Callable[[int], object]


def simulate(
    method: StackedMethod,
    local_objectives: Sequence[LocalObjective],
    step_size: Callable[[int], float],
    stragglers: StragglerModel,
    n_rounds: int,
    *,
    late: str = "drop",
    batch: Batch | None = None,
    observe: Observe = lambda round_, stacked_params: True,
    count: Count = lambda n_shard_gradients: None,
    continuation: Continuation | None = None,
) -> Array:
    """Run ``n_rounds`` rounds and return all workers' parameters.

    Parameters
    ----------
    method : StackedMethod
        Ready for round 0. It cannot be used for a second run.
    local_objectives : sequence of LocalObjective, length n_workers
    step_size : callable round -> float
    stragglers : StragglerModel
        A scripted model (`StragglerModel.scripted`), the same as that of the method's messages.
    n_rounds : int
    late : {'drop', 'partial', 'reuse', 'wait'}
        Gradient that a late worker uses: none, that of the shards it has finished, or its last complete one. With
        ``wait`` no worker is late.
    batch : Batch, optional
        Draws the rows of each gradient. Default: all rows.
    observe : callable (round, X) -> bool
        Called before every round and once after the last. The run ends if it returns False. Copy X to keep it.
    count : callable (n_shard_gradients) -> object
        Called in every round with the number of shard gradients that the workers have finished.
    continuation : Continuation, optional
        The round and the state with which to begin. Its ``present`` may be called in ``observe``.

    Returns
    -------
    ndarray of shape (n_workers, n_params)

    Raises
    ------
    RunError
        If the parameters grow without bound.
    """
    n_workers = len(local_objectives)
    g = np.zeros_like(method.x)
    gradients = StackedGradients(local_objectives)
    all_workers, no_worker = np.ones(n_workers, dtype=bool), np.zeros(n_workers, dtype=bool)
    reweighs = type(method).weights is not StackedMethod.weights  # saves a call per worker and round
    continuation = continuation or Continuation()
    if continuation.stored is not None:
        method.load_state_dict(continuation.stored.common["method"])
        np.copyto(g, continuation.stored.common["gradients"])
    continuation.present = lambda: SimulatorState(
        {"method": method.state_dict(), "gradients": g if late == "reuse" else 0.0}, is_stacked=True
    )
    for t in range(continuation.round, n_rounds):
        if not observe(t, method.x):
            return method.x
        finished, parts = all_workers, None
        if late != "wait":
            finished = stragglers.finishing(t)
        needed = method.needs_gradient(t)
        if not needed:
            finished = no_worker
        done = finished.astype(np.float64)
        if late == "partial" and needed:
            parts = stragglers.shards_in_time(gradients.worker, gradients.position, t)
            done = np.bincount(gradients.worker, parts, minlength=n_workers) / np.maximum(gradients.n_held, 1)
            finished = finished | (done > 0.0)
        weights = _weights(method, local_objectives, t) if reweighs else None
        if batch is None:
            gradients.into(g, method.x, finished, weights, parts)
        else:
            drawn = StackedGradients([batch.of(local, i, t) for i, local in enumerate(local_objectives)])
            drawn.into(g, method.x, finished, weights, parts)
        if late != "reuse":
            g[~finished] = 0.0
        eta = step_size(t)
        count(round(float(done @ gradients.n_held)))
        method.observe_work(done, t)
        method.advance(g, finished, eta, t)
        # Far below the largest float64, so that losses computed from it do not overflow.
        if not max(method.x.max(), -method.x.min()) < 1e100:
            raise divergence(t, eta)
    observe(max(n_rounds, continuation.round), method.x)
    return method.x


def _weights(method: StackedMethod, local_objectives: Sequence[LocalObjective], t: int) -> Array | None:
    """Return the weights of all replicas in round ``t``, or None for those of the local objectives."""
    given = [method.weights(i, t) for i in range(len(local_objectives))]
    if all(weights is None for weights in given):
        return None
    return np.concatenate(
        [local.weights if weights is None else weights for local, weights in zip(local_objectives, given, strict=True)]
    )
