"""Judge a run by the weights that its shards have received, and name the ranks at fault and the remedy."""

from collections.abc import Sequence
from dataclasses import replace

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.config.families.base import LASTING
from goco_mpi.config.layout import Layout
from goco_mpi.core import encoding
from goco_mpi.core.methods.base import skips_shards
from goco_mpi.core.received_weights import HORIZONS, LEAST_RATIO, Given, Tally, n_horizons, uneven_weights
from goco_mpi.core.schedule import Schedule, influences, unreached
from goco_mpi.core.topology import Topology
from goco_mpi.errors import ranks_text
from goco_mpi.linear.remaining_error import DEFAULT_TOLERANCE
from goco_mpi.protocol.attendance import MIN_GAP
from goco_mpi.record.earlier_jobs import with_earlier_rows
from goco_mpi.record.endings import ASKED_TO_STOP
from goco_mpi.record.outcome import Outcome

COPIES = "use goco or push_pull with replicas of all shards and more rounds"
WAIT = "set method.late_gradients = 'wait'"
PERIODS_TO_JUDGE = 40
"""The links of a schedule are averaged as in a run of at least so many periods. Fewer would show only noise."""
MAX_DISAGREEMENT = 0.05
"""Distance of the ranks from their mean, relative to its length, from which a thinned graph may move that mean."""
THINNED_PART = 0.2
"""Part of the ranks that have lost half of their neighbours in such a graph."""
HORIZON_PER_LAG = 5
"""Rounds that a horizon needs for each round by which healthy ranks have ended before the others."""


def with_bias(layout: Layout, outcome: Outcome, ranks: Sequence[Given | None]) -> Outcome:
    """Return the outcome with a warning if some shards have counted too little, given the tallies of all ranks.

    A run that was stopped from outside is judged when it has been resumed, as its checkpoint has the tallies.
    """
    known = [given for given in ranks if given is not None]
    if len(known) < layout.n_workers or outcome.stopped_by in ASKED_TO_STOP or outcome.lost is not None:
        return outcome
    n_rounds, target = outcome.history[-1]["round"], layout.config.stop.target_loss
    if target is not None and outcome.history[-1]["loss"] <= target:
        return outcome
    if n_rounds < (least_rounds := _least_rounds(layout, outcome)):
        return outcome
    shortest = int(np.searchsorted(HORIZONS, least_rounds))
    counts = least_rounds <= HORIZONS[:, None]
    weighed = [given._replace(weights=np.where(counts, given.weights, 0.0)) for given in known]
    if found := uneven_weights(layout.placement.held, weighed, n_rounds, _has_settled(outcome)):
        cause: str | None = _uneven_text(layout, known, *found, n_rounds, "host" in outcome.ranks[0])
    elif layout.topology.changing is not None:
        cause = _missed_links(layout, layout.topology.changing, known, n_rounds)
    else:
        causes = (_broken_graph(layout, known, horizon, outcome) for horizon in range(shortest, n_horizons(n_rounds)))
        cause = next(filter(None, causes), None) or _thinned_graph(layout, known, shortest, outcome)
    return outcome if cause is None else replace(outcome, is_biased=True, warning=f"The result may be biased: {cause}")


def _least_rounds(layout: Layout, outcome: Outcome) -> float:
    """Return the rounds that a run, and a horizon, must have for a judgement.

    A time limit may end a run within its first rounds, where one late gradient looks like a bias. It also ends healthy
    ranks in different rounds, about one apart for each edge between them. The tallies only allow for ``MIN_GAP``.
    """
    if outcome.stopped_by != "time_limit_s":
        return 0.0
    spread = np.ptp([row["rounds"] + row.get("jumped", 0) for row in outcome.ranks])
    lag = min(spread, layout.topology.diameter) - MIN_GAP
    return float(max(HORIZONS[0], HORIZON_PER_LAG * lag))


def _has_settled(outcome: Outcome) -> bool:
    """Return whether the loss has hardly fallen in the last quarter of the run, as far as its history shows."""
    *rows, last = with_earlier_rows(outcome, outcome.resumed_from).history
    earlier = [outcome.first_loss, *(row["loss"] for row in rows if 4 * row["round"] <= 3 * last["round"])]
    return bool(earlier[-1] - last["loss"] <= DEFAULT_TOLERANCE**2 * (outcome.first_loss - last["loss"]))


