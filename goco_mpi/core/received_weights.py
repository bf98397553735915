"""Measure the weight that each shard has really received, whatever the encoding weights were meant to give it.

In each round a rank gives its shards their weights in its newest message: none if that step had no gradient, or if the
message is too old. Each rank averages these weights with old rounds fading. How soon a model forgets is unknown, so
there is one average for each of several horizons. The averages of all holders add up to the weight of a shard.

    A result is *biased* if, over some horizon, one shard has clearly less weight than another.

Gradients that are late at random make the weights waver. That is noise, and is allowed for.
"""

import copy
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.protocol.attendance import GAP_PER_ROUND, LONG_GAP, MIN_GAP

HORIZONS = 10.0 * 3.0 ** np.arange(10)
"""Rounds in which the part of a round in an average falls by the factor e."""
LONGEST_PART = 0.25
"""Horizons above this part of a run do not count if its loss has settled: the model has forgotten those rounds."""
LEAST_RATIO = 0.75
"""Smallest ratio of the weights of two shards in a result without bias."""
LEAST_WHOLE_RATIO = 0.87
"""The same over the whole run, if a rank has stood still and the loss still falls: the run has not caught up then."""
N_CHANGES = 4
"""Changes of a rank's weights that are no noise, such as the beginning and the end of a pause."""
N_DEVIATIONS = 3.0
"""Standard deviations by which noise may move the weight of a shard."""
BATCH = 256
"""Steps that are added up at once, so that a round costs little."""


class Given(NamedTuple):
    """The averages of one rank. The first axis of all but the ``variances`` is that of the horizons.

    Attributes
    ----------
    rates : ndarray of shape (n_horizons,)
        Part of the rounds in which its gradient has counted.
    weights : ndarray of shape (n_horizons, n_held)
    links : ndarray of shape (n_horizons, degree)
        Part of the rounds in which it has had a recent message of each neighbour. With a schedule: the weight that
        it has given to each neighbour, as a part of the planned one.
    presence : ndarray of shape (n_horizons,)
        Part of the rounds in which it has not stood still.
    variances : ndarray of shape (n_held,)
        Of the weights from one round to the next.
    """

    rates: Array
    weights: Array
    links: Array
    presence: Array
    variances: Array


