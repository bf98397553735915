"""Name the remedy for a run whose test rows show heavy overfitting. `goco_mpi.linear.model_scores` finds that."""

from collections.abc import Mapping
from typing import Any

from goco_mpi.report.engines import engine_of
from goco_mpi.report.findings.facts import Finding
from goco_mpi.report.penalty_path import loss_measure


def overfitting(run: Mapping[str, Any]) -> list[Finding]:
    """Return a finding for the content of a ``run.json``, if its model overfits."""
    if (found := run["result"].get("overfitting")) is None:
        return []
    config = run["config"]
    name, factor = loss_measure(config["model"]["kind"])
    subject = f"Without the test rows, its {name} was" if "refit" in run["result"] else f"Its {name} is"
    training_loss = found.get("training_loss", run["result"]["loss"])
    text = (
        f"{subject} {factor * found['test_loss']:.3g} on the test data, and at most "
        f"{factor * training_loss:.3g} in training. A constant has {factor * found['constant_loss']:.3g}."
    )
    penalty = "l1" if config["model"]["l1"] else "l2"
    choice = f"path.penalty={penalty}" if config["model"]["l1"] or config["model"]["positive"] else "model.search=true"
    way = f"a larger `model.{penalty}`"
    if engine_of(config).has_solver and config["stop"]["target_loss"] is None:
        way += f", or choose it with `--set {choice}`"
    if config["model"].get("standard_errors"):
        way = "fewer columns or pairs, or merge rare values, as standard errors allow no penalty"
    return [Finding("overfitting", "The model overfits", text, (way,))]


def sentence(found: Finding) -> str:
    """Return such a finding in one line, with keys between backquotes."""
    return f"{found.title}. {found.text} Try {found.tries[0]}."
