"""Synthetic samples of a linear regression, generated at once."""

import numpy as np

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.compute.vectors import Array
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.readers.array_source import ArraySource


def make_synthetic(config: DataConfig, seed: int) -> ArraySource:
    """Generate the samples that `synthetic_least_squares` describes."""
    given = config.synthetic
    if 8 * given.n_samples * given.n_features > np.iinfo(np.intp).max:  # numpy would raise a ValueError
        raise MemoryError
    features, targets = synthetic_least_squares(
        given.n_samples, given.n_features, config.n_shards, given.noise, given.heterogeneity, seed
    )
    return ArraySource(config.source, features, targets, config.number_type)


def synthetic_least_squares(
    n_samples: int, n_features: int, n_shards: int, noise: float, heterogeneity: float, seed: int
) -> tuple[Array, Array]:
    """Generate a linear regression in which each shard has its own solution.

    Features are standard normal. The targets of shard k are row . (x* + heterogeneity delta_k) + noise, where x* and
    the delta_k are standard normal. The rows are in the order of the shards, for ``data.partition = "in_order"``.

    Parameters
    ----------
    n_samples, n_features, n_shards : int
    noise, heterogeneity : float
        Standard deviations.
    seed : int

    Returns
    -------
    features : ndarray of shape (n_samples, n_features)
    targets : ndarray of shape (n_samples,)

    Examples
    --------
    >>> synthetic_least_squares(100, 3, 4, noise=0.1, heterogeneity=0.0, seed=1)[0].shape
    (100, 3)
    """
    rng = stream(seed, Purpose.SYNTHETIC)
    solution = rng.standard_normal(n_features)
    features = rng.standard_normal((n_samples, n_features))
    targets = features @ solution + noise * rng.standard_normal(n_samples)
    for shard, rows in enumerate(np.array_split(np.arange(n_samples), n_shards)):
        own = stream(seed, Purpose.SYNTHETIC, worker=shard + 1).standard_normal(n_features)
        targets[rows] += heterogeneity * (features[rows] @ own)
    return features, targets
