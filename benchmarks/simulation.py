"""A round of the simulator, against its sparse product and gradients alone.

The workers form a random regular graph of degree 6, with 32 parameters and three shards each. Half of them are late in
every round. Times are processor time of one process.
"""

import time
from collections.abc import Callable, Iterator

import numpy as np
import scipy.sparse as sp

from benchmarks.measuring import Row, Setup, figure
from goco_mpi.core import mixing_matrix, topology
from goco_mpi.core.local_objective import ModelObjective
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.linear import objectives
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.simulate.matrix import stacked_method
from goco_mpi.simulate.matrix_rounds import simulate

N_PARAMS, DEGREE, SHARDS = 32, 6, 3
L2, STEP = 1e-2, 0.05
WORKER_ROUNDS = 100_000
"""Workers times rounds in one measurement, which lasts a fraction of a second."""


def measure(setup: Setup) -> Iterator[Row]:
    """Yield rows for the overhead of a round, and one for its growth with the number of workers."""
    for n_rows in (24, 96):
        ratios = overhead(setup.repeats, n_workers=1024, n_rows=n_rows)
        yield figure(f"1024 workers with {n_rows} rows each: simulator / bare arithmetic", ratios, at_most=1.5)
    ratios = growth(setup.repeats, n_workers=16384, than=1024, n_rows=96)
    yield figure("time per worker: 16384 workers / 1024 workers", ratios, at_most=1.5)


class Network:
    """Least squares on simulated workers, and the bare arithmetic of a round on it."""

    def __init__(self, n_workers: int, n_rows: int) -> None:
        rng = np.random.default_rng(0)
        self.features = rng.standard_normal((n_workers, n_rows, N_PARAMS))
        self.targets = rng.standard_normal((n_workers, n_rows))
        self.weights = np.full((n_workers, n_rows), 1.0 / n_rows)
        graph = topology.build("random_regular", n_workers, degree=DEGREE, seed=0)
        self.mixing_matrix: sp.csr_array = mixing_matrix.metropolis(graph)
        self.rounds = max(10, WORKER_ROUNDS // n_workers)
        objective = objectives.build("least_squares", N_PARAMS, L2, None)
        self.local_objectives = []
        for features, targets, weights in zip(self.features, self.targets, self.weights, strict=True):
            rows = WeightedRows(features, targets, weights, 1.0)
            sizes, shard_weights = [n_rows // SHARDS] * SHARDS, np.full(SHARDS, 1.0 / SHARDS)
            self.local_objectives.append(ModelObjective(objective, rows, rows, sizes, shard_weights, rows))
        self.stragglers = StragglerModel(Injection(kind="bernoulli", probability=0.5), n_workers)

    def simulated_s(self) -> float:
        """Return the seconds of a round of `goco_mpi.simulate.matrix_rounds`, its set-up apart."""
        stamps: list[float] = []

        def observe(round_: int, stacked_params: object) -> bool:
            stamps.append(time.process_time())
            return True

        step = stacked_method(self.local_objectives, self.mixing_matrix, self.stragglers)
        simulate(step, self.local_objectives, lambda t: STEP, self.stragglers, self.rounds, observe=observe)
        return (stamps[-1] - stamps[0]) / self.rounds

    def bare_s(self) -> float:
        """Return the seconds of a round's sparse product and gradients alone."""
        x = np.zeros((len(self.local_objectives), N_PARAMS))
        transposed = self.features.transpose(0, 2, 1)
        start = time.process_time()
        for _ in range(self.rounds):
            residuals = (self.features @ x[:, :, None])[:, :, 0] - self.targets
            residuals *= self.weights
            gradients = (transposed @ residuals[:, :, None])[:, :, 0] + L2 * x
            x = self.mixing_matrix @ (x - STEP * gradients)
        seconds = (time.process_time() - start) / self.rounds
        self.bare_params = x
        return seconds


def overhead(repeats: int, n_workers: int, n_rows: int) -> list[float]:
    """Return the simulator's time per round / that of the bare arithmetic, measured in turn after a warm-up."""
    network = Network(n_workers, n_rows)
    return _ratios(network.simulated_s, network.bare_s, repeats)


def growth(repeats: int, n_workers: int, than: int, n_rows: int) -> list[float]:
    """Return the simulator's time per worker and round with ``n_workers`` / with ``than``; 1 is linear."""
    many, few = Network(n_workers, n_rows), Network(than, n_rows)
    return [ratio * than / n_workers for ratio in _ratios(many.simulated_s, few.simulated_s, repeats)]


def _ratios(first: Callable[[], float], second: Callable[[], float], repeats: int) -> list[float]:
    return [first() / second() for _ in range(repeats + 1)][1:]
