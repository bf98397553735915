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
        self.done: list[Array] = []
        self.first = np.zeros(n, dtype=np.int64)  # first round that counts for the rate of each worker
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
        self.done.append(done.copy())

    def advance(self, g: Array, finished: Finished, eta: float, t: int) -> None:
        """Compute one round of the method, and exchange the rates."""
        self.inner.advance(g, finished, eta, t)
        self.x = self.inner.x
        beta = 0.99 if self.kind == "recent" else 1.0
        done = np.array(self.done)
        if self.kind == "recent":
            for i in np.flatnonzero(done[t]):
                if _rate_changed(done[self.first[i] :, i]):
                    self.first[i] = t
        rates = np.empty(len(self.x))
        for first in np.unique(self.first):
            same = self.first == first
            sums, n_rounds = _sums(done[first:, same], beta)
            rates[same] = sums / n_rounds
        if self.kind == "live":
            rates[:] = 1.0
        else:
            sums, n_rounds = _sums(done, beta)
            self.own = sums / n_rounds
        if self.kind == "recent" and not self.conserves_sum:
            rates[[i for i in np.flatnonzero(done[t] == 0.0) if _ends_in_long_gap(done[self.first[i] :, i])]] = 0.0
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


def _sums(done: Array, beta: float) -> tuple[Array, float]:
    """Return the discounted sums of finished gradients and of rounds, with one finished round before the first."""
    powers = beta ** np.arange(len(done), -1, -1.0)
    return powers[0] + powers[1:] @ done, float(powers.sum())


def _rate_changed(done: Array) -> bool:
    """Return whether the last finished gradients of a worker are very unlikely with its previous completion rate."""
    idle = np.flatnonzero(done == 0.0)
    run = len(done) if not idle.size else len(done) - 1 - int(idle[-1])
    n, r = _sums(done[: len(done) - run], 0.99)
    if run == 1 and idle.size and _ends_in_long_gap(done[:-1]):
        return True
    return bool(r > n and betaln(n + 1 + run, r - n) - betaln(n + 1, r - n) < np.log(1e-4))


def _ends_in_long_gap(done: Array) -> bool:
    """Return whether the last rounds without a gradient are very unlikely with the previous completion rate."""
    before = np.trim_zeros(done, "b")
    n, r = _sums(before, 0.99)
    return bool(betaln(n, r - n + 1 + len(done) - len(before)) - betaln(n, r - n + 1) < np.log(1e-4))
