"""k-means on the digits of scikit-learn, while one rank sleeps for three seconds.

    mpiexec -n 8 python examples/kmeans.py

The other ranks compute its part of the data meanwhile. All ranks end with the same centres, to the last bit.
"""

import sys
import time

import numpy as np
from mpi4py import MPI
from sklearn.datasets import load_digits

from goco_mpi import standby_sum

K, ROUNDS = 10, 15
FROZEN_S = 3.0


def sums_of_clusters(samples: np.ndarray, centers: np.ndarray) -> np.ndarray:
    """Return one row per cluster: the sum of its samples, their number, and their squared distance to the centre."""
    distances = ((samples[:, None, :] - centers) ** 2).sum(axis=2)
    nearest = distances.argmin(axis=1)
    chosen = nearest[:, None] == np.arange(K)
    return np.column_stack([chosen.T @ samples, chosen.sum(axis=0), (distances * chosen).sum(axis=0)])


def main() -> None:
    """Run the rounds, and print how long each rank took."""
    world = MPI.COMM_WORLD
    samples = load_digits().data
    pieces = np.array_split(samples, 7 * world.size)
    centers = samples[:K].copy()
    start = time.perf_counter()
    with standby_sum(sums_of_clusters, pieces) as total:
        for round_ in range(ROUNDS):
            if world.rank == 1 and round_ == 5:
                time.sleep(FROZEN_S)
            sums = total(centers)
            centers = total.agree(sums[:, :-2] / np.maximum(sums[:, -2:-1], 1.0))  # processors may round differently
        seconds = time.perf_counter() - start
    all_seconds, all_centers = world.gather(seconds), world.gather(centers.tobytes())
    if all_seconds is not None and all_centers is not None:
        print(f"inertia {sums[:, -1].sum():.1f} after {ROUNDS} rounds")
        print("seconds of each rank:", " ".join(f"{one:.2f}" for one in all_seconds))
        print("same centres on all ranks:", len(set(all_centers)) == 1)
    sys.stdout.flush()


if __name__ == "__main__":
    main()
