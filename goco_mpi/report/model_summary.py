"""Describe the model of a run: its kind and data, its test scores with their baselines, and its penalty."""

import json
import zipfile
from collections.abc import Mapping
from typing import Any

import numpy as np

from goco_mpi.linear.objectives import is_regression
from goco_mpi.record.data_identity import identity_in
from goco_mpi.record.run_directory import PREPARATION, RunRecord, log_loss_text
from goco_mpi.record.verdict import approximation_text, refit_text
from goco_mpi.report.console import printable

PENALTIES = ("l2", "l1")
KINDS = {"least_squares": "linear", "poisson": "Poisson", "tweedie": "Tweedie"}
"""The names of regressions that differ from ``model.kind``."""


def subject(record: RunRecord) -> list[tuple[str, str]]:
    """Return an entry with the kind of the model, and with its target and its rows if these are recorded."""
    if record.has_own_model:
        sample = record.run["result"].get("loss_rows")
        return [
            (
                "model",
                printable(record.experiment["model.kind"]) + (f", with the loss of {sample:,} rows" if sample else ""),
            )
        ]
    if not (record.path / PREPARATION).exists():
        return []
    kind = record.run["config"]["model"]["kind"]
    text = f"{KINDS.get(kind, kind)} regression"
    if target := record.run["config"]["data"].get("target") or _stored_target(record):
        text += f" of {printable(repr(target))}"
    if identity := identity_in(record.run):
        text += f", from {identity.n_rows:,} rows"
    return [("model", text)]


def _stored_target(record: RunRecord) -> str | None:
    """Return the target of a table whose keys do not name it, such as that of a shard store."""
    try:
        with np.load(record.path / PREPARATION, allow_pickle=False) as arrays:
            target: str | None = json.loads(arrays["encoding"].tobytes())["target"]
    except OSError, KeyError, ValueError, EOFError, zipfile.BadZipFile:  # the table of coefficients names a damage
        return None
    return target


def sentence(record: RunRecord) -> str:
    """Return the model, its log loss and its kind of fit, for a report that begins with the speed; it may be empty."""
    result = record.run["result"]
    texts = [f"Model: {text}{log_loss_text(result, '; log loss ')}." for _, text in subject(record)]
    return " ".join(filter(None, [*texts, refit_text(result), approximation_text(result)]))


def entries(record: RunRecord) -> list[tuple[str, str]]:
    """Return the names and texts of the model, its scores and its penalty."""
    config, result, found = record.run["config"], record.run["result"], subject(record)
    if "path" in result and _searched_strength(result) is None:
        return [*found, ("test score", "none, as the run has no model yet"), ("penalty", "not chosen yet")]
    score = record.score_text
    if score is None:
        has_test_rows = config["data"].get("test_fraction")
        reason = "the run ended before the scoring" if has_test_rows else "the run had no test rows"
        if result.get("knows_test_rows"):
            reason = "its warm start may have been fitted to the test rows"
        return [*found, ("test score", f"none, as {reason}"), ("penalty", _penalty(config, result))]
    if log_loss := log_loss_text(result, name=""):
        found.append(("log loss", log_loss))
    found.append(("test score", score))
    if baseline := record.baseline_text:
        constant = "constant rate" if config["data"].get("exposure") else "constant"
        found.append(("baseline", f"{baseline}, the score of the best {constant}"))
    return [*found, ("penalty", _penalty(config, result))]


def notes(run: Mapping[str, Any]) -> list[str]:
    """Return the sentences that belong beside the score: which fit has it, how exact that is, and the warning."""
    result = run["result"]
    return [text for text in (refit_text(result), approximation_text(result), result.get("warning")) if text]


def _searched_strength(result: Mapping[str, Any]) -> float | None:
    """Return the strength that a path has chosen, or else its best one so far."""
    path = result["path"]
    strength: float | None = path.get("so_far") if path["chosen"] is None else path["chosen"]
    return strength


def _penalty(config: Mapping[str, Any], result: Mapping[str, Any]) -> str:
    """Return the penalty of the saved model. Earlier releases have not recorded it in ``result``."""
    model, path = config["model"], result.get("path")
    recorded = result.get("penalty", model)
    strengths = {f"model.{name}": recorded.get(name) for name in PENALTIES}
    if path is not None:
        strengths[path["parameter"]] = _searched_strength(result)
    texts = {key: f"{key} = {strength:.4g}" for key, strength in strengths.items() if strength}
    if strengths["model.l2"] is None and not is_regression(model["kind"]):
        texts["model.l2"] = "model.l2 = 1 / training rows"
    if path is not None:
        key, origin = path["parameter"], "the best so far" if path["chosen"] is None else "chosen by the run"
        texts[key] = f"{key} = {strengths[key]:.4g} ({origin})"
    scaled = ", for numbers divided by their standard deviation" if recorded.get("scales_numbers") else ""
    return " and ".join(texts.values()) + scaled if texts else "none"
