"""The progress of a run on rank 0: a live bar on a terminal, otherwise a line every few seconds."""

import sys
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from goco_mpi.protocol.observer import Observer

if TYPE_CHECKING:
    from goco_mpi.protocol.observed_rounds import Rounds

LINE_EVERY_S = 10.0
BAR_EVERY_S = 0.1


class Progress(Observer):
    """Shows on standard error how many rounds are done. Use as a context manager.

    Under mpiexec standard error is a pipe even on a terminal, so that lines appear there.

    Parameters
    ----------
    quiet : bool
        Show nothing.
    first_lines : callable (n_ranks) -> list of str
        Called when the rounds begin, on rank 0.
    """

    needs_params = False

    def __init__(self, quiet: bool = False, first_lines: Callable[[int], list[str]] = lambda n_ranks: []) -> None:
        self._quiet = quiet
        self._first_lines = first_lines
        self._n_rounds = self._round = 0
        self._bar: Any = None
        self._task: Any = None
        self._every_s = float("inf")
        self._last_s = 0.0
        self._first = 0, 0.0
        self._path: dict[str, Any] | None = None
        self._score: float | None = None

    def start(self, rank: Rounds) -> None:
        """Begin, on rank 0."""
        if rank.context.worker == 0:
            self.begin(rank.n_rounds, rank.context.n_workers, rank.round)

    def after_round(self, rank: Rounds) -> None:
        """Show the round."""
        if time.monotonic() - self._last_s >= self._every_s:
            self._path, self._score = rank.path(), rank.test_score
        self.show(rank.round)

    def begin(self, n_rounds: int, n_ranks: int, round_: int = 0) -> None:
        """Begin in a round, of ``n_rounds``."""
        self._last_s = time.monotonic()
        self._n_rounds, self._first = n_rounds, (round_, self._last_s)
        if self._quiet:
            return
        for line in self._first_lines(n_ranks):
            print(line, file=sys.stderr, flush=True)
        self._every_s = LINE_EVERY_S
        if sys.stderr.isatty():
            from rich.console import Console
            from rich.progress import BarColumn, MofNCompleteColumn, TextColumn, TimeRemainingColumn
            from rich.progress import Progress as RichProgress

            self._bar = RichProgress(
                TextColumn("{task.description}"),
                BarColumn(),
                MofNCompleteColumn(),
                TimeRemainingColumn(),
                console=Console(stderr=True),
                auto_refresh=False,  # no thread beside the rounds
            )
            self._task = self._bar.add_task("rounds", total=n_rounds)
            self._bar.start()
            self._every_s = BAR_EVERY_S

    def show(self, round_: int) -> None:
        """Show that ``round_`` rounds are done, if the last time is long enough ago."""
        self._round = round_
        now = time.monotonic()
        if now - self._last_s < self._every_s:
            return
        self._last_s = now
        if self._path is not None and self._bar is not None:
            self._bar.update(self._task, description="fits", completed=self._path["scored"], total=self._path["fits"])
            self._bar.refresh()
        elif self._path is not None:
            print(f"round {round_}: {self._path['scored']} of {self._path['fits']} fits", file=sys.stderr, flush=True)
        elif self._bar is not None:
            self._bar.update(self._task, completed=round_, refresh=True)
        else:
            first, start_s = self._first
            rate = (round_ - first) / (now - start_s)
            score = "" if self._score is None else f", test score of rank 0 about {self._score:.3g}"
            print(f"round {round_} of {self._n_rounds}, {rate:.3g} rounds/s{score}", file=sys.stderr, flush=True)

    def __enter__(self) -> Progress:
        return self

    def __exit__(self, *error: object) -> None:
        """Leave the terminal tidy."""
        if self._bar is not None:
            done = self._round if self._path is None else self._path["scored"]
            self._bar.update(self._task, completed=done, refresh=True)
            self._bar.stop()
