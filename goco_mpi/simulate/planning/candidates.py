"""Search for the fastest settings of an experiment by simulating candidates in seconds.

The search compares methods first, and then varies the settings of the best one. If the experiment averages
parameters the result does, too; the times of lbfgs and exact GOCO are only given for comparison.
"""

import dataclasses
import math
import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import numpy as np

from goco_mpi.config.compatibility import follows_nodes
from goco_mpi.config.keys import value_of
from goco_mpi.config.layout import lay_out
from goco_mpi.config.schema import NODE_KEYS, PlacementConfig, RecordConfig, RunConfig, StopConfig
from goco_mpi.config.size_limits import MAX_SIMULATED_RANKS
from goco_mpi.core import survivors
from goco_mpi.core.cost_model import CostModel
from goco_mpi.core.exchange.messages import HEADER_SIZE
from goco_mpi.core.methods import method_class
from goco_mpi.core.methods.goco import momentum_of
from goco_mpi.core.methods.options import NeighborOptions, schedule_keys
from goco_mpi.data.decisions import decide
from goco_mpi.data.partition import check_shards
from goco_mpi.data.problem import load_problem
from goco_mpi.errors import InputError, RunError, check_range
from goco_mpi.linear.remaining_error import constant_loss
from goco_mpi.pieces.sums import in_one_piece
from goco_mpi.simulate.planning.advice import EXACT, Candidate, Choice, Plan, describe
from goco_mpi.simulate.planning.settings import ExperimentFile, settings_of_record, with_tables
from goco_mpi.simulate.simulated_seconds import cost_model, simulate_in_time

SCALES = (1.0, 0.3, 1.8)
"""Learning rates that are tried for each candidate, relative to that of the experiment."""
MAX_ROUNDS_RATIO = 2
"""Largest number of rounds of a candidate, relative to the experiment."""
EQUAL_TIME_RATIO = 1.1
"""Candidates are equally fast if the ratio of their times is smaller. The simplest of them is chosen."""
MAX_TIME_RATIO = 2.0
"""A candidate is stopped after this many times the best time so far."""
MAX_COMPARISON_RATIO = 50.0
"""The same for the candidates with which the result is compared, on more than ``MAX_WORKERS_ALL_STEPS`` workers."""
MAX_WORKERS_ALL_STEPS = 64
"""With more workers only the first of ``SCALES`` is tried, as each simulation takes minutes."""
MAX_HISTORY_ROWS = 1000
"""Largest number of rows in the history of a candidate, which limits the precision of its time."""
FAILURE_RATES = (0.01, 0.05, 0.1)
"""Fractions of failed workers for which a plan gives the probability of losing a shard."""


