"""The samples of a source in pieces, before their features are read."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from goco_mpi.compute import vectors
from goco_mpi.data.read_rows import read_matrices, read_values
from goco_mpi.data.row_numbers import Rows
from goco_mpi.data.source import Source, Values
from goco_mpi.data.split import Split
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
    has_fold_keys, intercept : bool
        Whether the rows get their group or time, and a column of ones.
    is_compact : bool
        Whether the features are kept as `CategoricalRows`.
    objective : Objective or None
        That of an experiment.
    """

    split: Split
    has_fold_keys: bool
    intercept: bool = False
    is_compact: bool = False
    objective: Objective | None = None

    def read(self, source: Source, *selections: Sequence[Rows], last_use: bool = False) -> list[WeightedRows]:
        """Return the rows of each selection, whose parts follow each other, or raise an `InputError`.

        The source is read once for all of them. The rows are not scaled yet.
        """
        matrices = read_matrices(source, selections, self.intercept, last_use, self.is_compact)
        parts, ends = [rows for own in selections for rows in own], np.cumsum([x.shape[0] for x in matrices[:-1]])

        def values(name: Values, is_wanted: bool) -> Sequence[Any]:
            return np.split(read_values(source, parts, name), ends) if is_wanted else [None] * len(matrices)

        found = zip(
            matrices,
            values("targets", True),  # after the features: some sources get them together
            values("weights", source.has_weights),
            values("offsets", source.has_offsets),
            values("fold_keys", self.has_fold_keys),
            strict=True,
        )
        return [
            WeightedRows(
                x,
                targets,
                vectors.mapped(np.ones_like, targets) if weights is None else weights,
                offsets=offsets,
                fold_keys=keys,
            )
            for x, targets, weights, offsets, keys in found
        ]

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
