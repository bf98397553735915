"""Print the record of a training loop."""

from statistics import median

from goco_mpi.record.loop_directory import OWN_DATA_ADVICE, LoopRecord, low_count_text
from goco_mpi.record.result_table import absent_ranks
from goco_mpi.record.verdict import absence_text
from goco_mpi.report.console import table_console

MIN_COST = 0.02
"""A rank is named if the others waited for it for more than this fraction of the time."""
SLOW = 0.8
"""A rank is also named if it took part in less than this fraction of the steps."""


def print_loop(loop: LoopRecord) -> None:
    """Print what each rank did, who was late, and what that cost the others."""
    from rich.table import Table

    n_gradients = sum(rank.gradients for rank in loop.ranks)
    table = Table(header_style="bold")
    table.add_column("rank", justify="right")
    table.add_column("host", no_wrap=True)
    for title in ("gradients", "of all", "s/gradient", "waiting", "times late", "cost to others"):
        table.add_column(title, justify="right")
    costs = [_cost(loop, rank.rank) for rank in loop.ranks]
    for rank, (times, cost_s) in zip(loop.ranks, costs, strict=True):
        table.add_row(
            str(rank.rank),
            rank.host,
            str(rank.gradients),
            f"{100 * rank.gradients / max(n_gradients, 1):.1f} %",
            f"{rank.gradient_s:.3g}",
            f"{100 * rank.wait_s / max(loop.wall_s, 1e-9):.0f} %",
            str(times) if times else "-",
            f"{cost_s:.2f} s" if times else "-",
        )
    console = table_console()
    mean = n_gradients / max(loop.steps, 1)
    console.print(
        f"{loop.name}: {loop.steps} steps in {loop.wall_s:.3g} s, with {mean:.1f} of {len(loop.ranks)} gradients each. "
        f"{_slow(loop, costs)}",
        soft_wrap=True,
    )
    console.print(table)
    for rank in loop.ranks:
        if text := low_count_text(rank.rank, rank.gradients, loop.steps):
            console.print(f"Warning: {text}. {OWN_DATA_ADVICE}", soft_wrap=True)


def _cost(loop: LoopRecord, rank: int) -> tuple[int, float]:
    """Return how often the others gave up a step because of a rank, and how long they waited for it then."""
    others = [other for other in loop.ranks if other.rank != rank]
    if not others:
        return 0, 0.0
    return round(median(other.n_late[rank] for other in others)), median(other.waited_s[rank] for other in others)


def _slow(loop: LoopRecord, costs: list[tuple[int, float]]) -> str:
    """Return which ranks were slow, or late at times, and how long the others waited for them."""
    if absent := absent_ranks(loop.environment):
        return absence_text(absent, None)
    slow = [
        f"rank {rank.rank}"
        for rank, (_, cost_s) in zip(loop.ranks, costs, strict=True)
        if rank.gradients < SLOW * loop.steps or cost_s > MIN_COST * loop.wall_s
    ]
    if not slow:
        return "No rank was slow."
    total_s = sum(cost_s for _, cost_s in costs)
    return f"Slow: {', '.join(slow)}. The others waited {total_s:.2f} s for that ({100 * total_s / loop.wall_s:.1f} %)."
