"""Simulate runs in which workers fail, on stacked parameters, as an independent check of fault tolerance.

A script decides which workers fail, and when each other worker is informed. From then on a worker no longer exchanges
messages with the failed one. If the method restarts after failures, a worker mixes only messages of workers that know
of as many failures as itself.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

import numpy as np
import scipy.sparse as sp
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.config.layout import Layout
from goco_mpi.core.mixing import age_limit
from goco_mpi.core.stragglers import StragglerModel
from goco_mpi.simulate.matrix import matrix_form
from goco_mpi.simulate.matrix.base import Finished, Links, StackedMethod
from goco_mpi.simulate.matrix.matrix_exact_diffusion import StackedExactDiffusion
from goco_mpi.simulate.matrix.matrix_gradients import StackedGradients
from goco_mpi.simulate.matrix.matrix_push_pull import StackedPushPull
from goco_mpi.simulate.matrix.matrix_push_sum import StackedPushSum

NEVER = 2**62


@dataclass(frozen=True, eq=False)
class FailureScript:
    """A script of failures.

    Attributes
    ----------
    fails_in : mapping of int to int
        For each failed worker, the first round in which it sends nothing.
    noticed : ndarray of int, shape (n_workers, n_workers)
        The first round in which worker i knows that worker k has failed; ``NEVER`` if it does not fail.
    """

    fails_in: Mapping[int, int]
    noticed: NDArray[np.int64]

    def lost(self, t: int) -> NDArray[np.bool_]:
        """Return whether worker i knows in round ``t`` that worker k has failed, shape (n_workers, n_workers)."""
        return np.asarray(self.noticed <= t)


class FailingLinks(Links):
    """The newest messages of the neighbours, without those of failed workers.

    Parameters
    ----------
    mixing_matrix, stragglers, max_age
        The arguments of `Links`.
    failures : FailureScript
    restarts : bool
        Whether the method restarts after a failure.
    """

    def __init__(
        self,
        mixing_matrix: sp.csr_array,
        stragglers: StragglerModel,
        max_age: int,
        failures: FailureScript,
        restarts: bool,
    ) -> None:
        super().__init__(mixing_matrix, stragglers, max_age)
        self.perfect = False
        self._failures = failures
        self._restarts = restarts
        self._last_lost = np.zeros(len(self.dest), dtype=np.int64)
        self._round = 0
        self._usable = np.ones(len(self.dest), dtype=bool)

    @property
    def degrees(self) -> NDArray[np.int64]:
        """Number of neighbours of each worker that have not failed, as far as it knows."""
        there = ~self._failures.lost(self._round)[self.dest, self.source]
        return np.bincount(self.dest[there], minlength=self.matrix.shape[0])

    def begin(self, t: int) -> None:
        """Start round ``t``."""
        self._round = t

    def deliver(self, messages: Array, t: int) -> None:
        """Deliver the messages of a round, except lost ones and those of failed workers."""
        if self.last is None:
            self.last = np.zeros((len(self.dest), messages.shape[1]))
        arrived = self.stragglers.arriving(self.source, self.dest, t)
        for worker, last in self._failures.fails_in.items():
            if t >= last:
                arrived &= self.source != worker
        lost = self._failures.lost(t)
        self.last[arrived] = messages[self.source[arrived]]
        self.last_round[arrived] = t
        counts = lost.sum(axis=1)
        self._last_lost[arrived] = counts[self.source[arrived]]
        self._usable = ~lost[self.dest, self.source]
        if self._restarts:
            self._usable &= self._last_lost == counts[self.dest]

    def mix(self, v: Array, t: int) -> Array:
        """Return the average of each worker's ``v`` and the usable vectors of its neighbours."""
        assert self.last is not None
        fresh = self._usable & (t - self.last_round <= self.max_age)
        weights = self._on_edges(np.where(fresh, self.weight, 0.0))
        return np.asarray((1.0 - weights.sum(axis=1))[:, None] * v + weights @ self.last[:, : v.shape[1]])

    def newest(self) -> tuple[NDArray[np.bool_], Array]:
        """Return for each edge whether there is a usable message, and the newest message."""
        assert self.last is not None
        return (self.last_round >= 0) & self._usable, self.last


