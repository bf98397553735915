"""Decide from the ``environment`` of a record whether this release takes the steps of its run."""

from collections.abc import Iterable, Mapping
from typing import Any

STEP_RULES = {"table_tiles": True, "long_table_tiles": True, "solver": 6, "stated_rates": 5}
"""Recorded with each run. ``solver`` rises when the solver takes other steps or rounds differently, and
``stated_rates`` when late ranks are treated differently. The first two say how the sums over tables are rounded."""

_STILL_WORKING = "Reports and predictions work."


def replay_refusal(environment: Mapping[str, Any]) -> str | None:
    """Return why a run cannot be replayed, or None if its rules have not changed since its release.

    Examples
    --------
    >>> replay_refusal({"goco_mpi": "0.5.0", **STEP_RULES, "solver": 5})
    'is from goco 0.5.0. Replay it with that version. Reports and predictions work.'
    """
    if all(environment.get(name) == version for name, version in STEP_RULES.items()):
        return None
    return f"is from goco {environment.get('goco_mpi')}. Replay it with that version. {_STILL_WORKING}"


def start_refusal(stored_ranks: Iterable[Mapping[str, Any]]) -> str | None:
    """Return why a resumed run cannot be replayed, given the rank files of its checkpoint, or None if it can.

    The files of another version give their parameters, but no ``state``.
    """
    if any("state" in stored for stored in stored_ranks):
        return None
    return f"was resumed from a checkpoint of another version of goco, and cannot be replayed. {_STILL_WORKING}"


def has_present_stated_rates(environment: Mapping[str, Any]) -> bool:
    """Return whether a run has derived its completion rates from ``[inject]`` as this release does."""
    return int(environment.get("stated_rates", 1)) >= 4
