"""The samples of a source in pieces, before their features are read."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.data.read_rows import read_features, read_targets
from goco_mpi.data.source import Source
from goco_mpi.data.split import Rows, Split
from goco_mpi.linear.objectives import Objective, WeightedRows
from goco_mpi.linear.preparation import Preparation
from goco_mpi.pieces.ranks import Ranks


@dataclass(frozen=True, eq=False, kw_only=True)
class Samples:
    """Rows as the source has them, for `fit`. An experiment has `goco_mpi.data.run_samples.RunSamples`.

    Attributes
    ----------
    split : Split
        Its shards are the pieces.
    weights, offsets : ndarray of shape (n_samples,) or None
    has_fold_keys, intercept : bool
        Whether the rows get their group or time, and a column of ones.
    objective : Objective or None
        That of an experiment.
    """

    split: Split
    weights: Array | None
    offsets: Array | None
    has_fold_keys: bool
    intercept: bool = False
    objective: Objective | None = None

    def read(self, source: Source, parts: Sequence[Rows], last_use: bool = False) -> WeightedRows:
        """Read several selections of rows, one after the other, or raise an `InputError`. They are not scaled yet."""
        features = read_features(source, parts, self.intercept, last_use=last_use)
        targets = read_targets(source, parts)  # second: some sources get them with the features
        weights = np.ones(len(targets)) if self.weights is None else _selected(self.weights, parts)
        offsets = None if self.offsets is None else _selected(self.offsets, parts)
        keys = read_targets(source, parts, fold_keys=True) if self.has_fold_keys else None
        return WeightedRows(features, targets, weights, offsets=offsets, fold_keys=keys)

    def prepare(
        self, source: Source, train: WeightedRows, test: WeightedRows, owned: Mapping[int, Rows], group: Ranks
    ) -> Preparation:
        """Return the names and the encoding of the columns, with labels if the targets are words. Collective.

        Parameters
        ----------
        source : Source
        train, test : WeightedRows
            The rows of this rank.
        owned : mapping of int to Rows
            For each piece that this rank sums up, where its rows are in ``train``. Each piece is summed up by one rank.
        group : Ranks
        """
        return Preparation(
            source.words,
            feature_names=None if source.feature_names is None else np.array(source.feature_names),
            first_feature=np.array(source.first_feature),
            encoding=source.stored_encoding,
        )


def _selected(values: Array, parts: Sequence[Rows]) -> Array:
    return np.concatenate([np.empty(0), *(values[rows] for rows in parts)])
