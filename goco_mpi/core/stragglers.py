"""Artificial slowness and lost messages: either gradients take longer, or they are dropped without any waiting.

All random numbers come from counter-based streams. The same seed slows the same workers in the same rounds, whatever
the method and the number of processes.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Annotated, Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.random_streams import Purpose, edge_uniforms, stream, uniform, uniforms
from goco_mpi.compute.vectors import Array
from goco_mpi.core import table
from goco_mpi.core.table import FINITE, NOT_NEGATIVE, Number, Probability, Seconds, Table, one_of, only_with
from goco_mpi.errors import InputError, check_range

KINDS = ("none", "slow", "delays", "bernoulli", "persistent")
DISTRIBUTIONS = ("exponential", "pareto", "constant")


class Injection(Table, frozen=True):
    """Artificial slowness and lost messages, for experiments. Leave this table out to measure your machine as it is."""

    kind: Annotated[str, one_of(*KINDS)] = "none"
    """``slow``: the gradients of some ranks take longer. ``delays``: gradients of all ranks are delayed at random. The
    others take no time, and drop gradients instead, so that simulations and MPI give the same result: ``bernoulli``: at
    random. ``persistent``: some ranks finish a gradient only in every ``factor``-th round. ``none``: nothing is
    injected but ``freezes``."""
    ranks: Annotated[tuple[int, ...], only_with("inject.kind", "slow", "persistent")] = ()
    """The slow ranks, numbered from 0."""
    factor: Annotated[Number, msgspec.Meta(ge=1.0, le=FINITE), only_with("inject.kind", "slow", "persistent")] = 10.0
    """Factor by which their gradients take longer than they really need, or than ``work_s`` if that is set."""
    work_s: Annotated[Seconds, NOT_NEGATIVE, only_with("inject.kind", *KINDS[1:])] = 0.0
    """Shortest time of a gradient: a rank that is faster sleeps for the rest."""
    probability: Annotated[Probability | tuple[Probability, ...], only_with("inject.kind", *KINDS[1:])] = 0.0
    """``bernoulli``, ``persistent``: probability that a gradient is late. ``slow``, ``delays``: probability that a
    gradient of another rank is delayed. One number, or a list with one for each rank (1: the rank never finishes)."""
    delay_s: Annotated[Seconds, NOT_NEGATIVE, only_with("inject.kind", "slow", "delays")] = 0.0
    """Mean length of a delay."""
    distribution: Annotated[str, one_of(*DISTRIBUTIONS), only_with("inject.kind", "slow", "delays")] = "exponential"
    """Distribution of the delays."""
    message_loss: Annotated[Probability | tuple[Probability, ...], only_with("inject.kind", *KINDS[1:])] = 0.0
    """Probability that a message is lost: one number, or a list with one for each sending rank."""
    per_copy: Annotated[bool, only_with("inject.kind", *KINDS[1:])] = False
    """Whether ``work_s`` is the time for one replica of a rank's share of the rows. A gradient over d replicas, as
    in ``goco``, then takes d times as long. Set it to compare methods, or numbers of replicas."""
    freezes: tuple[tuple[int, ...], ...] = ()
    """Ranks that neither compute nor send nor answer for some rounds, with any ``kind``. With [[2, 10, 50], [0, 90]],
    rank 2 is unresponsive from round 10 until the others have reached round 50, and rank 0 from round 90 until they
    have ended. The weights do not assume it. A simulation needs ``--time``."""

    @property
    def frozen_spans(self) -> list[tuple[int, int, float]]:
        """The sorted freezes: rank, first round, and the round of waking, which may be infinite."""
        return sorted((rank, first, min(end, default=math.inf)) for rank, first, *end in self.freezes)

    def first_awake(self, rank: int, round_: float) -> float:
        """Return the first round from this one on in which a rank is not frozen."""
        for frozen, first, end in self.frozen_spans:
            if frozen == rank and first <= round_ < end:
                round_ = end
        return round_

    @property
    def makes_late(self) -> bool:
        """Whether gradients are made late on purpose, so that their completion rates are known."""
        return self.kind != "none" and (self.kind != "delays" or bool(np.any(self.probability)))


@dataclass(frozen=True)
class StragglerModel:
    """Which gradients are late and which messages are lost, for all workers.

    Attributes
    ----------
    injection : Injection
    n_workers, seed : int
    paired_links : bool
        Whether a message is also lost if the one in the other direction is.
    abandons : bool
        Whether a worker stops computing a gradient when the others continue, so that a slow one never finishes.
    keeps_pace : bool
        Whether a slow worker finishes a gradient in every round, as the others wait for it or are as slow.
    delays_are_late : bool
        Whether a usual delay makes a gradient miss its deadline.
    """

    injection: Injection
    n_workers: int
    seed: int = 0
    paired_links: bool = False
    abandons: bool = False
    keeps_pace: bool = False
    delays_are_late: bool = True
    _slow: frozenset[int] = field(init=False, repr=False)
    _missed: Array = field(init=False, repr=False, compare=False)
    _delayed: Array = field(init=False, repr=False, compare=False)
    _lost: Array = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        given, missed, delayed = self.injection, np.zeros(self.n_workers), np.zeros(self.n_workers)
        if given.kind in ("bernoulli", "persistent"):
            never = np.ndim(given.probability) > 0  # one of several workers may never finish a gradient
            missed = _by_worker("probability", given.probability, self.n_workers, one_allowed=never)
        elif given.kind in ("slow", "delays"):
            delayed = _by_worker("probability", given.probability, self.n_workers, one_allowed=True)
        object.__setattr__(self, "_missed", missed)
        object.__setattr__(self, "_delayed", delayed)
        object.__setattr__(self, "_lost", _by_worker("message_loss", given.message_loss, self.n_workers))
        chosen = given.ranks if given.kind in ("persistent", "slow") else ()
        for rank in chosen:
            check_range("inject.ranks", rank, 0, self.n_workers - 1, f"There are {self.n_workers} workers.")
        object.__setattr__(self, "_slow", frozenset(chosen))

    @property
    def kind(self) -> str:
        """The injection's kind."""
        return self.injection.kind

    @property
    def lossy(self) -> bool:
        """Whether any messages are lost."""
        return bool(self._lost.any())

    def finishes(self, worker: int, round_: int) -> bool:
        """Return whether a worker finishes its gradient in this round (``bernoulli``, ``persistent``)."""
        if self.kind == "persistent" and worker in self._slow:
            return self._period > 0 and (round_ + 1) % self._period == 0
        p = self._missed[worker]
        return bool(p == 0.0 or uniform(self.seed, Purpose.STRAGGLER, round_, worker) >= p)

    def finishing(self, round_: int) -> NDArray[np.bool_]:
        """Return `finishes` of all workers, shape (n_workers,)."""
        finished = np.ones(self.n_workers, dtype=bool)
        if self._missed.any():
            finished = uniforms(self.seed, Purpose.STRAGGLER, round_, self.n_workers) >= self._missed
        if self.kind == "persistent":
            finished[list(self._slow)] = self._period > 0 and (round_ + 1) % self._period == 0
        return finished

    @property
    def _period(self) -> int:
        """Rounds that a slow worker needs for one gradient; 0 if it never finishes one."""
        slow = self._rounds_of_slow
        return 0 if math.isinf(slow) else max(1, round(slow))

    def shards_finished(self, worker: int, round_: int, n_held: int) -> int:
        """Return how many of its ``n_held`` shards a worker finishes in this round (``bernoulli``, ``persistent``).

        A gradient that is late at random was interrupted after a random number of shards. A worker that is always slow
        is still computing an earlier gradient, and has finished no shard of this one.
        """
        if self.finishes(worker, round_):
            return n_held
        if (self.kind == "persistent" and worker in self._slow) or self._missed[worker] == 1.0:
            return 0
        return int(uniform(self.seed, Purpose.SHARD_ORDER, round_, worker) * n_held)

    def shard_order(self, worker: int, round_: int, n_held: int) -> list[int]:
        """Return the random order in which a worker computes its shards."""
        places = np.arange(n_held)
        numbers = edge_uniforms(self.seed, Purpose.SHARD_ORDER, round_, np.full(n_held, worker), places)
        return [int(place) for place in np.argsort(numbers, kind="stable")]

    def shards_in_time(self, worker: NDArray[np.int64], place: NDArray[np.int64], round_: int) -> NDArray[np.bool_]:
        """Return which shards of all workers are finished in this round, by `shard_order` and `shards_finished`.

        Parameters
        ----------
        worker : ndarray of shape (n_copies,)
            The holder of each copy of a shard, ascending.
        place : ndarray of shape (n_copies,)
            Position of the copy among that worker's shards: 0, 1, ...
        round_ : int

        Returns
        -------
        ndarray of bool, shape (n_copies,)
        """
        n_held = np.bincount(worker, minlength=self.n_workers)
        n_finished = (uniforms(self.seed, Purpose.SHARD_ORDER, round_, self.n_workers) * n_held).astype(np.int64)
        n_finished[self._missed == 1.0] = 0
        if self.kind == "persistent":
            n_finished[list(self._slow)] = 0
        n_finished = np.where(self.finishing(round_), n_held, n_finished)
        numbers = edge_uniforms(self.seed, Purpose.SHARD_ORDER, round_, worker, place)
        # Sorted by worker and number, the copies of a worker stay in the block that they were in.
        drawn = np.empty_like(place)
        drawn[np.lexsort((numbers, worker))] = place
        return np.asarray(drawn < n_finished[worker])

    def arrives(self, source: int, dest: int, round_: int) -> bool:
        """Return whether the message of this round from ``source`` to ``dest`` arrives."""
        return not self.lossy or bool(self.arriving(np.array([source]), np.array([dest]), round_)[0])

    def arriving(self, source: NDArray[np.int64], dest: NDArray[np.int64], round_: int) -> NDArray[np.bool_]:
        """Return `arrives` of many messages, shaped like ``source`` and ``dest``."""
        if not self.lossy:
            return np.ones(source.shape, dtype=bool)
        there = self._passing(source, dest, round_)
        return there & self._passing(dest, source, round_) if self.paired_links else there

    def _passing(self, source: NDArray[np.int64], dest: NDArray[np.int64], round_: int) -> NDArray[np.bool_]:
        return np.asarray(edge_uniforms(self.seed, Purpose.LINK, round_, source, dest) >= self._lost[source])

    def without_seconds(self) -> StragglerModel:
        """Return the model without everything that takes time, for costs that include it."""
        changes: dict[str, Any] = {"work_s": 0.0}
        if self.kind in ("slow", "delays"):
            changes |= {"kind": "delays", "probability": 0.0}
        return self._with(**changes)

    def for_one_copy(self, n_copies: float) -> StragglerModel:
        """Return the model for the set-up on one copy of the data, if a gradient is one of so many copies."""
        return self._with(work_s=self.injection.work_s / n_copies, freezes=())

    def _with(self, **changes: Any) -> StragglerModel:
        return replace(self, injection=table.replace(self.injection, **changes))

    def slowness(self, worker: int) -> float:
        """Return how many times as long as usual a worker computes, where time is simulated."""
        return self.injection.factor if self.kind == "slow" and worker in self._slow else 1.0

    def real_slowness(self, worker: int) -> float:
        """Return how many times as long as it really computes a worker takes. ``work_s`` replaces the real time."""
        return 1.0 if self.injection.work_s else self.slowness(worker)

    def duration_s(self, worker: int, round_: int) -> float:
        """Return the shortest time of a worker's gradient in this round, in seconds."""
        given = self.injection
        if worker in self._slow and self.kind == "slow":
            return given.work_s * given.factor
        duration = given.work_s
        if self._delayed[worker] > 0.0:
            rng = stream(self.seed, Purpose.DELAY, worker, round_)
            if rng.random() < self._delayed[worker]:
                duration += given.delay_s * self._unit_delay(rng)
        return duration

    def _unit_delay(self, rng: np.random.Generator) -> float:
        """Draw a delay of mean 1."""
        if self.injection.distribution == "exponential":
            return float(rng.exponential())
        if self.injection.distribution == "pareto":
            return float(rng.pareto(2.0))  # Lomax with shape 2 has mean 1
        return 1.0

    @property
    def _cut(self) -> Array:
        """Rates at which a learned deadline drops gradients. The deadline is a multiple of the median time."""
        return np.where(self._delayed < 0.5, self._delayed * self.delays_are_late, 0.0)

    @property
    def _rounds_of_slow(self) -> float:
        """Rounds that a slow worker needs for one gradient."""
        if self.kind != "slow":
            return self.injection.factor
        return math.inf if self.abandons else 1.0 if self.keeps_pace else self.injection.factor

    def scripted(self) -> StragglerModel:
        """Return a model with the same effects for rounds in which no time passes.

        A slow worker finishes a gradient only in every ``factor``-th round, or never if it abandons them. Random
        delays, which exceed the deadline, become late gradients with the same probability.
        """
        if self.kind not in ("slow", "delays"):
            return self
        kind = "persistent" if self.kind == "slow" else "bernoulli"
        return self._with(kind=kind, probability=tuple(self._cut.tolist()), factor=self._rounds_of_slow)

    def completion_rates(self, n_held: NDArray[np.intp] | None = None) -> Array:
        """Return q_i, the share of rounds in which each worker finishes its gradient, shape (n_workers,).

        Parameters
        ----------
        n_held : ndarray of shape (n_workers,), optional
            Number of shards of each worker, if late gradients count with their finished shards. The result is then the
            share of rounds in which a worker finishes one given shard.
        """
        missed = self._missed + self._cut
        rates = 1.0 - missed
        if n_held is not None:
            parts = np.where(n_held > 0, (n_held - 1) / (2 * np.maximum(n_held, 1)), 0.0)
            rates += np.where(missed < 1.0, missed, 0.0) * parts
        if self.kind in ("persistent", "slow"):
            rates[list(self._slow)] = 1.0 / self._period if self._period else 0.0
        return rates


def _by_worker(name: str, given: float | Sequence[float], n_workers: int, one_allowed: bool = False) -> Array:
    """Check a probability, of all workers or of each, and return that of each, shape (n_workers,)."""
    values = np.asarray(given, dtype=np.float64)
    if values.ndim > 0 and len(values) != n_workers:
        raise InputError(
            f"inject.{name} must be one number or one for each rank, and there are {n_workers} ranks. "
            f"Got {len(values)} numbers."
        )
    allowed = (values >= 0.0) & ((values <= 1.0) if one_allowed else (values < 1.0))
    if not allowed.all():
        limit = "at most 1" if one_allowed else "below 1"
        raise InputError(f"inject.{name} must be at least 0 and {limit}. Got {values[~allowed].ravel()[0]:g}.")
    return np.broadcast_to(values, (n_workers,))
