"""Deadlines: a fixed number of seconds, or a multiple of the usual duration."""

import math
from collections import deque
from itertools import islice
from statistics import median

TIME_SLICES_S, INTERRUPT_S = 0.03, 0.002
"""Time for which a healthy rank may not run: on a machine that it shares, and on a node of its own."""
WINDOW = 31
"""Number of durations in the running median."""
N_RECENT, RECENT_MARGIN = 3, 2.0
"""The usual duration is at most twice the longest of the last three, so that a phase of long rounds is soon over."""


class Deadline:
    """A deadline of a fixed number of seconds, or a multiple of the running median of observed durations.

    Parameters
    ----------
    setting : float or None
        Seconds (``inf``: no deadline); None: automatic.
    factor : float
        Ratio of an automatic deadline to the median.
    first_s : float
        An automatic deadline before the first observation.
    least_s : float
        The shortest automatic deadline.

    Attributes
    ----------
    seconds : float
        The current deadline.
    learns : bool
        Whether the deadline is automatic.

    Examples
    --------
    >>> deadline = Deadline(None, factor=2.0, first_s=1.0)
    >>> deadline.seconds
    1.0
    >>> deadline.observe(0.1); deadline.seconds
    0.2
    """

    def __init__(self, setting: float | None, factor: float, first_s: float = math.inf, least_s: float = 0.0) -> None:
        self.learns = setting is None
        self._factor, self.least_s = factor, least_s
        self._observed: deque[float] = deque(maxlen=WINDOW)
        self.seconds = first_s if setting is None else float(setting)

    @property
    def guesses(self) -> bool:
        """Whether the deadline is automatic, and no duration has been observed yet."""
        return self.learns and not self._observed

    def after(self, seconds: float) -> float:
        """Return an automatic deadline for work that usually lasts ``seconds``."""
        return max(self._factor * seconds, self.least_s)

    def times(self, factor: float) -> Deadline:
        """Return a new deadline that is so many times as long if it is automatic."""
        return Deadline(None if self.learns else self.seconds, factor * self._factor, self.seconds, self.least_s)

    def restore(self, stored: Deadline) -> None:
        """Go on from the durations that the deadline of a checkpoint has observed."""
        self._observed, self.seconds = stored._observed, stored.seconds

    def observe(self, seconds: float) -> None:
        """Update an automatic deadline with one duration.

        Work that was ended at its deadline counts with that time. The deadline is longer than the median, so that the
        median still increases if work becomes slower for good.
        """
        if self.learns:
            self._observed.append(seconds)
            recent_s = max(islice(reversed(self._observed), N_RECENT))
            self.seconds = self.after(min(median(self._observed), RECENT_MARGIN * recent_s))
