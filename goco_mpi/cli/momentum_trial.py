"""The short simulation by which ``goco init`` decides whether GOCO gets a momentum."""

from goco_mpi.config.schema import RunConfig
from goco_mpi.data.first_look import FirstLook
from goco_mpi.data.tasks import muted
from goco_mpi.errors import GocoError
from goco_mpi.linear.objectives import is_regression

TRIAL_ROUNDS, TRIAL_RANKS = 20, 8
MAX_TRIAL_SIZE = 10**7
"""Largest product of rows, features and classes for which a trial takes a few seconds."""


def needs_momentum(config: RunConfig, found: FirstLook) -> bool:
    """Return whether a classifier does not converge in a short simulation. Momentum slows down those that do."""
    from goco_mpi.simulate.simulated_rounds import simulate_experiment

    size = found.n_samples * found.n_features * max(len(found.labels), 2)
    if is_regression(found.model) or found.left_out or size > MAX_TRIAL_SIZE:
        return False
    try:
        with muted():  # the run itself prints the notices about its data
            return simulate_experiment(config.with_keys({"rounds": TRIAL_ROUNDS}), TRIAL_RANKS).converged is False
    except GocoError:  # such as too few rows for these ranks
        return False
