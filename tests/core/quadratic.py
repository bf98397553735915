"""Least squares with different shards on a simulated network, with results from theory for comparison."""

import numpy as np
from experiment_tables import changed, plain_config
from hessians import hessian

from goco_mpi.config.layout import lay_out
from goco_mpi.data.problem import load_problem
from goco_mpi.simulate.matrix import stacked_method
from goco_mpi.simulate.matrix_rounds import simulate


class Quadratic:
    """A problem with two shards per worker, three replicas of each shard, and different optima of the shards.

    Parameters
    ----------
    seed, n_workers : int
    **tables
        Tables of the experiment file, which override those below.
    """

    def __init__(self, seed: int, n_workers: int = 16, **tables: dict) -> None:
        raw = {
            "seed": seed,
            "data": {
                "source": "synthetic",
                "partition": "in_order",
                "shards": 2 * n_workers,
                "test_fraction": 0.0,
                "synthetic": {"heterogeneity": 1.0, "n_samples": 40 * n_workers, "n_features": 8, "noise": 0.1},
            },
            "model": {"kind": "least_squares", "l2": 1e-2},
            "placement": {"replication": 3},
            "method": {"message_deadline_s": float("inf")},
        }
        self.config = plain_config(changed(raw, **tables))
        self.layout, problem = lay_out(self.config, n_workers), load_problem(self.config)
        self.n_workers, self.n_params = n_workers, problem.objective.n_params
        self.local_objectives = [problem.local_objective(self.layout, worker) for worker in range(n_workers)]
        zero, rows = np.zeros(self.n_params), problem.pooled_rows()
        self.hessian = hessian(problem.objective, zero, rows)
        self.best = np.linalg.solve(self.hessian, -problem.objective.gradient(zero, rows))
        self.gap_at_zero = 0.5 * self.best @ self.hessian @ self.best
        # Coded gradients are H_i x - b_i.
        self.coded_hessians = np.array([hessian(local, zero) for local in self.local_objectives])
        self.coded_targets = np.array([-local.gradient(zero) for local in self.local_objectives])

    def gap(self, x):
        """Return the suboptimality [F(x) - F*] / [F(0) - F*] of one or several x."""
        error = np.asarray(x) - self.best
        return 0.5 * ((error @ self.hessian) * error).sum(axis=-1) / self.gap_at_zero

    def run(self, step_size, n_rounds, observe):
        """Simulate with a step size that is a number or a function of the round, and call ``observe(round, X)``."""
        method = self.config.method
        return simulate(
            stacked_method(self.local_objectives, self.layout.mixing_matrix, self.layout.stragglers, method),
            self.local_objectives,
            step_size if callable(step_size) else lambda t: step_size,
            self.layout.stragglers,
            n_rounds,
            late=method.late_gradients,
            observe=lambda t, x: observe(t, x) is None,
        )

    def late_mean(self, step_size, n_rounds, skipped):
        """Return the mean of X over all workers and over the rounds after the first ``skipped``."""
        total = np.zeros(self.n_params)

        def observe(t, x):
            if t >= skipped:
                total[:] += x.mean(axis=0)

        self.run(step_size, n_rounds, observe)
        return total / (n_rounds + 1 - skipped)

    def stationary(self, step_size, rates, mixing_matrix=None):
        """Return the fixed point of E X under X <- W (X - eta r (H X - b)), for given E W and completion rates r.

        It is exact if W and the finished workers are drawn independently in every round.
        """
        n, k = self.n_workers, self.n_params
        mixing = (self.layout.mixing_matrix if mixing_matrix is None else mixing_matrix) @ np.eye(n)
        step = np.zeros((n, k, n, k))
        step[np.arange(n), :, np.arange(n)] = np.eye(k) - step_size * rates[:, None, None] * self.coded_hessians
        moved = np.einsum("ij,jakb->iakb", mixing, step).reshape(n * k, n * k)
        drive = mixing @ (step_size * rates[:, None] * self.coded_targets)
        return np.linalg.solve(np.eye(n * k) - moved, drive.ravel()).reshape(n, k)

    def deviation_of_late_mean(self, x, rates, n_rounds):
        """Return the standard deviation of `late_mean` over ``n_rounds`` rounds about the stationary ``x``.

        The covariance of an average of T iterates is D^-1 S D^-1 / T, whatever the step, with D the derivative of
        the mean update and S its covariance: Polyak & Juditsky, SIAM J. Control Optim. 30 (1992).
        """
        coded = np.einsum("iab,ib->ia", self.coded_hessians, x) - self.coded_targets
        noise = (coded.T * (rates * (1.0 - rates))) @ coded / self.n_workers**2
        derivative = np.einsum("i,iab->ab", rates, self.coded_hessians) / self.n_workers
        inverse = np.linalg.inv(derivative)
        return np.sqrt(np.diag(inverse @ noise @ inverse.T) / n_rounds)
