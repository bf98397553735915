"""Build the communication graph of the workers."""

from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.core.schedule import Schedule, from_links, from_matrix, one_peer
from goco_mpi.errors import InputError, check_one_of, check_range

if TYPE_CHECKING:
    import networkx as nx


@dataclass(frozen=True)
class Topology:
    """Undirected communication graph: each edge joins two different workers.

    Attributes
    ----------
    n_workers : int
        Number of workers, numbered from 0.
    edges : tuple of (int, int)
        Each edge once, smaller end first, sorted.
    schedule : Schedule, optional
        Weights that are given. The edges are then the links of all its rounds, without their directions.

    Examples
    --------
    >>> Topology(3, ((0, 1), (1, 2))).neighbors(1)
    (0, 2)
    """

    n_workers: int
    edges: tuple[tuple[int, int], ...]
    schedule: Schedule | None = None

    @property
    def changing(self) -> Schedule | None:
        """The schedule, unless every edge has the same weight in both directions and in all rounds."""
        return None if self.schedule is None or self.schedule.is_fixed else self.schedule

    @property
    def news_rounds(self) -> int:
        """The most rounds that news of a worker needs to reach all others by the schedule; 0 without changes."""
        return 0 if self.changing is None else self.changing.delays[0]

    @cached_property
    def _adjacency(self) -> tuple[tuple[int, ...], ...]:
        adjacency: list[list[int]] = [[] for _ in range(self.n_workers)]
        for a, b in self.edges:
            adjacency[a].append(b)
            adjacency[b].append(a)
        return tuple(tuple(sorted(row)) for row in adjacency)

    def neighbors(self, worker: int) -> tuple[int, ...]:
        """Return the sorted neighbours of ``worker``, itself excluded."""
        return self._adjacency[worker]

    @cached_property
    def degrees(self) -> NDArray[np.int64]:
        """Number of neighbours of each worker, ndarray of shape (n_workers,)."""
        return np.array([len(row) for row in self._adjacency], dtype=np.int64)

    def reachable_from(self, worker: int) -> set[int]:
        """Return the workers that ``worker`` can reach over edges, itself included."""
        return set().union(*self._layers(worker))

    def _layers(self, worker: int) -> Iterator[set[int]]:
        """Yield the workers at distance 0, 1, 2, ... from ``worker``: a breadth-first search."""
        seen, layer = {worker}, {worker}
        while layer:
            yield layer
            if len(seen) == self.n_workers:  # saves the last pass, the longest one on a dense graph
                return
            layer = {j for i in layer for j in self._adjacency[i]} - seen
            seen |= layer

    def without(self, workers: Collection[int]) -> Topology:
        """Return the graph without the edges of these ``workers``.

        Examples
        --------
        >>> Topology(3, ((0, 1), (1, 2))).without([2]).edges
        ((0, 1),)
        """
        removed = set(workers)
        return Topology(self.n_workers, tuple(edge for edge in self.edges if removed.isdisjoint(edge)))

    @cached_property
    def diameter(self) -> int:
        """Number of edges between the two workers that are furthest apart, in a connected graph.

        Examples
        --------
        >>> Topology(4, ((0, 1), (1, 2), (2, 3))).diameter, Topology(1, ()).diameter
        (3, 0)
        """
        return max(sum(1 for _ in self._layers(worker)) for worker in range(self.n_workers)) - 1

    def check_connected(self) -> None:
        """Check that there is a path between any two workers.

        Raises
        ------
        InputError
            If the graph is not connected. The message names a worker that cannot be reached.
        """
        reached = self.reachable_from(0)
        if len(reached) < self.n_workers:
            lost = min(set(range(self.n_workers)) - reached)
            raise InputError(
                f"topology must be a connected graph. Worker {lost} cannot be reached from worker 0 "
                f"({len(reached)} of {self.n_workers} workers can). Add edges, or raise "
                "topology.edge_probability or topology.degree."
            )


def from_edges(n_workers: int, edges: Iterable[tuple[int, int]]) -> Topology:
    """Build a graph from a list of edges in any order; repeated edges count once.

    Raises
    ------
    InputError
        If an end is not a worker, or an edge joins a worker to itself.

    Examples
    --------
    >>> from_edges(3, [(1, 0), (0, 1), (2, 1)]).edges
    ((0, 1), (1, 2))
    """
    unique: set[tuple[int, int]] = set()
    for a, b in edges:
        if not (0 <= a < n_workers and 0 <= b < n_workers) or a == b:
            raise InputError(f"topology.edges must join two different workers in 0..{n_workers - 1}. Got [{a}, {b}].")
        unique.add((min(a, b), max(a, b)))
    return Topology(n_workers, tuple(sorted(unique)))


def of_schedule(schedule: Schedule) -> Topology:
    """Build the graph of all links of a schedule."""
    union = from_edges(schedule.n_workers, (link for links in schedule.rounds for link in links))
    return Topology(union.n_workers, union.edges, schedule)


def ring(n_workers: int) -> Topology:
    """Build a ring: worker i is joined to worker i + 1, and the last one to worker 0."""
    return from_edges(n_workers, ((i, (i + 1) % n_workers) for i in range(n_workers) if n_workers > 1))


def complete(n_workers: int) -> Topology:
    """Build a complete graph: all workers are neighbours."""
    return from_edges(n_workers, ((i, j) for i in range(n_workers) for j in range(i)))


