"""The sentences, advice and figures that depend on the engine of a run. A new engine gets a class here."""

import math
from collections.abc import Mapping
from typing import Any, Literal, get_args, override

from goco_mpi.config.default_method import EXACT
from goco_mpi.config.layout import Layout
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.metrics import sampled_dissimilarity
from goco_mpi.report.curves import percent
from goco_mpi.report.findings.facts import MIN_ROWS, MIN_WAITING, Finding, RunFacts

MIN_DISAGREEMENT_COST = 0.1
"""Disagreement may limit a run if it costs at least this fraction of the remaining error."""
SMALL_SPECTRAL_GAP = 0.1
"""Spectral gap below which agreement takes tens of rounds."""
SMALL_DEVIATION = 0.1
"""Deviation of a rank's gradient from the mean gradient below which more similar gradients gain little."""

Part = Literal["costs", "optimum", "consensus", "counters", "steps", "completion", "ages", "layout"]
"""The parts of the page that an engine may leave out."""
Advice = tuple[str, ...]


class Engine:
    """The defaults for all engines."""

    parts: tuple[Part, ...] = get_args(Part)
    """A page has a part if the engine of one of its runs has it. Without ``costs``, it is about the model."""
    no_gossip = "This method does not use gossip."
    """The reason why a run has no ages of vectors, spectral gap and encoding weights; empty if it has them."""
    graph_title = "Graph of the ranks"
    """Empty if each round is a sum over all ranks."""
    states = (
        " Skipped: most neighbours mixed without its vector of the round. Suspected (the stripe below): most "
        "neighbours did not wait for it."
    )
    computes_all_replicas = True
    """False if a rank computes the pieces of another one only when that is late."""
    has_solver = False
    """Whether a solver runs between sums. It can choose the penalty, and its time counts as computing."""
    trusts_estimate = False
    """Whether the run's estimate of the remaining error decides the finding, even if the optimum is known."""

    def graph_kind(self, config: RunConfig) -> str:
        """Return the name of the graph."""
        return config.topology.kind

    def waits(self, config: RunConfig, layout: Layout) -> bool:
        """Return whether every round waits for all ranks."""
        return config.method.message_deadline_s == math.inf

    def less_waiting(self, facts: RunFacts) -> Advice:
        """Return advice for ranks that wait for long."""
        return ("more rows for each rank, as adding the ranks' sums takes as long for few rows as for many",)

    def less_computing(self, facts: RunFacts) -> Advice:
        """Return advice for ranks that mostly compute."""
        return (facts.with_plan("more ranks", ": `goco plan RUN --ranks N` estimates the gain"),)

    def cheaper_messages(self, facts: RunFacts) -> Advice:
        """Return advice for ranks that mostly send and mix."""
        return ()

    def fewer_rounds(self, facts: RunFacts) -> Advice:
        """Return advice for an error that falls slowly."""
        return ()

    def nearer_optimum(self, facts: RunFacts) -> Advice:
        """Return advice for a large estimate of the remaining error."""
        more = () if facts.stopped_by == "no_progress" else (facts.more_rounds,)
        return (*more, 'an exact method: `method.kind = "goco_exact"` or `"lbfgs"`')

    def reached_tolerance(self, facts: RunFacts) -> str:
        """Return the beginning of the sentence about a run that has reached its tolerance."""
        return "The gradient fell to" if facts.converged is None else "The estimated remaining error fell to"

    def by_ending(self, facts: RunFacts) -> Finding | None:
        """Return the finding about the rounds if the reason for their end decides it, and not the history."""
        return None

    def disagreement(self, facts: RunFacts, end: float, stays: bool) -> list[Finding]:
        """Return a finding if the disagreement of the ranks costs much, compared with the remaining error ``end``."""
        return []

    def differences(self, facts: RunFacts) -> list[Finding]:
        """Return a finding about the differences between the shards, if they matter."""
        return []


