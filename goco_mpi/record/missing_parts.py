"""The states with which a run, and its replay, begin if the checkpoint lacks the files of some ranks."""

from typing import Any, cast

from goco_mpi.compute.vectors import Array
from goco_mpi.core.methods import Method, State, WorkerContext
from goco_mpi.protocol.counters import ExchangeCounts, RunCounts

Stored = dict[str, Any]
"""The content of a rank's file."""


def without_counts(other: Stored) -> Stored:
    """Return the state of another rank, for one that has no file."""
    return other | {
        "counts": RunCounts(wall_s=other["counts"].wall_s),
        "gradients": {"counts": []},
        "exchange": {"counts": ExchangeCounts()},
    }


def begun_again(own: Stored, has_file: bool, mean: Array, method: Method[Any], context: WorkerContext) -> Stored:
    """Return the state of a rank whose method begins again at the mean of the parameters.

    Methods conserve sums over all ranks, or keep copies of their neighbours. These are only right if all ranks begin
    again, without older messages. Exact GOCO has neither, and keeps its models.
    """
    keeps_state = has_file and context.grid is not None
    return own | {
        "state": own["state"] if keeps_state else _with_memory(method.start(mean, context), own["state"]),
        "gradients": own["gradients"] | {"last": None},
        "exchange": {"counts": own["exchange"]["counts"]},
    }


def _with_memory(new: Any, old: State) -> State:
    """Return a new state with the average and the completion rates that the wrappers of a method have collected."""
    from goco_mpi.core.methods.adaptive_weights import AdaptiveWeightsState
    from goco_mpi.core.methods.averaged import AveragedState
    from goco_mpi.core.methods.preconditioned import RecentParamsState

    if not isinstance(old, AdaptiveWeightsState | AveragedState | RecentParamsState):
        return cast("State", new)
    if isinstance(old, AdaptiveWeightsState):
        old.alive = None
    old.inner = _with_memory(new.inner, old.inner)
    old.params = old.inner.params
    return old
