"""Run a method whose rounds are sums over all shards, in one process. All workers have the same state."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core.methods import Method, State, WorkerContext
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.errors import RunError, divergence
from goco_mpi.protocol.rounds import DIVERGED_SQUARED_NORM
from goco_mpi.protocol.standby.sum_messages import bytes_of_round
from goco_mpi.record.events import Events
from goco_mpi.simulate.matrix_rounds import Count, Observe

Array = NDArray[np.float64]


def simulate_sums(
    method: Method[Any],
    contexts: Sequence[WorkerContext],
    n_rounds: int,
    start: Array,
    observe: Observe,
    count: Count,
    send: Callable[[int], None],
) -> tuple[Array, str | None]:
    """Run at most ``n_rounds`` rounds of a method with ``exchange = 'standby'``, without slow workers.

    Parameters
    ----------
    method, contexts, n_rounds, start, observe, count
        As in `goco_mpi.simulate.lockstep.run_in_lockstep`.
    send : callable (n_bytes) -> None
        Called in each round with the bytes that all workers send.

    Returns
    -------
    ndarray of shape (n_workers, n_params)
    str or None
        The reason for which the method has ended the rounds.

    Raises
    ------
    RunError
        If the parameters grow without bound.
    """
    n_workers, holders = len(contexts), contexts[0].holders
    assert holders is not None  # every context of a layout has them
    state = method.start(start, contexts[0])
    for t in range(n_rounds):
        if not observe(t, np.tile(state.params, (n_workers, 1))):
            break
        if method.work(state, contexts[0]) == 1.0:
            count(contexts[0].n_shards)
        total = advance(method, state, contexts)
        send(bytes_of_round(total, holders))
        if not np.vdot(state.params, state.params) < DIVERGED_SQUARED_NORM:
            raise divergence(t, None)
        if method.end_reason(state) is not None:
            observe(t + 1, np.tile(state.params, (n_workers, 1)))
            break
    else:
        observe(n_rounds, np.tile(state.params, (n_workers, 1)))
    return np.tile(state.params, (n_workers, 1)), method.end_reason(state)


def replay_sums(
    method: Method[Any],
    contexts: Sequence[WorkerContext],
    state: State,
    events: Sequence[Events],
    disturbed: bool = False,
) -> Array:
    """Return the final parameters of all workers of a recorded run, which started in this state.

    The events say which worker has computed which shard. That does not change the sums. ``disturbed`` adds rounding
    errors to each sum, which shows how much they affect the result.

    Raises
    ------
    RunError
        If no worker has computed some shard in a round.
    """
    first = min(int(own.rounds[0]) for own in events)
    for round_ in range(first, max(int(own.rounds[-1]) for own in events)):
        if method.end_reason(state) is not None:  # a run that resumed after its end has a round without a sum
            break
        _check_complete(contexts, events, round_)
        advance(method, state, contexts, disturbed)
    return np.tile(state.params, (len(contexts), 1))


def _check_complete(contexts: Sequence[WorkerContext], events: Sequence[Events], round_: int) -> None:
    """Check that the workers together have computed all shards, in a round that all of them have recorded."""
    steps = [np.flatnonzero(own.rounds[:-1] == round_) for own in events]
    if not all(len(found) == 1 for found in steps):
        return  # a worker stopped before it had recorded this round, in which it may have computed shards
    missing = set(range(contexts[0].n_shards))
    for context, own, step in zip(contexts, events, steps, strict=True):
        missing -= {context.shards[place] for place in own.finished_shards(int(step[0])) or ()}
    if missing:
        raise RunError(f"The events are inconsistent: no rank has computed shard {min(missing)} in round {round_}.")


def advance(
    method: Method[Any], state: State, contexts: Sequence[WorkerContext], disturbed: bool = False
) -> NDArray[Any]:
    """Go through one round, and return its sum over all shards."""
    holders = contexts[0].holders
    assert holders is not None  # every context of a layout has them
    total = holders.total(lambda shard: method.term(state, contexts[0], shard))
    if disturbed:
        signs = 1 - 2 * (np.arange(total.size) % 2)
        total = total * (1 + signs * np.finfo(total.dtype).eps).astype(total.dtype)
    method.receive(state, np.empty(0), [Received(total, 0)], Mixing(np.empty(0), 0), 0.0)
    return total
