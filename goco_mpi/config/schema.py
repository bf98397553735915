"""The keys of an experiment file, each with its type, range, default and meaning.

The key names are a contract with users. The options of each method are beside the method, in `goco_mpi.core.methods`.
docs/hooks.py makes the reference of the experiment file from these classes.
"""

import math
from collections.abc import Mapping, Set
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec
import numpy as np

from goco_mpi.config.data_keys import DataConfig, SyntheticConfig
from goco_mpi.core import placement, topology
from goco_mpi.core.exact_solver import LbfgsOptions
from goco_mpi.core.methods.options import MethodOptions
from goco_mpi.core.stragglers import Injection
from goco_mpi.core.table import (
    AUTO,
    COUNT,
    FINITE,
    NOT_NEGATIVE,
    POSITIVE,
    BytesPerSecond,
    Number,
    Probability,
    Ranks,
    Rounds,
    Seconds,
    Table,
    one_of,
    only_with,
    replace,
    unit,
)
from goco_mpi.linear import objectives

ROUNDS_OF_GOSSIP, ROUNDS_OF_FIT, ROUNDS_OF_SCORE = 1000, 200, 30
ROUNDS_OF_ERRORS = 100
"""Rounds for the sums of the standard errors, which are repeated until they have left out all separated rows."""
FITS_OF_SEARCH, FOLDS_OF_SEARCH = 16, 10
"""The most penalties that ``model.search`` tries, and the most folds on which it scores each."""
_MODELS = "|".join([AUTO, *objectives.KINDS, r".+\.py:\w+"])
_Argument = bool | int | Annotated[float, msgspec.Meta(ge=-FINITE, le=FINITE)] | str
_Name = Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z_][A-Za-z0-9_]*$(?!\n)")]


def is_own_model(kind: object) -> bool:
    """Return whether a value of ``model.kind`` names a function of the user."""
    return isinstance(kind, str) and ".py:" in kind


class ModelConfig(Table, frozen=True):
    """The model that is trained."""

    kind: Annotated[str, one_of(AUTO, *objectives.KINDS, "FILE.py:FUNCTION", pattern=_MODELS)] = AUTO
    """``auto``: it follows from the target. ``least_squares``: linear regression. ``logistic``: classification with two
    labels. ``softmax``: with any number. ``poisson``: counts. ``gamma``: amounts above 0. ``tweedie``: amounts that are
    often 0. The last three predict the exponential of a linear function, and their loss is half the deviance.
    ``FILE.py:FUNCTION``: the function returns a model of your own with its data, such as a PyTorch module."""
    l2: Annotated[Number, NOT_NEGATIVE] | None = None
    """Strength of the L2 regularisation: l2 / 2 times the sum of the squared parameters, without the intercept, is
    added to the mean loss. Default: that of ``search``, or else 1 / number of training samples, as C = 1 in
    scikit-learn. Without a search it is 0 with ``l1``, for ``least_squares``, and for other regressions without
    categories."""
    l1: Annotated[Number, NOT_NEGATIVE] = 0.0
    """Strength of the L1 penalty, which sets coefficients to exactly 0: l1 times the sum of their absolute values is
    added to the mean loss. It needs the method ``lbfgs``."""
    positive: bool = False
    """Allow no coefficient below 0, except the intercept. It needs the method ``lbfgs``."""
    power: Annotated[Number, msgspec.Meta(ge=1.0, le=10.0), only_with("model.kind", "tweedie")] = 1.5
    """The variance of a target grows with this power of its mean. From 2 on, targets must be above 0."""
    search: bool | Literal["auto"] = "auto"
    """Choose ``l2`` in a few fits, on held-out training rows. A penalty or ``path.penalty`` replaces the search. With
    ``"auto"``, the run searches if the penalty matters, but not for generated data, or beside ``stop.target_loss`` or
    ``standard_errors``. Gossip, studies, and ``"auto"`` beside given ``rounds`` search on a sample, before their
    rounds."""
    refit: bool | None = None
    """Save a fit to all rows, and score another one that lacks the test rows. Default: true for ``lbfgs``,
    ``goco_exact``, preconditioned gossip with a tolerance, and any method beside ``data.time``. Other runs, simulations
    and sweeps have one fit, to the training rows."""
    scaled_penalty: bool | None = None
    """Give each number the penalty that it would have at a standard deviation of 1, so that its unit does not matter.
    Categories, and sparse features that are not from a table, keep theirs. Default: true."""
    guessed: bool = False
    """Whether ``kind`` is a guess from some rows. If it does not fit the others, the run takes a kind that does."""
    standard_errors: Annotated[str, one_of("classical", "robust")] | None = None
    """Compute the standard errors of the coefficients after the fit. It needs the method ``lbfgs``, no penalty, one
    output, and at most 2,048 features without hashes. Simulations and sweeps compute none."""
    arguments: dict[_Name, _Argument | tuple[_Argument, ...]] = {}  # noqa: RUF012 - msgspec copies it
    """Keyword arguments for the function of a model of your own, such as ``{width = 64}``."""
    checksum: str | None = None
    """Checksum of the model's file, and of the files beside it that it imports. goco fills it in, so that sweeps and
    resumed runs notice a change."""

    @property
    def is_own(self) -> bool:
        """Whether a function of the user builds the model, and has its data."""
        return is_own_model(self.kind)

    @property
    def file_and_function(self) -> tuple[Path, str]:
        """The parts of ``kind`` for a model of the user."""
        file, _, function = self.kind.rpartition(":")
        return Path(file), function

    @property
    def options(self) -> dict[str, Any]:
        """The options of the loss, for `goco_mpi.linear.objectives.build`."""
        return {"power": self.power} if self.kind == "tweedie" else {}


