"""Evaluate the status of a running job and show it as a line or a table, for `goco watch`."""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import numpy as np

from goco_mpi.record.status_files import JobStatus, RankStatus

if TYPE_CHECKING:
    from rich.console import RenderableType

SILENT_PERIODS = 5.0
"""A rank is silent if it has not written its status for this many periods."""
MIN_SILENT_S = 5.0
"""Network file systems may delay a file by a few seconds."""
SLOW_RATE_RATIO = 0.5
"""A rank is slow if it computes gradients at less than this fraction of the median rank's rate."""
MAX_TABLE_ROWS = 24
MAX_LINE_RANKS = 4
"""Ranks with problems that a line names."""
STUCK_S = 10.0
"""A rank is reported as stuck after this time in one round, if it is also ``STUCK_ROUNDS`` times the usual one."""
STUCK_ROUNDS = 20.0


@dataclass(frozen=True)
class RankView:
    """Progress and problems of one rank.

    Attributes
    ----------
    rank : int
    host : str
    state : str
        ``running``, ``ended``, ``silent`` or ``not started``.
    round : int
    rounds_per_s, gradients_per_s, waiting : float
        Rates and the fraction of time spent waiting, since the previous status or else since the start. NaN if unknown:
        the first status of a resumed run does not say how much of its gradients and waiting was before.
    late : int
        Number of gradients that missed their deadline.
    silent_s : float
        Time since the last status.
    in_round_s : float
        Time in the current round if the rank is stuck, otherwise 0.
    suspected_by : int
        Number of neighbours that do not wait for this rank; 0 if as many do not wait for others, as when ranks share
        cores.
    slow : bool
    """

    rank: int
    host: str
    state: str
    round: int
    rounds_per_s: float
    gradients_per_s: float
    waiting: float
    late: int
    silent_s: float
    in_round_s: float
    suspected_by: int
    slow: bool = False

    @property
    def problems(self) -> str:
        """The problems of this rank as text; empty if there are none."""
        if self.state == "not started":
            return "not started"
        problems = []
        if self.state == "silent":
            problems.append(f"silent for {duration(self.silent_s)}")
        if self.in_round_s > 0.0:
            problems.append(f"in round {self.round} for {duration(self.in_round_s)}")
        if self.slow:
            problems.append("slow")
        if self.suspected_by:
            problems.append(f"skipped by {self.suspected_by} rank{'s' * (self.suspected_by > 1)}")
        return ", ".join(problems)


@dataclass(frozen=True)
class JobView:
    """Progress of a job.

    Attributes
    ----------
    job : dict
        `JobStatus.job`.
    ranks : sequence of RankView
    round : int
        Median round of the running ranks.
    rounds_per_s : float
        Median of the running ranks.
    left_s : float
        Estimated time until the last round; NaN if unknown.
    loss : float
        Estimate of F: the sum of the parts that the ranks computed last, each at its own parameters. NaN until every
        rank has reported its part.
    n_losses : int
        Number of ranks that have reported their part of the loss.
    test_score : float
        The same estimate of the test score, from the ranks that have reported one; NaN if none has.
    """

    job: dict[str, Any]
    ranks: Sequence[RankView]
    round: int
    rounds_per_s: float
    left_s: float
    loss: float
    n_losses: int
    test_score: float = math.nan

    @property
    def n_rounds(self) -> int | None:
        """Number of rounds of the run; None for a training loop, which has steps and ends when it wants."""
        return self.job.get("rounds")

    @property
    def unit(self) -> str:
        """Return the word for what is counted."""
        return "step" if self.n_rounds is None else "round"


