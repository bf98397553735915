"""Find out what the rounds of a run achieved: whether the error still fell at the end, and what limited it if not."""

import math
from collections.abc import Sequence

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.metrics import sampled_dissimilarity
from goco_mpi.report.curves import percent
from goco_mpi.report.findings.facts import MIN_LATE_FRACTION, Finding, RunFacts

MIN_ROWS = 4
"""Rows of a history from which it shows the progress."""
MIN_ERROR_RATIO = 1.1
"""The error still falls if it falls by this factor in the last third of the rounds."""
MIN_LOSS_DECREASE = 0.01
"""The same if the optimum is unknown: fraction of the whole decrease of the loss."""
ROUNDING_ERROR = 1e-12
"""Remaining error that cannot be distinguished from 0."""
MIN_DISAGREEMENT_COST = 0.1
"""Disagreement may limit a run if it costs at least this fraction of the remaining error."""
SMALL_SPECTRAL_GAP = 0.1
"""Spectral gap below which agreement takes tens of rounds."""
SMALL_DEVIATION = 0.1
"""Deviation of a rank's gradient from the mean gradient below which more similar gradients gain little."""


def progress(facts: RunFacts) -> list[Finding]:
    """Return what the last rounds achieved, and what limited them."""
    rounds, values = facts.rounds, facts.values
    if facts.biased:
        return [Finding("bias", "Some rows counted too little", facts.warning)]
    if facts.stopped_by == "tolerance":
        measure = "gradient" if facts.converged is None else "estimated remaining error"
        subject = "The solver reached" if facts.exchange == "standby" else f"The {measure} fell to"
        text = f"{subject} `method.tolerance` in {rounds[-1]:.0f} rounds."
        return [Finding("good", "The run converged", text)]
    if facts.exchange == "standby" and (not facts.optimum_known or len(rounds) < MIN_ROWS):
        return [_by_ending(facts)]
    if facts.converged is not None and (facts.exchange == "models" or not facts.optimum_known):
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
        return [Finding("rounds", "The run had not converged", text, (_more_rounds(facts), *_quicker_rounds(facts)))]
    title, text = (
        "The loss hardly fell at the end",
        "Less than 1 % of its decrease was in the last third of the rounds.",
    )
    if facts.has_own_model:
        return [Finding("unknown", title, text)]
    text += " The optimum was not recorded, so it is unknown whether the run had converged to it."
    return [Finding("unknown", title, text, ("`record.optimum = true`",))]


def _by_ending(facts: RunFacts) -> Finding:
    """Return the finding for a solver that has a test of convergence, and ended for another reason."""
    if facts.stopped_by == "target_loss":
        return Finding("good", "The run reached its target loss", "The loss fell to `stop.target_loss`.")
    if facts.is_near:
        return Finding("good", "The run came near the optimum", "The loss hardly changed in the last rounds.")
    if facts.stopped_by == "no_progress":
        text = "The loss no longer fell, but the gradient was not 0."
        return Finding("rounds", "The run had not converged", text, ("a larger `model.l2`",))
    text = f"It ended after {facts.rounds[-1]:.0f} rounds, before it reached `method.tolerance`."
    way = _more_rounds(facts) if facts.stopped_by == "rounds" else "`--resume`, which continues the run"
    return Finding("rounds", "The run had not converged", text, (way,))


def _by_estimate(facts: RunFacts) -> Finding:
    text = f"An estimated {percent(facts.estimate)} of the initial error was left."
    if math.isnan(facts.estimate):
        text = "There is no estimate of the remaining error."
    if facts.converged or facts.is_near:
        return Finding("good", "The run came near the optimum", text)
    tries: tuple[str, ...]
    if facts.exchange == "models":
        tries = ('`method.kind = "lbfgs"`',) if facts.warning else (_more_rounds(facts),)
    else:
        more = () if facts.stopped_by == "no_progress" else (_more_rounds(facts),)
        tries = (*more, 'an exact method: `method.kind = "goco_exact"` or `"lbfgs"`')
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
        return [
            Finding("rounds", "The run had not converged", text, (_more_rounds(facts), *_quicker_rounds(facts))),
            *_agreement(facts, end, stays=False),
        ]
    return _stagnation(facts, end)


def _stagnation(facts: RunFacts, end: float) -> list[Finding]:
    """Return the reason why the error no longer fell."""
    stays = f"The remaining error hardly fell in the last third of the rounds. It ended at {percent(end)}."
    agreement = _agreement(facts, end, stays=True)
    if agreement and facts.exchange == "gossip":
        first = agreement[0]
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


