"""Counter-based random numbers: each draw is a function of seed, purpose, worker and round.

Any process can therefore compute the draws of any worker, in any order and without sharing the state of a generator.

A round has one stream, in which worker i jumps to number i. A stream per worker would take most of a simulation's time.
"""

import functools
from collections.abc import Callable
from enum import IntEnum
from typing import Any, cast

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import threads, vectors


class Purpose(IntEnum):
    """Purpose of a random stream. Two purposes never share random numbers."""

    TOPOLOGY = 1
    PLACEMENT = 2
    PARTITION = 3
    SPLIT = 4
    SYNTHETIC = 5
    STRAGGLER = 6
    DELAY = 7
    LINK = 8
    CURVATURE = 9
    SHARD_ORDER = 10
    COMPRESSION = 20
    BATCH = 21
    SAMPLE = 22
    COMPUTE_TIME = 30
    GENERATED = 40


def _generator(seed: int, purpose: Purpose, counter: list[int]) -> np.random.Generator:
    return np.random.Generator(np.random.Philox(_key_class()(seed, purpose), counter=np.array(counter, np.uint64)))


@functools.cache
def _key_class() -> Any:
    """Return a class that gives Philox its key. Its argument ``key`` would first draw a seed from the system."""

    class Key(np.random.bit_generator.ISeedSequence):  # a rank that draws nothing does not import numpy.random
        def __init__(self, *words: int) -> None:
            self._words = words

        def generate_state(self, n_words: int, dtype: Any = np.uint64) -> NDArray[Any]:
            return np.array(self._words, dtype)

    return Key


def stream(seed: int, purpose: Purpose, worker: int = 0, round_: int = 0) -> np.random.Generator:
    """Return the generator of one (seed, purpose, worker, round).

    Parameters
    ----------
    seed : int
        The experiment's seed, non-negative.
    purpose : Purpose
        Use of the random numbers.
    worker, round_ : int
        Both non-negative.

    Returns
    -------
    numpy.random.Generator
        Uses the Philox bit generator with the key (seed, purpose) and a counter that starts at (worker, round).

    References
    ----------
    Salmon, Moraes, Dror & Shaw, "Parallel random numbers: as easy as 1, 2, 3", SC 2011.

    Examples
    --------
    >>> a = stream(1, Purpose.STRAGGLER, worker=3, round_=7).random()
    >>> a == stream(1, Purpose.STRAGGLER, worker=3, round_=7).random()
    True
    """
    # Drawing advances the two low words of the counter; worker and round are the high ones.
    return _generator(seed, purpose, [0, 0, worker, round_])


_DRAWS_PER_COUNT = 4
"""Random numbers that Philox makes from one value of its counter."""


def many_uniforms(new_stream: Callable[[], np.random.Generator], n: int) -> NDArray[np.float64]:
    """Return the first ``n`` numbers in [0, 1) of a `stream`, drawn by all threads.

    Examples
    --------
    >>> found = many_uniforms(lambda: stream(1, Purpose.SAMPLE), 200_001)
    >>> np.array_equal(found, stream(1, Purpose.SAMPLE).random(200_001))
    True
    """
    out = np.empty(n)

    def draw(part: slice) -> None:
        rng = new_stream()
        cast("np.random.Philox", rng.bit_generator).advance(part.start // _DRAWS_PER_COUNT)
        rng.random(out=out[part])

    threads.each(draw, vectors.parts(n), calls_blas=False)
    return out


def uniforms(seed: int, purpose: Purpose, round_: int, n_workers: int) -> NDArray[np.float64]:
    """Return one number in [0, 1) for each worker in a round.

    All of them come from one stream, which is much faster than one stream per worker. The number of a worker does not
    depend on how many workers there are.

    Examples
    --------
    >>> small, large = (uniforms(1, Purpose.STRAGGLER, 7, n) for n in (3, 100))
    >>> bool((small == large[:3]).all())
    True
    """
    return stream(seed, purpose, 0, round_).random(n_workers)


def uniform(seed: int, purpose: Purpose, round_: int, worker: int) -> float:
    """Return the number of one worker from `uniforms`, without drawing those of the workers before it.

    Examples
    --------
    >>> uniform(1, Purpose.STRAGGLER, 7, 42) == float(uniforms(1, Purpose.STRAGGLER, 7, 100)[42])
    True
    """
    count, index = divmod(worker, _DRAWS_PER_COUNT)
    return float(_generator(seed, purpose, [count, 0, 0, round_]).random(index + 1)[-1])


def edge_uniforms(
    seed: int, purpose: Purpose, round_: int, source: NDArray[np.int64], dest: NDArray[np.int64]
) -> NDArray[np.float64]:
    """Return one number in [0, 1) for each directed edge in a round, shaped like ``source`` and ``dest``.

    Both ends must be below 2^32. The number of an edge is element ``source 2^32 + dest`` of a SplitMix64 sequence,
    whose start is drawn for the round. Each element can be computed on its own, so that a few array operations serve
    all edges of a large sparse graph, and the number of an edge does not depend on the other edges.

    References
    ----------
    Steele, Lea & Flood, "Fast splittable pseudorandom number generators", OOPSLA 2014.

    Examples
    --------
    >>> edge_uniforms(1, Purpose.LINK, 7, np.array([3]), np.array([5])).round(6).tolist()
    [0.712111]
    """
    start = stream(seed, purpose, 1, round_).bit_generator.random_raw()  # worker 0 is the stream of `uniforms`
    position = (source.astype(np.uint64) << np.uint64(32)) + dest.astype(np.uint64)
    return np.asarray((split_mix(position + np.uint64(1), int(start)) >> np.uint64(11)) * 2.0**-53)


def split_mix(positions: NDArray[np.uint64], start: int) -> NDArray[np.uint64]:
    """Return some elements of the SplitMix64 sequence that begins at ``start``."""
    # Unsigned arrays compute modulo 2^64, as SplitMix64 does.
    z = positions * np.uint64(0x9E3779B97F4A7C15) + np.uint64(start)
    z = (z ^ (z >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
    z = (z ^ (z >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
    return np.asarray(z ^ (z >> np.uint64(31)))