def of_silent_rank(layout: Layout, rank: int, heard: int, last_round: int, has_failed: bool) -> Given:
    """Return the tally of a rank that has worked as planned up to the round in which it was last ``heard``.

    The neighbours drop the last message of a rank that has failed, and go on mixing that of a frozen one.
    """
    rate, is_mixed_on = float(layout.completion_rates[rank]), layout.mixing(rank).age_grows and not has_failed
    return _assumed(layout, rank, layout.weights_of(rank), rate, heard, is_mixed_on).given(last_round)


def of_script(layout: Layout, n_rounds: int) -> list[Given]:
    """Return the expected tallies of rounds in lockstep, in which only ``[inject]`` makes gradients late."""
    options, rates = layout.config.method, layout.injected_rates
    if not skips_shards(layout.method) or rates.min() == rates.max() or not n_rounds:
        return []
    weights = layout.encoding_weights
    if options.rates != "stated":
        observed = np.ones_like(rates) if options.rates == "live" else np.maximum(rates, 1e-300)
        weights = encoding.KINDS[options.weights](layout.placement, observed)
    return [_assumed(layout, rank, weights[rank], rate, n_rounds).given(n_rounds) for rank, rate in enumerate(rates)]


def _assumed(layout: Layout, rank: int, row: Array, rate: float, n_rounds: int, age_grows: bool = False) -> Tally:
    weights = row[layout.placement.held[rank]] * layout.n_workers / layout.placement.n_shards
    tally = Tally(len(weights), len(layout.topology.neighbors(rank)), age_grows=age_grows)
    return tally.assume(n_rounds, weights, rate)


def _uneven_text(
    layout: Layout, ranks: Sequence[Given], horizon: int, weights: Array, n_rounds: int, is_real: bool
) -> str:
    """Return which ranks have given too little or too much weight, and the remedy."""
    held, config = layout.placement.held, layout.config
    rates = np.array([given.rates[horizon] for given in ranks])
    recent = int(2 * HORIZONS[horizon])
    when = f"in about the last {recent} rounds, " if recent < n_rounds else ""
    text = f"{when}some shards had {100 * weights.min() / weights.max():z.0f} % of the weight of others."
    can_observe = config.method.rates == "stated" and "rates" in config.method.__struct_fields__
    observe = "set method.rates = 'recent'" if can_observe and config.method.weights != "equal" else None
    is_fast = (LEAST_RATIO * rates > layout.completion_rates) & (rates > 0.5)
    assumes_rates = config.method.rates == "stated" and config.method.weights != "equal" and config.inject.work_s > 0.0
    if is_fast.any() and is_real and assumes_rates and config.inject.kind in LASTING and layout.method.coded:
        return (
            f"{text} {_rates_text(rates, is_fast)}, but the weights assumed "
            f"{100 * layout.completion_rates[is_fast].min():.0f} % from [inject]. Raise inject.work_s above the real "
            f"time of a gradient, or {observe or 'use a kind of [inject] that takes no time'}."
        )
    holds_light = held[:, weights < LEAST_RATIO * weights.max()].any(axis=1)
    is_late = holds_light & (rates < LEAST_RATIO * rates.max())
    if not is_late.any():
        is_late = held.any(axis=1) & (rates <= rates[held.any(axis=1)].min())
    if layout.placement.replication.min() == 1 or config.method.kind not in ("goco", "push_pull"):
        remedy = COPIES
    elif config.method.weights != "coverage":
        remedy = "set method.weights = 'coverage'"
    else:
        remedy = "raise rounds or placement.replication"
    if rates.min() < LEAST_RATIO:
        text += f" {_rates_text(rates, is_late)}: they were late or stood still."
    return f"{text} To let all rows count, {observe or remedy}, or {WAIT}."


def _rates_text(rates: Array, chosen: NDArray[np.bool_]) -> str:
    span = " to ".join(dict.fromkeys(f"{100 * rate:z.0f}" for rate in (rates[chosen].min(), rates[chosen].max())))
    return f"The gradients of {ranks_text(np.flatnonzero(chosen).tolist())} counted in {span} % of the rounds"