def _agreement(facts: RunFacts, end: float, stays: bool) -> list[Finding]:
    """Return a finding if the disagreement of the ranks costs much, compared with the remaining error."""
    if facts.exchange != "gossip" or not facts.spread.size or not facts.spread[-1] > 0.0:
        return []
    cost = 0.5 * facts.curvature * float(facts.spread[-1]) ** 2 / facts.scale
    if not cost >= (MIN_DISAGREEMENT_COST if stays else 1.0) * end:  # also False for NaN
        return []
    text = (
        f"At the end the consensus distance was {facts.spread[-1]:.2g}. The parameters of a single rank may therefore "
        f"have an error up to {percent(cost)} higher than that of their mean, which is {percent(end)}."
    )
    tries = ["a smaller learning rate: `method.learning_rate_scale`, or `method.decay_rounds`"]
    if not facts.reaches_optimum:
        exact = '`method.kind = "push_pull"` or `"exact_diffusion"`'
        tries.insert(0, f"a method without that bias: {exact}{facts.on_fixed_graph}")
        if facts.waits and not facts.has_schedule:
            tries.append('several gossip rounds for each gradient: `method.kind = "chebyshev"`')
    if math.isfinite(facts.spectral_gap):
        text += f" The spectral gap of the graph is {facts.spectral_gap:.2g}"
        text += ", with which agreement takes tens of rounds." if facts.spectral_gap < SMALL_SPECTRAL_GAP else "."
        if facts.spectral_gap < 0.5:
            tries.append('a graph that mixes faster: `topology.kind = "exponential"` or `"complete"`')
    title = "Mixing limited the run" if stays else "The ranks disagree by more than the remaining error"
    return [Finding("mixing", title, text, tuple(tries))]


def differences(facts: RunFacts) -> list[Finding]:
    """Return a finding about the differences between the shards, for methods with gossip."""
    if facts.exchange != "gossip" or facts.n_ranks < 2 or facts.has_own_model:
        return []
    if math.isnan(facts.dissimilarity):
        text = "The gradient dissimilarity of the shards was not recorded."
        return [Finding("unknown", "The differences between the shards are unknown", text, ("`goco plan RUN`",))]
    deviation = {copies: _deviation(facts, copies) for copies in (1, facts.replication)}
    text = (
        f"The gradient dissimilarity of the shards at 0 is {facts.dissimilarity:.2g}. The gradient of a rank deviates "
        f"from the mean by about {percent(deviation[facts.replication])}"
    )
    if facts.replication > 1:
        text += f" with {facts.replication} copies of each shard. With one copy it would be {percent(deviation[1])}."
    else:
        text += "."
    if deviation[1] < SMALL_DEVIATION:
        text += " Replication can improve little there; later in a run the gradients may differ more."
        one = "`placement.replication = 1`, if no rank is slow or may fail"
        return [Finding("good", "The shards are similar at the start", text, (one,) if facts.replication > 1 else ())]
    if deviation[facts.replication] < SMALL_DEVIATION:
        return [Finding("good", "Replication makes the ranks' gradients similar at the start", text)]
    exact = facts.reaches_optimum
    text += " The method corrects for that." if exact else ""
    tries = (
        ()
        if exact
        else (
            "a higher `placement.replication`",
            f'a method that corrects for it: `method.kind = "push_pull"` or `"exact_diffusion"`{facts.on_fixed_graph}',
            '`data.partition = "iid"`, if data may be moved',
        )
    )
    return [Finding("heterogeneity", "The shards differ", text, tries)]


def _deviation(facts: RunFacts, copies: int) -> float:
    """Return the relative deviation of a rank's gradient from the mean gradient, for a number of copies per shard."""
    held = min(max(1, round(copies * facts.n_shards / facts.n_ranks)), facts.n_shards)
    return math.sqrt(sampled_dissimilarity(facts.dissimilarity, facts.n_shards, held))


def _two_thirds(rounds: Array) -> float:
    return float(rounds[0] + 2.0 * (rounds[-1] - rounds[0]) / 3.0)


def _more_rounds(facts: RunFacts) -> str:
    if facts.stopped_by != "rounds":
        return f"a later end, as the run was stopped by `{_stop_name(facts.stopped_by)}`"
    return "more `rounds`" + ", with `model.search = true`" * facts.searches  # rounds may switch off "auto"


def _stop_name(stopped_by: str) -> str:
    return f"stop.{stopped_by}" if stopped_by in ("target_loss", "gradient_norm", "time_limit_s") else stopped_by


def _quicker_rounds(facts: RunFacts) -> Sequence[str]:
    if facts.exchange == "gossip":
        key = {"goco": "method.momentum = 0.7", "dgd": 'method.kind = "qg_momentum"'}.get(str(facts.method))
        momentum = (f"momentum: `{key}`{facts.on_fixed_graph}",) if key else ()
        return ("a larger learning rate: `method.learning_rate_scale`", *momentum)
    if facts.exchange == "allreduce" and facts.has_own_model:
        return ("another `method.learning_rate` or `method.momentum`",)
    if facts.exchange == "allreduce" and facts.solver != "lbfgs":
        return ('a solver that needs fewer rounds: `method.solver = "lbfgs"`',)
    return ()