class Gossip(Engine):
    """Each rank mixes its parameters with those of its neighbours."""

    no_gossip = ""

    @override
    def less_waiting(self, facts: RunFacts) -> Advice:
        if facts.waits:
            return (
                "deadlines that are learned: leave out `method.message_deadline_s` and `method.gradient_deadline_s`",
                '`method.late_gradients = "reuse"` or `"partial"`, so that late gradients count',
            )
        return ("a shorter deadline: `method.message_deadline_s`",)

    @override
    def less_computing(self, facts: RunFacts) -> Advice:
        batches = () if facts.minibatches else ("`method.batch_size`: cheaper gradients, which are noisy",)
        return (*super().less_computing(facts), *batches)

    @override
    def cheaper_messages(self, facts: RunFacts) -> Advice:
        fewer = 'fewer neighbours: `topology.kind = "ring"` or a `random_regular` of low `topology.degree`'
        shorter = f'shorter messages: `method.kind = "choco"`{facts.on_fixed_graph}'
        return (fewer, shorter) if facts.method in ("goco", "dgd") and not facts.has_optimizer else (fewer,)

    @override
    def fewer_rounds(self, facts: RunFacts) -> Advice:
        key = {"goco": "method.momentum = 0.7", "dgd": 'method.kind = "qg_momentum"'}.get(facts.method)
        where = facts.on_fixed_graph if facts.method == "dgd" else ""
        momentum = (f"momentum: `{key}`{where}",) if key and not facts.has_momentum else ()
        return ("a larger learning rate: `method.learning_rate_scale`", *momentum)

    @override
    def disagreement(self, facts: RunFacts, end: float, stays: bool) -> list[Finding]:
        if not facts.spread.size or not facts.spread[-1] > 0.0:
            return []
        cost = 0.5 * facts.curvature * float(facts.spread[-1]) ** 2 / facts.scale
        if not cost >= (MIN_DISAGREEMENT_COST if stays else 1.0) * end:  # also False for NaN
            return []
        text = (
            f"At the end the consensus distance was {facts.spread[-1]:.2g}. The parameters of a single rank may "
            f"therefore have an error up to {percent(cost)} higher than that of their mean, which is {percent(end)}."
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

    @override
    def differences(self, facts: RunFacts) -> list[Finding]:
        if facts.n_ranks < 2 or facts.has_own_model:
            return []
        if math.isnan(facts.dissimilarity):
            text = "The gradient dissimilarity of the shards was not recorded."
            return [Finding("unknown", "The differences between the shards are unknown", text, ("`goco plan RUN`",))]
        deviation = {copies: _deviation(facts, copies) for copies in (1, facts.replication)}
        text = (
            f"The gradient dissimilarity of the shards at 0 is {facts.dissimilarity:.2g}. The gradient of a rank "
            f"deviates from the mean by about {percent(deviation[facts.replication])}"
        )
        if facts.replication > 1:
            text += f" with {facts.replication} replicas of each shard. "
            text += f"With one replica it would be {percent(deviation[1])}"
        text += "."
        if deviation[1] < SMALL_DEVIATION:
            text += " Replication can improve little there; later in a run the gradients may differ more."
            one = "`placement.replication = 1`, if no rank is slow or may fail"
            return [
                Finding("good", "The shards are similar at the start", text, (one,) if facts.replication > 1 else ())
            ]
        if deviation[facts.replication] < SMALL_DEVIATION:
            return [Finding("good", "Replication makes the ranks' gradients similar at the start", text)]
        if facts.reaches_optimum:
            return [Finding("heterogeneity", "The shards differ", f"{text} The method corrects for that.")]
        tries = (
            "a higher `placement.replication`",
            f'a method that corrects for it: `method.kind = "push_pull"` or `"exact_diffusion"`{facts.on_fixed_graph}',
            '`data.partition = "iid"`, if data may be moved',
        )
        return [Finding("heterogeneity", "The shards differ", text, tries)]


def _deviation(facts: RunFacts, copies: int) -> float:
    """Return the relative deviation of a rank's gradient from the mean gradient, for a number of copies per shard."""
    held = min(max(1, round(copies * facts.n_shards / facts.n_ranks)), facts.n_shards)
    return math.sqrt(sampled_dissimilarity(facts.dissimilarity, facts.n_shards, held))


class Allreduce(Engine):
    """Each round is a sum that needs all ranks."""

    graph_title = ""

    @override
    def waits(self, config: RunConfig, layout: Layout) -> bool:
        return True

    @override
    def less_waiting(self, facts: RunFacts) -> Advice:
        gossip = 'gossip, which skips late ranks: `method.kind = "goco"`'
        return (
            (gossip,)
            if facts.has_own_model
            else (f'{gossip} or `"push_pull"`', "`goco plan RUN`, which estimates the gain")
        )

    @override
    def fewer_rounds(self, facts: RunFacts) -> Advice:
        if facts.has_own_model:
            return ("another `method.learning_rate`",)
        return () if facts.solver == "lbfgs" else ('a solver that needs fewer rounds: `method.solver = "lbfgs"`',)


class Master(Engine):
    """Rank 0 adds up the gradients of the workers that are in time."""

    graph_title = "Workers and their master, rank 0"

    @override
    def waits(self, config: RunConfig, layout: Layout) -> bool:
        return False

    @override
    def less_waiting(self, facts: RunFacts) -> Advice:
        if facts.method == "sgc":
            return ("a shorter deadline: `method.gradient_deadline_s`",)
        code = "a code that tolerates more stragglers: a higher `placement.replication`"
        return (code, '`method.kind = "sgc"`, which has a deadline')


class ExactGoco(Engine):
    """Groups of ranks exchange models of the losses of their shares."""

    no_gossip = "Exact GOCO uses a model of any age."
    computes_all_replicas = False
    trusts_estimate = True

    @override
    def graph_kind(self, config: RunConfig) -> str:
        return "groups"

    @override
    def nearer_optimum(self, facts: RunFacts) -> Advice:
        return ('`method.kind = "lbfgs"`',) if facts.warning else (facts.more_rounds,)


class ExactSums(Engine):
    """The default method: a solver on sums with standby holders. All ranks have the same parameters."""

    parts = ()
    graph_title = states = ""
    computes_all_replicas = False
    has_solver = True

    @override
    def waits(self, config: RunConfig, layout: Layout) -> bool:
        return bool(layout.placement.replication.max() == 1)

    @override
    def less_computing(self, facts: RunFacts) -> Advice:
        if facts.is_mostly_solving or facts.waiting >= MIN_WAITING:
            return ()  # more ranks only shorten the passes
        return super().less_computing(facts)

    @override
    def reached_tolerance(self, facts: RunFacts) -> str:
        return "The solver reached"

    @override
    def by_ending(self, facts: RunFacts) -> Finding | None:
        if facts.optimum_known and len(facts.rounds) >= MIN_ROWS:
            return None
        if facts.stopped_by == "target_loss":
            return Finding("good", "The run reached its target loss", "The loss fell to `stop.target_loss`.")
        if facts.is_near:
            return Finding("good", "The run came near the optimum", "The loss hardly changed in the last rounds.")
        if facts.stopped_by == "no_progress":
            text = "The loss no longer fell, but the gradient was not 0."
            return Finding("rounds", "The run had not converged", text, ("a larger `model.l2`",))
        text = f"It ended after {facts.rounds[-1]:.0f} rounds, before it reached `method.tolerance`."
        way = facts.more_rounds if facts.stopped_by == "rounds" else "`--resume`, which continues the run"
        return Finding("rounds", "The run had not converged", text, (way,))


ENGINES = {"gossip": Gossip, "allreduce": Allreduce, "central": Master, "models": ExactGoco, "standby": ExactSums}


def engine_of(config: Mapping[str, Any], layout: Layout | None = None) -> Engine:
    """Return the engine of a recorded config. Without its layout, every method but the default counts as gossip."""
    if layout is None:
        return ExactSums() if config.get("method", {}).get("kind") == EXACT else Gossip()
    return ENGINES[layout.method.exchange]()