def restart(method: StackedMethod, who: Finished) -> None:
    """Restart the method on some workers after a failure, if it needs that; ``who`` has one value per worker."""
    if isinstance(method, StackedExactDiffusion):
        method.psi[who] = method.x[who]
    elif isinstance(method, StackedPushPull | StackedPushSum):
        method.fraction = 1.0 / (1.0 + method.links.degrees)[:, None]
        method.sigma[who] = 0.0
        method.rho[who[method.links.dest]] = 0.0
        if isinstance(method, StackedPushPull):
            method.y[who] = method.m[who]
            method.inflow[who] = 0.0
        else:
            method.mass[who] = np.hstack([method.x[who], np.ones((np.count_nonzero(who), 1))])


class StackedWithFailures(StackedMethod):
    """A method whose workers fail by a script.

    Parameters
    ----------
    step : StackedMethod
        Uses ``links``.
    links : FailingLinks
    failures : FailureScript
    weigh : callable (list of int) -> ndarray of shape (n_workers, n_shards)
        Returns (N/M) a_ik of all workers after the failure of those in the list.
    held : ndarray of bool, shape (n_workers, n_shards)
    """

    def __init__(
        self,
        step: StackedMethod,
        links: FailingLinks,
        failures: FailureScript,
        weigh: Callable[[list[int]], Array],
        held: NDArray[np.bool_],
    ) -> None:
        self._step = step
        self._links = links
        self._failures = failures
        self._weigh = weigh
        self._held = held
        self.x = step.x

    def weights(self, worker: int, t: int) -> Array | None:
        """Return the weights of a gradient, which starts before the worker can know of failures in this round."""
        lost = np.flatnonzero(self._failures.lost(t - 1)[worker])
        if not lost.size or t >= self._failures.fails_in.get(worker, NEVER):
            return None
        return np.asarray(self._weigh(lost.tolist())[worker, self._held[worker]])

    def advance(self, g: Array, finished: Finished, eta: float, t: int) -> None:
        """Compute one round, after a restart of the workers that have just been informed of a failure."""
        self._links.begin(t)
        who = (self._failures.noticed == t).any(axis=1)
        if who.any():
            restart(self._step, who)
        self._step.advance(g, finished, eta, t)
        self.x = self._step.x


def script(n_workers: int, fails_in: dict[int, int], latest: int = 0, seed: int = 0) -> FailureScript:
    """Return a script in which the other workers are informed up to ``latest`` rounds after a failure."""
    rng = np.random.default_rng(seed)
    noticed = np.full((n_workers, n_workers), NEVER)
    for worker, round_ in fails_in.items():
        noticed[:, worker] = round_ + rng.integers(0, latest + 1, n_workers)
    return FailureScript(fails_in, noticed)


def weights_without(layout: Layout, failed: list[int]) -> np.ndarray:
    """Return (N/M) a_ik with equal weights for the surviving holders of each shard."""
    n, m = layout.n_workers, layout.placement.n_shards
    weights = np.zeros((n, m))
    for k in range(m):
        holders = [i for i in layout.placement.holders(k) if i not in failed]
        for i in holders:
            weights[i, k] = (n - len(failed)) / m / len(holders)
    return weights


def stacked_step(
    layout: Layout, n_params: int, failures: FailureScript, start: np.ndarray | None = None
) -> StackedWithFailures:
    """Return the method of a layout ready for round 0, with scripted failures."""
    options = layout.config.method
    max_age = age_limit(options.late_messages, options.max_age)
    links = FailingLinks(layout.mixing_matrix, layout.stragglers, max_age, failures, layout.method.restarts)
    form = matrix_form(options.kind)
    assert form is not None
    x = np.zeros((layout.n_workers, n_params)) if start is None else start
    known: dict[tuple[int, ...], np.ndarray] = {}

    def weigh(failed: list[int]) -> np.ndarray:
        if tuple(failed) not in known:
            known[tuple(failed)] = weights_without(layout, failed)
        return known[tuple(failed)]

    return StackedWithFailures(form.from_options(x, links, options), links, failures, weigh, layout.placement.held)


def run(step: StackedWithFailures, local_objectives, step_size: float, n_rounds: int) -> np.ndarray:
    """Compute the rounds without late gradients, and return the parameters of all workers, failed ones included."""
    gradients = StackedGradients(local_objectives)
    g, all_finished = np.zeros_like(step.x), np.ones(len(local_objectives), dtype=bool)
    for t in range(n_rounds):
        given = [step.weights(i, t) for i in range(len(local_objectives))]
        weights = np.concatenate([s.weights if w is None else w for s, w in zip(local_objectives, given, strict=True)])
        gradients.into(g, step.x, all_finished, weights)
        step.advance(g, all_finished, step_size, t)
    return step.x
