"""Check that a loss takes offsets or exposures."""

from __future__ import annotations

from goco_mpi.linear.objectives.base import Objective


def offset_error(objective: Objective, has_exposure: bool, prefix: str = "") -> str | None:
    """Return a message if a loss does not take offsets, or exposures. The names of these have a ``prefix``."""
    if has_exposure and not objective.has_log_link:
        other = "" if objective.n_outputs > 1 else f", or {prefix}offset for a number that is added to the output"
        return (
            f"{prefix}exposure needs a model with a log link: Poisson, Gamma or Tweedie. Got '{objective.name}' "
            f"without one. Use such a model{other}."
        )
    if objective.n_outputs > 1:
        return (
            f"{prefix}offset needs a model with one output. Got '{objective.name}' with {objective.n_outputs} classes. "
            "Use the column as a feature, or a logistic model of two classes."
        )
    return None
