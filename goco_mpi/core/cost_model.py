"""Model the time of gradients and messages for simulations in seconds."""

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.errors import InputError


@dataclass(frozen=True, eq=False)
class CostModel:
    """Seconds that gradients, messages and allreduces take.

    A gradient over ``rows`` rows takes ``compute_s`` seconds, or the next of the worker's recorded times. Other numbers
    of rows take proportionally longer or shorter.

    A message takes ``overhead_s`` of the sender's time and of the receiver's. The messages of a worker leave one after
    the other with ``bytes_per_s``, and arrive ``latency_s`` later.

    Attributes
    ----------
    compute_s, rows : float
    traces : sequence of ndarray
        Recorded seconds, used again from the beginning at their end. Worker i has trace i modulo their number. Workers
        that share a trace begin at different places. An infinite time is that of a worker that never finishes.
    overhead_s, latency_s : float
    bytes_per_s : float
    seed : int

    References
    ----------
    Alexandrov et al., "LogGP", SPAA 1995.

    Examples
    --------
    >>> cost = CostModel(compute_s=0.5, rows=10.0)
    >>> cost.gradient_s(worker=0, number=0, n_rows=20)
    1.0
    """

    compute_s: float = 0.0
    rows: float = 1.0
    traces: Sequence[NDArray[np.float64]] = ()
    overhead_s: float = 0.0
    latency_s: float = 0.0
    bytes_per_s: float = math.inf
    seed: int = 0

    def __post_init__(self) -> None:
        _check_traces(self.traces)

    def gradient_s(self, worker: int, number: int, n_rows: int) -> float:
        """Return the seconds that gradient ``number`` of a worker takes over ``n_rows`` rows."""
        seconds = self._recorded_s(worker, number) if self.traces else self.compute_s
        return seconds * n_rows / self.rows if n_rows else 0.0

    def _recorded_s(self, worker: int, number: int) -> float:
        trace = self.traces[worker % len(self.traces)]
        first = 0
        if worker >= len(self.traces):  # the trace of another worker, from another place
            first = int(stream(self.seed, Purpose.COMPUTE_TIME, worker).integers(len(trace)))
        return float(trace[(first + number) % len(trace)])

    def sending_s(self, n_bytes: int) -> float:
        """Return the seconds for which a message occupies the link of its sender."""
        return n_bytes / self.bytes_per_s

    def allreduce_s(self, n_workers: int, n_bytes: int) -> float:
        """Return the seconds of an allreduce after the last worker has arrived.

        It takes 2 log2 N latencies, and sends all bytes twice.

        References
        ----------
        Thakur, Rabenseifner & Gropp, "Optimization of collective communication operations in MPICH", 2005.
        """
        if n_workers == 1:
            return 0.0
        return 2.0 * math.ceil(math.log2(n_workers)) * self.latency_s + 2.0 * n_bytes / self.bytes_per_s


def _check_traces(traces: Sequence[NDArray[np.float64]]) -> None:
    """Check that every worker has at least one time, and that all times are positive."""
    for worker, trace in enumerate(traces):
        wrong = trace[~(trace > 0.0)]
        if wrong.size or not trace.size:
            got = f"{wrong[0]:g}" if wrong.size else "none"
            raise InputError(
                "simulate.trace must have positive numbers of seconds, at least one for each worker. Got "
                f"{got} for worker {worker}. inf is a gradient that is never finished."
            )
