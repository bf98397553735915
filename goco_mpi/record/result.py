"""The `Result` that `goco_mpi.train` and `goco_mpi.minimize` return, and how it follows from an outcome or a record."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from goco_mpi.errors import POOR_RESULT

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

    from goco_mpi.config.schema import RunConfig
    from goco_mpi.record.outcome import Outcome

STATUS = {
    "rounds": (0, "All rounds are done."),
    "target_loss": (1, "The loss reached stop.target_loss."),
    "gradient_norm": (2, "The norm of the gradient fell to stop.gradient_norm."),
    "time_limit_s": (3, "The time of stop.time_limit_s is over."),
    "callback": (4, "The callback raised StopIteration."),
    "signal": (5, "A signal asked the run to stop."),
    "stop_file": (6, "The stop file asked the run to stop."),
    "scheduler": (7, "The scheduler is about to end the job."),
    "lost_shard": (8, "Ranks failed that held the last replicas of shards."),
    "disconnected": (9, "Ranks failed, and the others are no connected graph."),
    "tolerance": (10, "Converged: the gradient is 0 within method.tolerance, which a convex loss has at its optimum."),
    "no_progress": (11, "The loss no longer falls, but the gradient is not 0."),
    "failed_rank": (12, "A rank stopped the run, and failed before it could report the reason."),
}
"""Status and message of a `Result`, for each reason for which a run can end."""


@dataclass(frozen=True, eq=False)
class Result:
    """The result of a run; the same on every rank except where an attribute says otherwise.

    The first attributes are named as in `scipy.optimize.OptimizeResult`.

    Attributes
    ----------
    x : ndarray of shape (n_params,)
        The mean of the ranks' parameters, without those that are ``left_out``.
    fun : float
        F(x), over all shards.
    nit : int
        Largest number of rounds that a rank has completed.
    n_rounds : int
        Rounds that the experiment allows.
    success : bool
        Whether ``goco run`` would end with 0. False if the run has diverged, is biased, was stopped from outside, or is
        far from converged although no limit of yours has ended it. For `minimize`, as in SciPy, it is also false if
        ``method.tolerance`` or a goal in ``stop`` was not reached.
    status : int
        The reason for which the run ended: 0 after all rounds, otherwise a number of `STATUS`.
    message : str
        The same in words.
    wall_s : float
        Seconds of the slowest rank in the rounds.
    history : list of dict
        As in ``history.csv``, without suboptimality.
    ranks : list of dict
        As in ``ranks.csv``: the counts of each rank.
    problem : str or None
        The reason for which the run has no success, and the remedy. Only for runs with a run directory.
    stacked_params : ndarray of shape (n_ranks, n_params) or None
        The parameters of every rank; on one rank only. Above 64 MiB it is mapped from a file. The methods
        ``lbfgs`` and ``goco_exact`` give one row for all ranks.
    record : dict or None
        The result in ``run.json``; on one rank only.
    converged : bool or None
        For gossip with a built-in model: whether the estimated remaining error is within ``method.tolerance``, or
        without that key below about 0.1 %.
    test_score, test_baseline : float or None
        Accuracy, R2 or D2 of ``x`` on the test data, and that of the best constant. Rows count by their weights.
        With ``model.refit`` it is the score of a fit to the training rows, while ``x`` is fitted to all rows.
    path : dict or None
        With ``[path]``: its scores as in ``run.json``. The penalty is ``path["chosen"]``.
    left_out : tuple of int
        The ranks of gossip that were too far behind to count in ``x``.
    absent : dict of int to str
        The hosts of the ranks that did not answer at the end. No further call of MPI may need these ranks.
    exit_code : int
        The code with which ``goco run`` would end.
    """

    x: "NDArray[np.float64]"
    fun: float
    nit: int
    n_rounds: int
    success: bool
    status: int
    message: str
    wall_s: float
    history: list[dict[str, Any]]
    ranks: list[dict[str, Any]]
    problem: str | None = None
    stacked_params: "NDArray[np.float64] | None" = None
    record: dict[str, Any] | None = None
    converged: bool | None = None
    test_score: float | None = None
    test_baseline: float | None = None
    path: dict[str, Any] | None = None
    left_out: tuple[int, ...] = ()
    absent: dict[int, str] = field(default_factory=dict)
    exit_code: int = 0


def _n_steps(config: "RunConfig", outcome: "Outcome") -> int:
    """Return the steps of the fastest rank. A slow rank that listens before it sends can take two in a round."""
    from goco_mpi.core.methods.goco import age_grows

    most = max(row["rounds"] for row in outcome.ranks)
    return int(min(most, outcome.history[-1]["round"]) if age_grows(config.method) else most)


def result_of(
    config: "RunConfig", outcome: "Outcome", record: Mapping[str, Any] | None = None, needs_goal: bool = False
) -> Result:
    """Return the part of a result that is the same on every rank.

    ``record`` is the table ``result`` of a run directory. With ``needs_goal``, a goal that was missed is no success.
    """
    from goco_mpi.record.endings import ASKED_TO_STOP
    from goco_mpi.record.result_table import result_table
    from goco_mpi.record.verdict import absence_text, has_diverged, is_proven, left_out_text, verdict_of

    facts = record or result_table(config, outcome)
    verdict = verdict_of(config, facts)
    status, message = STATUS[outcome.stopped_by]
    if outcome.stopped_by == "tolerance" and not is_proven(config, facts):
        message = "The loss has settled within method.tolerance. Its distance from the optimum is unknown."
    has_tolerance = config.method.tolerance is not None
    is_relevant = has_tolerance or verdict.exit_code == POOR_RESULT or outcome.converged is not False
    if outcome.warning and is_relevant:
        message += f" {outcome.warning}"
    elif outcome.stopped_by == "no_progress" and outcome.converged is None:
        message += " Compare the gradient with the loss."
    has_goal = has_tolerance or config.stop.target_loss is not None or config.stop.gradient_norm is not None
    lacks_goal = has_goal and outcome.stopped_by not in ("target_loss", "gradient_norm", "callback", "tolerance")
    if lacks_goal:
        message += f" The goal in {'method.tolerance' if has_tolerance else '[stop]'} was not reached."
    elif verdict.exit_code == POOR_RESULT and not outcome.is_biased:
        message += f" The run has not converged in its default of {config.rounds} rounds."
    if outcome.lost is not None:
        message += f" Lost data: {outcome.lost}."
    if outcome.left_out and outcome.stopped_by not in ASKED_TO_STOP:
        message += f" {left_out_text(outcome.left_out)}"
    if absence := absence_text(outcome.absent, outcome.unscored):
        message += f" {absence}"
    loss, score = outcome.history[-1]["loss"], outcome.test_score
    if has_diverged(config, facts):
        message += " The run diverged: the loss has risen."
    return Result(
        x=outcome.params,
        fun=loss,
        nit=_n_steps(config, outcome),
        n_rounds=config.rounds,
        success=verdict.exit_code == 0 and not (needs_goal and lacks_goal),
        status=status,
        message=message,
        wall_s=outcome.wall_s or 0.0,
        history=list(outcome.history),
        ranks=list(outcome.ranks),
        problem=None if record is None else verdict.problem,
        converged=outcome.converged,
        test_score=score,
        test_baseline=None if score is None else outcome.test_baseline,
        path=outcome.path,
        left_out=tuple(outcome.left_out),
        absent=outcome.absent,
        exit_code=verdict.exit_code,
    )


def after_loss(result: Result, later: "Outcome") -> Result:
    """Return a result with the ranks of a later outcome, which lacks shards and so cannot judge the parameters."""
    from goco_mpi.record.verdict import absence_text

    since = {rank: host for rank, host in later.absent.items() if rank not in result.absent}
    message = f"{result.message} {absence_text(since, None)}".rstrip()
    return replace(result, message=message, ranks=list(later.ranks), absent=later.absent)


def read_result(path: Path) -> Result:
    """Return the result of a finished run, from its run directory."""
    from goco_mpi.config.reading import recorded_config
    from goco_mpi.record.run_directory import read_outcome, read_run

    run = read_run(path)
    record = run.run["result"]
    return replace(result_of(recorded_config(run.run["config"]), read_outcome(run), record), record=record)
