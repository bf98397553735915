"""Completion rates: the share of rounds in which a worker finishes its gradient, as the workers observe it themselves.

    n <- beta^D n + f ,  r <- beta^D r + (1 + beta + ... + beta^(D-1)) ,  q = n / r          at first n = r = 1
    D   rounds since the previous step
    f   fraction of the worker's shards that are in the step's gradient
    beta = 1 (``counted``), or 1 - 1/100 (``recent``: an exponential moving average)

``recent`` restarts with n = r = 1 when the worker's behaviour is all but impossible under its past rate: it was frozen
and is back, or was slow and is fast again. Otherwise its weights would stay up to a hundred times too large while it
finishes every gradient. After n finished gradients in r rounds the next gap and the next run of finished gradients have
the probabilities (Polya's urn)

    P(gap >= D) = B(n, r - n + 1 + D) / B(n, r - n + 1) ,   P(run >= D) = B(n + 1 + D, r - n) / B(n + 1, r - n)

A worker whose process the machine pauses jumps over rounds: it finishes few rounds, but most of its steps. Each step is
averaged with the others only once. To make up for fifty rounds in one step would move it far away from the others. So
there is a second rate, per step:

    p <- beta p + f ,  s <- beta s + 1 ,  q' = p / s         at first p = s = 1

q' limits the worker's own weights (`goco_mpi.core.methods.adaptive_weights`).

Each message carries the newest q of all workers (`goco_mpi.core.latest_values`). With ``live`` it is always 1. The q of
a silent worker is 0 (`goco_mpi.core.silence`). Methods that restart, such as ``push_sum``, use `present` instead.
"""

from math import exp, lgamma

import numpy as np

from goco_mpi.compute.vectors import Array

KINDS = ("stated", "counted", "recent", "live")

HORIZON = 100.0
"""Rounds that the exponential moving average covers."""
QUIET_ROUNDS = 20
"""Rounds without news of a worker after which its rate falls. News may take that long to arrive."""
SILENT_ROUNDS = 200
"""Rounds without news after which a worker is not ``live``. A busy machine pauses a process for less."""
IMPROBABLE = 1e-4
"""Probability of a gap, or of a run of finished gradients, below which the rate restarts."""
LEAST_RATE = 0.01
"""Smallest sum of the rates of a shard's holders that is used, so that weights grow at most a hundredfold."""


def decay(kind: str) -> float:
    """Return beta, the factor on the sums in each round."""
    return 1.0 - 1.0 / HORIZON if kind == "recent" else 1.0


class RateEstimate:
    """One worker's own completion rate.

    Parameters
    ----------
    kind : {'counted', 'recent', 'live'}

    Attributes
    ----------
    of_steps : float
        q', the share of its steps with a finished gradient.

    Examples
    --------
    >>> estimate = RateEstimate("counted")
    >>> for round_ in range(98):
    ...     rate = estimate.update(round_, finished=round_ % 2)
    >>> round(rate, 2)
    0.51
    """

    def __init__(self, kind: str) -> None:
        self._decay = decay(kind)
        self._always = kind == "live"
        self._finished = self._rounds = 1.0
        self._in_steps = self._steps = 1.0
        self.of_steps = 1.0
        self._round = -1
        self._gap = self._run = 0
        self._before = (1.0, 1.0)  # the sums when this gap or run began
        self._kept = (0, (1.0, 1.0))  # the run before this gap

    def update(self, round_: int, finished: float) -> float:
        """Count a step in ``round_`` with the fraction f of its gradient ``finished``, and return q in [0, 1]."""
        self._in_steps = self._decay * self._in_steps + finished
        self._steps = self._decay * self._steps + 1.0
        self.of_steps = 1.0 if self._always else self._in_steps / self._steps
        passed = round_ - self._round
        self._round = round_
        if finished > 0.0:
            if passed == 0 and self._gap:
                self._take_back()  # this round was counted for a step in the middle of the gradient
                passed = 1
            # A gradient that took many rounds is counted in the last of them.
            self._pass(passed - 1)
            self._expect()
            self._count(min(passed, 1))
            self._finished += finished
        else:
            self._pass(passed)
        return 1.0 if self._always else min(self._finished / self._rounds, 1.0)

    @property
    def has_stopped(self) -> bool:
        """Whether the gap so far is improbable. A worker that has turned slow may drop all gradients for long."""
        return self._improbable(0, self._gap)

    def _pass(self, rounds: int) -> None:
        """Count rounds without a gradient."""
        if rounds > 0:
            if self._gap == 0:
                self._kept = self._run, self._before
                self._before, self._run = (self._finished, self._rounds), 0
            self._gap += rounds
            self._count(rounds)

    def _take_back(self) -> None:
        """Undo the last round without a gradient."""
        self._gap -= 1
        self._finished /= self._decay
        self._rounds = (self._rounds - 1.0) / self._decay
        if self._gap == 0:
            self._run, self._before = self._kept

    def _expect(self) -> None:
        """Restart the rate if this gradient comes after too long a gap or run of finished gradients."""
        if self._run == 0:
            if self._improbable(0, self._gap):
                self._finished = self._rounds = 1.0
            self._before = self._finished, self._rounds
        self._gap = 0
        self._run += 1
        if self._improbable(self._run, 0):
            self._finished = self._rounds = 1.0
            self._before, self._run = (1.0, 1.0), 1

    def _improbable(self, run: int, gap: int) -> bool:
        finished, rounds = self._before
        missed = rounds - finished
        if self._decay == 1.0 or run + gap == 0 or (run and missed <= 0.0):
            return False
        hits, misses = (finished + 1.0, missed) if run else (finished, missed + 1.0)
        if misses <= 0.0 and misses.is_integer():  # a resumed run has counted a round twice
            return True
        return _polya(hits, misses, run, gap) < IMPROBABLE

    def _count(self, rounds: int) -> None:
        """Multiply the sums by beta, and count the rounds."""
        if self._decay < 1.0:
            faded = self._decay**rounds
            self._finished *= faded
            self._rounds = self._rounds * faded + (1.0 - faded) / (1.0 - self._decay)
        else:
            self._rounds += rounds


def _polya(hits: float, misses: float, more_hits: int, more_misses: int) -> float:
    """Return the probability of so many more hits and misses, in one order, after the earlier ones."""
    after = lgamma(hits + more_hits) + lgamma(misses + more_misses) - lgamma(hits + misses + more_hits + more_misses)
    return exp(after - lgamma(hits) - lgamma(misses) + lgamma(hits + misses))


def present(kind: str, rates: Array, said: Array, round_: int) -> Array:
    """Return the rates to use in ``round_``, shape (n_workers,): lower where there is no news of a worker.

    Parameters
    ----------
    kind : {'counted', 'recent', 'live'}
    rates : ndarray of shape (n_workers,)
        The newest known rate of each worker, 1 before there is any.
    said : ndarray of shape (n_workers,)
        The rounds of these rates, -1 before there are any.
    round_ : int
        The worker's own round.

    Examples
    --------
    >>> present("live", np.ones(2), np.array([250.0, 10.0]), 250).tolist()
    [1.0, 0.0]
    """
    if kind == "live":
        return np.where(round_ - said > SILENT_ROUNDS, 0.0, rates)
    silent = np.maximum(round_ - said - QUIET_ROUNDS, 0.0)
    if kind == "recent":
        return np.asarray(rates * decay(kind) ** silent)
    return np.asarray(rates * (said + 2.0) / (said + 2.0 + silent))