_WITH_PATH = only_with("path.penalty", "l2", "l1")


class PathConfig(Table, frozen=True):
    """The choice of a penalty on held-out rows. The result has the best one, and is fitted to all training rows."""

    penalty: Annotated[str, one_of("l2", "l1")] | None = None
    """The key of [model] that is chosen; its value there is not used. It needs the method ``lbfgs``."""
    values: Annotated[tuple[Annotated[float, NOT_NEGATIVE], ...], msgspec.Meta(max_length=1000), _WITH_PATH] = ()
    """The strengths to try. By default their range follows from the data, and moves if it misses the best one."""
    count: Annotated[int, unit("penalties"), msgspec.Meta(ge=2, le=1000), _WITH_PATH] = 20
    """Number of these default strengths."""
    folds: Annotated[int, unit("folds"), msgspec.Meta(ge=1, le=1000), _WITH_PATH] = 5
    """Number of parts of the training rows, each of which is held out once. With 1, only ``held_out`` is."""
    held_out: Annotated[Number, msgspec.Meta(gt=0.0, lt=1.0), _WITH_PATH] = 0.2
    """With ``folds = 1``: the fraction of the training rows that is held out. The test rows never take part."""
    tolerance: Annotated[Number, POSITIVE, _WITH_PATH] = 1e-4
    """As ``method.tolerance``, for the fits that are only scored."""
    weights_are_counts: bool | None = None
    """Whether ``data.weights`` counts observations, which are then divided among the folds. That also holds for
    ``model.search``, and for the test rows of ``model.refit``. Default: found from the rows, with a notice.
    ``model.standard_errors`` need the key."""

    @property
    def n_fits(self) -> int:
        """The number of the fits of a run, with the last one."""
        return 1 if self.penalty is None else 1 + self.folds * (len(set(self.values)) or self.count)


