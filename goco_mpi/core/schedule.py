"""Mixing weights that the user gives: one matrix, or a list of matrices that the rounds go through again and again.

    x_i <- v_i + sum_j W_t[i, j] (v_j - v_i) ,    W_t = the matrix number t modulo the period

A *link* is an entry of W_t beside the diagonal: worker j sends to worker i in round t. A round without links is a local
step. Each matrix is doubly stochastic, so that it keeps the mean of the workers, and the product of a period brings all
workers closer to that mean. `goco_mpi.core.timetable` has one worker's part of a schedule.

The graph of a schedule is the undirected union of its links, so that communicator, channels and events need no change.
"""

import itertools
import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import InputError

if TYPE_CHECKING:  # the ranks of a named schedule do not need scipy
    import scipy.sparse as sp

Links = dict[tuple[int, int], float]
"""The weights of one round, by (sender, receiver)."""

ROUNDING = 1e-5
"""Error of a sum, and of a symmetry, that needs no correction. It allows for weights with six decimals."""
PRINTED_SUM, PRINTED_WEIGHT = 1e-3, 5e-5
"""Error of a sum that is corrected, and the further error for each of its weights, which may have four decimals."""
MAX_CORRECTION = 0.3
"""Part of a weight by which that may change it."""
LEAST_GAP = 1e-9
"""Part of the disagreement that a period must remove. Less may be a rounding error."""


@dataclass(frozen=True, eq=False)
class Schedule:
    """The links of each round of a period. A worker's own vector has the rest of the weight.

    Attributes
    ----------
    n_workers : int
    rounds : tuple of dict of (int, int) to float
    """

    n_workers: int
    rounds: tuple[Links, ...]

    @cached_property
    def is_fixed(self) -> bool:
        """Whether this is one symmetric matrix, which any gossip can use like that of a graph."""
        first = self.rounds[0]
        return len(self.rounds) == 1 and all(first.get(link[::-1]) == weight for link, weight in first.items())

    def n_messages(self, n_rounds: int) -> int:
        """Return the number of messages of all workers in the first rounds."""
        n_periods, rest = divmod(n_rounds, len(self.rounds))
        return n_periods * sum(map(len, self.rounds)) + sum(map(len, self.rounds[:rest]))

    def weights_of(self, worker: int, neighbors: Sequence[int]) -> Array:
        """Return the weights that a worker gives to its neighbours in each round, shape (period, degree)."""
        return np.array([[links.get((j, worker), 0.0) for j in neighbors] for links in self.rounds])

    def product(self) -> "sp.csr_array":
        """Return the mixing matrix of a whole period.

        Examples
        --------
        >>> one_peer(4).product().toarray()[0].tolist()
        [0.25, 0.25, 0.25, 0.25]
        """
        import scipy.sparse as sp

        product = sp.eye_array(self.n_workers, format="csr")
        for links in filter(None, self.rounds):
            senders, receivers = zip(*links, strict=True)
            others = sp.csr_array((list(links.values()), (receivers, senders)), shape=product.shape)
            product = (others + sp.diags_array(1.0 - others.sum(axis=1))) @ product
        return sp.csr_array(product)

    def flows(self) -> Array:
        """Return the weights of the links added up over a period, shape (receivers, senders)."""
        flows = np.zeros((self.n_workers, self.n_workers))
        for links in self.rounds:
            for (sender, receiver), weight in links.items():
                flows[receiver, sender] += weight
        return flows

    @cached_property
    def delays(self) -> tuple[int, int]:
        """The most rounds that news of a worker needs to reach all workers, and to reach those that send to it.

        If every worker waits for all its messages, none gets a message from further ahead than the second number.

        Examples
        --------
        >>> one_peer(16).delays, from_links(2, [[(0, 1, 0.5), (1, 0, 0.5)], [], []]).delays
        ((4, 4), (3, 3))
        """
        heard = np.full((self.n_workers, self.n_workers), -1, dtype=np.int32)  # [i, j]: newest round of j at i
        to_all = to_senders = 0
        n_measured = 0
        for t, links in enumerate(itertools.cycle(self.rounds)):
            np.fill_diagonal(heard, t)
            if heard.min() >= 0:
                to_all = max(to_all, t - int(heard.min()))
                to_senders = max([to_senders, *(t - int(heard[link]) for link in links)])
                n_measured += 1
            if n_measured == len(self.rounds):
                break
            before = heard.copy()
            for sender, receiver in links:
                np.maximum(heard[receiver], before[sender], out=heard[receiver])
        return to_all, to_senders


