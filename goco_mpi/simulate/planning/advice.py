"""Describe the result of a plan: the best settings, and their speed compared with the alternatives."""

import json
import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from goco_mpi.core import metrics

EXACT = ("lbfgs", "goco_exact")
"""The methods that need no settings."""
MIN_ROUNDS_TO_COMPARE = 5
"""If the best candidate needs fewer rounds, the candidates are hardly different."""
SMALL_DEVIATION = 0.1
"""If gradients of single ranks deviate less from their mean, in relative terms, replication gains little."""
COMPUTE_BOUND_SHARE = 0.25
"""If messages take less than this fraction of a gradient's time, rounds are compute-bound."""


@dataclass(frozen=True)
class Choice:
    """Settings of a candidate, by the keys of the experiment file.

    Attributes
    ----------
    kind, late : str
        ``method.kind`` and ``method.late_gradients``.
    replication : int
    graph : str
        ``topology.kind``.
    degree : int
        ``topology.degree``, of ``random_regular``.
    gradient_deadline_s, message_deadline_s : float, 'inf' or None
        The options of the method; None: learned.
    """

    kind: str
    replication: int
    graph: str
    degree: int = 6
    late: str = "drop"
    gradient_deadline_s: float | str | None = None
    message_deadline_s: float | str | None = None

    @property
    def gossips(self) -> bool:
        """Whether ranks average their parameters with neighbours."""
        return self.kind not in ("allreduce", *EXACT)

    @property
    def coded(self) -> bool:
        """Whether shards are replicated."""
        return self.replication > 1

    def settings(self) -> dict[str, dict[str, Any]]:
        """Return the tables of the experiment file for this candidate."""
        if not self.gossips:
            return {"method": {"kind": self.kind}, "placement": {}, "topology": {}}
        topology = {"kind": self.graph, **({"degree": self.degree} if self.graph == "random_regular" else {})}
        deadlines = {name: value for name, value in _deadlines(self) if value is not None}
        return {
            "method": {"kind": self.kind, "late_gradients": self.late, **deadlines},
            "placement": {"kind": "pairwise_balanced", "replication": self.replication},
            "topology": topology,
        }


@dataclass(frozen=True)
class Candidate:
    """A choice and the result of its simulation.

    Attributes
    ----------
    choice : Choice
    options : dict
        Options of the experiment's method that candidates keep, with the best of the learning rates tried.
    seconds : float or None
        Time to the target; None if it was not reached.
    rounds : int or None
    reason : str
        Why the target was not reached, or empty.
    nodes : dict
        The keys of ``[placement]`` with which the experiment names its nodes.
    overrides : list of str
        The ``key=value`` of ``--set`` that run this candidate; none if it did not reach the target.
    """

    choice: Choice
    options: dict[str, Any] = field(default_factory=dict)
    seconds: float | None = None
    rounds: int | None = None
    reason: str = ""
    nodes: dict[str, Any] = field(default_factory=dict)
    overrides: list[str] = field(default_factory=list)

    def settings(self) -> dict[str, dict[str, Any]]:
        """Return the tables of the experiment file for this candidate."""
        tables = self.choice.settings()
        return {**tables, "method": tables["method"] | self.options, "placement": tables["placement"] | self.nodes}


