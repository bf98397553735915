"""Find out how a run spent its time: waiting, computing, or messages and mixing."""

import math

from goco_mpi.report.curves import percent
from goco_mpi.report.findings.facts import MIN_LATE_FRACTION, MIN_WAITING, Finding, RunFacts

MAX_NAMED_RANKS = 4


def seconds(facts: RunFacts) -> list[Finding]:
    """Return findings about the time of a run: first the one about its largest part. A single rank has none."""
    if facts.n_ranks == 1:
        return []
    if math.isnan(facts.waiting) or math.isnan(facts.computing):
        text = "The run was simulated without time, or stopped before its first round."
        return [Finding("unknown", "The use of the time is unknown", text, ("`goco simulate --time`, or a real run",))]
    fractions = {"waiting": facts.waiting, "computing": facts.computing}
    fractions["messages"] = max(1.0 - sum(fractions.values()), 0.0)
    most = max(fractions, key=lambda name: fractions[name])
    summary = f"The median rank spent {percent(facts.computing)} of its time computing"
    if facts.engine.has_solver:
        summary += f", and {percent(facts.waiting)} waiting."
    else:
        summary += f", {percent(facts.waiting)} waiting and {percent(fractions['messages'])} on messages and mixing."
    engine = facts.engine
    if most == "waiting":
        text = f"{summary} {_slow_ranks(facts)}"
        found = [Finding("waiting", "Waiting limited the run", text, engine.less_waiting(facts))]
    elif most == "computing":
        found = [_computing(facts, summary)]
    else:
        tries = (*engine.cheaper_messages(facts), "fewer ranks, so that each computes more between two messages")
        found = [Finding("messages", "Messages and mixing limited the run", summary, tries)]
    if most != "waiting" and facts.waiting >= MIN_WAITING:
        text = f"The median rank spent {percent(facts.waiting)} of its time waiting. {_slow_ranks(facts)}"
        found.append(Finding("waiting", "Waiting took time too", text, engine.less_waiting(facts)))
    if facts.crowded:
        text = "They also waited for the core, so the times say little about a run with one rank per node."
        way = "one rank per node, or at most one per core"
        found.append(Finding("unknown", "Several ranks shared a core", text, (way,)))
    return found


def _computing(facts: RunFacts, text: str) -> Finding:
    tries = facts.engine.less_computing(facts)
    if facts.is_mostly_solving:
        text += f" The solver took {percent(facts.solving)} of the time, and the passes over the rows took less."
    if facts.slow:
        text += f" {_slow_ranks(facts)}"
        if facts.waiting < MIN_WAITING:
            text += " The other ranks hardly waited."
    if (n_replicas := facts.replication) > 1 and facts.engine.computes_all_replicas:
        text += f" Each shard has {n_replicas} replicas, which means {n_replicas} times the gradient work."
        if not facts.slow and not facts.late_fraction > MIN_LATE_FRACTION:
            one_replica = "`placement.replication = 1`, as hardly any gradient was late"
            tries = (facts.with_plan(one_replica, "; `goco plan RUN` compares the two"), *tries)
    return Finding("computing", "Computing limited the run", text, tries)


def _slow_ranks(facts: RunFacts) -> str:
    if facts.taken_over:
        worst = sorted(facts.taken_over, key=lambda rank: -facts.taken_over[rank])[:MAX_NAMED_RANKS]
        named = ", ".join(f"{percent(facts.taken_over[rank])} of the pieces of rank {rank}" for rank in worst)
        return f"Ranks were late, and others computed {named}."
    if not facts.slow:
        if facts.waits:
            return "Every round waits for all ranks. No rank was always slow, but different ones were late."
        return "No rank was always slow."
    worst = sorted(facts.slow, key=lambda rank: -facts.slow[rank])
    factors = {rank: f" ({factor:.1f} times)" for rank, factor in facts.slow.items() if factor < math.inf}
    names = ", ".join(f"rank {rank}{factors.get(rank, '')}" for rank in worst[:MAX_NAMED_RANKS])
    more = f" and {len(worst) - MAX_NAMED_RANKS} more" if len(worst) > MAX_NAMED_RANKS else ""
    text = f"Gradients took longer than on {facts.compared_with} on {names}{more}"
    return text + (", and every round waits for all ranks." if facts.waits else ".")
