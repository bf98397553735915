"""Measure the times of gradients and messages in a recorded run, for simulations in seconds.

The times of gradients come from the timeline if the run recorded one, and otherwise from the mean of each rank in
``ranks.csv``. They include artificial delays, which the simulation therefore must not add again.
"""

import math
import warnings
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.config.layout import Layout
from goco_mpi.config.readable_config import readable_config
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.cost_model import CostModel
from goco_mpi.core.methods import Method
from goco_mpi.errors import InputError
from goco_mpi.record.events import NONE, Events
from goco_mpi.record.host_shares import recorded_layout
from goco_mpi.record.run_directory import RunRecord, read_params, read_run, read_tables
from goco_mpi.record.slow_ranks import mean_gradient_s

MIN_GRADIENT_S = 1e-9
LATENCY_PERCENTILE = 25.0
"""Percentile of the message times that is taken as the latency. Slower messages waited for a busy receiver."""


@dataclass(frozen=True, eq=False)
class RecordedCosts:
    """Costs measured in a recorded run.

    Attributes
    ----------
    config : RunConfig
        Config of the run. The cost already includes its artificial delays.
    cost : CostModel
    n_workers : int
    """

    config: RunConfig
    cost: CostModel
    n_workers: int


def read_costs(run: RunRecord) -> RecordedCosts:
    """Return the cost model of a recorded run.

    The bandwidth is taken from the config, as it cannot be measured with messages of one size.

    Raises
    ------
    InputError
        If the run was simulated, or has no rows of data.
    """
    if run.run["environment"].get("simulated"):
        raise InputError(
            f"{str(run.path)!r} was simulated, so its times are not those of a machine. Choose a run under MPI."
        )
    config = readable_config(run.run["config"])
    n_workers = len(run.ranks)
    rows = np.array([row["rows"] for row in run.ranks])
    if not rows.sum():
        raise InputError(f"{str(run.path)!r} has no rows of data, by which the times of gradients are scaled.")
    mean_rows = float(rows[rows > 0].mean())
    layout = recorded_layout(run, config, n_workers)
    steps = _recorded_steps(run, layout)
    times = _gradient_times(run, layout, steps)
    traces = [trace * (mean_rows / n if n else 1.0) for trace, n in zip(times, rows, strict=True)]
    for spare in layout.piece_holders.spares:  # only the timing shows its speed
        traces[spare] = min(traces, key=np.mean) * (run.run["result"]["deal"][spare]["slowness"] or math.inf)
    overhead_s = _overhead_s(run)
    cost = CostModel(
        seed=config.seed,
        rows=mean_rows,
        traces=traces,
        overhead_s=overhead_s,
        latency_s=_latency_s(run, layout, steps),
        bytes_per_s=config.simulate.bytes_per_s,
    )
    return RecordedCosts(config, cost, n_workers)


@dataclass(frozen=True, eq=False)
class _Steps:
    """The recorded steps of one rank.

    Attributes
    ----------
    times : ndarray of shape (n_steps, 3 + 2 degree)
        Times at which the rank had started its sends, ended its wait and mixed; then the arrival time of the newest
        message of each neighbour.
    events : Events
        Events of the same steps and of the shutdown message.
    first : int
        Number of the first step, which is not 0 in a resumed run.
    """

    times: Array
    events: Events
    first: int


def _recorded_steps(run: RunRecord, layout: Layout) -> list[_Steps]:
    """Return the steps of every rank, or nothing if the run has no timeline or no events."""
    if not ((run.path / "timeline.npz").exists() and (run.path / "events.npz").exists()):
        return []
    tables = zip(read_tables(run.path, "timeline"), read_tables(run.path, "events"), run.ranks, strict=True)
    return [
        _Steps(
            times,
            Events(table, len(layout.graph.neighbors(rank))),
            int(row["rounds"]) - len(times),
        )
        for rank, (times, table, row) in enumerate(tables)
    ]


def _gradient_times(run: RunRecord, layout: Layout, steps: Sequence[_Steps]) -> list[Array]:
    """Return the seconds of each rank's gradients in order; infinite for a rank that never finished one.

    A gradient that was stopped counts with the time until then. Without a timeline there is one number per rank, the
    mean.
    """
    standby = not isinstance(layout.method, Method)
    held = [layout.placement.shards_of(rank) for rank in range(layout.n_workers)]
    seconds = [
        mean_gradient_s(row, max(len(own), 1) if standby else None) for row, own in zip(run.ranks, held, strict=True)
    ]
    means = [np.array([math.inf if math.isnan(one) else max(one, MIN_GRADIENT_S)]) for one in seconds]
    if not steps or standby:
        return means
    found = []
    for mean, rank in zip(means, steps, strict=True):
        traced = np.zeros(0)
        if math.isfinite(mean[0]):
            traced = _traced_s(rank.times, rank.events, layout.config.method.late_gradients == "reuse")
        found.append(traced if traced.size else mean)
    return found