@dataclass(frozen=True, eq=False)
class Plan:
    """Result of a plan.

    Attributes
    ----------
    n_workers : int
    gap : float
        The target: a remaining error (F - F*) / (F_0 - F*).
    candidates : list of Candidate
        In the order in which they were simulated.
    best : Candidate or None
        None if no candidate reached the target.
    verdict : {'lbfgs', 'goco_exact', 'code', 'uncoded', 'allreduce', 'none'}
    allreduce, uncoded, lbfgs : Candidate
        For comparison with the best; ``uncoded`` is the fastest gossip candidate without replication.
    tolerated_failures : int
        Number of workers that may fail without the loss of a shard, with the best placement.
    loss_probability : dict of float to float
        Probability that a shard is lost, by the fraction of failed workers.
    message_share : float
        Time of a round's messages on the exponential graph, relative to that of a gradient without replication.
    never_finish : list of int
        Workers that never finish a gradient.
    n_shards : int
    gradient_dissimilarity : float or None
        `goco_mpi.core.metrics.gradient_dissimilarity` of the shards at the start.
    """

    n_workers: int
    gap: float
    candidates: list[Candidate]
    best: Candidate | None
    verdict: str
    allreduce: Candidate
    uncoded: Candidate
    lbfgs: Candidate
    tolerated_failures: int
    loss_probability: dict[float, float]
    message_share: float
    never_finish: list[int]
    n_shards: int = 1
    gradient_dissimilarity: float | None = None

    def gain_over(self, other: Candidate) -> float | None:
        """Return the time of another candidate relative to the best; infinite if it does not reach the target."""
        if self.best is None or self.best.seconds is None:
            return None
        return math.inf if other.seconds is None else other.seconds / self.best.seconds


def describe(choice: Choice) -> str:
    """Return a short description of a choice.

    Examples
    --------
    >>> describe(Choice("goco", 2, "ring", late="reuse"))
    'goco, d = 2, reuse, ring'
    """
    if not choice.gossips:
        return choice.kind
    graph = f"{choice.graph} {choice.degree}" if choice.graph == "random_regular" else choice.graph
    parts = [choice.kind, f"d = {choice.replication}", choice.late, graph.replace("_", " ")]
    if choice.late != "wait":
        parts += [f"{name} = {value}" for name, value in _deadlines(choice) if value is not None]
    return ", ".join(parts)


def _deadlines(choice: Choice) -> Sequence[tuple[str, float | str | None]]:
    return [(name, getattr(choice, name)) for name in ("gradient_deadline_s", "message_deadline_s")]


def to_json(plan: Plan) -> str:
    """Return a plan as JSON. Infinite values are null."""

    def candidate(found: Candidate | None) -> dict[str, Any] | None:
        if found is None:
            return None
        return {
            "choice": describe(found.choice),
            "settings": found.settings(),
            "set": found.overrides,
            "seconds": found.seconds,
            "rounds": found.rounds,
            "reason": found.reason,
        }

    def finite(value: float | None) -> float | None:
        return value if value is not None and math.isfinite(value) else None

    document = {
        "ranks": plan.n_workers,
        "gap": plan.gap,
        "verdict": plan.verdict,
        "best": candidate(plan.best),
        "gain_over_allreduce": finite(plan.gain_over(plan.allreduce)),
        "gain_over_uncoded": finite(plan.gain_over(plan.uncoded)),
        "survives": plan.tolerated_failures,
        "loss_probability": {f"{rho:g}": p for rho, p in plan.loss_probability.items()},
        "message_share": plan.message_share,
        "dead": plan.never_finish,
        "gradient_dissimilarity": plan.gradient_dissimilarity,
        "candidates": [candidate(found) for found in plan.candidates],
        "words": sentences(plan),
    }
    return json.dumps(document, indent=2)


def sentences(plan: Plan) -> list[str]:
    """Return the result of a plan as sentences."""
    result = [_verdict(plan)]
    if plan.best is not None and plan.best != plan.lbfgs and plan.lbfgs.seconds is not None:
        result.append(f"The default method, lbfgs, takes {_time(plan.lbfgs)}.")
    for found in plan.candidates:
        if found.choice.kind == "goco_exact" and found != plan.best and found.seconds is not None:
            result.append(f"Exact GOCO takes {_time(found)}.")
    compute_bound = plan.message_share < COMPUTE_BOUND_SHARE
    bound = "compute-bound, so that replication is expensive" if compute_bound else "not compute-bound"
    result.append(
        f"The messages of a round take {_percent(plan.message_share)} of the time of a gradient without replication: "
        f"rounds are {bound}."
    )
    if plan.gradient_dissimilarity is not None:
        result.append(_differences(plan.gradient_dissimilarity, plan.n_shards, plan.n_workers))
    if plan.never_finish:
        result.append(
            f"Ranks {plan.never_finish} never finish a gradient. Allreduce would wait for them forever, and without "
            f"replication their data would not be used. Use at least {len(plan.never_finish) + 1} replicas per shard."
        )
    if plan.best is not None:
        result.append(_failures(plan))
        if (plan.best.rounds or 0) < MIN_ROUNDS_TO_COMPARE:
            result.append(
                f"The best candidate needs too few rounds to compare ({plan.best.rounds}). Choose a smaller --gap."
            )
    return result


