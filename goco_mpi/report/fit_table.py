"""Print the record of an estimator's fit."""

from collections.abc import Sequence
from pathlib import Path
from statistics import median

from goco_mpi.record import fit_directory
from goco_mpi.record.fit_directory import FitRecord, RankWork
from goco_mpi.record.host_shares import SHARE_TITLES, share_cells
from goco_mpi.record.slow_ranks import MIN_SLOWNESS_BY_CHANCE
from goco_mpi.report import effects, penalty_path
from goco_mpi.report.console import print_table, printable

MAX_ITERATION_ROWS = 12
SLOW = 0.5
"""A rank is named if it has computed less than this fraction of the median rank's pieces."""

Table = tuple[Sequence[str], Sequence[Sequence[object]]]


def print_fit(out: Path, bases: Sequence[str] = ()) -> None:
    """Print the state of a fit, the loss of some iterations, the work of each rank, and the coefficients."""
    fit = fit_directory.read(out)
    shown = effects.shown_of(out, bases)
    print(f"{out.resolve().name}: {description(fit, shown)}")
    print_table(*iterations(fit))
    print_table(*work(fit))
    if slow := slow_ranks(fit):
        print(slow)
    penalty_path.print_path(out)
    effects.print_shown(shown)


def description(fit: FitRecord, shown: effects.Shown | None) -> str:
    """Return the state of a fit in words."""
    state = "has not ended" if not fit.ranks else "ended with a warning" if fit.warnings else "converged"
    target = f" of {printable(repr(shown.target))}" if shown and shown.target else ""
    first = (
        f"{fit.estimator}{target} on {fit.n_rows:,} rows of {fit.n_features:,} features {state} after "
        f"{len(fit.history)} iterations and {fit.wall_s:.3g} s."
    )
    return " ".join(
        [first, *(fit.warnings if fit.ranks else ["If it was stopped, run its program again to continue."])]
    )


def iterations(fit: FitRecord) -> Table:
    """Return the titles and rows of a table with the loss of some iterations."""
    shown = fit.history[: -1 : 1 + len(fit.history) // MAX_ITERATION_ROWS] + fit.history[-1:]
    rows = [(target, iteration, f"{seconds:.3g}", f"{loss:.12g}") for target, iteration, seconds, loss in shown]
    return ("target", "iteration", "seconds", "loss"), rows


def work(fit: FitRecord) -> Table:
    """Return the titles and rows of a table with the work of each rank."""
    titles = ["rank", "host", "threads", "own pieces", "for others", "computing", "waiting"]
    rows = [
        [k, r.host, r.threads, r.own_pieces, r.standby_pieces, f"{r.compute_s:.3g} s", f"{r.wait_s:.3g} s"]
        for k, r in _by_rank(fit).items()
    ]
    if not any(own.slowness for own in fit.ranks):
        return titles, rows
    shares = (share_cells(own.slowness, own.share) for own in fit.ranks)
    return titles + SHARE_TITLES, [[*row, *cells] for row, cells in zip(rows, shares, strict=True)]


def slow_ranks(fit: FitRecord) -> str:
    """Return the sentences that name the slow ranks and the absent ones; empty if there are none."""
    pieces = {rank: own.own_pieces + own.standby_pieces for rank, own in _by_rank(fit).items()}
    late = {rank for rank, count in pieces.items() if count < SLOW * median(pieces.values())}
    timed = {rank for rank, own in _by_rank(fit).items() if own.slowness and own.slowness >= MIN_SLOWNESS_BY_CHANCE}
    slow = ", ".join(f"rank {rank}" for rank in sorted(late | timed))
    absent = ", ".join(f"rank {rank} on {host}" for rank, host in sorted(fit.absent.items()))
    named = f"Slow: {slow}. " * bool(slow) + f"Absent at the end: {absent}. " * bool(absent)
    return f"{named}Other ranks took over." if late or absent else named.strip()


def _by_rank(fit: FitRecord) -> dict[int, RankWork]:
    return {place if own.rank is None else own.rank: own for place, own in enumerate(fit.ranks)}
