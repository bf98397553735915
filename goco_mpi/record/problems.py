"""Find out whether a recorded result is of use."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from goco_mpi.config.compatibility import has_own_steps
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.survivors import DISCONNECTED, LOST_SHARD, ranks_text
from goco_mpi.errors import divergence_advice
from goco_mpi.record.run_directory import ASKED_TO_STOP

ROUNDING = 1e-10
"""Relative difference of two losses at the same parameters, whose rows were added up in another order."""


def find_problem(config: RunConfig, result: dict[str, Any], out: Path) -> str | None:
    """Return why a recorded result is of no use, None if it is of use.

    It is not if data were lost with failed ranks, if the remaining ranks cannot reach each other, or if the loss is
    higher than at the start (runs that were ended from outside aside).
    """
    record = f"The record is in {out}."
    failures = result.get("failed_ranks")
    failed = ranks_text([failure["rank"] for failure in failures]).capitalize() if failures else ""
    if result["stopped_by"] == LOST_SHARD:
        return (
            f"{failed} failed, and with them the last copies of {result['lost']} were lost. Resume from the last "
            "checkpoint with --resume, or run again with a higher placement.replication, or without these data: "
            f"stop.on_lost_shard = 'continue'. {record}"
        )
    if result["stopped_by"] == DISCONNECTED:
        return (
            f"{failed} failed, and the remaining ranks are no connected graph: they would end in different parameters. "
            "Resume from the last checkpoint with --resume, or run again with a topology.kind of more edges, such as "
            f"'exponential'. {record}"
        )
    if result["stopped_by"] not in (*ASKED_TO_STOP, "tolerance") and _has_risen(result["loss_start"], result["loss"]):
        advice = divergence_advice(None if has_own_steps(config) else result["step_size"], config.method)
        return (
            f"The run did not converge: the loss went from {result['loss_start']:.4g} to {result['loss']:.4g}. "
            f"{advice} {record}"
        )
    return None


def _has_risen(first: float, last: float) -> bool:
    return not last <= first + ROUNDING * abs(first)