def _verdict(plan: Plan) -> str:
    if plan.best is None:
        return (
            f"No candidate reaches a remaining error of {plan.gap:g}. Raise rounds, lower method.learning_rate_scale, "
            "or choose a larger --gap."
        )
    best = f"{describe(plan.best.choice)} reaches a remaining error of {plan.gap:g} in {_time(plan.best)}"
    if plan.verdict == "allreduce":
        return (
            f"Use allreduce. {best}, and no gossip method is clearly faster "
            f"(the best without replication, {describe(plan.uncoded.choice)}: {_time(plan.uncoded)})."
        )
    if plan.verdict in EXACT:
        return f"Use {plan.verdict}. {best}: {_gain(plan, plan.allreduce)}, and {_gain(plan, plan.uncoded)}."
    if plan.verdict == "uncoded":
        return (
            f"Do not replicate shards. {best}: {_gain(plan, plan.allreduce)}, and no candidate with replication is "
            "clearly faster. With d replicas of each shard, a gradient takes d times as long."
        )
    gains = f"{_gain(plan, plan.allreduce)}, and {_gain(plan, plan.uncoded)} (without replication)"
    return f"Replicate shards. {best}: {gains}."


def _differences(dissimilarity: float, n_shards: int, n_workers: int) -> str:
    """Return how much the gradient of a rank deviates from the mean, with and without replication."""

    def deviation(replication: int) -> float:
        held = min(max(1, round(replication * n_shards / n_workers)), n_shards)
        return math.sqrt(metrics.sampled_dissimilarity(dissimilarity, n_shards, held))

    effect = (
        "The shards are so similar that replication gains little."
        if deviation(1) < SMALL_DEVIATION
        else f"With two replicas of each shard it is {_percent(deviation(2))}."
    )
    return (
        f"The gradient dissimilarity of the shards at the start is {dissimilarity:.2g}: without replication, the "
        f"gradient of a rank deviates from the mean by about {_percent(deviation(1))}. {effect}"
    )


def _failures(plan: Plan) -> str:
    probabilities = ", ".join(f"{_percent(p)} if {100 * rho:g} % fail" for rho, p in plan.loss_probability.items())
    limit = (
        f"Up to {plan.tolerated_failures} ranks may fail without the loss of a shard."
        if plan.tolerated_failures
        else "The failure of one rank can lose a shard."
    )
    return f"{limit} The probability of a loss, for random failures of ranks: {probabilities}."


def _percent(fraction: float) -> str:
    """Return a fraction in percent, with two significant digits or as a whole number.

    Examples
    --------
    >>> _percent(0.0123), _percent(2.6)
    ('1.2 %', '260 %')
    """
    return f"{100 * fraction:.0f} %" if fraction >= 0.1 else f"{100 * fraction:.2g} %"


def _time(candidate: Candidate) -> str:
    return "never" if candidate.seconds is None else f"{candidate.seconds:.3g} s"


def _gain(plan: Plan, other: Candidate) -> str:
    gain, name = plan.gain_over(other), describe(other.choice)
    assert gain is not None  # the caller has checked that there is a best candidate
    if math.isinf(gain):
        return f"{name} does not reach it ({other.reason})"
    return f"{gain:.{0 if gain >= 10.0 else 1}f} times as fast as {name}"
