"""Compute one worker's coded gradient of an objective of the user's own."""

import math
from collections.abc import Iterator, Sequence
from typing import Any, Protocol

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core.local_objective import LocalObjective
from goco_mpi.core.step_size import difference_step
from goco_mpi.errors import InputError

MAX_SAMPLE = 30
"""Items of a container from which its size is estimated."""


class ShardObjective(Protocol):
    """Interface of a custom objective: the loss f_k of a shard, and its gradient. A shard may be any object."""

    def loss(self, x: Array, shard: Any) -> float:
        """Return f_k(x)."""

    def gradient(self, x: Array, shard: Any, out: Array) -> object:
        """Write grad f_k(x) into ``out``, or return it."""


def _n_entries(value: object, depth: int = 3) -> int:
    """Return the entries of an array, a frame or a tensor, or of those in a container or in an object's attributes.

    Examples
    --------
    >>> _n_entries({"rows": (np.ones((5, 2)), [0.0] * 5), "name": "north"})
    16
    """
    if isinstance(n_stored := getattr(value, "nnz", None) if hasattr(type(value), "nnz") else None, int):
        return n_stored
    if hasattr(type(value), "shape") and isinstance(shape := getattr(value, "shape", None), tuple):
        return int(math.prod(n for n in shape if isinstance(n, int)))
    if isinstance(value, slice) and all(isinstance(end, int | np.integer) for end in (value.start or 0, value.stop)):
        value = range(value.start or 0, value.stop)
    if not isinstance(value, list | tuple | range):
        value = list((value if isinstance(value, dict) else getattr(value, "__dict__", {})).values())
    if not (value and depth):
        return 1
    sample = value[:: 1 + len(value) // MAX_SAMPLE]
    return sum(_n_entries(part, depth - 1) for part in sample) * len(value) // len(sample)


class CustomObjective(LocalObjective):
    """Local objective with a custom loss function.

    Parameters
    ----------
    objective : ShardObjective
    n_params : int
    shards : sequence of object
        The shards that this worker holds.
    weights : ndarray of shape (n_shards,)
        (N/M) a_ik of each shard.
    owned : ndarray of shape (n_shards,)
        1/M for a shard that this worker includes in its loss, 0 for the others.

    Raises
    ------
    InputError
        By `gradient_blocks` if the gradient does not have the shape of x, and by `loss` if the loss is not a number.
    """

    has_whole_shards = True

    def __init__(
        self, objective: ShardObjective, n_params: int, shards: Sequence[Any], weights: Array, owned: Array
    ) -> None:
        self.objective = objective
        self.n_params = n_params
        self.n_shards = len(shards)
        self._shards = shards
        self.weights = weights
        self._owned = owned
        self._term = np.full(n_params, np.nan)
        self._called = False

    @property
    def load(self) -> int:
        """The entries of the arrays in the shards. Shards without arrays count as equally large."""
        return sum(max(_n_entries(shard), 1) for shard in self._shards)

    def reweighted(self, weights: Array) -> CustomObjective:
        """Return the same shards with other weights."""
        return CustomObjective(self.objective, self.n_params, self._shards, weights, self._owned)

    def owning(self, owned: NDArray[np.bool_], n_shards: int) -> CustomObjective:
        """Return the same shards, with a loss that includes only the ``owned`` ones, by 1 / M each."""
        return CustomObjective(self.objective, self.n_params, self._shards, self.weights, owned / n_shards)

    def gradient_blocks(self, params: Array, out: Array, shard: int | None = None) -> Iterator[None]:
        """Compute the gradient of one shard after the other, or of one only, and yield after each."""
        out[:] = 0.0
        for index in range(self.n_shards) if shard is None else (shard,):
            self._compute_term(params, self._shards[index])
            self._term *= self.weights[index]
            out += self._term
            yield

    def is_rounded(self, params: Array) -> bool:
        """Return whether the gradient of the first shard is computed in single precision, judged by its digits."""

        def single(point: Array) -> NDArray[np.float32] | None:
            self._compute_term(point, self._shards[0])
            with np.errstate(over="ignore"):
                rounded = self._term.astype(np.float32)
            return rounded if np.array_equal(rounded, self._term) else None

        if not self.n_shards:
            return False
        # Round numbers prove nothing at the start. Beside it, a penalty in double precision may add digits.
        at_start = single(params)
        has_all_digits = at_start is not None and bool((at_start.view(np.uint32) & 0xFF).any())
        return has_all_digits or single(params + difference_step(params)) is not None

    def _compute_term(self, params: Array, shard: Any) -> None:
        """Write the gradient of a shard into the buffer, whether the objective writes or returns it."""
        returned = self.objective.gradient(params, shard, out=self._term)
        if returned is not None and returned is not self._term:
            self._term[:] = self._vector(returned)
        elif not self._called and np.isnan(self._term).all():
            raise InputError(
                f"gradient(x, shard, out) of {type(self.objective).__name__} must write the gradient into out, or "
                "return it. It returned nothing and left out unchanged."
            )
        self._called = True

    def _vector(self, returned: object) -> Array:
        """Return the result of the objective's ``gradient`` as a vector of shape (n_params,)."""
        try:
            array = np.asarray(returned, dtype=np.float64)
        except TypeError, ValueError:
            found = f"{returned!r}"
        else:
            if array.size == self.n_params:
                return array.reshape(-1)
            found = f"an array of shape {array.shape}"
        raise InputError(
            f"gradient(x, shard, out) of {type(self.objective).__name__} must return {self.n_params} numbers, as many "
            f"as x has. Got {found}. Return the gradient with respect to x, or write it into out."
        )

    def loss(self, params: Array) -> float:
        """Return the sum of the losses of the shards that this worker owns, divided by M."""
        parts = zip(self._owned, self._shards, strict=True)
        return float(sum(weight * self._loss(params, shard) for weight, shard in parts if weight))

    def term(self, params: Array, shard: int, out: Array) -> float:
        """Return one shard's part of the loss, and write its gradient into ``out``."""
        weight = float(self._owned[shard])
        self._compute_term(params, self._shards[shard])
        np.multiply(self._term, weight, out=out)
        return weight * self._loss(params, self._shards[shard])

    def _loss(self, params: Array, shard: Any) -> float:
        returned = self.objective.loss(params, shard)
        try:
            return float(returned)
        except TypeError, ValueError:
            raise InputError(
                f"loss(x, shard) of {type(self.objective).__name__} must return a number. Got {returned!r}. Return the "
                "shard's loss at x, such as a mean over its rows."
            ) from None
