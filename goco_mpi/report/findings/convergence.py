"""Find out what the rounds of a run achieved: whether the error still fell at the end, and what limited it if not."""

import math

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.report.curves import percent
from goco_mpi.report.findings.facts import MIN_LATE_FRACTION, MIN_ROWS, Finding, RunFacts

MIN_ERROR_RATIO = 1.1
"""The error still falls if it falls by this factor in the last third of the rounds."""
MIN_LOSS_DECREASE = 0.01
"""The same if the optimum is unknown: fraction of the whole decrease of the loss."""
ROUNDING_ERROR = 1e-12
"""Remaining error that cannot be distinguished from 0."""


def progress(facts: RunFacts) -> list[Finding]:
    """Return what the last rounds achieved, and what limited them."""
    engine, rounds, values = facts.engine, facts.rounds, facts.values
    if facts.biased:
        return [Finding("bias", "Some rows counted too little", facts.warning)]
    if facts.stopped_by == "tolerance":
        text = f"{engine.reached_tolerance(facts)} `method.tolerance` in {rounds[-1]:.0f} rounds."
        return [Finding("good", "The run converged", text)]
    if found := engine.by_ending(facts):
        return [found]
    if facts.converged is not None and (engine.trusts_estimate or not facts.optimum_known):
        return [_by_estimate(facts)]
    if len(rounds) < MIN_ROWS or not np.isfinite(values).all():
        text = "The history has too few rows." if len(rounds) < MIN_ROWS else "The loss is not finite in every row."
        return [Finding("unknown", "The progress per round is unknown", text, ("a smaller `record.every`",))]
    if facts.optimum_known:
        return _by_error(facts, rounds, np.maximum(values, 0.0))
    decrease = (values[0] if facts.loss_start is None else facts.loss_start) - values[-1]
    late = float(np.interp(_two_thirds(rounds), rounds, values)) - values[-1]
    if decrease > 0.0 and late >= MIN_LOSS_DECREASE * decrease:
        text = f"{percent(late / decrease)} of the decrease of the loss was in the last third of the rounds."
        return [_not_converged(facts, text)]
    title, text = (
        "The loss hardly fell at the end",
        "Less than 1 % of its decrease was in the last third of the rounds.",
    )
    if facts.has_own_model:
        return [Finding("unknown", title, text)]
    text += " The optimum was not recorded, so it is unknown whether the run had converged to it."
    return [Finding("unknown", title, text, ("`record.optimum = true`",))]


def _by_estimate(facts: RunFacts) -> Finding:
    text = f"An estimated {percent(facts.estimate)} of the initial error was left."
    if math.isnan(facts.estimate):
        text = "There is no estimate of the remaining error."
    if facts.converged or facts.is_near:
        return Finding("good", "The run came near the optimum", text)
    tries = facts.engine.nearer_optimum(facts)
    return Finding("rounds", "The run had not converged", f"{text} {facts.warning}".rstrip(), tries)


def _by_error(facts: RunFacts, rounds: Array, gaps: Array) -> list[Finding]:
    end = float(gaps[-1])
    if end <= ROUNDING_ERROR:
        text = f"The remaining error was {end:.1g} of the initial one, which is the accuracy of floating-point numbers."
        tries = () if facts.searches else ("fewer rounds, or `stop.target_loss`",)
        return [Finding("good", "The run reached the optimum", text, tries)]
    logs = np.log10(np.maximum(gaps, 1e-300))
    tail = rounds >= _two_thirds(rounds)
    tail[-2:] = True
    line = np.polyfit(rounds[tail], logs[tail], 1)
    decades = -float(line[0]) * float(rounds[-1] - rounds[tail][0])
    scatter = float(np.std(logs[tail] - np.polyval(line, rounds[tail])))
    if decades >= max(math.log10(MIN_ERROR_RATIO), 2.0 * scatter):
        each = float(rounds[-1] - rounds[tail][0]) / decades
        time = f" ({each * facts.seconds_per_round:.2g} s)" if math.isfinite(facts.seconds_per_round) else ""
        text = (
            f"The remaining error was {percent(end)} of the initial one and still fell, by a factor of 10 every "
            f"{each:.3g} rounds{time}."
        )
        return [_not_converged(facts, text), *facts.engine.disagreement(facts, end, stays=False)]
    return _stagnation(facts, end)


def _stagnation(facts: RunFacts, end: float) -> list[Finding]:
    """Return the reason why the error no longer fell."""
    stays = f"The remaining error hardly fell in the last third of the rounds. It ended at {percent(end)}."
    if disagreement := facts.engine.disagreement(facts, end, stays=True):
        first = disagreement[0]
        return [Finding(first.kind, first.title, f"{stays} {first.text}", first.tries)]
    noise = []
    if facts.minibatches:
        noise.append("gradients are computed from minibatches")
    if facts.late_fraction > MIN_LATE_FRACTION and facts.late in ("drop", "partial"):
        noise.append(f"{percent(facts.late_fraction)} of the gradients were late and dropped, or used only in part")
    if noise:
        shorter = ["a learning rate that decreases: `method.decay_rounds`, or a smaller `method.learning_rate_scale`"]
        if facts.minibatches:
            shorter.append("a larger `method.batch_size`")
        if facts.late_fraction > MIN_LATE_FRACTION:
            shorter.append('`method.late_gradients = "reuse"`, with which no gradient is lost')
        text = f"{stays} The ranks agree more closely than that, so the likely reason is noise: {' and '.join(noise)}."
        return [Finding("noise", "Noise limited the run", text, tuple(shorter))]
    text = (
        f"{stays} The record does not show the reason. The ranks agree more closely than that, as far as is known, and "
        "no gradient was lost."
    )
    tries = ("another `method.learning_rate_scale`", "more rounds, to see whether it stays")
    return [Finding("unknown", "The error stopped falling for an unknown reason", text, tries)]


def _two_thirds(rounds: Array) -> float:
    return float(rounds[0] + 2.0 * (rounds[-1] - rounds[0]) / 3.0)


def _not_converged(facts: RunFacts, text: str) -> Finding:
    return Finding("rounds", "The run had not converged", text, (facts.more_rounds, *facts.engine.fewer_rounds(facts)))