def unreached(flows: Array, workers: Sequence[int]) -> list[int]:
    """Return those of some workers that lack a path of links among them to the largest group, or from it.

    Examples
    --------
    >>> ring = from_links(3, [[(0, 1, 0.5), (1, 2, 0.5), (2, 0, 0.5)]])
    >>> unreached(one_peer(4).flows(), [0, 2, 3]), len(unreached(ring.flows(), [0, 2]))
    ([], 1)
    """
    from scipy.sparse.csgraph import connected_components

    _, groups = connected_components(flows[np.ix_(workers, workers)] != 0.0, connection="strong")
    largest = groups[np.bincount(groups)[groups].argmax()]
    return [worker for worker, group in zip(workers, groups, strict=True) if group != largest]


def influences(flows: Array) -> Array:
    """Return the weight of each worker's steps in the point on which all agree. It is 1 if the flows are as planned.

    A worker that gets fewer messages than it sends keeps more of its own steps, and draws the others along.

    Examples
    --------
    >>> influences(np.array([[0.0, 0.1], [0.3, 0.0]])).round(2).tolist()
    [1.5, 0.5]
    """
    balance = flows.T - np.diag(flows.sum(axis=1))
    return np.asarray(np.linalg.lstsq(balance + 1.0 / len(flows), np.ones(len(flows)), rcond=None)[0])


def one_peer(n_workers: int) -> Schedule:
    """Return the one-peer exponential schedule: in successive rounds each worker sends 1, 2, 4, ... workers ahead.

    On 2^k workers, k rounds give every worker the exact mean.

    References
    ----------
    Ying et al., "Exponential graph is provably efficient for decentralized deep training", NeurIPS 2021.
    """
    distances = [1 << k for k in range((n_workers - 1).bit_length())]
    rounds = tuple({(i, (i + distance) % n_workers): 0.5 for i in range(n_workers)} for distance in distances)
    return Schedule(n_workers, rounds or ({},))