def _traced_s(times: Array, events: Events, carries_on: bool) -> Array:
    """Return the times of one rank's gradients, without the first one, whose start is not recorded.

    A rank may gossip while it computes a gradient. In such a step it does not wait for messages, which shows that the
    gradient is not finished. If ``carries_on``, it may wait, and a gradient ends with the first step that uses it.
    """
    offered, waited, mixed = times[:, 0], times[:, 1], times[:, 2]
    lasts = offered[1:] - mixed[:-1]
    if carries_on:
        _, firsts = np.unique(events.points[: len(times)], return_index=True)
        ends = np.sort(firsts[events.points[firsts] != NONE])
    else:
        ends = np.flatnonzero(waited > offered)
    if not ends.size:
        return np.zeros(0)
    passed = np.concatenate([[0.0], np.cumsum(lasts)])[ends]
    return np.asarray(np.maximum(np.diff(passed), MIN_GRADIENT_S))


def _overhead_s(run: RunRecord) -> float:
    """Return the seconds that the median rank spends per message: all of its time except computing and waiting."""
    found = [
        (row["wall_s"] - row["compute_s"] - row["wait_s"]) / (row["messages_sent"] + row["messages_received"])
        for row in run.ranks
        if row["messages_sent"] + row["messages_received"]
    ]
    return max(float(np.median(found)), 0.0) if found else 0.0


def _latency_s(run: RunRecord, layout: Layout, steps: Sequence[_Steps]) -> float:
    """Return the latency, from the message times of the timeline or else from the shortest waiting time of a rank."""
    allreduce = layout.method.exchange == "allreduce"
    n_numbers = layout.method.message_size(read_params(run.path).shape[1]) + layout.header_size
    link_s = 8 * n_numbers / layout.config.simulate.bytes_per_s
    shortest_wait_s: float = min(row["wait_s"] / max(row["rounds"], 1.0) for row in run.ranks)
    if allreduce:
        hops = max(2 * math.ceil(math.log2(layout.n_workers)), 1)
        return max((shortest_wait_s - 2.0 * link_s) / hops, 0.0)
    passing = _message_times(layout, steps)
    if not passing.size:
        return max(shortest_wait_s - link_s, 0.0)
    return max(float(np.percentile(passing, LATENCY_PERCENTILE)) - link_s, 0.0)


def _message_times(layout: Layout, steps: Sequence[_Steps]) -> Array:
    """Return the times from the start of the send to the arrival, for all messages that were used."""
    found: list[float] = []
    for rank, own in enumerate(steps):
        for column, source in enumerate(layout.graph.neighbors(rank)):
            sender = steps[source]
            used, first = np.unique(own.events.used[: len(own.times), column], return_index=True)
            for step, first_use in zip(used - sender.first, first, strict=True):
                # Other messages have no times: those from before a checkpoint, and the shutdown message.
                if 0 <= step < len(sender.times):
                    found.append(float(own.times[first_use, 3 + column] - sender.times[step, 0]))
    return np.array(found)


def read_traces(path: Path) -> tuple[list[Array], float | None]:
    """Read the times of gradients from a run directory, or from a text file with one column per worker.

    Returns
    -------
    (list of ndarray, float or None)
        Seconds of each worker, and the number of rows that they are for, if known.

    Raises
    ------
    InputError
        If the file cannot be read or has no times.
    """
    if path.is_dir():
        found = read_costs(read_run(path))
        return list(found.cost.traces), found.cost.rows
    try:
        with warnings.catch_warnings(action="ignore"):  # about an empty file, which is an error below
            table = np.loadtxt(path, ndmin=2)
    except OSError as error:
        raise InputError(f"simulate.trace: {str(path)!r} cannot be read: {error.strerror or error}.") from None
    except ValueError as error:
        raise InputError(
            f"simulate.trace: {str(path)!r} must be a text file of seconds: {str(error).rstrip('.')}."
        ) from None
    if not table.size:
        raise InputError(f"simulate.trace: {str(path)!r} must be a text file of seconds, and it is empty.")
    return list(table.T), None
