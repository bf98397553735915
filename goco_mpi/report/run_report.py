"""Read a run directory for the page of ``goco report --html``, and compute what the page shows."""

import contextlib
import json
import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.config.layout import Layout
from goco_mpi.config.own_model_keys import has_own_model, is_used
from goco_mpi.config.readable_config import readable_config
from goco_mpi.config.reading import flat, recorded_keys
from goco_mpi.config.schema import RunConfig, to_dict
from goco_mpi.core import mixing, mixing_matrix
from goco_mpi.errors import InputError
from goco_mpi.record.events import Events
from goco_mpi.record.host_shares import recorded_layout
from goco_mpi.record.result_table import has_nearly_converged
from goco_mpi.record.run_directory import RunRecord, read_run, read_tables
from goco_mpi.record.slow_ranks import mean_gradient_s
from goco_mpi.report import activity, message_ages
from goco_mpi.report.activity import SLOW_GRADIENT_RATIO, Activity
from goco_mpi.report.curves import follows_missing_rows, measure, progress_of
from goco_mpi.report.engines import Engine, Part, engine_of
from goco_mpi.report.findings import RunFacts

N_INTERVALS = 240
"""Number of intervals for the activity of the ranks, the columns of the activity map."""
SAMPLES_PER_INTERVAL = 8
"""Samples in each interval of a run with a timeline, so that shorter activities are visible too."""