class Tally:
    """Adds up the weights that one rank gives its shards, and its contact with the neighbours.

    Parameters
    ----------
    n_held, degree : int
    max_age : float
        Further rounds in which the gradient of a message may count; at most a tenth of the rounds so far.
    planned : ndarray of shape (degree,), optional
        With a schedule: the mean mixing weights of a period. A message then counts once, whatever ``max_age`` is.
    age_grows : bool
        Whether a message counts up to the `goco_mpi.protocol.attendance.growing_age` instead.

    Examples
    --------
    >>> tally = Tally(1, 0, max_age=0)
    >>> for round_ in range(0, 1000, 4):
    ...     tally.add(round_, np.array([2.0]), [])
    >>> tally.given(1000).weights[2].round(1).tolist()
    [0.5]
    """

    def __init__(
        self, n_held: int, degree: int, max_age: float = 0.0, planned: Array | None = None, age_grows: bool = False
    ) -> None:
        self._age_grows = age_grows
        self._max_age, self._planned = max_age if planned is None else 0.0, planned
        self._degree, self._nothing = degree, np.zeros(n_held)
        self._steps: list[tuple[int, Array, Sequence[float]]] = []
        self._first = self._round = 0  # the sums are of the rounds between these
        self._sums = np.zeros((len(HORIZONS), 2 + n_held + degree))
        self._squares = np.zeros(n_held)

    def add(self, round_: int, weights: Array | None, contact: Sequence[float], newest_round: int = 0) -> None:
        """Count a step with the weights of its gradient, if it has one, and its contact with the neighbours.

        ``contact`` has the ages of their messages, or with a schedule their mixing weights. A second step in a round is
        that of a slow rank. The neighbours get it in their ``newest_round``.
        """
        if self._steps and round_ <= self._steps[-1][0]:
            round_ = max(self._steps[-1][0], newest_round)
        elif self._age_grows and newest_round > round_ + MIN_GAP:  # the first step after a freeze
            round_ = newest_round
        self._drop_late_steps(round_)
        if len(self._steps) >= BATCH:
            self._add_up(round_)
        self._steps.append((round_, self._nothing if weights is None else weights, contact))

    def _drop_late_steps(self, round_: int) -> None:
        """Before a long gap, drop the few steps without a gradient in which a woken rank did not know the round yet.

        During the gap, its neighbours have mixed the message before them.
        """
        if not (self._age_grows and self._steps) or round_ <= self._steps[-1][0] + LONG_GAP:
            return
        for _ in range(min(MIN_GAP, len(self._steps) - 1)):
            if self._steps[-1][1] is self._nothing:
                self._steps.pop()

    def assume(self, n_rounds: int, weights: Array, rate: float = 1.0) -> Tally:
        """Count the first rounds as usual ones, for a rank whose steps are unknown. Return the tally."""
        if self._age_grows and n_rounds:  # the last message counts again
            n_rounds -= 1
            self.add(n_rounds, rate * weights, [0] * self._degree)
        values = np.hstack([rate, rate * weights, np.ones(self._degree + 1)])
        self._round, self._sums = n_rounds, np.outer(-np.expm1(-n_rounds / HORIZONS), values)
        return self

    def _add_up(self, end: int) -> None:
        """Move the steps into the sums, which then reach to this round."""
        self._sums = self._sums * np.exp((self._round - end) / HORIZONS)[:, None]
        self._round, steps, self._steps = end, self._steps, []
        if not steps:
            return
        rounds, weights, contact = (np.array(column) for column in zip(*steps, strict=True))
        gaps = np.diff(rounds, append=end)

        def faded(longest: Array | float, shortest: int = 0) -> Array:
            ends = np.stack([rounds, rounds + np.clip(gaps, shortest, longest)])
            return np.asarray(np.diff(np.exp((ends - end) / HORIZONS[:, None, None]), axis=1)[:, 0])

        of_gradients = faded(1 + self._n_repeats(rounds))
        presence = faded(np.clip(GAP_PER_ROUND * rounds, MIN_GAP, LONG_GAP)).sum(axis=1, keepdims=True)
        applied = np.column_stack([weights.any(axis=1), weights])
        if self._planned is None:
            links = faded(LONG_GAP) @ (contact <= LONG_GAP)
        else:
            links = faded(1, shortest=1) @ contact / np.where(self._planned == 0.0, 1.0, self._planned)
        self._sums += np.hstack([of_gradients @ applied, links, presence])
        self._squares = self._squares + np.square(np.diff(weights[gaps > 0], axis=0)).sum(axis=0)

    def _n_repeats(self, rounds: Array) -> Array:
        """Return in how many further rounds the messages of these rounds count. A growing limit grows meanwhile."""
        if self._age_grows:
            return np.maximum(np.floor(GAP_PER_ROUND / (1.0 - GAP_PER_ROUND) * rounds), MIN_GAP)
        return np.minimum(np.floor(GAP_PER_ROUND * rounds), self._max_age)

    def given(self, last_round: int) -> Given:
        """Return the averages at the end of a run. Its ranks may have ended a few rounds apart."""
        self._drop_late_steps(last_round)
        self._add_up(max(self._reached, last_round - MIN_GAP))
        n_rounds, n_held = max(self._round - self._first, 1), len(self._nothing)
        means = self._sums / -np.expm1(-n_rounds / HORIZONS)[:, None]
        weights, links = np.split(means[:, 1:-1], [n_held], axis=1)
        squares = np.maximum(self._squares - N_CHANGES * weights.max(axis=0) ** 2, 0.0)
        return Given(means[:, 0], weights, links, means[:, -1], squares / (2 * n_rounds))

    @property
    def _reached(self) -> int:
        return self._steps[-1][0] + 1 if self._steps else self._round

    def state_dict(self) -> dict[str, Any]:
        """Return the state for a checkpoint."""
        ended = copy.copy(self)  # here the last message may still count in later rounds
        ended._add_up(self._reached)
        return {"first": ended._first, "round": ended._round, "sums": ended._sums, "squares": ended._squares}

    def load_state_dict(self, state: dict[str, Any] | None, round_: int) -> None:
        """Restore what `state_dict` returned. Earlier releases stored nothing: the tally then begins in this round."""
        if state is None:
            self._first = self._round = round_
        else:
            self._first, self._round = state["first"], state["round"]
            self._sums, self._squares = state["sums"], state["squares"]


def n_horizons(n_rounds: int) -> int:
    """Return how many of the horizons count in a run."""
    return max(int(np.searchsorted(HORIZONS, LONGEST_PART * n_rounds, side="right")), 1)


def uneven_weights(
    held: NDArray[np.bool_], ranks: Sequence[Given], n_rounds: int, has_settled: bool
) -> tuple[int, Array] | None:
    """Return the index of the horizon with the clearest bias, and the weights of the shards; None without a bias.

    ``held`` has the shape (n_ranks, n_shards).
    """
    horizons, least = HORIZONS[:, None], np.zeros(len(HORIZONS))
    least[: n_horizons(n_rounds)] = LEAST_RATIO
    if not has_settled:
        least[-1] = LEAST_WHOLE_RATIO if min(given.presence[-1] for given in ranks) < LEAST_WHOLE_RATIO else LEAST_RATIO
    weights, variances = np.zeros((len(horizons), held.shape[1])), np.zeros(held.shape[1])
    for own, given in zip(held, ranks, strict=True):
        weights[:, own] += given.weights
        variances[own] += given.variances
    noise = N_DEVIATIONS * np.sqrt(variances / np.minimum(2.0 * horizons, max(n_rounds, 1)))
    lack = least * (weights - noise).max(axis=1) - (weights + noise).min(axis=1)
    worst = int(lack.argmax())
    return (worst, weights[worst]) if lack[worst] > 0.0 else None
