"""Compute on the parts of a share in all threads, with pauses in which the rank looks for messages."""

from collections.abc import Callable, Generator, Sequence

import numpy as np

from goco_mpi.compute import threads

type Steps[T] = Generator[None, None, T]
"""A computation that yields whenever its rank may look for messages."""


def in_waves[T, U](function: Callable[[T], U], items: Sequence[T], take: Callable[[T, U], object]) -> Steps[None]:
    """Compute a function of one item in each thread at a time, and take the results in their order."""

    def quietly(item: T) -> U:
        with np.errstate(all="ignore"):  # a result that is not finite ends the run
            return function(item)

    for start in range(0, len(items), threads.count()):
        wave = items[start : start + threads.count()]
        with threads.single_blas(), np.errstate(all="ignore"):
            for item, found in zip(wave, threads.each(quietly, wave), strict=True):
                take(item, found)
        yield
