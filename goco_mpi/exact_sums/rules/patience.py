"""The time that a rank waits for the others in a standby sum.

Successive sums may differ much in cost and in length. The time for computing is therefore taken from the sum in
progress, and the time for messages from its length and from the last sums of about that length.
"""

from collections.abc import Collection
from itertools import pairwise

PATIENCE = 0.3
"""Time that a rank waits for the pieces of the others after its own, as a multiple of the time for its own."""
LATENCY_S = 2e-4
"""Time that a short message may take. It is added to that wait."""
SHARED_CORES_LATENCY_S = 3e-3
"""The same where ranks share cores. Pieces that are computed in vain delay all ranks there."""
BYTES_PER_LATENCY = 200_000
"""Bytes that take as long as the latency, unless the last sums were slower: 1 GB/s where no cores are shared."""
DELAY_MARGIN = 2.0
"""Time that messages may take, as a multiple of their delay in the last sums."""
MIN_GAPS = 3
"""Number of gaps between arrivals from which their median counts."""


def latency_s(share_cores: bool) -> float:
    """Return the time that a message may take, which is long if the ranks of a node share its cores."""
    return SHARED_CORES_LATENCY_S if share_cores else LATENCY_S


class Patience:
    """The times that one rank grants the others.

    Attributes
    ----------
    latency_s : float
        Time that a short message usually takes at most.
    work_s : float
        Time that other ranks may compute longer than this one.
    transfer_s : float
        Time that the messages of a sum may take beyond the latency.
    end_of_own_s : float
        Time at which a short message of an equally fast rank has arrived.
    """

    def __init__(self, latency_s: float, bytes_per_s: float | None = None) -> None:
        self._bytes_per_s = bytes_per_s or BYTES_PER_LATENCY / latency_s
        self.latency_s = latency_s
        self.work_s = self.transfer_s = self.end_of_own_s = 0.0
        self._earlier_work_s = float("inf")
        self._magnitude = 0
        self._delays_s: dict[int, tuple[float, float]] = {}

    @property
    def answer_s(self) -> float:
        """Time after which a rank asks for what it misses, or asks again."""
        return self.work_s + self.latency_s + 2.0 * self.transfer_s

    @property
    def total_s(self) -> float:
        """Time that a rank waits for a total that another one has. A single long round does not extend it."""
        return min(self.work_s, self._earlier_work_s) + 2.0 * (self.latency_s + self.transfer_s)

    def share_s(self, own_s: float, n_bytes: int) -> float:
        """Return the time after which a rank asks for the value of another team, if its own took ``own_s`` seconds."""
        return self.work_s + PATIENCE * own_s + 2.0 * (self.latency_s + n_bytes / self._bytes_per_s)

    def begin_wait(self, now_s: float, own_s: float, n_bytes: int) -> None:
        """Begin to wait for ``n_bytes`` from the other ranks, after ``own_s`` seconds for the rank's own pieces."""
        if own_s > 0.0:
            self._earlier_work_s, self.work_s = self.work_s, PATIENCE * own_s
        self.end_of_own_s = now_s + self.latency_s
        self._magnitude = n_bytes.bit_length()
        delay_s = min(self._delays_s.get(self._magnitude, (0.0,)))
        self.transfer_s = max(n_bytes / self._bytes_per_s, DELAY_MARGIN * delay_s)

    def end_wait(self, arrivals_s: Collection[float], n_expected: int) -> None:
        """Learn from the arrivals of the other ranks' sums, in two ways that a slow rank does not change.

        These are the time at which half of all ranks had a sum, and the usual gap between two of them. The gaps show a
        slow link also to a rank that has begun its sum after the others.
        """
        half, times_s = max(n_expected // 2, 1), sorted(arrivals_s)
        delay_s = times_s[half - 1] - self.end_of_own_s - self.work_s if half <= len(times_s) else 0.0
        if len(gaps_s := sorted(later - earlier for earlier, later in pairwise(times_s))) >= MIN_GAPS:
            delay_s = max(delay_s, n_expected * gaps_s[(len(gaps_s) - 1) // 2] - self.work_s)
        self._delays_s[self._magnitude] = self._delays_s.get(self._magnitude, (0.0,))[-1], delay_s
