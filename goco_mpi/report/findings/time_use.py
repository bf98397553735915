"""Find out how a run spent its time: waiting, computing, or messages and mixing."""

import math

from goco_mpi.report.curves import percent
from goco_mpi.report.findings.facts import MIN_LATE_FRACTION, Finding, RunFacts

MIN_WAITING = 0.2
"""Fraction of the time from which waiting is reported even if it is not the largest part."""
MAX_NAMED_RANKS = 4


def seconds(facts: RunFacts) -> list[Finding]:
    """Return findings about the time of a run: first the one about its largest part. A single rank has none."""
    if facts.n_ranks == 1:
        return []
    if math.isnan(facts.waiting) or math.isnan(facts.computing):
        text = "The run was simulated without time, or stopped before its first round."
        tries = ("`goco simulate --time`, or a real run",)
        return [Finding("unknown", "The use of the time is unknown", text, tries)]
    fractions = {"waiting": facts.waiting, "computing": facts.computing}
    fractions["messages"] = max(1.0 - sum(fractions.values()), 0.0)
    most = max(fractions, key=lambda name: fractions[name])
    summary = f"The median rank spent {percent(facts.computing)} of its time computing"
    if facts.exchange == "standby":
        summary += f", and {percent(facts.waiting)} waiting."
    else:
        summary += f", {percent(facts.waiting)} waiting and {percent(fractions['messages'])} on messages and mixing."
    finders = {"waiting": _waiting, "computing": _computing, "messages": _messages}
    found = [finders[most](facts, summary)]
    if most != "waiting" and facts.waiting >= MIN_WAITING:
        text = f"The median rank spent {percent(facts.waiting)} of its time waiting. {_slow_ranks(facts)}"
        found.append(Finding("waiting", "Waiting took time too", text, _against_waiting(facts)))
    if facts.crowded:
        found.append(
            Finding(
                "unknown",
                "Several ranks shared a core",
                "They also waited for the core, so the times say little about a run with one rank per node.",
                ("one rank per node, or at most one per core",),
            )
        )
    return found


def _waiting(facts: RunFacts, summary: str) -> Finding:
    return Finding("waiting", "Waiting limited the run", f"{summary} {_slow_ranks(facts)}", _against_waiting(facts))


def _computing(facts: RunFacts, summary: str) -> Finding:
    text = summary
    tries = [facts.with_plan("more ranks", ": `goco plan RUN --ranks N` estimates the gain")]
    if facts.solving > facts.computing / 2.0:
        text += f" The solver took {percent(facts.solving)} of the time, and the passes over the rows took less."
    if facts.exchange == "standby" and (facts.solving > facts.computing / 2.0 or facts.waiting >= MIN_WAITING):
        tries = []  # more ranks only shorten the passes
    if facts.slow:
        text += f" {_slow_ranks(facts)}"
        if facts.waiting < MIN_WAITING:
            text += " The other ranks hardly waited."
    if facts.replication > 1 and facts.exchange not in ("standby", "models"):
        text += f" Each shard has {facts.replication} copies, which means {facts.replication} times the gradient work."
        if not facts.slow and not facts.late_fraction > MIN_LATE_FRACTION:
            one_copy = "`placement.replication = 1`, as hardly any gradient was late"
            tries.insert(0, facts.with_plan(one_copy, "; `goco plan RUN` compares the two"))
    if not facts.minibatches and facts.exchange == "gossip":
        tries.append("`method.batch_size`: cheaper gradients, which are noisy")
    return Finding("computing", "Computing limited the run", text, tuple(tries))


def _messages(facts: RunFacts, summary: str) -> Finding:
    tries: list[str] = []
    if facts.exchange == "gossip":
        tries.append('fewer neighbours: `topology.kind = "ring"` or a `random_regular` of low `topology.degree`')
        if facts.method in ("goco", "dgd"):
            tries.append(f'shorter messages: `method.kind = "choco"`{facts.on_fixed_graph}')
    tries.append("fewer ranks, so that each computes more between two messages")
    return Finding("messages", "Messages and mixing limited the run", summary, tuple(tries))


def _slow_ranks(facts: RunFacts) -> str:
    if facts.taken_over:
        worst = sorted(facts.taken_over, key=lambda rank: -facts.taken_over[rank])[:MAX_NAMED_RANKS]
        named = ", ".join(f"{percent(facts.taken_over[rank])} of the pieces of rank {rank}" for rank in worst)
        return f"Ranks were late, and others computed {named}."
    waits = facts.waits and facts.exchange != "central"
    if not facts.slow:
        if waits:
            return "Every round waits for all ranks. No rank was always slow, but different ones were late."
        return "No rank was always slow."
    worst = sorted(facts.slow, key=lambda rank: -facts.slow[rank])
    factors = {rank: f" ({factor:.1f} times)" for rank, factor in facts.slow.items() if factor < math.inf}
    names = ", ".join(f"rank {rank}{factors.get(rank, '')}" for rank in worst[:MAX_NAMED_RANKS])
    more = f" and {len(worst) - MAX_NAMED_RANKS} more" if len(worst) > MAX_NAMED_RANKS else ""
    text = f"Gradients took longer than on {facts.compared_with} on {names}{more}"
    return text + (", and every round waits for all ranks." if waits else ".")


def _against_waiting(facts: RunFacts) -> tuple[str, ...]:
    if facts.exchange in ("standby", "models"):
        return ("more rows for each rank, as adding the ranks' sums takes as long for few rows as for many",)
    if facts.exchange == "allreduce":
        gossip = 'gossip, which skips late ranks: `method.kind = "goco"` or `"push_pull"`'
        return (gossip,) if facts.has_own_model else (gossip, "`goco plan RUN`, which estimates the gain")
    if facts.method == "sgc":
        return ("a shorter deadline: `method.gradient_deadline_s`",)
    if facts.exchange == "central":
        return (
            "a code that tolerates more stragglers: a higher `placement.replication`",
            '`method.kind = "sgc"`, which has a deadline',
        )
    if facts.waits:
        return (
            "deadlines that are learned: leave out `method.message_deadline_s` and `method.gradient_deadline_s`",
            '`method.late_gradients = "reuse"` or `"partial"`, so that late gradients count',
        )
    return (
        "a shorter deadline: `method.message_deadline_s`",
        'if messages are late: shorter ones with `method.kind = "choco"`, or fewer neighbours',
    )