def _missed_links(layout: Layout, schedule: Schedule, ranks: Sequence[Given], n_rounds: int) -> str | None:
    """Return how the messages that a schedule has missed have made some shards count less; None if they have not."""
    horizon = n_horizons(max(n_rounds, PERIODS_TO_JUDGE * len(schedule.rounds))) - 1
    working = [rank for rank, given in enumerate(ranks) if given.presence[horizon] >= 0.5]
    if not working or n_rounds < len(schedule.rounds):
        return None
    flows = schedule.flows()
    for rank, given in enumerate(ranks):
        flows[rank, list(layout.topology.neighbors(rank))] *= given.links[horizon]
    remedy = "Use a graph that does not change, such as topology.kind = 'exponential'"
    if cut_off := unreached(flows, working):
        return f"{ranks_text(cut_off)} had no contact with the others in one direction, or in both. {remedy}."
    influence = np.ones(len(ranks))
    influence[working] = influences(flows[np.ix_(working, working)])
    weights = np.zeros(layout.placement.n_shards)
    for held, given, factor in zip(layout.placement.held, ranks, influence, strict=True):
        weights[held] += factor * given.weights[horizon]
    if weights.min() >= LEAST_RATIO * weights.max() or influence.min() >= LEAST_RATIO * influence.max():
        return None
    slowest = int(np.argmin([given.rates[horizon] for given in ranks]))
    return (
        f"the ranks have missed messages of the schedule, so that some shards had about "
        f"{100 * weights.min() / weights.max():z.0f} % of the weight of others. Rank {slowest} was late most often. "
        f"{remedy}, or {WAIT}."
    )


def _broken_graph(layout: Layout, ranks: Sequence[Given], horizon: int, outcome: Outcome) -> str | None:
    """Return why the weights have not reached all working ranks in most rounds of a horizon; None if they have."""
    graph = layout.topology
    working = [rank for rank, given in enumerate(ranks) if given.presence[horizon] >= 0.5]
    if layout.method.exchange != "gossip" or not working:
        return None
    failed = [one.rank for one in outcome.failures if one.rank not in outcome.absent]
    silent = sorted(set(range(len(ranks))).difference(working, failed))
    stood_still = f"{ranks_text(silent)} stood still, and " if silent else ""
    if silent and layout.method.restarts and not layout.takes_over:
        return f"{stood_still}kept a part of the sum that the method conserves. Run it again, or {COPIES}."
    hears = {
        (rank, other)
        for rank in working
        for other in np.compress(ranks[rank].links[horizon] >= 0.25, graph.neighbors(rank))
    }
    rest = Topology(len(ranks), tuple((a, b) for a, b in graph.edges if {(a, b), (b, a)} <= hears))
    counted = set(working).difference(outcome.left_out) or set(working)  # a woken rank may still only listen
    reached = rest.reachable_from(min(counted))
    if cut_off := min(counted - reached, reached, key=len):
        return (
            f"{stood_still}{ranks_text(sorted(cut_off))} had no contact with the others. Use a topology.kind with more "
            "edges, such as 'exponential', and look at the network."
        )
    return None


def _thinned_graph(layout: Layout, ranks: Sequence[Given], horizon: int, outcome: Outcome) -> str | None:
    """Return why the ranks have drifted to their own data after a take-over, as at the ends of a broken ring."""
    if not layout.mixing(0).age_grows:
        return None
    silent = [rank for rank, given in enumerate(ranks) if given.presence[horizon] < 0.5]
    is_thinned = 2 * layout.topology.without(silent).degrees <= layout.topology.degrees
    is_thinned[silent] = False
    distance, length = outcome.history[-1]["consensus_distance"], float(np.linalg.norm(outcome.params))
    if not (silent and is_thinned.mean() >= THINNED_PART and distance > MAX_DISAGREEMENT * length > 0.0):
        return None
    return (
        f"{ranks_text(silent)} stood still. With the remaining edges, the parameters of the others differ by "
        f"{100 * distance / length:.0f} %. Use a topology.kind with more edges, or a lower method.learning_rate_scale."
    )
