"""Print the record of an estimator's fit."""

from __future__ import annotations

from pathlib import Path
from statistics import median

from goco_mpi.record import fit_directory
from goco_mpi.report.console import table_console

MAX_ITERATION_ROWS = 12
SLOW = 0.5
"""A rank is named if it has computed less than this fraction of the median rank's pieces."""


def print_fit(out: Path) -> None:
    """Print the state of a fit, the loss of some iterations, and the work of each rank."""
    fit = fit_directory.read(out)
    state = "has not ended" if not fit.ranks else "ended with a warning" if fit.warnings else "converged"
    print(
        f"{out.resolve().name}: {fit.estimator} on {fit.n_rows:,} rows of {fit.n_features:,} features {state} after "
        f"{len(fit.history)} iterations and {fit.wall_s:.3g} s.",
        *(fit.warnings if fit.ranks else ["If it was stopped, run its program again to continue."]),
    )
    shown = fit.history[: -1 : 1 + len(fit.history) // MAX_ITERATION_ROWS] + fit.history[-1:]
    rows = [(target, iteration, f"{seconds:.3g}", f"{loss:.12g}") for target, iteration, seconds, loss in shown]
    _print_table(("target", "iteration", "seconds", "loss"), [*rows])
    _print_table(
        ("rank", "host", "threads", "own pieces", "for others", "computing", "waiting"),
        [
            (k, r.host, r.threads, r.own_pieces, r.standby_pieces, f"{r.compute_s:.3g} s", f"{r.wait_s:.3g} s")
            for k, r in enumerate(fit.ranks)
        ],
    )
    pieces = [rank.own_pieces + rank.standby_pieces for rank in fit.ranks]
    if slow := [f"rank {rank}" for rank, count in enumerate(pieces) if count < SLOW * median(pieces)]:
        print(f"Slow: {', '.join(slow)}. Other ranks took over.")


def _print_table(titles: tuple[str, ...], rows: list[tuple[object, ...]]) -> None:
    from rich.table import Column, Table
    from rich.text import Text

    table = Table(*(Column(title, justify="right") for title in titles), header_style="bold")
    for row in rows:
        table.add_row(*(Text(str(cell)) for cell in row))
    if rows:
        table_console().print(table)
