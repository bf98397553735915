"""Encoding weights from observed completion rates on stacked parameters.

Tests `goco_mpi.core.methods.adaptive_weights`.
"""

from collections.abc import Callable

import numpy as np
from scipy.sparse.csgraph import connected_components
from scipy.special import betaln

from goco_mpi.compute.vectors import Array
from goco_mpi.protocol.attendance import is_silent
from goco_mpi.simulate.matrix.base import Finished, Links, StackedMethod

Weigh = Callable[[int, Array, float, float], Array]
"""(worker, completion rates, own rate, part of the workers that it hears) -> weights of the worker's shards"""


class StackedAdaptiveWeights(StackedMethod):
    """A method whose encoding weights follow the completion rates that each worker knows.

    Row i of Q has the rates that worker i knows. Workers send their row with their messages.

    Parameters
    ----------
    inner : StackedMethod
    links : Links
        A separate object with the same lost messages, for the rates.
    kind : {'counted', 'recent', 'live'}
    weigh : callable (worker, q, own, heard) -> ndarray
        Returns the (N/M) a_ik of a worker's shards for the completion rates q. ``own`` is the fraction of all its
        rounds in which the worker had a gradient; its entry in q may cover only recent rounds.
    conserves_sum : bool
        Whether the rates of workers without news fade, as in ``push_sum``. Otherwise their neighbours mark them.
    """

    def __init__(
        self, inner: StackedMethod, links: Links, kind: str, weigh: Weigh, conserves_sum: bool = False
    ) -> None:
        self.conserves_sum = conserves_sum
        self.inner = inner
        self.x = inner.x
        self.links = links
        # Groups of edges that all have different receivers: the first edge to each worker, the second, and so on.
        order = np.arange(len(links.dest)) - np.searchsorted(links.dest, links.dest)
        self.edges = [order == k for k in range(int(order.max(initial=-1)) + 1)]
        self.kind = kind
        self.weigh = weigh
        n = len(inner.x)
        self.done = np.ones(n)
        # The discounted sums of finished gradients and of rounds, with one finished round before the first.
        self.of_run, self.since_change = np.ones((2, n)), np.ones((2, n))
        self.before_streak = np.ones((2, n))  # ``since_change`` before the present gap, or series of gradients
        self.streak = np.zeros(n)  # its length; negative for a gap
        self.q = np.ones((n, n))
        self.own = np.ones(n)
        self.updated = np.full((n, n), -1.0)  # round of each entry of Q, plus 1/2 if its worker is marked

    def weights(self, worker: int, t: int) -> Array:
        """Return the weights for the rates that the worker knows."""
        heard = np.ones(len(self.x), dtype=bool)
        if (marked := self.updated[worker] % 1.0 > 0.0).any():
            others = np.flatnonzero(~marked)
            _, parts = connected_components(self.links.matrix[others][:, others])
            heard[marked] = False
            heard[others] = parts == parts[others == worker]
        q = self._faded(worker, t) if self.conserves_sum else np.where(heard, self.q[worker], 0.0)
        q[worker] = max(q[worker], self.own[worker])
        return self.weigh(worker, q, self.own[worker], np.count_nonzero(heard) / len(heard))

    def _faded(self, worker: int, t: int) -> Array:
        """Return a row of Q. If an entry is older than 20 rounds, the further rounds count as without a gradient."""
        missing = np.maximum(t - 1 - self.updated[worker] - 20, 0)
        q = self.q[worker].copy()
        if self.kind == "live":
            q[t - 1 - self.updated[worker] > 200] = 0.0
        elif self.kind == "recent":
            q *= 0.99**missing * ~is_silent(self.updated[worker], t - 1)
        else:
            q *= (self.updated[worker] + 2) / (self.updated[worker] + 2 + missing)
        return np.asarray(q)

    def observe_work(self, done: Array, t: int) -> None:
        """Store the fraction of its gradient that each worker finished."""
        self.done = done

    def advance(self, g: Array, finished: Finished, eta: float, t: int) -> None:
        """Compute one round of the method, and exchange the rates."""
        self.inner.advance(g, finished, eta, t)
        self.x = self.inner.x
        rates = self._rates()
        np.fill_diagonal(self.q, rates)
        np.fill_diagonal(self.updated, t)
        self.links.deliver(np.hstack([self.updated, self.q]), t)
        any_arrived, newest = self.links.newest()
        for edges in self.edges:
            here = edges & any_arrived
            to, (updated, q) = self.links.dest[here], np.split(newest[here], 2, axis=1)
            newer = updated > self.updated[to]
            self.updated[to] = np.where(newer, updated, self.updated[to])
            self.q[to] = np.where(newer, q, self.q[to])
        if not self.conserves_sum:
            edges_of_all = self.links.dest, self.links.source
            last = self.updated[edges_of_all]
            is_old = t + 1 - last > max(self.links.max_age, 5)
            self.updated[edges_of_all] = np.where(is_old, np.floor(last) + 0.5, last)

    def _rates(self) -> Array:
        """Count this round, and return the rate that each worker sends."""
        beta, has_gradient = 0.99 if self.kind == "recent" else 1.0, self.done > 0.0
        counts = np.stack([self.done, np.ones_like(self.done)])
        ends_long_gap = has_gradient & self._is_unlikely() & (self.streak < 0)
        goes_on = np.where(has_gradient, self.streak > 0, self.streak < 0)
        self.before_streak = np.where(goes_on, self.before_streak, self.since_change)
        self.streak = np.where(goes_on, self.streak, 0.0) + np.where(has_gradient, 1.0, -1.0)
        if self.kind == "recent":
            has_changed = ends_long_gap | (has_gradient & self._is_unlikely())
            self.since_change[:, has_changed] = self.before_streak[:, has_changed] = 1.0
            self.streak[has_changed] = 1.0
        self.of_run, self.since_change = beta * self.of_run + counts, beta * self.since_change + counts
        if self.kind == "live":
            return np.ones_like(self.done)
        self.own = self.of_run[0] / self.of_run[1]
        has_stopped = ~has_gradient & self._is_unlikely() & (self.kind == "recent" and not self.conserves_sum)
        return np.where(has_stopped, 0.0, self.since_change[0] / self.since_change[1])

    def _is_unlikely(self) -> Finished:
        """Return for each worker whether its present streak is very unlikely with its completion rate before that."""
        n, r = self.before_streak
        with np.errstate(invalid="ignore"):  # for a worker that has never been late
            of_series = betaln(n + 1 + self.streak, r - n) - betaln(n + 1, r - n)
            of_gap = betaln(n, r - n + 1 - self.streak) - betaln(n, r - n + 1)
        return np.asarray(np.where(self.streak > 0, np.where(r > n, of_series, 0.0), of_gap) < np.log(1e-4))
