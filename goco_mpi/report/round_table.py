"""One round of a recorded run as a table: for which neighbours each rank waited, and which vectors it used."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.layout import Layout
from goco_mpi.config.readable_config import readable_config
from goco_mpi.core.exchange.failure_detector import MAX_ROUNDS_TO_TRUST, ROUNDS_TO_TRUST
from goco_mpi.errors import InputError
from goco_mpi.record.events import Events
from goco_mpi.record.host_shares import recorded_layout
from goco_mpi.record.run_directory import RunRecord, read_tables
from goco_mpi.report import activity, message_ages
from goco_mpi.report.console import table_console
from goco_mpi.report.engines import engine_of
from goco_mpi.report.timeline import MIXED, OFFERED, WAITED, read_events

NO_TIMELINE = "For whom the ranks waited is only known of a run with record.timeline = true."
SUSPECTS = (
    f"A rank does not wait for a suspect until that one has kept up for {ROUNDS_TO_TRUST} to {MAX_ROUNDS_TO_TRUST} "
    "rounds in a row."
)


def print_round(run: RunRecord, round_: int) -> None:
    """Print one line for each rank and neighbour, or for a standby sum one line for each rank.

    Raises
    ------
    InputError
        If the ranks waited for all others in each round, or none went through this round.
    """
    from rich.table import Table

    topology, events = read_events(run)
    layout = recorded_layout(run, readable_config(run.run["config"]), len(events))
    has_steps = "steps" in engine_of(run.run["config"], layout).parts
    if has_steps and not topology.edges:
        raise InputError(f"--round needs a run with gossip. The ranks of {str(run.path)!r} had no neighbours.")
    last = max(int(own.rounds[:-1].max(initial=0)) for own in events)
    if not 0 <= round_ <= last:
        raise InputError(f"--round must be a round of the run, from 0 to {last}. Got {round_}.")
    if not has_steps:
        _print_pieces(run, layout, events, round_)
        return
    timed = (run.path / "timeline.npz").exists()
    times = read_tables(run.path, "timeline") if timed else [None] * len(events)
    neighbors = [topology.neighbors(rank) for rank in range(len(events))]
    ages = message_ages.ages(events, neighbors, [int(row["rounds"]) for row in run.ranks], topology.changing)
    table = Table(header_style="bold", title=f"{run.name}, round {round_}", title_justify="left")
    for title in ("rank", "neighbour", "waited for", "vector used", "reason"):
        table.add_column(title)
    for rank, own in enumerate(events):
        steps = np.flatnonzero(own.rounds[:-1] == round_)
        if not steps.size:
            table.add_row(str(rank), "", "", "", "a slow rank that jumped over this round, or had ended")
        elif topology.changing is not None and (ages[rank][steps] == message_ages.NOT_DUE).all():
            table.add_row(str(rank), "", "", "", "a local step")
        for place, neighbor in enumerate(neighbors[rank]):
            of_link = ages[rank][:, place]
            link = Link(own.rounds, of_link, times[rank], place, len(neighbors[rank]), topology.changing is not None)
            for step in steps[of_link[steps] != message_ages.NOT_DUE]:
                table.add_row(str(rank), str(neighbor), *link.cells(int(step)))
    console = table_console()
    console.print(table)
    if not timed:
        console.print(NO_TIMELINE)
    elif any("suspect" in str(cell) for cell in table.columns[-1].cells):
        console.print(SUSPECTS)


def _print_pieces(run: RunRecord, layout: Layout, events: Sequence[Events], round_: int) -> None:
    """Print for each rank how many pieces it computed in a round, of its own and for others."""
    from rich.table import Table

    table = Table(header_style="bold", title=f"{run.name}, round {round_}", title_justify="left")
    for title in ("rank", "own pieces", "computed by it", "computed for other ranks"):
        table.add_column(title)
    for rank, row in enumerate(activity.computed_for(layout, events, round_)):
        others = [f"{row[owner]} of rank {owner}" for owner in np.flatnonzero(row).tolist() if owner != rank]
        n_own = len(layout.piece_holders.own(rank))
        table.add_row(str(rank), str(n_own), str(row[rank]), ", ".join(others))
    table_console().print(table)


@dataclass(frozen=True, eq=False)
class Link:
    """The steps of one rank, as far as they concern one of its neighbours.

    Attributes
    ----------
    rounds : ndarray of shape (n_steps + 1,)
    ages : ndarray of shape (n_steps,)
        From `goco_mpi.report.message_ages.ages`.
    times : ndarray of shape (n_steps, 3 + 2 degree), optional
        The rank's timeline.
    place : int
        The neighbour's index among those of the rank.
    degree : int
        Number of the rank's neighbours.
    has_schedule : bool
    """

    rounds: NDArray[np.int32]
    ages: NDArray[np.int32]
    times: NDArray[np.float64] | None
    place: int
    degree: int
    has_schedule: bool = False

    def cells(self, step: int) -> Iterator[str]:
        """Yield whether the rank waited for the neighbour in a step, the vector that it used, and the reason."""
        if self.times is None:
            yield from ("", self._used(step), "")
            return
        waited = self.times[:, WAITED] > self.times[:, OFFERED]
        suspect = self.times[:, MIXED + 1 + self.degree + self.place] > 0.0
        if not waited[step]:
            reason = "this exchange was in the middle of a gradient, where a rank does not wait"
        elif suspect[step]:
            missed = np.flatnonzero((self.ages[:step] > 0) & waited[:step] & ~suspect[:step])
            since = f"round {self.rounds[missed[-1]]}, when it missed the deadline" if missed.size else "the start"
            reason = f"a suspect since {since}"
        else:
            yield from ("yes", self._used(step), self._lateness(self.times, step) if self.ages[step] > 0 else "")
            return
        yield from ("no", self._used(step), reason)

    def _used(self, step: int) -> str:
        if (age := int(self.ages[step])) == message_ages.UNKNOWN:
            return "none"
        rounds = "1 round" if age == 1 else f"{age} rounds"
        return f"{rounds} {'later' if self.has_schedule else 'old'}" if age else "of this round"

    def _lateness(self, times: NDArray[np.float64], step: int) -> str:
        """Return that the message was late, and when the next one of the neighbour arrived."""
        arrivals = times[step + 1 :, MIXED + 1 + self.place]
        new = arrivals[arrivals > times[step, MIXED]]
        later = f", arrived {1e3 * (new[0] - times[step, MIXED]):.3g} ms later" if new.size else ""
        return f"not there when the wait ended{later}"
