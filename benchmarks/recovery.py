"""In how many rounds the neighbours of a rank that was stopped for 1 s wait for it again."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import numpy as np

from benchmarks.freezing import events, graph, train_with_frozen_rank
from benchmarks.measuring import Row, Setup, figure
from goco_mpi.core.exchange.failure_detector import ROUNDS_TO_TRUST
from goco_mpi.errors import RunError
from goco_mpi.record.events import NONE

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session
    from goco_mpi.record.outcome import Outcome

OFFERED, WAITED, MIXED = range(3)  # columns of a timeline, before those of the neighbours


def measure(setup: Setup) -> Iterator[Row]:
    """Yield one row."""
    rounds = setup.call(recovery, rank=3, frozen_s=1.0, repeats=setup.repeats)
    yield figure("rounds in time until all neighbours wait again", rounds, at_most=5.0)


def recovery(session: Session, rank: int, frozen_s: float, repeats: int) -> list[float]:
    """Return in how many rounds the slowest neighbour waits for a recovered rank again, one run a repeat.

    ``rank`` is stopped for ``frozen_s``, so that all its neighbours suspect it, and is as fast as the others for 3 s
    afterwards. The rounds of a neighbour count from the one in which ``rank`` has caught up with it; see
    `rounds_to_trust`. A run in which it catches up with no neighbour is repeated.
    """
    samples: list[float] = []
    for _ in range(3 * repeats):
        outcome, (_, end) = train_with_frozen_rank(session, rank, frozen_s, before_s=1.0, after_s=3.0)
        if outcome is not None:
            samples += _longest_recovery(session, outcome, rank, end)
        if session.comm.bcast(len(samples)) >= repeats:
            return samples
    text = f"The recovered rank caught up with its neighbours in fewer than {repeats} of {3 * repeats} runs."
    raise session.agreed(RunError(f"{text} Measure again on an idle machine."))


def _longest_recovery(session: Session, outcome: Outcome, rank: int, recovered_s: float) -> list[float]:
    """Return the largest `rounds_to_trust` of the neighbours since a rank's recovery; empty if there is none."""
    assert outcome.timeline is not None  # record.timeline is set
    links, happened = graph(session), events(session, outcome)
    counts = []
    for neighbor in links.neighbors(rank):
        times = outcome.timeline[neighbor]
        place = links.neighbors(neighbor).index(rank)
        used = happened[neighbor].used[: len(times), place]
        in_time = (used != NONE) & (happened[rank].rounds[used] >= happened[neighbor].rounds[: len(times)])
        # A row has the suspects of the start of its step: those of the end are in the next one.
        suspect = times[:, MIXED + 1 + links.degrees[neighbor] + place] > 0.0
        suspect = np.append(suspect[1:], suspect[-1])
        # Steps in the middle of a gradient wait for no neighbour and judge none.
        judged = (times[:, MIXED] > recovered_s) & (times[:, WAITED] > times[:, OFFERED])
        counts.append(rounds_to_trust(in_time[judged].tolist(), suspect[judged].tolist()))
    return [float(max(count for count in counts if count is not None))] if any(counts) else []


def rounds_to_trust(in_time: Sequence[bool], suspect: Sequence[bool]) -> int | None:
    """Return after how many rounds from catching up a neighbour is waited for again.

    A suspect is *in time* in a round if its message of that round, or a newer one, is there when mixing, although no
    rank waits for it. It has *caught up* in the first of several such rounds in a row, the last of which makes it
    trusted. Those rounds are counted, the first and the last included.

    Catching up itself is not counted. A rank that was stopped may stay out of step by less than a round; its messages
    may then be late for long, although it is as fast as the others. It is then trusted for its pace, on trial.
    If that wait brings it into step, it was waited for before it was in time, which does not count here.

    Parameters
    ----------
    in_time : sequence of bool
        For each round of one rank: whether the neighbour's message was there.
    suspect : sequence of bool
        Whether the neighbour was a suspect at the end of that round; it is one at the start.

    Returns
    -------
    int or None
        Of the longest such row, or of one that is longer than it should be and ends without trust; None if the
        neighbour never caught up.

    Examples
    --------
    >>> rounds_to_trust([False, True, False, True, True, True], [True, True, True, True, True, False])
    3
    """
    longest, row, was_suspect = 0, 0, True
    for here, suspected in zip(in_time, suspect, strict=True):
        row = row + 1 if here and was_suspect else 0
        if not suspected or row > ROUNDS_TO_TRUST:
            longest = max(longest, row)
        was_suspect = suspected
    return longest or None
