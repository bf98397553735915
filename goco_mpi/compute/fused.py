"""Sums of products of long vectors in one pass, without temporary arrays and without the interpreter's lock."""

import math
from collections.abc import Sequence
from typing import Any

import numpy as np

from goco_mpi.compute import kernels, threads
from goco_mpi.compute.vectors import PART_LENGTH, Array

Product = tuple[Any, ...]
"""A number, and one to three contiguous vectors."""


def combine(*assignments: tuple[Array, Sequence[Product]], totals: Sequence[Product] = (), uncounted: int = 0) -> Array:
    """Set vectors to sums of products, one after the other, and return the sums over the elements of more products.

    These sums leave out the last ``uncounted`` elements.

    Examples
    --------
    >>> x, out = np.array([1.0, 2.0]), np.empty(2)
    >>> combine((out, [(3.0, x), (-1.0, x, x)]), totals=[(1.0, out, x)]).tolist(), out.tolist()
    ([6.0], [2.0, 2.0])
    """
    steps: list[Product]
    steps = [(out if k == len(own) else None, *one) for out, own in assignments for k, one in enumerate(own, 1)]
    steps += [(None, *one) for one in totals]

    def compute(part: slice) -> Array:
        found = np.zeros(len(totals))
        if kernels.compiled is not None:
            kernels.compiled.combine(steps, len(steps) - len(totals), part.start, part.stop, found)
            return found
        for out, products in assignments:
            out[part] = sum(_value(one, part) for one in products)
        return np.array([_value(one, part).sum() for one in totals])

    length = len(steps[0][2]) - uncounted
    if uncounted and assignments:
        compute(slice(length, length + uncounted))
    return np.asarray(threads.added(compute, threads.parts(length, 32 * length), calls_blas=False))


def weighted_sum(out: Array, terms: Sequence[tuple[float, Array]]) -> None:
    """Set a vector to the sum of others, each times its weight. Long ones take one pass, as they exceed the cache.

    Examples
    --------
    >>> weighted_sum(out := np.empty(2), [(2.0, np.ones(2)), (-1.0, np.arange(2.0))])
    >>> out.tolist()
    [2.0, 1.0]
    """
    if out.size > PART_LENGTH and all(map(_is_plain, (out, *(vector for _, vector in terms)))):
        combine((out, terms))
        return
    np.multiply(terms[0][1], terms[0][0], out=out)
    for weight, vector in terms[1:]:
        out += vector if weight == 1.0 else weight * vector


def _is_plain(vector: Array) -> bool:
    return vector.ndim == 1 and vector.dtype == np.float64 and vector.flags.c_contiguous


def _value(product: Product, part: slice) -> Any:
    return math.prod((vector[part] for vector in product[1:]), start=product[0])