class TopologyConfig(Table, frozen=True):
    """The graph of ranks that exchange messages."""

    kind: Annotated[str, one_of(*topology.KINDS)] = "exponential"
    """Kind of graph. ``exponential``: neighbours at distance 1, 2, 4, ... ``edges``: the given edges. ``matrix``:
    the given weights. ``schedule``: the given weights for each round. ``one_peer``: a schedule in which each rank sends
    to one other rank, at distance 1, 2, 4, ... in turn."""
    degree: Annotated[Ranks, only_with("topology.kind", "random_regular")] = 4
    """Number of neighbours of each rank."""
    edge_probability: Annotated[Probability, only_with("topology.kind", "erdos_renyi")] = 0.5
    """Probability that two ranks are neighbours."""
    edges: Annotated[tuple[tuple[int, int], ...], only_with("topology.kind", "edges")] = ()
    """Pairs of ranks that are neighbours, such as [[0, 1], [1, 2]]."""
    matrix: Annotated[tuple[tuple[float, ...], ...] | str, only_with("topology.kind", "matrix")] = ()
    """Row i has the weights that rank i gives to the vectors of all ranks. Rows and columns add up to 1. It may be the
    name of a .npy file or of a text file; in Python also an array, or a networkx graph with weights."""
    schedule: Annotated[tuple[tuple[tuple[int, int, float], ...], ...], only_with("topology.kind", "schedule")] = ()
    """The rounds of a period, each a list of [from, to, weight]. A rank's own vector has the rest of 1, and an empty
    round is a local step."""


class PlacementConfig(Table, frozen=True):
    """Which ranks hold which shards."""

    kind: Annotated[str, one_of(*placement.KINDS)] = "pairwise_balanced"
    """Rule by which shards are placed. ``uncoded``: each shard on one rank. ``in_order``: the first shards on rank 0,
    the next on rank 1, and further replicas on the following ranks. The other rules choose ranks at random."""
    replication: Ranks | None = None
    """Number of ranks that hold each shard. Default: 2, and 3 for ``lbfgs`` on more than 100 nodes. With ``uncoded``
    always 1."""
    ranks_per_node: Ranks | None = None
    """Number of successive ranks on one node. No two of them hold the same shard, if possible: with ``lbfgs``,
    ``goco_exact`` and ``pairwise_balanced``. Default: as the ranks find it at the start."""
    nodes: tuple[int, ...] = ()
    """The node of each rank, such as [0, 1, 2, 0, 1, 2]. It replaces ``ranks_per_node``. Default: as the ranks find it
    at the start, if ``ranks_per_node`` is not given and cannot describe them."""


NODE_KEYS = ("placement.ranks_per_node", "placement.nodes")
"""The keys that a job fills in from its hosts."""


class StopConfig(Table, frozen=True):
    """When the run ends before its last round."""

    target_loss: Annotated[Number, msgspec.Meta(ge=-FINITE, le=FINITE)] | None = None
    """End when the training loss is this low. During a run the loss is estimated."""
    gradient_norm: Annotated[Number, POSITIVE] | None = None
    """End when the norm of the gradient is this low. During a run it is estimated from the steps of each rank."""
    time_limit_s: Annotated[Seconds, POSITIVE] | None = None
    """End after this time in the rounds."""
    margin_s: Annotated[Seconds, NOT_NEGATIVE] = 120.0
    """End this long before the time limit of the batch job, if the scheduler gives one. At most half of the time that
    is left at the start."""
    shutdown_s: Annotated[Seconds, POSITIVE] | None = None
    """Time that finished ranks wait for a silent one. Then they write the result and end the job without it. Default:
    60 s, or ten of a rank's longest gradients."""
    on_lost_shard: Annotated[str, one_of("stop", "continue")] = "stop"
    """Reaction if all ranks that hold a shard have failed: ``stop`` with an error, or ``continue`` without it."""
    sum_wait_s: Annotated[Seconds, POSITIVE] | None = None
    """Time that the loading or a round waits for a silent rank that it needs, and that an exact sum waits without
    progress. Then the run is saved, and the job ends with an error. Default: an hour."""


