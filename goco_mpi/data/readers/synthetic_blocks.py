"""Synthetic samples of any size, of which each process generates only the blocks that it needs."""

import itertools
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.compute.vectors import Array
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.block_source import BlockSource
from goco_mpi.data.split import Split
from goco_mpi.errors import InputError

BLOCK_BYTES = 1 << 20
"""Features that are generated at a time. Another value gives other samples for the same seed."""


class SyntheticBlocks(BlockSource):
    """Samples in the order of the shards, followed by the test rows. Each block has a random stream of its own.

    Features, by ``config.source``:

    - ``synthetic_regression``, ``synthetic_classification``: normal and independent. Their variances decrease
      geometrically from 1 to 1 / condition_number, which is the condition number of least squares without l2.
    - ``synthetic_sparse``: CSR, like encoded categories. The columns form ``density * n_features`` groups (at least
      one), and each row has a 1 in one column of each group. In a group of s columns this is column j with probability
      log(1 + 1 / j) / log(1 + s), which is close to Zipf's law.

    Targets: with standard normal x* and a standard normal delta_k for each shard, an output is row . (x* +
    heterogeneity delta_k). The target of ``synthetic_regression`` is output + noise. The others have labels 0, 1, ...:
    each label has an output, divided by its standard deviation without heterogeneity, and the target is the label with
    the largest output + noise * Gumbel. This is a softmax model of outputs / noise. Some labels may not occur.

    The test rows come from all shards in equal parts.

    Parameters
    ----------
    config : DataConfig
    seed : int

    Raises
    ------
    InputError
        If there are fewer training rows than shards.

    Examples
    --------
    >>> from goco_mpi.config.schema import SyntheticConfig
    >>> size = SyntheticConfig(n_samples=10**8, n_features=3)
    >>> data = DataConfig(source="synthetic_regression", synthetic=size, shards=1000)
    >>> with SyntheticBlocks(data, seed=1) as source:
    ...     source.features(10**7, 10**7 + 2).shape
    (2, 3)
    """

    def __init__(self, config: DataConfig, seed: int) -> None:
        self.name = config.source
        given = self._given = config.synthetic
        self.n_samples, self.n_features = given.n_samples, given.n_features
        self.sparse = config.source == "synthetic_sparse"
        self.dtype = np.dtype(config.number_type)
        self._n_shards, self._seed = config.n_shards, seed
        self._regression = config.source == "synthetic_regression"
        n_test, n_shards = round(self.n_samples * config.test_fraction), config.n_shards
        n_train = self.n_samples - n_test
        if n_train < n_shards:
            raise InputError(f"data.shards must be at most the number of training samples, {n_train}. Got {n_shards}.")
        if not self._regression:
            self.labels = np.arange(float(given.n_classes))
        self._groups = _bounds(self.n_features, max(1, round(given.density * self.n_features)))
        self.n_stored = (len(self._groups) - 1) * self.n_samples
        self._deviations = np.ones(self.n_features)
        if not self.sparse and self.n_features > 1:
            self._deviations = given.condition_number ** (-0.5 * np.arange(self.n_features) / (self.n_features - 1))
        # The training rows of each shard, then the test rows of each shard.
        self._parts = np.concatenate([_bounds(n_train, n_shards), n_train + _bounds(n_test, n_shards)[1:]])
        self.bounds = self._block_bounds()
        if config.partition in ("iid", "in_order"):  # without heterogeneity the rows are independent already
            shards = tuple(slice(*ends) for ends in itertools.pairwise(self._parts[: n_shards + 1].tolist()))
            self.split = Split(slice(0, n_train), slice(n_train, self.n_samples), shards)
        self._kept_targets: dict[int, Array] = {}
        self._solution = stream(seed, Purpose.GENERATED).standard_normal((self.n_features, self._n_outputs))

    @property
    def _n_outputs(self) -> int:
        return 1 if self._regression else self._given.n_classes

    def _block_bounds(self) -> NDArray[np.int64]:
        row_bytes = 12 * (len(self._groups) - 1) if self.sparse else 8 * self.n_features
        length = max(1, BLOCK_BYTES // max(row_bytes, 8 * self._n_outputs))
        starts = [np.arange(start, stop, length) for start, stop in itertools.pairwise(self._parts)]
        return np.concatenate([*starts, [self.n_samples]])

    def block_features(self, block: int) -> Any:
        """Generate a block. Its targets are kept."""
        start, stop = self.bounds[block], self.bounds[block + 1]
        part = int(np.searchsorted(self._parts, start, side="right")) - 1
        place = block - int(np.searchsorted(self.bounds, self._parts[part]))
        rng = stream(self._seed, Purpose.GENERATED, part + 1, place + 1)
        features = (self._sparse_features if self.sparse else self._dense_features)(rng, int(stop - start))
        outputs = np.asarray(features @ self._shard_solution(part % self._n_shards))
        noise = self._given.noise
        if self._regression:
            self._kept_targets[block] = outputs[:, 0] + noise * rng.standard_normal(len(outputs))
        else:
            deviation = np.sqrt(len(self._groups) - 1 if self.sparse else np.sum(self._deviations**2))
            scores = outputs / deviation + noise * rng.gumbel(size=outputs.shape)
            self._kept_targets[block] = scores.argmax(axis=1).astype(np.float64)
        return features if self.dtype == np.float64 else features.astype(self.dtype)

    def block_targets(self, block: int) -> Array:
        """Return the targets of a block, which is generated if necessary."""
        if block not in self._kept_targets:
            self._kept_features(block)
        return self._kept_targets[block]

    def _dense_features(self, rng: np.random.Generator, n_rows: int) -> Array:
        features = rng.standard_normal((n_rows, self.n_features))
        features *= self._deviations
        return features

    def _sparse_features(self, rng: np.random.Generator, n_rows: int) -> Any:
        import scipy.sparse as sp

        sizes = np.diff(self._groups)
        places = np.floor((sizes + 1.0) ** rng.random((n_rows, len(sizes)))).astype(np.int32)
        # The power may be rounded up to sizes + 1.
        indices = (self._groups[:-1] + np.minimum(places, sizes) - 1).astype(np.int32)
        indptr = np.arange(0, indices.size + 1, len(sizes), dtype=np.int32)
        return sp.csr_array((np.ones(indices.size), indices.ravel(), indptr), shape=(n_rows, self.n_features))

    def _shard_solution(self, shard: int) -> Array:
        """Return the weights of a shard's outputs, shape (n_features, n_outputs)."""
        if not self._given.heterogeneity:
            return self._solution
        own = stream(self._seed, Purpose.GENERATED, shard + 1).standard_normal(self._solution.shape)
        return self._solution + self._given.heterogeneity * own


def _bounds(n: int, parts: int) -> NDArray[np.int64]:
    """Return the bounds of ``parts`` parts of ``n`` items whose sizes differ by at most one, shape (parts + 1,)."""
    places = np.arange(parts + 1)
    return (n // parts) * places + np.minimum(places, n % parts)