class Planner:
    """Searches for the fastest settings of one experiment on a given number of workers.

    Parameters
    ----------
    config : RunConfig
    n_workers : int
    cost : CostModel or None
        Measured in a recorded run. Default: built from the config.
    gap : float
        The target: a remaining error (F - F*) / (F_0 - F*) in (0, 1).
    progress : callable (str) -> None
        Called with the description of each candidate before its simulation.
    file : ExperimentFile, optional
        That of ``config``. Without it, the settings of a candidate replace whole tables.

    Raises
    ------
    InputError
        If the data do not fit the number of workers, or an argument is out of range.
    """

    def __init__(
        self,
        config: RunConfig,
        n_workers: int,
        cost: CostModel | None = None,
        gap: float = 0.01,
        progress: Callable[[str], None] = lambda candidate: None,
        file: ExperimentFile | None = None,
    ) -> None:
        check_range("--ranks", n_workers, 2, MAX_SIMULATED_RANKS, "A plan is for several ranks.")
        if not 0.0 < gap < 1.0:
            raise InputError(f"--gap must be above 0 and below 1. Got {gap:g}. It is a fraction of the initial error.")
        if config.model.is_own:
            raise InputError(
                f"A plan needs the optimum of a built-in model. Got model.kind = {config.model.kind!r}. Compare the "
                "methods with goco sweep."
            )
        self._config = config = decide(config, is_study=True).config
        self._n_workers = n_workers
        self._gap = gap
        self._progress = progress
        self._file = file
        self._problem = load_problem(config)
        check_shards(config.data.shards or n_workers, self._problem.n_rows)
        self._measured = cost is not None
        self._cost = cost or cost_model(config, self._rows_each)
        optimum = self._problem.optimum()
        first = min(self._problem.loss(self._problem.start), in_one_piece(constant_loss(self._problem.whole())))
        self._target = optimum + gap * (first - optimum)
        self._tried: dict[Choice, Candidate] = {}

    def plan(self) -> Plan:
        """Simulate the candidates: methods and replications first, then variations of the best one."""
        ratio = math.inf if self._n_workers <= MAX_WORKERS_ALL_STEPS else MAX_COMPARISON_RATIO
        allreduce = self._try(Choice("allreduce", 1, self._graph), ratio)
        lbfgs = self._try(Choice("lbfgs", 2, self._graph), ratio)
        self._try(Choice("goco", 1, self._graph), ratio)
        for choice in self._first_choices():
            self._try(choice)
        if self._config.method.kind == "goco_exact":
            self._try(Choice("goco_exact", 2, self._graph), ratio)
        elif self._n_workers <= MAX_WORKERS_ALL_STEPS:  # each simulated rank factorises its own Hessian
            self._try(Choice("goco_exact", 2, self._graph))
        never_finish = self._never_finish()
        n_missing = len(never_finish)
        for choice in self._variations(self._fastest(n_missing)):
            self._try(choice)
        fastest = self._fastest(n_missing)
        if fastest is not None and fastest.choice.gossips:  # for comparison, the same without replication
            self._try(dataclasses.replace(fastest.choice, replication=1), ratio)
        best = self._simplest_of_the_fastest(n_missing)
        uncoded = min((c for c in self._tried.values() if not c.choice.coded and c.choice.gossips), key=_seconds)
        layout = lay_out(self._with((best or uncoded).choice.settings()), self._n_workers)
        return Plan(
            n_workers=self._n_workers,
            gap=self._gap,
            candidates=list(self._tried.values()),
            best=best,
            verdict=_verdict(best),
            allreduce=allreduce,
            uncoded=uncoded,
            lbfgs=lbfgs,
            tolerated_failures=survivors.tolerated_failures(layout.placement),
            loss_probability={rho: survivors.loss_probability(layout.placement, rho) for rho in FAILURE_RATES},
            n_shards=layout.placement.n_shards,
            gradient_dissimilarity=self._problem.gradient_dissimilarity(),
            message_share=self._message_share(),
            never_finish=never_finish,
        )

    @property
    def _graph(self) -> str:
        return "exponential" if self._n_workers <= MAX_WORKERS_ALL_STEPS else "random_regular"

    def _first_choices(self) -> Iterator[Choice]:
        yield Choice("dgd", 1, self._graph)
        yield Choice("goco", 1, self._graph, late="reuse")
        for replication in (2, 3, 4):
            if replication <= self._n_workers:
                yield Choice("goco", replication, self._graph)
        yield Choice("push_pull", 2, self._graph, late="reuse")

    def _variations(self, found: Candidate | None) -> Iterator[Choice]:
        """Yield choices that differ from the fastest candidate in one setting."""
        if found is None or not found.choice.gossips:
            return
        base = found.choice
        varied = partial(dataclasses.replace, base)
        remembers = method_class(base.kind).remembers
        for late in ("drop", "reuse") if remembers else ("drop", "partial", "reuse"):
            yield varied(late=late)
        yield varied(late="wait", gradient_deadline_s="inf", message_deadline_s="inf")
        yield varied(message_deadline_s=0.0)
        yield varied(gradient_deadline_s="inf")
        if self._n_workers > 5:
            yield varied(graph="random_regular", degree=4)
        if self._n_workers <= 32:
            yield varied(graph="complete")
        if self._n_workers <= 16:
            yield varied(graph="ring")
        if method_class(base.kind).coded and base.replication < self._n_workers:
            yield varied(replication=base.replication + 1)
        if base.replication > 1:
            yield varied(replication=base.replication - 1)

    def _try(self, choice: Choice, max_ratio: float = MAX_TIME_RATIO) -> Candidate:
        """Simulate a candidate until it reaches the target, with its best learning rate.

        It is stopped after ``max_ratio`` times the best time so far.
        """
        if choice not in self._tried:
            self._progress(describe(choice))
            has_rate = choice.kind not in EXACT
            scales = SCALES if has_rate and self._n_workers <= MAX_WORKERS_ALL_STEPS else SCALES[:1]
            found = [self._simulate(choice, scale, max_ratio) for scale in scales]
            reached = [candidate for candidate in found if candidate.seconds is not None]
            self._tried[choice] = min(reached, key=_seconds) if reached else found[0]
        return self._tried[choice]

    def _simulate(self, choice: Choice, scale: float, max_ratio: float) -> Candidate:
        best = min(map(_seconds, self._eligible()), default=math.inf)
        limit = best * max_ratio if math.isfinite(best * max_ratio) else None
        rounds = self._config.rounds * MAX_ROUNDS_RATIO
        options = {} if choice.kind in EXACT else self._options(choice, scale)
        candidate = Candidate(choice, options, nodes=self._nodes(choice))
        try:
            config = self._to_target(choice, self._with(candidate.settings()), rounds, limit)
            found = simulate_in_time(
                config, self._n_workers, cost=self._cost, measured=self._measured, judged=False
            ).outcome
            if (last := found.history[-1])["loss"] <= self._target:
                return self._reached(candidate, float(last["wall_s"]), int(last["round"]))
        except (InputError, RunError) as error:
            return dataclasses.replace(candidate, reason=re.split("[:.] ", str(error))[0].rstrip("."))
        if found.stopped_by == "time_limit_s":
            return dataclasses.replace(candidate, reason=f"stopped after {max_ratio:g} times the best time")
        return dataclasses.replace(candidate, reason=f"not within {rounds} rounds")

    def _to_target(self, choice: Choice, config: RunConfig, rounds: int, limit_s: float | None) -> RunConfig:
        """Return a candidate's experiment with the ends of the plan in place of its own. It takes the same steps."""
        keys = {
            "rounds": rounds,
            "stop": StopConfig(target_loss=self._target, time_limit_s=limit_s),
            "record": RecordConfig(every=max(rounds // MAX_HISTORY_ROWS, 1), optimum=False),
        }
        return config.with_keys({**keys, "method.tolerance": None} if choice.gossips else keys)

    def _reached(self, candidate: Candidate, seconds: float, rounds: int) -> Candidate:
        """Return a candidate that has reached the target, with the settings for a run that gets as far."""
        tolerance = self._with(candidate.settings()).method.tolerance
        if candidate.choice.gossips and tolerance is not None and tolerance**2 > self._gap:
            options = candidate.options | {"tolerance": math.sqrt(self._gap)}
            candidate = dataclasses.replace(candidate, options=options)
        settings = partial(settings_of_record, self._config) if self._file is None else self._file.settings
        overrides = settings(candidate.settings(), rounds)
        return dataclasses.replace(candidate, seconds=seconds, rounds=rounds, overrides=overrides)

    def _options(self, choice: Choice, scale: float) -> dict[str, Any]:
        """Return the options of the experiment's method that candidates keep."""
        method = self._config.method
        kept = {name: getattr(method, name) for name in ("learning_rate", "decay_rounds", "batch_size")}
        given = {name: value for name, value in kept.items() if value is not None} | schedule_keys(method)
        if choice.gossips and isinstance(method, NeighborOptions):
            given["preconditioned"] = method.preconditioned
            names = "control_variates", "average", "tolerance"
            given |= {name: value for name in names if (value := getattr(method, name))}
        elif method.preconditioned:  # its learning rates mean nothing to an allreduce
            given = {}
        if choice.kind == "goco" and (momentum := momentum_of(method)):
            given["momentum"] = momentum
        return {**given, "learning_rate_scale": method.learning_rate_scale * scale}

    def _nodes(self, choice: Choice) -> dict[str, Any]:
        """Return the nodes that the file names, if the method uses them. A record has those of an earlier job."""
        if self._file is None or not follows_nodes(choice.kind, PlacementConfig().kind):
            return {}
        return {key.partition(".")[2]: value for key in NODE_KEYS if (value := value_of(self._config, key))}

    def _with(self, settings: dict[str, Any]) -> RunConfig:
        """Return the config with some of its tables replaced."""
        return with_tables(self._config, settings)

    def _eligible(self, n_missing: int = 0) -> list[Candidate]:
        """Return the candidates that may be the result; their data survive the loss of ``n_missing`` workers."""
        any_method = self._config.method.kind in EXACT
        found = [c for c in self._tried.values() if any_method or c.choice.kind not in EXACT]
        return [c for c in found if c.choice.replication > n_missing]

    def _fastest(self, n_missing: int) -> Candidate | None:
        reached = [candidate for candidate in self._eligible(n_missing) if candidate.seconds is not None]
        return min(reached, key=_seconds, default=None)

    def _simplest_of_the_fastest(self, n_missing: int) -> Candidate | None:
        fastest = self._fastest(n_missing)
        if fastest is None:
            return None
        equally_fast = [
            candidate
            for candidate in self._eligible(n_missing)
            if _seconds(candidate) <= EQUAL_TIME_RATIO * _seconds(fastest)
        ]
        return min(
            equally_fast, key=lambda candidate: (_complexity(candidate.choice, self._graph), _seconds(candidate))
        )

    def _never_finish(self) -> list[int]:
        """Return the workers that need more time for one gradient than the others for the whole run."""
        stragglers = lay_out(self._config, self._n_workers).stragglers
        times = np.array([self._cost.gradient_s(worker, 0, 1) for worker in range(self._n_workers)])
        if not self._measured:
            times *= [stragglers.slowness(worker) for worker in range(self._n_workers)]
        return [int(i) for i in np.flatnonzero(times > MAX_ROUNDS_RATIO * self._config.rounds * np.median(times))]

    @property
    def _rows_each(self) -> float:
        return self._problem.train.n_rows / self._n_workers

    def _usual_gradient_s(self) -> float:
        """Return the median time of a gradient without replication."""
        times = [self._cost.gradient_s(worker, k, 1) for worker in range(self._n_workers) for k in range(5)]
        return float(np.median(times)) * self._rows_each

    def _message_share(self) -> float:
        cost = self._cost
        n_bytes = 8 * (HEADER_SIZE + self._problem.objective.n_params)
        graph = lay_out(self._with({"topology": {"kind": "exponential"}}), self._n_workers).topology
        messages_s = float(np.median(graph.degrees)) * (2 * cost.overhead_s + cost.sending_s(n_bytes)) + cost.latency_s
        return messages_s / self._usual_gradient_s()


def _complexity(choice: Choice, graph: str) -> tuple[int, ...]:
    """Return a sort key that puts choices with less gradient work, simpler methods and default settings first."""
    kinds = {"allreduce": 0, "lbfgs": 0, "goco_exact": 1, "dgd": 1, "goco": 1, "push_pull": 2}
    deadlines = (choice.gradient_deadline_s, choice.message_deadline_s)
    unusual = (choice.late not in ("drop", "reuse")) + (choice.graph != graph) + 2 - deadlines.count(None)
    computed = choice.replication if choice.gossips else 1
    return computed, kinds[choice.kind], unusual


def _verdict(best: Candidate | None) -> str:
    if best is None:
        return "none"
    if not best.choice.gossips:
        return best.choice.kind
    return "code" if best.choice.coded else "uncoded"


def _seconds(candidate: Candidate) -> float:
    return math.inf if candidate.seconds is None else candidate.seconds