class SimulateConfig(Table, frozen=True):
    """The time of gradients and messages for ``goco simulate --time`` and ``goco plan``. Slow ranks are in [inject]."""

    gradient_s: Annotated[Seconds, POSITIVE] = 0.01
    """Time of a gradient over an equal part of the training samples. Replication makes it longer in proportion."""
    trace: str | None = None
    """Recorded times of gradients instead: a run directory, or a text file of seconds with a column for each rank."""
    overhead_s: Annotated[Seconds, NOT_NEGATIVE] = 5e-6
    """Time that a rank spends on each message that it sends or receives."""
    latency_s: Annotated[Seconds, NOT_NEGATIVE] = 5e-5
    """Time from sending a message to its arrival."""
    bytes_per_s: Annotated[BytesPerSecond, POSITIVE] = 1e9
    """Bandwidth of a rank."""


class RecordConfig(Table, frozen=True):
    """Further records besides the result."""

    every: Annotated[Rounds, COUNT] = 20
    """Rounds between two rows of ``history.csv``."""
    optimum: bool = False
    """Also compute the optimum, and report how far the run ended from it."""
    timeline: bool = False
    """Also record the times of all steps, for ``goco report`` with ``--html``, ``--timeline`` or ``--round``."""
    rank_loss: bool = False
    """Also record the median loss of the ranks' own parameters. Each row takes a pass over the data for each rank."""
    rank_scores: bool = False
    """Also record the mean, the lowest and the highest test score of the ranks' own parameters. Each row takes a pass
    over the test rows for each rank."""


class CheckpointConfig(Table, frozen=True):
    """When each rank saves its state, so that ``--resume`` can continue. The newest two are kept."""

    every: Annotated[Rounds, COUNT] | None = None
    """Rounds between two checkpoints."""
    every_s: Annotated[Seconds, POSITIVE] | None = None
    """Seconds between two checkpoints. ``exact_diffusion``, ``d2``, ``gradient_tracking`` and ``chebyshev`` can only be
    saved by rounds, so they take 10 rounds instead, unless ``every`` is set. Without either key, a run with a
    directory is saved every 300 s."""


