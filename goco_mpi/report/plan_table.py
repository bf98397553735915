"""Print the result of a plan on the terminal."""

from goco_mpi.errors import shell_word
from goco_mpi.report.console import table_console
from goco_mpi.simulate.planning.advice import Plan, describe, sentences


def print_plan(plan: Plan) -> None:
    """Print a table of all candidates, a summary in sentences, and the settings of the best candidate."""
    from rich.table import Table

    table = Table(
        header_style="bold",
        title=f"time to a remaining error of {plan.gap:g} on {plan.n_workers} ranks",
        title_justify="left",
    )
    table.add_column("candidate")
    for title in ("seconds", "rounds", "relative to best"):
        table.add_column(title, justify="right")
    table.add_column("")
    best_s = None if plan.best is None else plan.best.seconds
    for found in plan.candidates:
        ratio = found.seconds / best_s if found.seconds is not None and best_s else None
        table.add_row(
            describe(found.choice),
            "-" if found.seconds is None else f"{found.seconds:.3g}",
            "-" if found.rounds is None else str(found.rounds),
            "-" if ratio is None else f"{ratio:.2f}",
            found.reason,
            style="bold" if found is plan.best else None,
        )
    console = table_console()
    console.print(table)
    for sentence in sentences(plan):
        console.print(sentence, soft_wrap=True, highlight=False)
    if plan.best is not None:
        settings = " ".join(f"--set {shell_word(one)}" for one in plan.best.overrides)
        console.print(f"settings: {settings}", soft_wrap=True, highlight=False)
