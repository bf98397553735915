"""Many short runs of partial means with slow, frozen and killed ranks: make soak SOAK=means.

Each start of mpiexec has 2 to 16 ranks, which make some runs. In each run other ranks are slow, and which ones changes
in the middle. From outside a random rank is frozen now and then. Each rank counts its gradients, and the sum of the
gradients shows how many of them were used: none twice, and nearly all.
"""

import os
import signal
import time
import zlib

import freezing_starts
import numpy as np

GRADIENT_S = 5e-3


def train(seed: int, n_runs: int, kills: bool) -> None:
    """Make several runs, and compare how many gradients were computed and used."""
    from goco_mpi import partial_mean
    from goco_mpi.mpi.session import Session
    from goco_mpi.protocol import own_data

    if seed % 2:  # each rank has its own data, which these short runs then find
        own_data.N_NEEDED = 2
    rng = np.random.default_rng(seed)
    with Session() as session:
        for run in freezing_starts.runs(session.comm, n_runs):
            last, n_steps = kills and run == n_runs - 1, int(rng.integers(15, 40))
            slowness = rng.choice([1.0, 1.0, 1.0, 3.0, 10.0], (2, session.size))
            killed, in_step = int(rng.integers(session.size)), int(rng.integers(1, 15))
            n_numbers = int(
                rng.choice([session.size, 1000, 10_000, 600_000], p=[0.4, 0.3, 0.2, 0.1])
            )  # the last ones take several messages
            whole, n_computed = np.zeros(n_numbers), 0  # a long one takes more than a step to send
            state = whole[: session.size]
            with partial_mean(whole, comm=session.comm.plain) as means:
                while means.step < n_steps:
                    time.sleep(GRADIENT_S * slowness[2 * means.step // n_steps, session.rank])
                    n_computed += 1
                    gradient = np.zeros(n_numbers)
                    gradient[session.rank] = 1.0
                    means.begin(gradient, n_numbers // 2)
                    if last and session.rank == killed and means.step >= in_step:
                        os.kill(os.getpid(), signal.SIGKILL)
                    if means.average(gradient):
                        state += np.round(gradient[: session.size] * means.n_gradients)
                if last:
                    means.finish()
                    check(state, n_computed, session.rank)
                    freezing_starts.end_after_kill(session.rank == killed, {n_steps: zlib.crc32(state.tobytes())})
            check(state, n_computed, session.rank)
            assert len(set(session.comm.allgather(state.tobytes()))) == 1, "ranks have different states"


def check(state: np.ndarray, n_computed: int, rank: int) -> None:
    """Check that this rank's gradients were used once each, except for a few that it lost when it was frozen."""
    n_used = state[rank]
    assert n_used <= n_computed, f"rank {rank}: {n_used:g} gradients were used, but only {n_computed} computed"
    assert n_used >= 0.8 * n_computed - 3, f"rank {rank}: {n_used:g} of {n_computed} gradients were used"


if __name__ == "__main__":
    freezing_starts.main(str(__doc__), train, runs_per_start=5)
