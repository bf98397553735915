"""Judge the results of releases up to 0.6.0, which recorded neither a verdict nor whether ``rounds`` was given."""

from collections.abc import Mapping
from typing import Any

_DEFAULT_ROUNDS = 200
_OF_INITIAL_ERROR, _OF_LOSS = 0.03, 0.01
"""A result is far from the optimum if its error exceeds one of these parts."""


def was_far_at_default_limit(result: Mapping[str, Any], rounds: int) -> bool:
    """Return whether such a run has stalled or used up the default rounds, and has estimated a large error.

    Examples
    --------
    >>> result = {"stopped_by": "rounds", "converged": False, "estimated_suboptimality": 0.02}
    >>> result |= {"loss_start": 0.7, "loss": 0.1}
    >>> was_far_at_default_limit(result, 200), was_far_at_default_limit(result, 50)
    (True, False)
    """
    if "far_from_converged" in result or result.get("converged") is not False:
        return False
    is_at_limit = result["stopped_by"] == "rounds" and rounds == _DEFAULT_ROUNDS
    left, loss = result.get("estimated_suboptimality") or 0.0, result["loss"]
    decrease = result.get("loss_reference", result["loss_start"]) - loss
    is_far = left > _OF_INITIAL_ERROR or left * decrease > _OF_LOSS * abs(loss)
    return bool(is_far and (is_at_limit or result["stopped_by"] == "no_progress"))