class RunConfig(Table, frozen=True):
    """A whole experiment."""

    seed: Annotated[int, unit(""), msgspec.Meta(ge=0, le=2**63 - 1)] = 0
    """Determines everything random: data, partition, graph, placement, injected slowness, minibatches."""
    rounds: Annotated[Rounds, msgspec.Meta(ge=1, le=2**31 - 1)] = ROUNDS_OF_FIT
    """Number of rounds, unless [stop] or ``method.tolerance`` ends the run earlier. For ``goco_exact``, and for
    preconditioned gossip with a tolerance, the default is 1000. A run with several fits has 200 for each that it may
    need. ``model.standard_errors`` add 100."""
    data: DataConfig = DataConfig()
    model: ModelConfig = ModelConfig()
    path: PathConfig = PathConfig()
    topology: TopologyConfig = TopologyConfig()
    placement: PlacementConfig = PlacementConfig()
    method: MethodOptions = LbfgsOptions(kind="lbfgs")
    stop: StopConfig = StopConfig()
    inject: Injection = Injection()
    simulate: SimulateConfig = SimulateConfig()
    record: RecordConfig = RecordConfig()
    checkpoint: CheckpointConfig = CheckpointConfig()
    decided: tuple[str, ...] = ()
    """Only in records: the keys that goco has filled in. See `goco_mpi.data.decisions`."""

    def with_keys(self, values: Mapping[str, Any]) -> RunConfig:
        """Return a copy with some keys changed, which are named with dots. Default rounds follow them.

        Examples
        --------
        >>> RunConfig().with_keys({"seed": 1, "model.l2": 0.5}).model.l2
        0.5
        """
        found = self
        for key, value in values.items():
            name, _, inner = key.partition(".")
            found = replace(found, **{name: replace(getattr(found, name), **{inner: value}) if inner else value})
        has_default_rounds = "rounds" in self.decided and self.rounds == found.rounds == self.default_rounds
        return replace(found, rounds=found.default_rounds) if has_default_rounds else found

    def with_decided(self, values: Mapping[str, Any]) -> RunConfig:
        """Return `with_keys`, and list these keys as ``decided``."""
        return self.with_keys({**values, "decided": tuple(sorted({*self.decided, *values}))})

    @property
    def searches(self) -> bool:
        """Whether the rounds of the run search for the penalty."""
        return self.model.search is True and self.method.kind == "lbfgs"

    @property
    def gossips_to_optimum(self) -> bool:
        """Whether the method is gossip that ends by itself near the optimum."""
        return self.method.kind == "goco_exact" or (self.method.preconditioned and self.method.tolerance is not None)

    @property
    def refits(self) -> bool:
        """Whether the saved model learns from the test rows too. No model can do without its latest rows."""
        needs_all = self.method.kind == "lbfgs" or self.gossips_to_optimum or self.data.time is not None
        return self.model.refit is not False and needs_all and self.data.test_fraction > 0.0

    @property
    def scales_penalty(self) -> bool:
        """Whether the penalty of each number is multiplied by its variance. Scaled features need no such factor."""
        return self.model.scaled_penalty is not False and not self.data.standardize

    @property
    def default_rounds(self) -> int:
        """The rounds of a checked experiment that does not give them."""
        if self.gossips_to_optimum:  # it ends by itself, and its rounds go on while ranks are stalled
            return ROUNDS_OF_GOSSIP
        n_fits = 1 + FOLDS_OF_SEARCH * FITS_OF_SEARCH if self.searches else self.path.n_fits
        of_refit = (ROUNDS_OF_SCORE + ROUNDS_OF_FIT) * (self.refits and self.method.kind == "lbfgs")
        of_errors = ROUNDS_OF_ERRORS * bool(self.model.standard_errors)
        return ROUNDS_OF_FIT * n_fits + of_refit + of_errors

    @property
    def lacks_scaling(self) -> bool:
        """Whether messages are compressed in the units of raw features, which a preconditioner does not change."""
        return hasattr(self.method, "compression") and self.method.preconditioned and not self.data.standardize

    @property
    def chosen_penalty(self) -> str | None:
        """The key of [model] that a search or a path chooses."""
        return "l2" if self.searches else self.path.penalty

    @property
    def sets_zeros(self) -> bool:
        """Whether an L1 penalty or a bound sets coefficients to exactly 0."""
        return bool(self.model.l1 or self.model.positive or self.path.penalty == "l1")


def builtin(value: Any) -> Any:
    """Return a value from Python with the types of a file: numpy's scalars as numbers, arrays and tuples as lists.

    Examples
    --------
    >>> builtin({"seed": np.int64(1), "edges": (np.arange(2), [np.int8(1), 2]), "average": np.array(True)})
    {'seed': 1, 'edges': [[0, 1], [1, 2]], 'average': True}
    """
    if isinstance(value, np.floating):  # tolist keeps a longdouble
        return float(value)
    if isinstance(value, list | tuple | range | Set):  # the edges of networkx are a set, and also a mapping
        return [builtin(item) for item in value]
    if isinstance(value, Mapping):
        return {key.item() if isinstance(key, np.generic) else key: builtin(item) for key, item in value.items()}
    return builtin(value.tolist()) if hasattr(type(value), "tolist") else value


def to_dict(config: RunConfig) -> dict[str, Any]:
    """Return the config as plain tables. JSON has no infinite numbers, so they become ``"inf"``."""

    def plain(value: Any) -> Any:
        if isinstance(value, dict):
            return {key: plain(item) for key, item in value.items()}
        return "inf" if isinstance(value, float) and math.isinf(value) else value

    tables: dict[str, Any] = plain(msgspec.to_builtins(config, enc_hook=builtin))
    return tables


__all__ = [
    "NODE_KEYS",
    "CheckpointConfig",
    "DataConfig",
    "Injection",
    "MethodOptions",
    "ModelConfig",
    "PathConfig",
    "PlacementConfig",
    "RecordConfig",
    "RunConfig",
    "SimulateConfig",
    "StopConfig",
    "SyntheticConfig",
    "TopologyConfig",
    "builtin",
    "is_own_model",
    "replace",
    "to_dict",
]