def evaluate(now: JobStatus, before: JobStatus | None, time_s: float) -> JobView:
    """Compute the progress of a job from its status.

    Parameters
    ----------
    now : JobStatus
    before : JobStatus or None
        An earlier status, to compute the rates since then.
    time_s : float
        Current time in Unix seconds. It is only used if all ranks seem silent, as the clock of the file system may
        differ from this one.
    """
    n_ranks = int(now.job["n_ranks"])
    suspects = [suspect for rank in now.ranks.values() for suspect in rank.values.get("suspects", [])]
    newest = max((rank.time_s for rank in now.ranks.values()), default=time_s)
    limit_s = max(SILENT_PERIODS * float(now.job.get("period_s", 1.0)), MIN_SILENT_S)
    reference_s = time_s if time_s - newest > limit_s else newest
    n_suspecting = [suspects.count(rank) for rank in range(n_ranks)]
    usual = np.median(n_suspecting)
    ranks = []
    for rank, first_round in enumerate(now.job.get("first_rounds", [0] * n_ranks)):
        earlier = None if before is None else before.ranks.get(rank)
        suspected_by = n_suspecting[rank] if n_suspecting[rank] > usual else 0
        ranks.append(
            _evaluate_rank(rank, now.ranks.get(rank), earlier, first_round, reference_s, limit_s, suspected_by)
        )
    ranks = _mark_slow(ranks)
    running = [rank for rank in ranks if rank.state == "running"] or [rank for rank in ranks if rank.round >= 0]
    round_ = round(float(np.median([rank.round for rank in running]))) if running else 0
    rates = [rank.rounds_per_s for rank in running if not math.isnan(rank.rounds_per_s)]
    rate = float(np.median(rates)) if rates else math.nan
    rounds_left = max(now.job.get("rounds", math.inf) - round_, 0)
    losses = [rank.values["loss"] for rank in now.ranks.values() if "loss" in rank.values]
    scored = [rank.values for rank in now.ranks.values() if "scores" in rank.values]
    n_scored = sum(values["test_rows"] for values in scored)
    return JobView(
        job=now.job,
        ranks=ranks,
        round=round_,
        rounds_per_s=rate,
        left_s=rounds_left / rate if rate > 0.0 and math.isfinite(rounds_left) else math.nan,
        loss=float(sum(losses)) if len(losses) == n_ranks else math.nan,
        n_losses=len(losses),
        test_score=sum(values["scores"] for values in scored) / n_scored if n_scored else math.nan,
    )


def _evaluate_rank(
    rank: int,
    now: RankStatus | None,
    before: RankStatus | None,
    first_round: int,
    reference_s: float,
    limit_s: float,
    suspected_by: int,
) -> RankView:
    nan = math.nan
    if now is None:
        return RankView(rank, "", "not started", -1, nan, nan, nan, 0, nan, 0.0, suspected_by)
    values = now.values
    ended, silent_s = values["state"] == "ended", max(reference_s - now.time_s, 0.0)
    at_start = nan if first_round else 0.0
    earlier: dict[str, Any] = {"round": first_round, "gradients": at_start, "wait_s": at_start, "noted_s": 0.0}
    if before is not None and values["noted_s"] > before.values["noted_s"]:
        earlier = before.values
    passed_s = values["noted_s"] - earlier["noted_s"]

    def rate(name: str) -> float:
        return (values[name] - earlier[name]) / passed_s if passed_s > 0.0 else nan

    rounds_per_s = rate("round")
    in_round_s = values["up_s"] - values["noted_s"]
    usual_s = 1.0 / rounds_per_s if rounds_per_s > 0.0 else 0.0
    return RankView(
        rank=rank,
        host=str(values.get("host", "")),
        state="ended" if ended else "silent" if silent_s > limit_s else "running",
        round=int(values["round"]),
        rounds_per_s=rounds_per_s,
        gradients_per_s=rate("gradients"),
        waiting=min(max(rate("wait_s"), 0.0), 1.0),
        late=int(values["late"]),
        silent_s=silent_s,
        in_round_s=in_round_s if not ended and in_round_s > max(STUCK_S, STUCK_ROUNDS * usual_s) else 0.0,
        suspected_by=suspected_by,
    )


def _mark_slow(ranks: Sequence[RankView]) -> list[RankView]:
    """Mark the ranks that compute few gradients. Their rounds may still be as fast as those of the others."""
    rates = [rank.gradients_per_s for rank in ranks if rank.state == "running" and not math.isnan(rank.gradients_per_s)]
    limit = SLOW_RATE_RATIO * float(np.median(rates)) if rates else math.nan
    return [replace(rank, slow=rank.state == "running" and rank.gradients_per_s < limit) for rank in ranks]


def duration(seconds: float) -> str:
    """Return a duration as text.

    Examples
    --------
    >>> duration(4.2), duration(75), duration(7260)
    ('4 s', '1 min 15 s', '2 h 1 min')
    """
    whole = round(seconds)
    if whole < 60:
        return f"{whole} s"
    if whole < 3600:
        return f"{whole // 60} min {whole % 60} s"
    return f"{whole // 3600} h {whole % 3600 // 60} min"


