"""Compare the completion rates that a run took from ``[inject]`` with those that its ranks had."""

from __future__ import annotations

import numpy as np

from goco_mpi.record.run_directory import RunRecord

MIN_ROUNDS = 20
MIN_DIFFERENCE = 0.7
"""Difference of the two rates of a rank that a busy machine does not explain."""


def wrong_rates(run: RunRecord) -> str | None:
    """Return a warning if the weights assumed a rate that is far from the rank's real one, with the remedy."""
    config = run.run["config"]
    has_deadline = "gradient_deadline_s" in config["method"]
    if config["inject"]["kind"] not in ("slow", "delays") or not has_deadline or run.history["round"][-1] < MIN_ROUNDS:
        return None
    from goco_mpi.report import run_report  # other runs need not import it

    report = run_report.read(run.path)
    layout = report.layout
    if layout is None or len(report.completion) != report.n_ranks:
        return None
    method, options = layout.method, layout.config.method
    compensates = method.coded and not (method.exact or method.remembers) and options.weights != "equal"
    if not compensates or options.rates != "stated" or options.late_gradients not in ("drop", "partial"):
        return None
    differences = np.nan_to_num(np.abs(report.completion - layout.completion_rates))
    rank = int(differences.argmax())
    if differences[rank] < MIN_DIFFERENCE:
        return None
    if report.completion[rank] > layout.completion_rates[rank]:
        way = "Raise inject.work_s above the real time of a gradient."
    elif "rates" in options.__struct_fields__:
        way = "Set method.rates = 'recent'."
    else:
        way = "With inject.kind = 'bernoulli' the rates are exact."
    return (
        f"Rank {rank} finished {report.completion[rank]:.2f} gradients per round, but the weights assumed "
        f"{layout.completion_rates[rank]:.2f} from [inject]. The result may be biased. {way}"
    )
