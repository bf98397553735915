"""The shards of a `Sampler`, and the samples that their holders have used, also across changes of the ranks."""

import base64
import functools
import itertools
from collections.abc import Hashable, Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.torch.shard_order import ShardOrder

Place = Sequence[int]
"""A shard, a pass over it, the samples that one rank has used in that pass, and those that it has only prefetched."""


def ring_of(hosts: Sequence[Hashable]) -> list[int]:
    """Return the ranks in an order in which neighbours have different hosts, unless one host has most of the ranks.

    Examples
    --------
    >>> ring_of("aabbcc"), ring_of("abbc"), ring_of("aaa")
    ([0, 2, 4, 1, 3, 5], [1, 0, 2, 3], [0, 1, 2])
    """
    on_hosts: dict[Hashable, list[int]] = {}
    for rank, host in enumerate(hosts):
        on_hosts.setdefault(host, []).append(rank)
    groups = sorted(on_hosts.values(), key=len, reverse=True)
    ranks, n_turns = list(itertools.chain(*groups)), len(groups[0])
    return [rank for turn in range(n_turns) for rank in ranks[turn::n_turns]]


class SampleDivision:
    """Divides samples into one shard per rank, and knows how far each rank has got in its shards.

    The order of each pass follows from the seed, so that a few numbers per rank stand for the samples that it has used.
    Another division continues with one bit per sample, and skips the used ones in its first pass.

    Parameters
    ----------
    size, n_ranks, replicas, seed : int
    is_random : bool
        Whether the samples are numbered in a random order. `index_of` gives their index in the dataset.
    ring : sequence of int, optional
        An order of the ranks. Each holds its own shard and those of the next ones. Default: by their numbers.

    Attributes
    ----------
    places : dict of int to list of Place
        The last report of each rank.
    skipped : (int, ndarray of bool) or None
        A pass, and the samples that earlier divisions have used in it.
    """

    _is_random = False  # in pickles of earlier releases
    _ring: tuple[int, ...] = ()

    def __init__(
        self, size: int, n_ranks: int, replicas: int, seed: int, is_random: bool = False, ring: Sequence[int] = ()
    ) -> None:
        self._is_random, self._ring = is_random, () if list(ring) == sorted(ring) else tuple(ring)
        self._size, self._n_ranks, self._n_holders, self._seed = size, n_ranks, min(replicas, n_ranks), seed
        self.places: dict[int, list[Place]] = {}
        self.skipped: tuple[int, NDArray[np.bool_]] | None = None

    @property
    def _layout(self) -> list[int]:
        return [int(number) for number in (self._size, self._n_ranks, self._n_holders, self._seed)]

    @functools.cached_property
    def _indices(self) -> NDArray[np.int64]:
        return np.random.default_rng((self._seed, self._size)).permutation(self._size)  # no shard begins at the size

    def index_of(self, sample: int) -> int:
        """Return the index of a sample in the dataset."""
        return int(self._indices[sample]) if self._is_random else sample

    def samples_of(self, shard: int) -> range:
        """Return the sample numbers of a shard."""
        first = self._size * shard // self._n_ranks
        return range(first, max(self._size * (shard + 1) // self._n_ranks, first + 1))

    @functools.cached_property
    def lengths(self) -> NDArray[np.int64]:
        """The number of samples of each shard."""
        return np.array([len(self.samples_of(shard)) for shard in range(self._n_ranks)])

    def holders_of(self, shard: int) -> list[int]:
        """Return the ranks that draw from a shard."""
        return [self._neighbour(shard, -holder) for holder in range(self._n_holders)]

    def _neighbour(self, rank: int, distance: int) -> int:
        ring = self._ring or range(self._n_ranks)
        return ring[(ring.index(rank) + distance) % self._n_ranks]

    def orders(self, rank: int, seen: NDArray[np.float64]) -> dict[int, ShardOrder]:
        """Return the orders in which a rank continues its shards, after ``seen`` samples of each have been used.

        Without a report of the rank, each holder is assumed to have used an equal part.
        """
        found = {}
        for holder in range(self._n_holders):
            shard = self._neighbour(rank, holder)
            n_passes, n_in_pass = divmod(int(seen[shard]), int(self.lengths[shard]))
            place = n_passes, n_in_pass // self._n_holders
            if rank in self.places:
                own = [(one[1], one[2]) for one in self.places[rank] if one[0] == shard and one[1] <= n_passes]
                place = max(own, default=(n_passes, 0))
            found[shard] = ShardOrder(self.samples_of(shard), holder, self._n_holders, self._seed, place, self.skipped)
        return found

    def used(self, seen: NDArray[np.float64]) -> NDArray[np.float64]:
        """Return the counts of the shards without the samples that are only prefetched."""
        counts = seen.copy()
        for places in self.places.values():
            for shard, _, _, n_prefetched in places:
                counts[shard] -= n_prefetched
        return np.maximum(counts, 0.0)

    def state(self, seen: NDArray[np.float64]) -> dict[str, Any]:
        """Return plain numbers and texts for `resume`."""
        places = [[rank, *place[:3]] for rank in sorted(self.places) for place in self.places[rank]]
        state: dict[str, Any] = {"layout": self._layout, "places": places, "ranks": sorted(self.places)}
        if self._is_random:
            state["random"] = True
        if self._ring:
            state["ring"] = list(self._ring)
        if self.skipped is not None and (seen // self.lengths).min() <= self.skipped[0]:
            state["skipped"] = [self.skipped[0], base64.b64encode(np.packbits(self.skipped[1]).tobytes()).decode()]
        return state

    def resume(self, seen: NDArray[np.float64], state: Mapping[str, Any] | None) -> NDArray[np.float64]:
        """Continue after the counts and the `state` of any division; return the counts of these shards."""
        if state is None or (state["layout"][:2] != [self._size, len(seen)]):
            state = {"layout": [self._size, len(seen), self._n_holders, self._seed], "places": [], "ranks": []}
            if len(seen) == self._n_ranks and not self._is_random:
                return seen.copy()
        size, n_ranks, n_holders, seed = state["layout"]
        before = SampleDivision(size, n_ranks, n_holders, seed, state.get("random", False), state.get("ring", ()))
        before.places = {rank: [] for rank in state["ranks"]}
        for rank, *place in state["places"]:
            before.places[rank].append([*place, 0])
        if "skipped" in state:
            bits = np.frombuffer(base64.b64decode(state["skipped"][1]), np.uint8)
            before.skipped = state["skipped"][0], np.unpackbits(bits, count=self._size).astype(bool)
        if (before._layout, before._is_random, before._ring) == (self._layout, self._is_random, self._ring):
            self.places, self.skipped = before.places, before.skipped
            return seen.copy()
        n_passes, n_in_pass = divmod(int(seen.sum()), self._size)
        counts = n_passes * self.lengths.astype(np.float64)
        if n_in_pass:
            is_used = before._used_in(n_passes, seen)
            if before._is_random:
                is_used[before._indices] = is_used.copy()
            if self._is_random:
                is_used = is_used[self._indices]
            self.skipped = n_passes, is_used
            counts += [is_used[one.start : one.stop].sum() for one in map(self.samples_of, range(self._n_ranks))]
            self.places = {rank: [] for rank in range(self._n_ranks)}
        if not before.places:  # only the counts are known; whole numbers, whose sum has no rounding error
            counts += (seen.sum() - counts.sum() + np.arange(self._n_ranks)) // self._n_ranks
        return np.maximum(counts, 0.0)

    def _used_in(self, n_passes: int, seen: NDArray[np.float64]) -> NDArray[np.bool_]:
        """Return for each sample whether it has been used in a pass."""
        is_used = np.zeros(self._size, bool)
        if self.skipped is not None and self.skipped[0] == n_passes:
            is_used |= self.skipped[1]
        for rank in range(self._n_ranks):
            for shard, order in self.orders(rank, seen).items():
                if seen[shard] // len(order) > n_passes:
                    is_used[self.samples_of(shard).start : self.samples_of(shard).stop] = True
                elif order.n_passes == n_passes and order.n_drawn:
                    is_used[order.drawn()] = True
        return is_used
