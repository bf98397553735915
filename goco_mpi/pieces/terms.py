"""The terms of a sum: arrays, or vectors that are given by their nonzero entries."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import threads
from goco_mpi.errors import ArgumentError
from goco_mpi.pieces.column_terms import ColumnTerm, MaskedTerm

Array = NDArray[Any]


@dataclass(frozen=True, eq=False)
class SparseTerm:
    """A vector that is zero except at some indices. A sum has the same bits with it as with the dense vector.

    Attributes
    ----------
    indices : ndarray of int, shape (n_entries,)
        Ascending, each at most once.
    values : ndarray of shape (n_entries,)
    size : int
        Length of the vector.

    Examples
    --------
    >>> added([SparseTerm(np.array([0, 2]), np.array([1.0, 5.0]), size=3), np.ones(3)]).tolist()
    [2.0, 1.0, 6.0]
    """

    indices: Array
    values: Array
    size: int

    @property
    def shape(self) -> tuple[int]:
        """Shape of the dense vector."""
        return (self.size,)

    @property
    def dtype(self) -> np.dtype[Any]:
        """Type of the numbers."""
        return self.values.dtype

    def packed(self) -> Array:
        """Return one array with the bits of the size, the indices and the values."""
        integers = np.concatenate([[self.size], self.indices], dtype=np.int64)
        return np.concatenate([integers.view(self.dtype), self.values])

    @classmethod
    def unpacked(cls, packed: Array) -> SparseTerm:
        """Return the term of which `packed` has made an array."""
        first_value = len(packed) - (packed.nbytes - 8) // (8 + packed.itemsize)
        integers = packed[:first_value].view(np.int64)
        return cls(integers[1:], packed[first_value:], int(integers[0]))


Term = Array | SparseTerm | ColumnTerm | MaskedTerm


def as_term(value: Any) -> Term:
    """Return the result of a function as a term of float32 or float64 numbers, without a copy if it is one.

    Raises
    ------
    ArgumentError
        If the indices of a sparse term do not fit its values or its size.
    """
    if not isinstance(value, SparseTerm):
        return value if isinstance(value, ColumnTerm) else _floats(value)
    indices, values = np.asarray(value.indices), _floats(value.values)
    if indices.ndim != 1 or indices.shape != values.shape:
        raise ArgumentError(f"A SparseTerm needs one index per value. Got shapes {indices.shape} and {values.shape}.")
    if len(indices) and not (
        indices.dtype.kind in "iu"
        and 0 <= indices[0] <= indices[-1] < value.size
        and (indices[1:] > indices[:-1]).all()
    ):
        raise ArgumentError(
            f"The indices of a SparseTerm must be ascending integers from 0 to {value.size - 1}, each at most once."
        )
    return SparseTerm(indices if indices.dtype.kind == "i" else indices.astype(np.intp), values, int(value.size))


def _floats(value: Any) -> Array:
    return np.asarray(value, dtype=np.float32 if getattr(value, "dtype", None) == np.float32 else np.float64)


def add_to(total: Array | None, term: Term, spare: Array | None = None) -> Array:
    """Return a total plus a term, in the memory of the total or of ``spare`` if one is writeable. None stands for zero.

    Every sum starts at +0, so that it never contains -0. Adding a zero then changes no bit, and may be left out.
    """
    if total is not None and (total.shape != term.shape or total.dtype != term.dtype):
        return np.asarray(total + dense(term))
    free = [array for array in (total, spare) if array is not None and array.flags.writeable]
    out = free[0] if free else np.empty(term.shape, term.dtype)
    start = term.dtype.type(0) if total is None else total
    with np.errstate(all="ignore"):  # a solver rejects a trial whose terms overflow
        if not isinstance(term, np.ndarray):
            if out is not start:
                out[...] = start
            if isinstance(term, SparseTerm):
                np.add.at(out, term.indices, term.values)
            else:
                term.add_into(out)
        elif threads.count() > 1 and out.nbytes > threads.MIN_TASK_BYTES:
            first, parts = np.broadcast_to(start, out.shape), threads.parts(len(out), out.nbytes)
            threads.each(lambda part: np.add(first[part], term[part], out=out[part]), parts, calls_blas=False)
        else:
            np.add(start, term, out=out)
    return out


def plus(total: Term | None, term: Term) -> Term:
    """Return a total plus a term, as `add_to` does; without a vector of all columns if neither has one."""
    if isinstance(term, ColumnTerm) and (total is None or isinstance(total, ColumnTerm)):
        with np.errstate(all="ignore"):
            return term if total is None else total.plus(term)
    return add_to(None if total is None else dense(total), term)


def added(terms: Iterable[Term], start: Array | None = None) -> Array:
    """Return the sum of terms, from the first to the last. It continues the sum ``start``, as `add_to` does."""
    total = start
    for term in terms:
        total = add_to(total, term)
    assert total is not None  # every sum has a term
    return total


def dense(term: Term) -> Array:
    """Return a term as an array."""
    return term if isinstance(term, np.ndarray) else add_to(None, term)


def copied(term: Term) -> Term:
    """Return a term whose arrays no other code changes."""
    if isinstance(term, SparseTerm):
        return SparseTerm(term.indices.copy(), term.values.copy(), term.size)
    return term.copy() if isinstance(term, np.ndarray) else term


def read_only(value: Array) -> Array:
    """Return a view of an array that `add_to` does not change, and that is sent without a copy."""
    view = value.view()
    view.flags.writeable = False
    return view


def cut(term: Term, part: int, n_parts: int) -> Term:
    """Return one of ``n_parts`` parts of a term. If there are several, they are vectors."""
    if isinstance(term, ColumnTerm):
        return term.part(part, n_parts)
    if n_parts == 1:
        return term
    begin, end = term.size * part // n_parts, term.size * (part + 1) // n_parts
    if not isinstance(term, SparseTerm):
        return dense(term).reshape(-1)[begin:end]
    first, last = np.searchsorted(term.indices, (begin, end))
    return SparseTerm(term.indices[first:last].astype(np.int64) - begin, term.values[first:last], end - begin)
