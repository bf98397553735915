"""Decide whether this code takes the steps of a recorded run, and has the classes of its checkpoints."""

from collections.abc import Mapping
from typing import Any

import goco_mpi
from goco_mpi.upgrade.experiments import is_of_earlier_release

STEP_RULES = {"table_tiles": True, "long_table_tiles": True, "solver": 6, "stated_rates": 5}
"""Recorded with each run. ``solver`` rises when the solver takes other steps or rounds differently, and
``stated_rates`` when late ranks are treated differently. The first two say how the sums over tables are rounded."""
STORED_CLASSES = 3
"""Raise it if a class that checkpoints store moves or changes between two releases."""


def writer_of_states() -> str:
    """Return the name under which a checkpoint is written. Only the same writer reads its private part."""
    return f"{goco_mpi.__version__}+{STORED_CLASSES}"


def replay_refusal(environment: Mapping[str, Any], experiment: Mapping[str, Any]) -> str | None:
    """Return why a run cannot be replayed, or None if its rules have not changed since its release.

    Examples
    --------
    >>> replay_refusal({"goco_mpi": "0.5.0", **STEP_RULES, "solver": 5}, {})
    'is from goco 0.5.0. Replay it with that version. Reports and predictions work.'
    """
    method = experiment.get("method", {})
    has_other_steps = method.get("preconditioned") or method.get("kind") == "push_pull"
    has_old_defaults = is_of_earlier_release(experiment) and (has_other_steps or experiment.get("edition", 1) < 4)
    if all(environment.get(name) == version for name, version in STEP_RULES.items()) and not has_old_defaults:
        return None
    return f"is from goco {environment.get('goco_mpi')}. Replay it with that version. Reports and predictions work."


def has_present_stated_rates(environment: Mapping[str, Any]) -> bool:
    """Return whether a run has derived its completion rates from ``[inject]`` as this release does."""
    return int(environment.get("stated_rates", 1)) >= 4
