"""The states with which a run, and its replay, begin if the checkpoint lacks some ranks or private parts."""

from dataclasses import astuple, fields
from typing import Any, cast

from goco_mpi.compute.vectors import Array
from goco_mpi.core.methods import Algorithm, Method, State, WorkerContext
from goco_mpi.protocol.counters import ExchangeCounts, GradientCounts, RunCounts
from goco_mpi.record.checkpoint_files import LOOSE

Stored = dict[str, Any]
"""The content of a rank's file."""


def of_portable(part: Stored) -> Stored:
    """Return the content of a file of another version. Its ``state`` is None, so that the method begins again."""

    def counts(kind: Any) -> Any:
        return kind(**{field.name: part["costs"].get(field.name, 0) for field in fields(kind)})

    names = "round", "set_up_bytes", "attendance", "tally", "solver"
    found: Stored = {name: part[name] for name in names if name in part}
    if "params" in part:
        found |= {"params": part.get("result", part["params"]), "state": None}
    return found | {
        LOOSE: True,
        "observers": part.get("observers", {}),
        "counts": counts(RunCounts),
        "gradients": {"counts": astuple(counts(GradientCounts))},
        "deadline": None,
        "exchange": {"counts": counts(ExchangeCounts)},
    }


def without_counts(other: Stored) -> Stored:
    """Return the state of another rank, for one that has no file."""
    return other | {
        "counts": RunCounts(wall_s=other["counts"].wall_s),
        "gradients": {"counts": []},
        "exchange": {"counts": ExchangeCounts()},
    }


def begun_again(own: Stored, has_file: bool, mean: Array, method: Algorithm, context: WorkerContext) -> Stored:
    """Return the state of a rank whose method begins again at the mean of the parameters.

    Methods conserve sums over all ranks, or keep copies of their neighbours. These are only right if all ranks begin
    again, without older messages. Exact GOCO has neither, and keeps its models.
    """
    keeps_state = has_file and not isinstance(method, Method) and own["state"] is not None
    return own | {
        "state": own["state"] if keeps_state else _with_memory(method.start(mean, context), own["state"]),
        "gradients": own["gradients"] | {"last": None},
        "exchange": {"counts": own["exchange"]["counts"]},
    }


def _with_memory(new: Any, old: State | None) -> State:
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
