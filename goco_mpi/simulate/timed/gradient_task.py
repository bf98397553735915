"""Track the progress of a gradient in simulated time."""

from __future__ import annotations


class Task:
    """A gradient, whose computation stops while its worker waits or is busy with messages.

    Parameters
    ----------
    began_s : float
        Time at which it begins.
    compute_s : float
        Seconds of computation.
    min_duration_s : float
        Shortest time from its beginning to its end, interruptions included.

    Examples
    --------
    >>> task = Task(10.0, compute_s=4.0, min_duration_s=5.0)
    >>> task.resume(10.0)
    15.0
    >>> task.pause(11.0); task.resume(14.0), task.part(15.0)
    (17.0, 0.5)
    """

    def __init__(self, began_s: float, compute_s: float, min_duration_s: float) -> None:
        self.began_s = began_s
        self._compute_s = compute_s
        self._computed_s = 0.0
        self._min_duration_s = min_duration_s
        self._resumed_s = began_s

    def resume(self, now: float) -> float:
        """Continue the computation; return the time at which it ends if it is not paused again."""
        self._resumed_s = now
        return self.ends_s(now)

    def ends_s(self, now: float) -> float:
        """Return the time at which the gradient ends if its computation continues now."""
        # The order of the operations matters: a rounding error must not make the result earlier than now.
        return max(now + (self._compute_s - self._computed_s), self.began_s + self._min_duration_s)

    def pause(self, now: float) -> None:
        """Interrupt the computation."""
        self._computed_s = min(self._computed_s + now - self._resumed_s, self._compute_s)
        self._resumed_s = now

    def postpone(self, seconds: float) -> None:
        """Leave out a time in which the worker has stood still without a `pause`."""
        self._resumed_s += seconds

    def part(self, now: float) -> float:
        """Return the finished fraction of a gradient that is being computed, or was paused just now."""
        parts = [1.0]
        if self._compute_s > 0.0:
            parts.append((self._computed_s + now - self._resumed_s) / self._compute_s)
        if self._min_duration_s > 0.0:
            parts.append((now - self.began_s) / self._min_duration_s)
        return min(parts)