@dataclass(eq=False)
class RunReport:
    """The content of a run directory and quantities that are computed from it.

    Attributes
    ----------
    record : RunRecord
    config : RunConfig or None
        None if this version of goco cannot read the config.
    layout : Layout or None
        Graph, placement and weights that follow from the config.
    missing : dict of str to str
        For each of ``layout``, ``seconds``, ``events``, ``timeline``, ``ages`` and ``activity`` that is unknown: the
        reason.
    """

    record: RunRecord
    config: RunConfig | None = None
    layout: Layout | None = None
    missing: dict[str, str] = field(default_factory=dict)

    @property
    def name(self) -> str:
        """Name of the run directory, with spaces for underscores."""
        return self.record.name

    @property
    def path(self) -> Path:
        """Path of the run directory."""
        return self.record.path

    @property
    def result(self) -> dict[str, Any]:
        """The table ``result`` of ``run.json``."""
        result: dict[str, Any] = self.record.run["result"]
        return result

    @property
    def environment(self) -> dict[str, Any]:
        """The table ``environment`` of ``run.json``."""
        environment: dict[str, Any] = self.record.run["environment"]
        return environment

    @property
    def n_ranks(self) -> int:
        """Number of ranks at the start, including those that failed later."""
        return int(self.environment.get("n_ranks", len(self.record.ranks)))

    @property
    def simulated(self) -> bool:
        """Whether the run was a simulation."""
        return bool(self.environment.get("simulated"))

    @property
    def timed(self) -> bool:
        """Whether times are known. This is False for a simulation in rounds."""
        return self.result.get("wall_s") is not None

    @property
    def engine(self) -> Engine:
        """The sentences, advice and figures of the run's engine."""
        return engine_of(self.record.run["config"], self.layout)

    @property
    def measure(self) -> str:
        """Column of the history that measures progress: ``suboptimality`` if it is known, or else ``loss``."""
        return measure([self.record.history])

    @cached_property
    def spectral_gap(self) -> float | None:
        """Spectral gap of the mixing matrix, or of a period of the schedule; None without gossip."""
        if self.layout is None or self.engine.no_gossip:
            return None
        return mixing_matrix.spectral_gap(self.layout.mixing_matrix)

    @cached_property
    def neighbors(self) -> list[tuple[int, ...]]:
        """Neighbours of each rank, in the order of the columns in its events."""
        assert self.layout is not None
        return [self.layout.graph.neighbors(rank) for rank in range(self.n_ranks)]

    @cached_property
    def events(self) -> list[Events] | None:
        """Recorded steps of each rank; None if unknown."""
        tables = self._tables("events")
        if tables is None or "layout" in self.missing:
            return None
        return [Events(rows, len(sources)) for rows, sources in zip(tables, self.neighbors, strict=True)]

    @cached_property
    def timeline(self) -> list[Array] | None:
        """Times of the steps of each rank; None if unknown."""
        return self._tables("timeline")

    def _tables(self, name: str) -> list[NDArray[Any]] | None:
        if self.simulated:
            self.missing[name] = "The run was simulated, and then this is not recorded."
        elif self.result.get("failed_ranks"):
            self.missing[name] = "Ranks failed, and then this is not recorded."
        elif not (self.path / f"{name}.npz").exists():
            timeline = "The run was made with record.timeline = false."
            self.missing[name] = timeline if name == "timeline" else f"The run directory has no {name}.npz."
        else:
            try:
                tables = read_tables(self.path, name)
            except InputError as error:
                self.missing[name] = str(error)
            else:
                if len(tables) == self.n_ranks:
                    return tables
                self.missing[name] = f"The file has {len(tables)} ranks, but the run had {self.n_ranks}."
        return None

    @cached_property
    def ages(self) -> list[NDArray[np.int32]] | None:
        """Age in rounds of each neighbour's newest vector in every step of each rank; None if unknown."""
        if self.events is None or self.layout is None:
            self.missing["ages"] = self.missing.get("layout", self.missing.get("events", ""))
            return None
        n_steps = [int(row["rounds"]) for row in self.record.ranks]
        return message_ages.ages(self.events, self.neighbors, n_steps, self.layout.topology.changing)

    @cached_property
    def age_fractions(self) -> tuple[Array, float] | None:
        """Fraction of the neighbours' vectors for each age, and fraction that was not used; None if unknown."""
        if self.layout is not None and self.engine.no_gossip:
            self.missing["ages"] = self.engine.no_gossip
            return None
        if self.ages is None or self.config is None:
            return None
        method = self.config.method
        if self.events is not None and self.layout is not None and self.layout.mixing(0).age_grows:
            return message_ages.fractions(*message_ages.within_growing_age(self.ages, self.events))
        return message_ages.fractions(self.ages, mixing.age_limit(method.late_messages, method.max_age))

    @cached_property
    def activity(self) -> Activity | None:
        """Activity of each rank over time; None if unknown."""
        if self.ages is None or self.events is None:
            self.missing["activity"] = self.missing["ages"]
            return None
        if self.timeline is None:
            return activity.by_round(self.events, self.neighbors, self.ages, N_INTERVALS)
        n_intervals = N_INTERVALS * SAMPLES_PER_INTERVAL
        return activity.by_time(self.timeline, self.events, self.neighbors, self.ages, n_intervals)

    @cached_property
    def gradient_s(self) -> Array:
        """Mean duration of a gradient on each rank, shape (n_ranks,); NaN if unknown or if it finished none."""
        n_pieces = None
        if not self.engine.computes_all_replicas and self.layout is not None:
            n_pieces = max(self.layout.placement.n_shards // self.n_ranks, 1)
        return np.array([mean_gradient_s(row, n_pieces) for row in self.record.ranks])

    @cached_property
    def completion(self) -> Array:
        """Finished gradients per round of each rank, skipped rounds included, at most 1; NaN if unknown."""
        found = []
        for row in self.record.ranks:
            rounds = row["rounds"] + row.get("jumped", 0.0)
            done = row.get("gradients", math.nan) + row.get("partial_gradients", 0.0)
            found.append(min(done / rounds, 1.0) if rounds else math.nan)
        return np.array(found)

    @cached_property
    def coverage(self) -> Array | None:
        """Mean number of ranks per round that finish a gradient of each shard, shape (n_shards,); None if unknown."""
        if self.layout is None or len(self.completion) != self.n_ranks or not np.isfinite(self.completion).all():
            return None
        return np.asarray(self.completion @ self.layout.placement.held)

    @cached_property
    def seconds(self) -> dict[str, Array]:
        """The seconds that each rank spent on each activity. The solver of the default method counts as computing."""
        columns = ("compute_s", "wait_s", "wall_s")
        computing, waiting, total = (np.array([row[key] for row in self.record.ranks]) for key in columns)
        if self.engine.has_solver:
            return {"computing": total - waiting, "waiting": waiting}
        rest = np.maximum(total - computing - waiting, 0.0)
        return {"computing": computing, "waiting": waiting, "messages, mixing": rest}

    def facts(self) -> RunFacts:
        """Return the input of `goco_mpi.report.findings.find`."""
        progress, result = progress_of(self.record), self.result
        first = max(np.flatnonzero(follows_missing_rows(progress)), default=0)
        history = {name: column[first:] for name, column in progress.items()}
        has_optimizer = "optimizer" in result.get("in_effect", {})
        facts: dict[str, Any] = {
            "engine": self.engine,
            "rounds": history["round"],
            "values": history[self.measure],
            "loss_start": float(history["loss_start"][0]),
            "spread": history["consensus_distance"],
            "optimum_known": self.measure == "suboptimality",
            "n_ranks": self.n_ranks,
            "stopped_by": result.get("stopped_by", "rounds"),
            "estimate": math.nan if (estimate := result.get("estimated_suboptimality")) is None else estimate,
            "converged": result.get("converged"),
            "is_near": has_nearly_converged(result),
            "warning": result.get("warning", ""),
            "biased": result.get("biased", False),
            "searches": searches(self.record),
            "has_own_model": self.record.has_own_model,
            "has_momentum": bool(self.record.experiment.get("method.momentum")) or has_optimizer,
            "has_optimizer": has_optimizer,
        }
        start, optimum = result.get("loss_reference", result.get("loss_start")), result.get("loss_optimum")
        if start is not None and optimum is not None:
            facts["scale"] = start - optimum
        if (dissimilarity := result.get("gradient_dissimilarity")) is not None:
            facts["dissimilarity"] = dissimilarity
        if self.timed:
            facts["waiting"] = median_rate(self.record, "wait_s")
            facts["computing"] = median_rate(self.record, "compute_s")
            if self.engine.has_solver:
                facts["solving"] = 1.0 - facts["waiting"] - facts["computing"]
                facts["computing"] = 1.0 - facts["waiting"]
            rounds = history["round"][-1] - history["round"][0]
            facts["seconds_per_round"] = float((history["wall_s"][-1] - history["wall_s"][0]) / max(rounds, 1.0))
            facts |= self._slow_facts()
            gradients = sum(row.get("gradients", 0.0) for row in self.record.ranks)
            late = sum(row.get("late_gradients", 0.0) + row.get("partial_gradients", 0.0) for row in self.record.ranks)
            facts["late_fraction"] = late / max(late + gradients, 1.0)
            on_node, cores = self.environment.get("ranks_on_node"), self.environment.get("cores")
            facts["crowded"] = bool(on_node and cores and any(n > c for n, c in zip(on_node, cores, strict=False)))
        elif self.layout is not None:
            spent = float(history["shard_gradients"][-1]) / float(
                history["round"][-1] * self.layout.placement.load.mean()
            )
            facts["late_fraction"] = max(1.0 - spent, 0.0)
        if self.config is not None and self.layout is not None:
            facts |= self._config_facts(self.config, self.layout)
        return RunFacts(**facts)

    def _config_facts(self, config: RunConfig, layout: Layout) -> dict[str, Any]:
        """Return the facts that follow from the config."""
        facts: dict[str, Any] = {
            "method": self.record.experiment["method.kind"],
            "late": config.method.late_gradients,
            "solver": config.method.solver,
            "waits": self.engine.waits(config, layout),
            "n_shards": layout.placement.n_shards,
            "replication": round(float(layout.placement.replication.mean())),
            "minibatches": config.method.batch_size is not None,
        }
        facts["has_schedule"] = layout.topology.changing is not None
        if self.spectral_gap is not None and not facts["has_schedule"]:
            facts["spectral_gap"] = self.spectral_gap
        if config.method.learning_rate is None and self.result.get("step_size"):
            facts["curvature"] = config.method.learning_rate_scale / self.result["step_size"]
        return facts

    def _slow_facts(self) -> dict[str, Any]:
        """Return the slow ranks that the run has found. Simulations and earlier releases only record mean times."""
        if "slow_ranks" not in self.result:
            return {"slow": self._slow(), "taken_over": self._taken_over()}
        slow = {one["rank"]: one["slowness"] or math.inf for one in self.result["slow_ranks"]}
        taken_over = {rank: part for rank, part in self._taken_over().items() if rank in slow}
        return {"slow": slow, "taken_over": taken_over, "compared_with": "the fast ranks"}

    def _taken_over(self) -> dict[int, float]:
        """Return the fraction of each rank's pieces of a standby sum that other ranks computed, if there were any."""
        if self.engine.computes_all_replicas or self.layout is None or self.events is None:
            return {}
        computed = activity.computed_for(self.layout, self.events)
        others, own = computed.sum(axis=0) - computed.diagonal(), computed.diagonal()
        return {rank: float(others[rank] / (others[rank] + own[rank])) for rank in np.flatnonzero(others).tolist()}

    def _slow(self) -> dict[int, float]:
        """Return the slow ranks: how many times longer their gradients took than those of the median rank."""
        usual = float(np.nanmedian(self.gradient_s)) if np.isfinite(self.gradient_s).any() else math.nan
        return {
            int(row["rank"]): float(seconds / usual)
            for row, seconds in zip(self.record.ranks, self.gradient_s, strict=True)
            if seconds > SLOW_GRADIENT_RATIO * usual > 0.0
        }


def read(path: Path) -> RunReport:
    """Read a run directory for a report.

    Raises
    ------
    InputError
        If it is not a run directory, or is damaged.
    """
    report = RunReport(read_run(path))
    if not report.timed:
        report.missing["seconds"] = "The run was simulated without time."
    try:
        report.config = readable_config(report.record.run["config"])
        report.layout = recorded_layout(report.record, report.config, report.n_ranks)
    except InputError as error:
        report.missing["layout"] = f"This version of goco cannot read the experiment: {error}"
    return report


def is_about_model(runs: Sequence[RunReport]) -> bool:
    """Return whether the report of some runs begins with a model, and not with their speed."""
    return len(runs) == 1 and not shows(runs, "costs")


def shows(runs: Sequence[RunReport], part: Part) -> bool:
    """Return whether the page of some runs has a part that depends on their engines."""
    return any(part in run.engine.parts for run in runs)


def searches(run: RunRecord) -> bool:
    """Return whether ``model.search`` chose the penalty of a run. Keys such as ``record.optimum`` may prevent that."""
    return run.run["config"].get("model", {}).get("search") is True


def median_rate(run: RunRecord, column: str) -> float:
    """Return a column of ``ranks.csv`` divided by the duration of the rounds, for the median rank; NaN without time.

    For a column in seconds, such as ``wait_s``, this is the fraction of the time.
    """
    rates = [row[column] / row["wall_s"] for row in run.ranks if row.get("wall_s", 0.0) > 0.0]
    return float(np.median(rates)) if rates else math.nan


def changed_keys(config: dict[str, Any]) -> dict[str, tuple[Any, bool]]:
    """Return the keys that a config uses by their full names, with their values and whether these are not the default.

    Examples
    --------
    >>> changed_keys({"rounds": 200, "method": {"kind": "dgd"}})
    {'rounds': (200, False), 'method.kind': ('dgd', True)}
    """
    defaults = RunConfig()
    if "method" in config:
        with contextlib.suppress(InputError):  # some methods also need other keys
            defaults = readable_config({"method": {"kind": config["method"]["kind"]}})
    values = flat(json.loads(json.dumps(to_dict(defaults))))  # the same types as in run.json
    values["method.kind"] = RunConfig().method.kind
    used = {key: value for key, value in recorded_keys(config).items() if not has_own_model(config) or is_used(key)}
    return {key: (value, key not in values or value != values[key]) for key, value in used.items()}