def line(view: JobView) -> str:
    """Return the progress of a job as one line."""
    if all(rank.state == "not started" for rank in view.ranks):
        return "preparing: no rank has started its rounds"
    running = sum(rank.state == "running" for rank in view.ranks)
    parts = [_progress(view)]
    if running < len(view.ranks):
        parts.append(f"{running} of {len(view.ranks)} ranks running")
    problems = [f"rank {rank.rank} {rank.problems}" for rank in view.ranks if rank.problems]
    more = [f"{len(problems) - MAX_LINE_RANKS} more"] if len(problems) > MAX_LINE_RANKS else []
    return "; ".join([", ".join(parts), *problems[:MAX_LINE_RANKS], *more])


def _progress(view: JobView) -> str:
    """Return round, speed, time left and loss as text."""
    if view.n_rounds is None:
        return ", ".join([f"step {view.round}", *_speed(view)])
    loss = f"loss about {view.loss:.5g}"
    if math.isnan(view.loss):
        loss = f"loss reported by {view.n_losses} of {len(view.ranks)} ranks"
    score = [] if math.isnan(view.test_score) else [f"test score about {view.test_score:.3g}"]
    return ", ".join([f"round {view.round} of {view.n_rounds}", *_speed(view), loss, *score])


def _speed(view: JobView) -> list[str]:
    """Return speed and time left, or the reason why there is none."""
    states = {rank.state for rank in view.ranks}
    if "running" not in states and "silent" in states:
        silent_s = min(rank.silent_s for rank in view.ranks if rank.state == "silent")
        return [f"no status for {duration(silent_s)}: the job may have been killed"]
    if "running" not in states and "ended" in states:
        return ["the rounds have ended"]
    if math.isnan(view.rounds_per_s):
        return [f"first {view.unit} not finished"]
    estimate = "at most" if view.job.get("method") == "lbfgs" else "about"  # it ends when it has converged
    left = [] if math.isnan(view.left_s) else [f"{estimate} {duration(view.left_s)} left"]
    if view.n_rounds is not None and view.round >= view.n_rounds:
        left = ["all rounds done"]
    return [f"{view.rounds_per_s:.3g} {view.unit}s/s", *left]


def table(view: JobView, name: str) -> RenderableType:
    """Return the progress of a job and its ranks as a table for a terminal."""
    from rich import box
    from rich.console import Group
    from rich.markup import escape
    from rich.progress_bar import ProgressBar
    from rich.table import Table
    from rich.text import Text

    shown = sorted(view.ranks, key=lambda rank: (not rank.problems, rank.round, rank.rank))[:MAX_TABLE_ROWS]
    grid = Table(box=box.SIMPLE_HEAD, header_style="bold", pad_edge=False)
    grid.add_column("rank", justify="right")
    grid.add_column("host", no_wrap=True, max_width=16)
    for title in (view.unit, f"{view.unit}s/s", "gradients/s", "waiting", "late"):
        grid.add_column(title, justify="right", no_wrap=True)
    grid.add_column("", overflow="fold")
    for rank in sorted(shown, key=lambda rank: rank.rank):
        color = "bold red" if rank.state in ("silent", "not started") else "yellow" if rank.problems else ""
        grid.add_row(
            str(rank.rank),
            escape(rank.host),
            str(rank.round) if rank.round >= 0 else "-",
            _number(rank.rounds_per_s),
            _number(rank.gradients_per_s),
            "-" if math.isnan(rank.waiting) else f"{100 * rank.waiting:.0f} %",
            str(rank.late),
            Text("ended" if rank.state == "ended" and not rank.problems else rank.problems, style=color),
        )
    what = " on ".join(str(view.job[key]) for key in ("method", "source") if key in view.job)
    heading = Text.assemble((name, "bold"), f"  {what}, {view.job['n_ranks']} ranks")
    progress = Table.grid(padding=(0, 2))
    total = view.n_rounds
    bar = [] if total is None else [ProgressBar(total=max(total, 1), completed=max(view.round, 0), width=24)]
    progress.add_row(*bar, Text(_progress(view)))
    n_hidden = len(view.ranks) - len(shown)
    note = [Text(f"and {n_hidden} more ranks", style="dim")] if n_hidden else []
    return Group(heading, progress, grid, *note)


def _number(value: float) -> str:
    return "-" if math.isnan(value) else f"{value:.3g}"
