"""The facts about a run from which findings are derived, and the findings."""

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Literal

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.methods import is_outside_method, method_class

if TYPE_CHECKING:
    from goco_mpi.report.engines import Engine

MIN_LATE_FRACTION = 0.01
"""Fraction of late gradients from which a finding mentions them."""
MIN_ROWS = 4
"""Rows of a history from which it shows the progress."""
MIN_WAITING = 0.2
"""Fraction of the time from which waiting is reported even if it is not the largest part."""

Kind = Literal[
    "waiting",
    "computing",
    "messages",
    "mixing",
    "heterogeneity",
    "noise",
    "rounds",
    "overfitting",
    "bias",
    "good",
    "unknown",
]


@dataclass(frozen=True)
class Finding:
    """One thing that limited a run, or that did not.

    Attributes
    ----------
    kind : str
    title : str
    text : str
        The reason, with numbers.
    tries : tuple of str
        Suggestions. Keys of the experiment file and commands are between backquotes.
    """

    kind: Kind
    title: str
    text: str
    tries: tuple[str, ...] = ()


@dataclass(frozen=True, eq=False)
class RunFacts:
    """Facts about a run. They are None, NaN or empty if unknown.

    Attributes
    ----------
    engine : Engine
    method, late : str
    solver : str or None
    waits : bool
        Whether every round waits for all ranks: with infinite deadlines, or with allreduce.
    waiting, computing : float
        Fractions of the time of the median rank.
    solving : float
        The part of ``computing`` that a rank of a standby sum spent in the solver, and not on its rows.
    slow : dict of int to float
        Slow ranks: how many times longer their gradients took than those of others; infinite if unknown.
    compared_with : str
        These others.
    taken_over : dict of int to float
        Ranks whose pieces of a standby sum were computed by others, with the fraction of these pieces.
    late_fraction : float
        Fraction of all gradients that were dropped or used only in part.
    crowded : bool
        Whether several ranks shared a core.
    rounds, values, spread : ndarray
        From the history, after any missing rows: round, remaining error or loss, consensus distance.
    loss_start : float, optional
        The loss in round 0, if ``values`` may begin later.
    optimum_known : bool
        Whether ``values`` is the remaining error.
    scale : float
        F(start) - F*, which converts the remaining error to a loss.
    seconds_per_round : float
    curvature : float
        Largest curvature of the loss at the start.
    spectral_gap : float
        NaN with a schedule.
    has_schedule : bool
    dissimilarity : float
        Gradient dissimilarity of the shards at 0 (`goco_mpi.core.metrics.gradient_dissimilarity`).
    n_shards, n_ranks, replication : int
    minibatches : bool
    estimate, converged, warning, biased
        For gossip: the estimated remaining error, whether it is within the tolerance, and the remedy.
    is_near : bool
        Whether the run has used up its rounds or has stalled, but too near the optimum for that to matter.
    stopped_by : str
    searches : bool
        Whether ``model.search`` chose the penalty.
    has_own_model : bool
        Whether the model is one of the user, for which there is no optimum, plan or exact solver.
    has_momentum, has_optimizer : bool
        Whether the steps have a momentum or are those of a PyTorch optimizer, and whether they are the latter.
    """

    engine: Engine
    method: str = "goco"
    late: str = "drop"
    solver: str | None = None
    waits: bool = False
    waiting: float = math.nan
    computing: float = math.nan
    solving: float = 0.0
    slow: dict[int, float] = field(default_factory=dict)
    compared_with: str = "the median rank"
    taken_over: dict[int, float] = field(default_factory=dict)
    late_fraction: float = math.nan
    crowded: bool = False
    rounds: Array = field(default_factory=lambda: np.zeros(0))
    values: Array = field(default_factory=lambda: np.zeros(0))
    spread: Array = field(default_factory=lambda: np.zeros(0))
    loss_start: float | None = None
    optimum_known: bool = False
    scale: float = math.nan
    seconds_per_round: float = math.nan
    curvature: float = math.nan
    spectral_gap: float = math.nan
    has_schedule: bool = False
    dissimilarity: float = math.nan
    n_shards: int = 1
    n_ranks: int = 1
    replication: int = 1
    minibatches: bool = False
    estimate: float = math.nan
    converged: bool | None = None
    is_near: bool = False
    warning: str = ""
    biased: bool = False
    stopped_by: str = "rounds"
    searches: bool = False
    has_own_model: bool = False
    has_momentum: bool = False
    has_optimizer: bool = False

    @property
    def reaches_optimum(self) -> bool:
        """Whether the method is known to reach the optimum of different shards. An outside one is not imported."""
        return not is_outside_method(self.method) and method_class(self.method).reaches_optimum

    def with_plan(self, suggestion: str, plan: str) -> str:
        """Return a suggestion, and then the text about ``goco plan`` if that command takes the model."""
        return suggestion if self.has_own_model else suggestion + plan

    @property
    def on_fixed_graph(self) -> str:
        """The end of a suggestion that a schedule does not allow; empty without a schedule."""
        return ", on a graph that does not change" if self.has_schedule else ""

    @property
    def more_rounds(self) -> str:
        """The suggestion with which the run gets more rounds."""
        if self.stopped_by == "rounds":  # rounds may switch off "auto"
            return "more `rounds`, with `model.search = true`" if self.searches else "more `rounds`"
        table = "stop." if self.stopped_by in ("target_loss", "gradient_norm", "time_limit_s") else ""
        return f"a later end, as the run was stopped by `{table}{self.stopped_by}`"

    @property
    def is_mostly_solving(self) -> bool:
        """Whether the solver took longer than the passes over the rows."""
        return self.solving > self.computing / 2.0
