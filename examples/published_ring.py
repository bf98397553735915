"""Repeat a published comparison of gossip, D2 and gradient tracking on a ring of 32 simulated ranks.

    python examples/published_ring.py

The problem, the learning rates and the published rounds are those of figure 7 of Vogels et al., "RelaySum for
decentralized deep learning on heterogeneous data", NeurIPS 2021. The last two are the results of its tuning without
noise, as the notebook of that figure prints them. Our random problems are other draws of the same kind. Plain gossip
gets the learning rates of D2. As in the figure, it only reaches the target if all ranks have the same optimum.
"""

from statistics import median

import numpy as np

import goco_mpi

N_RANKS, N_FEATURES, TARGET, N_SEEDS = 32, 10, 1e-6, 3
PUBLISHED = {
    "d2": {0.0: (0.3943, 18), 0.1: (0.1953, 34), 10.0: (0.1563, 54)},
    "gradient_tracking": {0.0: (0.4346, 10), 0.1: (0.01933, 301), 10.0: (0.009537, 641)},
}
"""For each method and heterogeneity: the learning rate, and the rounds until F - F* is below the target."""


class Quadratics:
    """Row i is the loss |A_i x - b_i|^2 of rank i. Each A_i has singular values from 0.5 to 1.

    The optimum has the length 1. The heterogeneity is the mean squared gradient of a rank at that point.
    """

    def __init__(self, seed: int, heterogeneity: float) -> None:
        rng = np.random.default_rng(seed)
        left, _, right = np.linalg.svd(rng.standard_normal((N_RANKS, N_FEATURES, N_FEATURES)))
        self.a = left * np.linspace(0.5, 1.0, N_FEATURES) @ right
        offsets = np.matvec(self.a, rng.standard_normal((N_RANKS, N_FEATURES)))
        offsets -= self.a @ np.linalg.lstsq(np.vstack(self.a), offsets.ravel())[0]
        offsets *= np.sqrt(heterogeneity * N_RANKS) / np.linalg.norm(2.0 * np.vecmat(offsets, self.a))
        optimum = rng.standard_normal(N_FEATURES)
        self.b = offsets + self.a @ (optimum / np.linalg.norm(optimum))
        self.lowest = np.square(offsets).sum() / N_RANKS
        self.x0, self.targets = np.zeros(N_FEATURES), np.arange(N_RANKS)

    def loss(self, x: np.ndarray, rows: np.ndarray, weights: np.ndarray) -> float:
        """Return the weighted sum of the losses of some ranks."""
        return float(weights @ np.square(self.a[rows] @ x - self.b[rows]).sum(axis=1))

    def gradient(self, x: np.ndarray, rows: np.ndarray, weights: np.ndarray, out: np.ndarray, seed: int) -> None:
        """Write its gradient."""
        out[:] = 2.0 * weights @ np.vecmat(self.a[rows] @ x - self.b[rows], self.a[rows])


def rounds_needed(kind: str, heterogeneity: float, seed: int) -> float:
    """Return the rounds of a method until the target; infinite if it needs a quarter more than published."""
    rate, published = PUBLISHED.get(kind, PUBLISHED["d2"])[heterogeneity]
    model = Quadratics(seed, heterogeneity)
    experiment = {
        "rounds": round(1.25 * published),
        "data": {"shards": N_RANKS, "partition": "in_order"},
        "topology": {"kind": "ring"},
        "method": {"kind": kind, "learning_rate": rate},
        "record": {"every": 1},
    }
    history = goco_mpi.simulate(experiment, N_RANKS, model=model).history
    return next((row["round"] for row in history if row["loss"] - model.lowest < TARGET), np.inf)


if __name__ == "__main__":
    print(f"{'method':<18} {'heterogeneity':>13} {'published':>10} {'ours':>6}   rounds of each seed")
    for kind in ("dgd", *PUBLISHED):
        for heterogeneity in PUBLISHED["d2"]:
            published = PUBLISHED[kind][heterogeneity][1] if kind in PUBLISHED else "-"
            found = [rounds_needed(kind, heterogeneity, seed) for seed in range(N_SEEDS)]
            print(f"{kind:<18} {heterogeneity:>13g} {published:>10} {median(found):>6}   {found}", flush=True)
