"""Many short runs of the default method with slow, frozen and killed ranks: make soak-sums.

Each start of mpiexec has 2 to 16 ranks, which train some tens of times. Each training has other slow ranks, and from
outside a random rank is frozen now and then. After each training the ranks compare their parameters in all rounds, bit
by bit. Every other training divides its vectors, and sends them in blocks, as if they were long.

With --kills (Open MPI 5), each start has one training, in which a rank is killed.
"""

from __future__ import annotations

import os
import signal
import zlib
from typing import Any

import freezing_starts
import numpy as np


def experiment(rng: np.random.Generator, n_ranks: int) -> dict[str, Any]:
    """Return a random experiment with slow ranks."""
    sources = {"breast_cancer": "logistic", "diabetes": "least_squares"}
    source = str(rng.choice(list(sources)))
    slow = {"kind": "slow", "ranks": rng.choice(n_ranks, int(rng.integers(0, 3)), replace=False).tolist()}
    delays = {"kind": "delays", "probability": 0.3, "delay_s": 0.01}
    return {
        "seed": int(rng.integers(2**31)),
        "data": {"source": source, "standardize": True},
        "model": {"kind": sources[source], "l2": 0.01},
        "method": {"kind": "lbfgs"},
        "inject": {"work_s": float(rng.choice([0.0, 1e-3, 5e-3])), **(slow if rng.random() < 0.5 else delays)},
    }


def train(seed: int, n_runs: int, kills: bool) -> None:
    """Train several times, and compare the parameters of all ranks."""
    import goco_mpi
    from goco_mpi.mpi import broadcast_transport
    from goco_mpi.mpi.session import Session
    from goco_mpi.protocol.standby import sum_messages

    rng = np.random.default_rng(seed)
    limits = [(sum_messages.MAX_WHOLE_SIZE, broadcast_transport.MAX_SHORT_BYTES), (8, 16)]
    with Session() as session:
        for run in range(n_runs):
            sum_messages.MAX_WHOLE_SIZE, broadcast_transport.MAX_SHORT_BYTES = limits[(seed + run) % 2]
            checksums: dict[int, int] = {}
            last = kills and run == n_runs - 1
            killed, in_round = int(rng.integers(session.size)), int(rng.integers(1, 4))

            def after_round(round_: int, x: np.ndarray) -> None:
                checksums[round_] = zlib.crc32(x.tobytes())  # noqa: B023
                if last and session.rank == killed and round_ >= in_round:  # noqa: B023
                    os.kill(os.getpid(), signal.SIGKILL)

            result = goco_mpi.train(experiment(rng, session.size), callback=after_round)
            assert result.success, result.message
            if last:
                freezing_starts.end_after_kill(session.rank == killed, checksums)
            freezing_starts.check_same_bits(session.comm.allgather(checksums))


if __name__ == "__main__":
    freezing_starts.main(str(__doc__), train, runs_per_start=25, default_runs=1000)
