"""Convert the timeline of a run to a trace file for https://ui.perfetto.dev or chrome://tracing.

References
----------
Google, "Trace Event Format", the JSON format of these viewers.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.layout import lay_out
from goco_mpi.config.readable_config import readable_config
from goco_mpi.core.topology import Topology
from goco_mpi.record.events import NONE, Events
from goco_mpi.record.run_directory import RunRecord, read_tables
from goco_mpi.report.report_files import TIMELINE

OFFERED, WAITED, MIXED = range(3)
"""Columns of a rank's timeline: when its message was ready, its wait ended and it had mixed. They are followed by one
column per neighbour with the latest arrival of a message, and one per neighbour with 1 if the rank did not wait for
it."""


def read_events(run: RunRecord) -> tuple[Topology, list[Events]]:
    """Return the graph of a run, and the events of each rank."""
    tables = read_tables(run.path, "events")
    graph = lay_out(readable_config(run.run["config"]), len(tables)).graph
    return graph, [Events(table, len(graph.neighbors(rank))) for rank, table in enumerate(tables)]


def trace(run: RunRecord) -> dict[str, Any]:
    """Return the trace of a run, with one row per rank and an arrow for each message that was mixed.

    Raises
    ------
    InputError
        If the run was made without ``record.timeline``.
    """
    times = read_tables(run.path, "timeline")
    topology, events = read_events(run)
    start = min((float(table[0, OFFERED]) for table in times if len(table)), default=0.0)
    start -= max((float(row["compute_s"]) / max(row["rounds"], 1.0) for row in run.ranks), default=0.0)
    hosts = run.run["environment"]["hosts"]
    # The tables of a resumed run begin at its checkpoint, but its steps are counted from the start.
    first_steps = [int(row["rounds"]) - len(table) for row, table in zip(run.ranks, times, strict=True)]
    found: list[dict[str, Any]] = [
        {"ph": "M", "name": "process_name", "pid": 0, "args": {"name": f"goco run {run.path.name}"}}
    ]
    for rank, table in enumerate(times):
        name = {"name": f"rank {rank} ({hosts[rank]})"}
        found.append({"ph": "M", "name": "thread_name", "pid": 0, "tid": rank, "args": name})
        found.extend(_slices(rank, table, events[rank], topology.neighbors(rank), first_steps[rank], start))
    found.extend(_arrows(times, events, topology, first_steps, start))
    return {"traceEvents": found, "displayTimeUnit": "ms"}


def write(run: RunRecord, path: Path) -> None:
    """Write the trace of a run to a JSON file.

    Raises
    ------
    InputError
        As `trace`, or if the file cannot be written.
    """
    TIMELINE.write(path, json.dumps(trace(run), separators=(",", ":")).encode())


def _slices(
    rank: int, times: NDArray[np.float64], events: Events, neighbors: tuple[int, ...], first_step: int, start: float
) -> Iterator[dict[str, Any]]:
    """Yield three slices for each step of a rank: compute, wait and mix."""
    degree = len(neighbors)
    before = start
    for step, row in enumerate(times):
        offered, waited, mixed = (float(t) for t in row[:3])
        round_, point = int(events.rounds[step]), int(events.points[step])
        suspects = [j for j, suspect in zip(neighbors, row[3 + degree :], strict=True) if suspect]
        used = {str(j): int(s) for j, s in zip(neighbors, events.used[step], strict=True) if s != NONE}
        details = {"round": round_, "step": first_step + step}
        yield _slice("compute", rank, before, offered, start, {**details, "gradient taken at step": point})
        yield _slice("wait", rank, offered, waited, start, {**details, "not waited for": suspects})
        yield _slice("mix", rank, waited, mixed, start, {**details, "steps used of ranks": used})
        before = mixed


def _slice(name: str, rank: int, begin: float, end: float, start: float, details: dict[str, Any]) -> dict[str, Any]:
    return {
        "ph": "X",
        "name": name,
        "cat": name,
        "pid": 0,
        "tid": rank,
        "ts": (ts := _microseconds(begin, start)),
        # The difference of rounded times, as Perfetto drops slices that overlap by a rounding error.
        "dur": max(round(_microseconds(end, start) - ts, 1), 0.0),
        "args": details,
    }


def _arrows(
    times: list[NDArray[np.float64]],
    events: list[Events],
    topology: Topology,
    first_steps: list[int],
    start: float,
) -> Iterator[dict[str, Any]]:
    """Yield an arrow for every vector that was mixed, from the time it was ready to its arrival."""
    number = 0
    for rank, table in enumerate(events):
        last_used = dict.fromkeys(topology.neighbors(rank), NONE)
        for step, row in enumerate(times[rank]):
            for place, source in enumerate(topology.neighbors(rank)):
                sent = int(table.used[step, place])
                # No arrow for a vector that is mixed again, or that has no times: sent before the checkpoint from which
                # the run was resumed, or with the shutdown message.
                row_sent = sent - first_steps[source]
                if sent in (NONE, last_used[source]) or not 0 <= row_sent < len(times[source]):
                    continue
                last_used[source] = sent
                number += 1
                arrow = {"name": "message", "cat": "message", "pid": 0, "id": number}
                offered = _microseconds(float(times[source][row_sent, OFFERED]), start)
                yield {**arrow, "ph": "s", "tid": source, "ts": offered}
                yield {**arrow, "ph": "f", "bp": "e", "tid": rank, "ts": _microseconds(float(row[3 + place]), start)}


def _microseconds(time_s: float, start: float) -> float:
    return round((time_s - start) * 1e6, 1)
