"""Print the times and efficiencies of a scaling study."""

import math

from goco_mpi.report.console import table_console
from goco_mpi.report.curves import percent
from goco_mpi.report.scaling import Study


def print_study(study: Study) -> None:
    """Print one line for each method, injected slowness and number of ranks."""
    from rich.table import Table

    until = study.whole if study.gap is None else f"until {percent(study.gap)} of the initial error is left"
    table = Table(header_style="bold")
    table.add_column("method", overflow="fold")
    for column in (study.unit, "seconds", "relative time" if study.weak else "speed-up", "efficiency"):
        table.add_column(column, justify="right", no_wrap=True)
    for line in study.lines:
        for number, point in enumerate(line.points):
            reached = math.isfinite(point.time_s)
            known = reached and math.isfinite(point.speed_up)
            ratio = 1.0 / point.speed_up if known and study.weak else point.speed_up
            table.add_row(
                "" if number else line.label,
                str(point.n_ranks),
                f"{point.time_s:.3g}" if point.time_s < 1.0 else f"{point.time_s:.2f}" if reached else "never",
                f"{ratio:.2f}" if known else "-",
                percent(point.efficiency) if known else "-",
                *(["simulated"] if point.simulated else []),  # the table gets this column when a row needs it
            )
        table.add_section()
    console = table_console()
    console.print(f"{'Weak' if study.weak else 'Strong'} scaling: time {until}", soft_wrap=True)
    console.print(table)
    if not study.has_whole_jobs:
        console.print("The times leave out the start of the job, the loading and the evaluation.", soft_wrap=True)
    for note in study.notes:
        console.print(note, soft_wrap=True)