def star(n_workers: int) -> Topology:
    """Build a star: worker 0 is the only neighbour of all others."""
    return from_edges(n_workers, ((0, i) for i in range(1, n_workers)))


def exponential(n_workers: int) -> Topology:
    """Build an exponential graph: neighbours are 1, 2, 4, ... workers apart on a ring.

    References
    ----------
    Ying et al., "Exponential graph is provably efficient for decentralized deep training",
    NeurIPS 2021 (there directed; here undirected, so that the mixing matrix is symmetric).

    Examples
    --------
    >>> exponential(8).neighbors(0)
    (1, 2, 4, 6, 7)
    """
    offsets = [1 << k for k in range(n_workers.bit_length()) if 1 << k < n_workers]
    return from_edges(n_workers, ((i, (i + o) % n_workers) for i in range(n_workers) for o in offsets))


def hypercube(n_workers: int) -> Topology:
    """Build a hypercube: the numbers of neighbours differ in one bit.

    Raises
    ------
    InputError
        If ``n_workers`` is not a power of two.
    """
    if n_workers & (n_workers - 1):
        raise InputError(
            f"topology.kind = 'hypercube' needs a power of two workers. Got {n_workers}. "
            "Use 'exponential', which takes any number."
        )
    bits = range(n_workers.bit_length() - 1)
    return from_edges(n_workers, ((i, i ^ (1 << b)) for i in range(n_workers) for b in bits))


def grid(n_workers: int, *, periodic: bool = False) -> Topology:
    """Build a grid as square as the number of workers allows.

    Parameters
    ----------
    n_workers : int
        Number of workers.
    periodic : bool
        Whether to join opposite sides, which makes it a torus.

    Examples
    --------
    >>> grid(6).neighbors(1)
    (0, 2, 4)
    """
    rows = max(r for r in range(1, int(n_workers**0.5) + 1) if n_workers % r == 0)
    cols = n_workers // rows
    edges = []
    for r in range(rows):
        for c in range(cols):
            if c + 1 < cols or (periodic and cols > 2):
                edges.append((r * cols + c, r * cols + (c + 1) % cols))
            if r + 1 < rows or (periodic and rows > 2):
                edges.append((r * cols + c, (r + 1) % rows * cols + c))
    return from_edges(n_workers, edges)


MAX_DRAWS = 30
"""Number of random graphs that are drawn until one is connected."""


def _drawn(draw: Callable[[], nx.Graph[int]]) -> Topology:
    """Return the first random graph that is connected, or the last one."""
    for _ in range(MAX_DRAWS):
        graph = draw()
        topology = from_edges(graph.number_of_nodes(), ((int(a), int(b)) for a, b in graph.edges))
        if len(topology.reachable_from(0)) == topology.n_workers:
            break
    return topology


def random_regular(n_workers: int, *, degree: int, seed: int) -> Topology:
    """Build a random graph in which every worker has ``degree`` neighbours. It is drawn until it is connected.

    Raises
    ------
    InputError
        If no such graph exists: 0 <= degree < n_workers and n_workers * degree even.
    """
    import networkx as nx

    check_range("topology.degree", degree, 0, n_workers - 1, f"There are {n_workers} workers.")
    if n_workers * degree % 2:
        raise InputError(
            f"topology.degree times n_workers must be even. Got {degree} x {n_workers}. Use degree {degree + 1}."
        )
    rng = stream(seed, Purpose.TOPOLOGY)
    return _drawn(lambda: nx.random_regular_graph(degree, n_workers, seed=rng))


def erdos_renyi(n_workers: int, *, edge_probability: float, seed: int) -> Topology:
    """Build a random graph that joins each pair of workers with probability ``edge_probability``.

    It is drawn until it is connected.
    """
    import networkx as nx

    check_range("topology.edge_probability", edge_probability, 0.0, 1.0)
    rng = stream(seed, Purpose.TOPOLOGY)
    return _drawn(lambda: nx.gnp_random_graph(n_workers, edge_probability, seed=rng))


KINDS: dict[str, Callable[..., Topology]] = {
    "ring": ring,
    "grid": grid,
    "torus": lambda n_workers: grid(n_workers, periodic=True),
    "hypercube": hypercube,
    "complete": complete,
    "star": star,
    "exponential": exponential,
    "random_regular": random_regular,
    "erdos_renyi": erdos_renyi,
    "edges": lambda n_workers, *, edges: from_edges(n_workers, edges),
    "one_peer": lambda n_workers: of_schedule(one_peer(n_workers)),
    "matrix": lambda n_workers, *, matrix: of_schedule(from_matrix(n_workers, matrix)),
    "schedule": lambda n_workers, *, schedule: of_schedule(from_links(n_workers, schedule)),
}


def build(kind: str, n_workers: int, **options: Any) -> Topology:
    """Build a connected topology by name.

    Parameters
    ----------
    kind : str
        A key of ``KINDS``.
    n_workers : int
        Number of workers, at least 1.
    **options
        What that kind takes: ``degree``, ``edge_probability``, ``seed``, ``edges``, ``matrix``, ``schedule``.

    Raises
    ------
    InputError
        If the kind is unknown, there is no such graph, or it is not connected.

    Examples
    --------
    >>> build("torus", 9).degrees.tolist()
    [4, 4, 4, 4, 4, 4, 4, 4, 4]
    """
    check_one_of("topology.kind", kind, KINDS)
    topology = KINDS[kind](n_workers, **options)
    topology.check_connected()
    return topology
