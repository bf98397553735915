"""Base class of the methods on stacked parameters, and the messages between simulated workers."""

from abc import ABC, abstractmethod
from typing import Any

import numpy as np
import scipy.sparse as sp
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core.stragglers import StragglerModel

Finished = NDArray[np.bool_]
MAX_DENSE = 16
"""Workers up to which a dense product is quicker than the call of a sparse one."""


class StackedMethod(ABC):
    """One method on the stacked parameters ``x`` of all workers, shape (n_workers, n_params)."""

    x: Array

    def __init__(self, x: Array, links: Links) -> None:
        self.x = x
        self.links = links

    @classmethod
    def from_options(cls, x: Array, links: Links, options: Any) -> StackedMethod:
        """Return the method with these options, before its first round."""
        return cls(x, links)

    def needs_gradient(self, t: int) -> bool:
        """Return whether round ``t`` uses gradients."""
        return True

    def weights(self, worker: int, t: int) -> Array | None:
        """Return the weights (N/M) a_ik for a worker's gradient, or None for those of its local objective."""
        return None

    def observe_work(self, done: Array, t: int) -> None:
        """Receive the fraction of its gradient that each worker finished in this round, shape (n_workers,)."""
        return

    def state_dict(self) -> dict[str, Any]:
        """Return the attributes for a checkpoint, without functions and sparse matrices, which never change."""
        return {
            name: value.state_dict() if isinstance(value, StackedMethod | Links) else value
            for name, value in vars(self).items()
            if not (callable(value) or sp.issparse(value))
        }

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned."""
        for name, value in state.items():
            if isinstance(part := getattr(self, name, None), StackedMethod | Links):
                part.load_state_dict(value)
            else:
                setattr(self, name, value)

    @abstractmethod
    def advance(self, g: Array, finished: Finished, eta: float, t: int) -> None:
        """Compute one round.

        Parameters
        ----------
        g : ndarray of shape (n_workers, n_params)
            Coded gradients. The row of a late worker is zero, or with ``late = 'reuse'`` its last finished gradient.
        finished : ndarray of bool, shape (n_workers,)
        eta : float
            Step size.
        t : int
            Number of the round, from 0.
        """


class Links:
    """The newest message that each worker has received from each neighbour.

    Parameters
    ----------
    mixing_matrix : csr_array of shape (n_workers, n_workers)
    stragglers : StragglerModel
        Decides which messages are lost.
    max_age : int
        Rounds up to which a neighbour's older message is used.

    Attributes
    ----------
    dest, source, weight : ndarray of shape (n_edges,)
        Receiver, sender and weight w_ij of each edge, sorted by receiver.
    last : ndarray of shape (n_edges, message_size) or None
        The newest message received over each edge; None before the first round.
    last_round : ndarray of shape (n_edges,)
        Round in which it was sent; a large negative number if there is none.
    perfect : bool
        Whether messages are never lost. `mix` then needs no call of `deliver`.
    """

    def __init__(self, mixing_matrix: sp.csr_array, stragglers: StragglerModel, max_age: int = 0) -> None:
        self.matrix = mixing_matrix
        self.stragglers = stragglers
        self.max_age = max_age
        entries = mixing_matrix.tocsr().sorted_indices().tocoo()
        off = (entries.row != entries.col) & (entries.data != 0.0)
        self.dest, self.source, self.weight = entries.row[off], entries.col[off], entries.data[off]
        # Row i of a matrix on the edges has the entries of the edges to worker i.
        self._row_starts = np.searchsorted(self.dest, np.arange(mixing_matrix.shape[0] + 1))
        self._ones = self._on_edges(np.ones(len(self.dest)))
        self.last_round = np.full(len(self.dest), -(2**62), dtype=np.int64)
        self.last: Array | None = None
        self.perfect = not stragglers.lossy
        self._mixing = mixing_matrix.toarray() if mixing_matrix.shape[0] <= MAX_DENSE else mixing_matrix

    @property
    def degrees(self) -> NDArray[np.int64]:
        """Number of neighbours of each worker."""
        return np.bincount(self.dest, minlength=self.matrix.shape[0])

    def state_dict(self) -> dict[str, Any]:
        """Return the newest messages, for a checkpoint."""
        return {"last": self.last, "last_round": self.last_round}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned."""
        self.last, self.last_round = state["last"], state["last_round"]

    def deliver(self, messages: Array, t: int) -> None:
        """Deliver the messages of a round, shape (n_workers, message_size), except the lost ones."""
        if self.perfect:
            self.last = messages[self.source]
            self.last_round[:] = t
            return
        if self.last is None:
            self.last = np.zeros((len(self.dest), messages.shape[1]))
        arrived = self.stragglers.arriving(self.source, self.dest, t)
        self.last[arrived] = messages[self.source[arrived]]
        self.last_round[arrived] = t

    def mix(self, v: Array, t: int) -> Array:
        """Return the average of each worker's row of ``v`` and the vectors in the messages of its neighbours.

        The vector is the first part of a message, of the same length as the rows of ``v``.
        """
        if self.perfect:
            return np.asarray(self._mixing @ v)
        assert self.last is not None
        usable = self._on_edges(np.where(t - self.last_round <= self.max_age, self.weight, 0.0))
        kept = 1.0 - usable.sum(axis=1)
        return np.asarray(kept[:, None] * v + usable @ self.last[:, : v.shape[1]])

    def collect(self, values: Array) -> Array:
        """Return for each worker the sum of ``values``, shape (n_edges, n_columns), over the edges to it."""
        return np.asarray(self._ones @ values)

    def _on_edges(self, entries: Array) -> sp.csr_array:
        """Return the matrix of shape (n_workers, n_edges) with the entry of each edge in the row of its receiver."""
        n_edges = len(entries)
        return sp.csr_array((entries, np.arange(n_edges), self._row_starts), shape=(len(self._row_starts) - 1, n_edges))

    def newest(self) -> tuple[NDArray[np.bool_], Array]:
        """Return for each edge whether a message has arrived, and the newest message."""
        assert self.last is not None
        return self.last_round >= 0, self.last
