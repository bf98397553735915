"""The result of a run or a simulation, before it is written to a run directory."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.families import family_of
from goco_mpi.config.schema import RunConfig
from goco_mpi.linear.objectives import LinearLoss
from goco_mpi.linear.preparation import Preparation
from goco_mpi.protocol.attendance import mean_of
from goco_mpi.record.checkpoint_files import CompleteCheckpoint
from goco_mpi.record.data_identity import DataIdentity

STACKED_BYTES = 64 << 20
"""Size up to which the parameters of all ranks together are kept in memory."""

SEARCH_ROWS, TRAINING_ROWS, ALL_ROWS = "search_rows", "training_rows", "all_rows"
"""The rows to which a model of `Outcome.refit` was fitted. The first lack those that a search has held out."""

SOLVER_ENDS = ("tolerance", "no_progress")
"""Values of ``stopped_by`` with which a solver has ended by itself."""

TableRows = Sequence[dict[str, Any]]


@dataclass(frozen=True)
class RankFailure:
    """A rank that failed during a run.

    Attributes
    ----------
    rank : int
    noticed : dict of int to int
        For each rank that noticed the failure: the round in which it did.
    """

    rank: int
    noticed: dict[int, int]

    @property
    def round(self) -> int | None:
        """First round in which another rank noticed the failure; None if that was after the last round."""
        return min(self.noticed.values(), default=None)

    def as_dict(self) -> dict[str, Any]:
        """Return the entry of ``run.json``."""
        noticed = {str(rank): round_ for rank, round_ in sorted(self.noticed.items())}
        return {"rank": self.rank, "round": self.round, "noticed": noticed}


@dataclass(frozen=True, eq=False)
class Outcome:
    """The result of a run or a simulation, on the process that writes the run directory.

    Attributes
    ----------
    history : sequence of dict
        Rows of ``history.csv``, without the column ``suboptimality``.
    ranks : sequence of dict
        Rows of ``ranks.csv``. Each has at least ``rank`` and ``rounds``.
    stacked_params : ndarray of shape (n_ranks, n_params)
        It may have only one row if the experiment `stores_one_row`.
    step_size : float
        Step size of round 0.
    wall_s : float or None
        Duration of the rounds on the slowest rank; None for a simulation without time.
    loss_optimum : float or None
        F at the optimum; None unless ``record.optimum`` is set.
    stopped_by : str
        ``rounds``, the key of ``[stop]`` that ended the run, ``callback``, or a key of
        `goco_mpi.record.endings.ASKED_TO_STOP`.
    events : sequence of ndarray of int32, optional
        Event table of each rank (`goco_mpi.record.events`).
    timeline : sequence of ndarray, optional
        Times of each rank, shape (n_steps, 3 + 2 degree): see `goco_mpi.report.timeline`.
    failures : sequence of RankFailure
        Failed ranks. They are not in ``ranks``, ``stacked_params`` and ``events``.
    lost : str or None
        The shards that were lost with the failed ranks, as text; None if no shard was lost.
    first_params : ndarray of shape (n_params,), optional
        First parameters of all ranks; None if they are zero.
    loss_start : float, optional
        F at the first parameters, if that is not in the first row of ``history``.
    gradient_dissimilarity : float, optional
        Gradient dissimilarity of the shards at 0 (`goco_mpi.core.metrics.gradient_dissimilarity`).
    resumed_from : CompleteCheckpoint, optional
        The checkpoint from which the run was resumed.
    preparation : Preparation, optional
        How the samples were prepared, for a built-in model.
    warning : str, optional
        The method's doubt about the final parameters, with its cause.
    mixed_ranks : bool
        Whether the ranks of exact sums have found that they round differently.
    remaining_error : float, optional
        For gossip with a built-in model: an estimate of F - F* at the result.
    converged : bool, optional
        Whether that estimate is within the tolerance.
    data : DataIdentity, optional
    test_baseline : float, optional
        The test score of the best constant.
    test_log_loss : dict, optional
        For a classifier: that of the ``model`` which has the test score, and its ``baseline``.
    refit : dict, optional
        For ``model.refit``: the ``test_score``, the rows to which the ``scored_model`` and the ``saved_model`` were
        fitted, the number of ``test_rows``, and whether ``weights_are_counts``. The history ends with this score.
    model : LinearLoss, optional
        The kind and the penalty with which a run began.
    path : dict, optional
        The scores by which the penalty is chosen; see `goco_mpi.linear.paths.plan`.
    left_out : sequence of int
        The ranks that are too far behind to count in the result (`goco_mpi.protocol.attendance`).
    is_biased : bool
        Whether some shards have counted too little (`goco_mpi.record.bias`), and the result may be wrong.
    loss_constant : float
        For a regression whose remaining error is known: F at the best constant.
    overfitting : dict, optional
        The test losses, if they show heavy overfitting; see `goco_mpi.linear.model_scores`.
    absent : dict of int to str
        The hosts of the ranks that did not answer at the end. If the evaluation lacks them, they are ``failures``, too.
    unscored : dict, optional
        The ``ranks`` whose test rows the scores lack, the number of these ``rows``, and ``of`` how many.
    is_provisional : bool
        Whether one rank has saved this before the evaluation.
    slow : sequence of dict, optional
        The slow ranks (`goco_mpi.record.slow_ranks`); None if the ranks were not compared.
    deal : sequence of dict, optional
        The speed and the pieces of each rank (`goco_mpi.record.host_shares`); None if the nodes were not timed.
    holders : list of list of int, optional
        The ranks that hold each shard, if ``placement.kind`` chooses them.
    in_effect : dict, optional
        The settings of `goco_mpi.config.layout.Layout.in_effect`.
    set_up_s : float, optional
        The part of ``wall_s`` that the median rank took for the preconditioner of gossip.
    job_s : float, optional
        Seconds from the call to this result, with the start of MPI, the loading and the evaluation. After a resume it
        also has the earlier rounds. None for a simulation.
    sites : list of list of str, optional
        The first values in each shard, if a column has divided the rows.
    rows_missing_before : list of int, optional
        The rounds of the rows of ``history`` that follow the rounds of a job without a record, except its first row.
    knows_test_rows : bool, optional
        True if the test scores are withheld, as the warm start may have been fitted to the test rows.
    score_name, loss_rows, model_state : optional
        For a model of the user: the name of its score, the size of any sample for its loss, and its named arrays.
    """

    history: TableRows
    ranks: TableRows
    stacked_params: NDArray[np.float64]
    step_size: float
    wall_s: float | None
    loss_optimum: float | None
    stopped_by: str = "rounds"
    events: Sequence[NDArray[np.int32]] | None = None
    timeline: Sequence[NDArray[np.float64]] | None = None
    failures: Sequence[RankFailure] = ()
    lost: str | None = None
    first_params: NDArray[np.float64] | None = None
    loss_start: float | None = None
    gradient_dissimilarity: float | None = None
    resumed_from: CompleteCheckpoint | None = None
    preparation: Preparation | None = None
    warning: str | None = None
    mixed_ranks: bool = False
    remaining_error: float | None = None
    converged: bool | None = None
    data: DataIdentity | None = None
    test_baseline: float | None = None
    path: dict[str, Any] | None = None
    left_out: Sequence[int] = ()
    is_biased: bool = False
    loss_constant: float = math.inf
    overfitting: dict[str, float] | None = None
    absent: dict[int, str] = field(default_factory=dict)
    unscored: dict[str, Any] | None = None
    is_provisional: bool = False
    slow: TableRows | None = None
    deal: TableRows | None = None
    refit: dict[str, Any] | None = None
    model: LinearLoss | None = None
    test_log_loss: dict[str, float] | None = None
    holders: list[list[int]] | None = None
    in_effect: dict[str, Any] | None = None
    set_up_s: float | None = None
    job_s: float | None = None
    sites: list[list[str]] | None = None
    rows_missing_before: list[int] | None = None
    knows_test_rows: bool | None = None
    score_name: str | None = None
    loss_rows: int | None = None
    model_state: Mapping[str, NDArray[Any]] | None = None

    @property
    def test_score(self) -> float | None:
        """The score on the test rows, of a model that has not seen them."""
        score: float | None = (self.refit or self.history[-1]).get("test_score")
        return score

    @property
    def penalty(self) -> dict[str, Any] | None:
        """The entry ``penalty`` of ``run.json``; None if it is not known."""
        strength = strength_of(self.path)
        if self.model is None or (self.path is not None and strength is None):
            return None
        found = {"l2": self.model.l2, "l1": self.model.l1, "scales_numbers": self.model.scales is not None}
        return found if self.path is None else found | {self.path["parameter"].removeprefix("model."): strength}

    @property
    def params(self) -> NDArray[np.float64]:
        """The result: the mean of the parameters of the ranks that are not left out."""
        if len(self.stacked_params) == 1:
            return np.array(self.stacked_params[0])
        if self.absent and self.failures and not np.ptp(self.stacked_params, axis=0).any():
            shape = len(self.ranks) + len(self.failures), self.stacked_params.shape[1]
            return np.asarray(np.broadcast_to(self.stacked_params[0], shape).mean(axis=0))  # rounded as with all ranks
        return mean_of(self.stacked_params, np.array([row["rank"] not in self.left_out for row in self.ranks]))

    @property
    def reference_loss(self) -> float:
        """F at which the remaining error is 1: at the first parameters, or at the best constant if that is lower."""
        return min(self.first_loss, self.loss_constant)

    @property
    def first_loss(self) -> float:
        """F at the first parameters."""
        return float(self.history[0]["loss"] if self.loss_start is None else self.loss_start)


def strength_of(path: Mapping[str, Any] | None) -> float | None:
    """Return the strength that a path or a search has chosen, or its best so far; None if it has no model."""
    return None if path is None else path.get("so_far", path["chosen"])


def stores_one_row(config: RunConfig) -> bool:
    """Return whether the parameters are stored once for all ranks, which end with the same ones."""
    return family_of(config.method.kind).stores_one_row


def needs_more_rounds(stopped_by: str, config: Mapping[str, Any]) -> bool:
    """Return whether a run of a method that converges by itself has ended before.

    Examples
    --------
    >>> needs_more_rounds("rounds", {"method": {"tolerance": 1e-7}}), needs_more_rounds("rounds", {"method": {}})
    (True, False)
    """
    return stopped_by == "rounds" and config["method"].get("tolerance") is not None