def groups(n_workers: int, size: int) -> Schedule:
    """Return the schedule in which groups of about ``size`` workers average, with other members in each round.

    In successive rounds the numbers of the members are 1, ``size``, ``size`` squared, ... apart. On size^k workers,
    k rounds give every worker the exact mean. No worker is alone in a round, and the others stay connected without it.

    Examples
    --------
    >>> [sorted(link for link in links if link[0] < link[1]) for links in groups(4, 2).rounds]
    [[(0, 1), (2, 3)], [(0, 2), (1, 3)]]
    """
    rounds: list[Links] = []
    n_groups = min(math.ceil(n_workers / size), n_workers // 2)
    while (stride := size ** len(rounds)) < n_workers:
        order = np.argsort(np.arange(n_workers) % stride, kind="stable")
        parts = [part.tolist() for part in np.array_split(order, n_groups)]
        rounds.append({(i, j): 1.0 / len(part) for part in parts for i, j in itertools.permutations(part, 2)})
    return Schedule(n_workers, tuple(rounds) or ({},))


def from_matrix(n_workers: int, matrix: Sequence[Sequence[float]]) -> Schedule:
    """Return the schedule of one matrix, whose row i has the weights that worker i gives to each worker's vector.

    Raises
    ------
    InputError
        If it has another size, is not doubly stochastic, or does not make the workers agree.
    """
    name = "topology.matrix"
    rule = f"{name} must have one row and one column for each of the {n_workers} ranks"
    if len(matrix) != n_workers:
        raise InputError(f"{rule}. Got {len(matrix)} rows. Change the matrix, or the number of ranks.")
    for rank, row in enumerate(matrix):
        if len(row) != n_workers:
            raise InputError(f"{rule}. Got {len(row)} weights in the row of rank {rank}.")
    entries = ((j, i, weight) for i, row in enumerate(matrix) for j, weight in enumerate(row) if weight or i == j)
    return _checked(name, n_workers, [_links(name, n_workers, entries)])


def from_links(n_workers: int, schedule: Sequence[Iterable[tuple[int, int, float]]]) -> Schedule:
    """Return the schedule with a list of (sender, receiver, weight) for each round. Own weights may be left out.

    Raises
    ------
    InputError
        If it names other workers, a round is not doubly stochastic, or a period does not make the workers agree.
    """
    name = "topology.schedule"
    if not schedule:
        raise InputError(f"{name} must list at least one round, such as [[[0, 1, 0.5], [1, 0, 0.5]]]. Got none.")
    rounds = [_links(f"Round {t} of {name}", n_workers, entries) for t, entries in enumerate(schedule)]
    return _checked(name, n_workers, rounds)


def _links(name: str, n_workers: int, entries: Iterable[tuple[int, int, float]]) -> Links:
    """Return the links of one round, after a check of its entries and their sums."""
    weights: Links = {}
    for sender, receiver, weight in entries:
        got = f"Got {weight:g} from rank {sender} to rank {receiver}"
        if not (0 <= sender < n_workers and 0 <= receiver < n_workers):
            raise InputError(f"{name} must name ranks from 0 to {n_workers - 1}, as there are {n_workers}. {got}.")
        if not math.isfinite(weight):
            raise InputError(f"{name} must have finite weights. {got}.")
        if (sender, receiver) in weights:
            raise InputError(f"{name} must have one weight for each link. {got}, and {weights[sender, receiver]:g}.")
        weights[sender, receiver] = weight
    links = {link: weight for link, weight in weights.items() if weight and link[0] != link[1]}
    sent, received = _flows_of(links, n_workers)
    own = np.array([weights.get((rank, rank), 1.0 - received[rank]) for rank in range(n_workers)])
    n_sent, n_received = _flows_of(dict.fromkeys(links, 1.0), n_workers)
    allowed = PRINTED_SUM + PRINTED_WEIGHT * (n_sent + n_received)
    for sums, which in ((own + received, "that rank {} gives"), (own + sent, "that the vector of rank {} gets")):
        for rank in np.flatnonzero(~(np.abs(sums - 1.0) <= allowed)):
            raise InputError(
                f"{name} must be doubly stochastic. The weights {which.format(rank)}, its own included, add up to "
                f"{sums[rank]:.7g}. Make that 1, within {PRINTED_SUM:g}."
            )
    is_exact = np.abs(own + np.array([received, sent]) - 1.0).max() <= ROUNDING
    asymmetry = ROUNDING if is_exact else ROUNDING + 2.0 * PRINTED_WEIGHT
    if all(abs(links.get(link[::-1], math.inf) - weight) <= asymmetry for link, weight in links.items()):
        return {link: (weight + links[link[::-1]]) / 2.0 for link, weight in links.items()}
    return links if is_exact else _balanced(name, n_workers, links)


def _flows_of(links: Links, n_workers: int) -> list[Array]:
    """Return the weight that each worker sends, and that which it receives."""
    return [np.asarray(np.bincount([link[end] for link in links], [*links.values()], n_workers)) for end in (0, 1)]


def _balanced(name: str, n_workers: int, links: Links) -> Links:
    """Return the nearest weights with which each worker sends as much as it receives, so that they keep the mean."""
    sent, received = _flows_of(links, n_workers)
    sizes = np.abs(Schedule(n_workers, (links,)).flows())
    sizes = sizes + sizes.T
    levels = np.linalg.lstsq(np.diag(sizes.sum(axis=1)) - sizes, received - sent, rcond=None)[0]
    balanced = {}
    for (sender, receiver), weight in links.items():
        change = float(levels[sender] - levels[receiver])
        if abs(change) > MAX_CORRECTION:
            raise InputError(
                f"{name} must be doubly stochastic. No other weights make up for the {weight:g} from rank {sender} to "
                f"rank {receiver}. Remove it, or give more decimals."
            )
        balanced[sender, receiver] = weight + abs(weight) * change
    return balanced


def _checked(name: str, n_workers: int, rounds: Sequence[Links]) -> Schedule:
    """Return the schedule of these rounds if it makes the workers agree."""
    schedule = Schedule(n_workers, tuple(rounds))
    if apart := unreached(schedule.flows(), range(n_workers)):
        raise InputError(
            f"{name} must connect all {n_workers} ranks. No round joins rank {apart[0]} to the largest group of the "
            "others. Add links, or change the number of ranks."
        )
    with np.errstate(all="ignore"):  # huge weights may overflow
        values, vectors = np.linalg.eig(np.nan_to_num(schedule.product().toarray()) - 1.0 / n_workers)
    if not (factor := np.abs(values).max()) < 1.0 - LEAST_GAP:
        rank = np.abs(vectors[:, np.abs(values).argmax()]).round(9).argmax()
        when = "Each round multiplies" if len(rounds) == 1 else f"Rounds 0 to {len(rounds) - 1} together multiply"
        raise InputError(
            f"{name} must bring the ranks closer to their mean. {when} a disagreement by {factor:.4g}, most of all at "
            f"rank {rank}. Give the ranks more of their own weight, and avoid large negative weights."
        )
    return schedule
