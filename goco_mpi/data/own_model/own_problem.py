"""Build the model that an experiment names, and divide its rows into shards."""

import zlib
from dataclasses import replace

import numpy as np

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.compute.vectors import Array
from goco_mpi.config.layout import Layout
from goco_mpi.config.own_model_keys import with_checksum
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.own_rows import OwnRows
from goco_mpi.core.shard_holders import with_even_owners
from goco_mpi.data.own_model.checked_model import CheckedModel
from goco_mpi.data.own_model.model_file import ModelFile
from goco_mpi.data.own_model.sketches import sketches_of
from goco_mpi.data.partition import partition
from goco_mpi.errors import InputError
from goco_mpi.record.data_identity import DataIdentity
from goco_mpi.record.outcome import Outcome

SAMPLED_ROWS = 4096
"""Rows of the loss between the first and the last row of a history, which would otherwise outlast the training."""


class OwnProblem:
    """A model of the user and its shards, like `goco_mpi.data.problem.PooledProblem`. It executes the user's file.

    Parameters
    ----------
    config : RunConfig
        With the number of shards.
    tried_test : slice
        The test rows that are scored as a trial.

    Attributes
    ----------
    model : CheckedModel
    start : ndarray of shape (n_params,)
    shards : list of ndarray
    sizes : list of int
    n_rows : int
    identity : DataIdentity
        A checksum of the shards and the sketches of the model, which ranks and later jobs compare.

    Raises
    ------
    InputError
        If the model has a fault, has changed since its checksum was taken, or has too few rows.
    """

    def __init__(self, config: RunConfig, tried_test: slice = slice(None)) -> None:
        data, seed = config.data, config.seed
        self.model = model = CheckedModel(ModelFile(with_checksum(config).model), seed)
        if model.mixes_rows and config.method.late_gradients == "partial":
            raise InputError(
                "method.late_gradients = 'partial' computes each shard alone, which gives BatchNorm other batches and "
                "can ruin the model. Use 'drop' or 'reuse', or a model without BatchNorm."
            )
        if model.recipe is None and config.method.learning_rate is None:
            raise InputError(
                "A model of your own has no automatic learning rate. Set method.learning_rate, such as 0.1."
            )
        self.start, self.n_rows = model.x0, len(model.targets)
        groups = None if data.partition_column is None else model.column(data.partition_column)
        self.shards = partition(data.partition_kind, model.targets, data.n_shards, seed, data.concentration, groups)
        self.sizes = [len(rows) for rows in self.shards]
        self._loss_weights = self._sample_weights = self._weights_of_sample(model.loss_rows)
        if not model.chooses_loss_rows and config.stop.target_loss is None:
            self._sample_weights = self._weights_of_sample(min(SAMPLED_ROWS, self.n_rows))
        model.try_out(tried_test)
        checksum = zlib.crc32(np.concatenate([self.sizes, *self.shards]).astype("<i8").tobytes())
        self.identity = DataIdentity(f"{checksum:08x}", self.n_rows, len(self.start), sketches=sketches_of(model))

    def _weights_of_sample(self, n_sampled: int) -> Array:
        weights = np.zeros(self.n_rows)
        weights[stream(0, Purpose.SAMPLE).choice(self.n_rows, n_sampled, replace=False)] = 1.0 / n_sampled
        return weights

    def adapted(self, layout: Layout) -> Layout:
        """Return a layout that takes the steps of the model's optimizer, if it has one, and evaluates on all ranks."""
        layout = replace(layout, placement=with_even_owners(layout.placement))
        if self.model.recipe is None:
            return layout
        return layout.with_method(self.model.recipe.method(layout, self.model.guarded))

    def local_objective(self, layout: Layout, worker: int) -> OwnRows:
        """Return the shards of one worker, and its part of the test rows."""
        held, n_shards = layout.placement.shards_of(worker), len(self.shards)
        return OwnRows(
            self.model,
            shards=[self.shards[k] for k in held],
            weights=layout.weights_of(worker)[held] * layout.n_workers / n_shards,
            row_weight=n_shards / self.n_rows,
            loss_weights=self._loss_weights,
            sample_weights=self._sample_weights,
            owned=np.isin(held, layout.placement.owned_by(worker)),
            test=slice(worker, None, layout.n_workers),
            number_type=np.float64 if self.model.recipe is None else self.model.recipe.number_type,
        )

    def loss(self, params: Array, is_sampled: bool = False) -> float:
        """Return F(params), or its estimate from the model's ``loss_rows``. A sampled one may have fewer rows."""
        weights = self._sample_weights if is_sampled else self._loss_weights
        return self.model.loss(params, rows := np.flatnonzero(weights), weights[rows])

    def test_sums(self, params: Array) -> tuple[float, float, float]:
        """Return the sum of the scores of all test rows, their number, and the sum of their losses."""
        return self.model.score(params, slice(None))

    def described(self, outcome: Outcome) -> Outcome:
        """Return an outcome with the facts of this model."""
        return replace(
            outcome,
            data=outcome.data or self.identity,
            score_name=self.model.score_name,
            loss_rows=self.model.loss_rows if self.model.loss_rows < self.n_rows else None,
            model_state=self.model.state(outcome.params),
        )
