"""The base class of encoders, and the copy of a vector that its receivers keep."""

from abc import ABC, abstractmethod
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.compute.vectors import Array


@dataclass
class Copy:
    """A public copy of a worker's vector. After lost messages a neighbour's copy may be older than the worker's own.

    Attributes
    ----------
    value : ndarray of shape (n_params,)
    known : ndarray of shape (n_params,), bool
        Which coordinates are new enough to be used.
    number : int
        Number of the last message received, -1 before the first.
    """

    value: Array
    known: NDArray[np.bool_]
    number: int = -1


class Codec(ABC):
    """Encodes vectors of one length as messages, and decodes messages into copies.

    Attributes
    ----------
    size : int
        Length of a message, in numbers of float64.
    contraction : float
        delta in (0, 1] with E ||C(x) - x||^2 <= (1 - delta) ||x||^2 for the compressed differences x.
    lag : float
        Bound on sqrt(sum_t ||v_t - copy_t||^2 / sum_t ||v_t+1 - v_t||^2), that is, how far copies lag behind their
        vectors.
    """

    size: int
    contraction: float
    lag: float

    def __init__(self, n_params: int, seed: int) -> None:
        self.n_params = n_params
        self.seed = seed

    def copy(self, params: Array) -> Copy:
        """Return the first copy of a worker's vector: the first parameters, which are the same on all workers."""
        return Copy(params.copy(), np.ones(params.size, dtype=bool))

    @abstractmethod
    def encode(self, vector: Array, copy: Copy, worker: int, out: Array) -> None:
        """Write a worker's next message into ``out``, shape (size,), and update its public ``copy``."""

    def decode(self, message: Array, copy: Copy, worker: int, max_age: int) -> None:
        """Update the copy of ``worker`` with its message. A message that was received before changes nothing."""
        number = int(message[0])
        if number <= copy.number:
            return
        if number - copy.number - 1 > max_age:
            copy.known[:] = False
        self._take_in(message, copy, worker, number)
        copy.number = number

    @abstractmethod
    def _take_in(self, message: Array, copy: Copy, worker: int, number: int) -> None:
        """Update the copy with a newer message."""

    def _stream(self, worker: int, number: int) -> np.random.Generator:
        return stream(self.seed, Purpose.COMPRESSION, worker, number)
