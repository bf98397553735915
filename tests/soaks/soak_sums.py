"""Many short runs of the default method with slow, frozen and killed ranks: make soak SOAK=sums.

Each start of mpiexec has 2 to 16 ranks, which train some tens of times. Each training has other slow ranks, and from
outside a random rank is frozen now and then. After each training the ranks compare their parameters in all rounds, bit
by bit. Every other training divides its vectors, and sends them in blocks, as if they were long. Every
third has wide sparse rows, and from four ranks on its solver is in slices; in half of these runs only the results are
compared, so that the slices are not joined in each round. One rank also stops between its sends. In most trainings the
nodes count as unequal, so that the pieces are dealt out.

With --kills (Open MPI 5), each start has one training, in which a rank is killed: after a round, or between two sends.
"""

import itertools
import os
import signal
import sys
import time
import zlib
from pathlib import Path
from typing import Any

import freezing_starts
import numpy as np

sys.path.insert(0, str(Path(__file__).parents[1] / "support"))
import unequal_nodes


def experiment(rng: np.random.Generator, n_ranks: int, is_wide: bool) -> dict[str, Any]:
    """Return a random experiment with slow ranks."""
    sources = {"breast_cancer": "logistic", "diabetes": "least_squares"}
    source = str(rng.choice(list(sources)))
    slow = {"kind": "slow", "ranks": rng.choice(n_ranks, int(rng.integers(0, 3)), replace=False).tolist()}
    delays = {"kind": "delays", "probability": 0.3, "delay_s": 0.01}
    data, model = {"source": source, "standardize": True}, {"kind": sources[source], "l2": 0.01}
    if is_wide:
        synthetic = {"n_samples": 1200, "n_features": 20_000, "density": 0.001, "n_classes": int(rng.choice([2, 2, 3]))}
        data = {"source": "synthetic_sparse", "synthetic": synthetic}
        model = {"kind": "logistic" if synthetic["n_classes"] == 2 else "softmax", "l2": 0.01}
        model["l1"] = float(rng.choice([0.0, 0.0, 0.0, 0.002]))  # a weaker one has Hessians that take seconds
    return {
        "seed": int(rng.integers(2**31)),
        "data": data,
        "model": model | {"refit": False, "scaled_penalty": False},
        "method": {"kind": "lbfgs", "tolerance": 1e-4 if is_wide else 1e-7},
        "inject": {"work_s": float(rng.choice([0.0, 1e-3, 5e-3])), **(slow if rng.random() < 0.5 else delays)},
    }


def train(seed: int, n_runs: int, kills: bool) -> None:
    """Train several times, and compare the parameters of all ranks."""
    import goco_mpi
    from goco_mpi.exact_sums.rules import sum_messages
    from goco_mpi.linear.solvers import hessian_plan
    from goco_mpi.mpi import broadcast_transport
    from goco_mpi.mpi.session import Session
    from goco_mpi.pieces import slices
    from goco_mpi.pieces.deal import JobSize
    from goco_mpi.protocol.observer import Observer
    from goco_mpi.run import loading

    rng = np.random.default_rng(seed)
    limits = [(sum_messages.MAX_WHOLE_SIZE, broadcast_transport.MAX_SHORT_BYTES), (8, 16)]
    slices.MIN_SLICED, hessian_plan.MIN_HEAD, hessian_plan.HEAD_ROUNDS = 1000, 64, 0.0
    loading.estimated_size = lambda *_: JobSize(2e4, 1e3, 2e5)  # or each fast rank would import scikit-learn for it
    n_bytes = broadcast_transport.n_bytes  # it is called after each send
    with Session() as session:
        for run in freezing_starts.runs(session.comm, n_runs):
            sum_messages.MAX_WHOLE_SIZE, broadcast_transport.MAX_SHORT_BYTES = limits[(seed + run) % 2]
            slowness, rows_dominate = unequal_nodes.drawn([seed, run], session.size)
            unequal_nodes.pretend(slowness[session.rank], rows_dominate)
            checksums: dict[int, int] = {}
            last = kills and run == n_runs - 1
            killed, in_round = int(rng.integers(session.size)), int(rng.integers(1, 4))
            is_wide, is_in_send = (seed + run) % 3 == 0 or (kills and seed % 2 == 0), rng.random() < 0.5
            in_round, n_sends = in_round + 3 * is_wide, itertools.count(-int(rng.integers(session.size)))

            def after_send(message: Any) -> int:
                if session.rank == killed and max(checksums, default=0) >= in_round - 1:  # noqa: B023
                    number = next(n_sends)  # noqa: B023
                    if last and is_in_send and number == 0:  # noqa: B023
                        os.kill(os.getpid(), signal.SIGKILL)
                    time.sleep(0.1 * (number in (0, 61, 150)))
                return n_bytes(message)

            broadcast_transport.n_bytes = after_send

            def after_round(round_: int, x: np.ndarray) -> None:
                checksums[round_] = zlib.crc32(x.tobytes())  # noqa: B023
                if last and session.rank == killed and round_ >= in_round + is_in_send:  # noqa: B023
                    os.kill(os.getpid(), signal.SIGKILL)

            watch = {"callback": after_round}
            if is_wide and (seed // 2 + run) % 2 == 0:  # the slices are then seldom joined
                watch = {"observers": [observer := Observer()]}
                observer.needs_params = False
                observer.after_round = lambda rank: after_round(rank.round, np.zeros(1))
            result = goco_mpi.train(experiment(rng, session.size, is_wide), **watch)
            assert result.success, result.message
            checksums[-1] = zlib.crc32(result.x.tobytes())
            if last:
                freezing_starts.end_after_kill(session.rank == killed, checksums)
            freezing_starts.check_same_bits(session.comm.allgather(checksums))


if __name__ == "__main__":
    freezing_starts.main(str(__doc__), train, runs_per_start=25)
