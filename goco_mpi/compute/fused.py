"""Sums of products of long vectors in one pass, without temporary arrays and without the interpreter's lock."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

import numpy as np

from goco_mpi.compute import kernels, threads
from goco_mpi.compute.vectors import Array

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


def _value(product: Product, part: slice) -> Any:
    return math.prod((vector[part] for vector in product[1:]), start=product[0])
