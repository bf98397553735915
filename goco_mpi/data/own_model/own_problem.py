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
from goco_mpi.data.own_model.checked_model import CheckedModel
from goco_mpi.data.own_model.model_file import ModelFile
from goco_mpi.data.own_model.sketches import sketches_of
from goco_mpi.data.partition import partition
from goco_mpi.errors import InputError
from goco_mpi.record.data_identity import DataIdentity
from goco_mpi.record.outcome import Outcome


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
        self.start, self.n_rows = model.x0, len(model.targets)
        self.shards = partition(data.partition_kind, model.targets, data.n_shards, seed, data.concentration)
        self.sizes = [len(rows) for rows in self.shards]
        self._loss_rows = np.sort(stream(0, Purpose.SAMPLE).choice(self.n_rows, model.loss_rows, replace=False))
        self._loss_weights = np.zeros(self.n_rows)
        self._loss_weights[self._loss_rows] = 1.0 / model.loss_rows
        model.try_out(tried_test)
        checksum = zlib.crc32(np.concatenate([self.sizes, *self.shards]).astype("<i8").tobytes())
        self.identity = DataIdentity(f"{checksum:08x}", self.n_rows, len(self.start), sketches=sketches_of(model))

    def local_objective(self, layout: Layout, worker: int) -> OwnRows:
        """Return the shards of one worker, and its part of the test rows."""
        held, n_shards = layout.placement.shards_of(worker), len(self.shards)
        return OwnRows(
            self.model,
            shards=[self.shards[k] for k in held],
            weights=layout.weights_of(worker)[held] * layout.n_workers / n_shards,
            row_weight=n_shards / self.n_rows,
            loss_weights=self._loss_weights,
            owned=np.isin(held, layout.placement.owned_by(worker)),
            test=slice(worker, None, layout.n_workers),
        )

    def loss(self, params: Array) -> float:
        """Return F(params), or its estimate from the model's ``loss_rows``."""
        return self.model.loss(params, self._loss_rows, self._loss_weights[self._loss_rows])

    def score(self, params: Array) -> float | None:
        """Return the mean score of all test rows."""
        total, count = self.model.score(params, slice(None)) or (0.0, 0.0)
        return total / count if count else None

    def described(self, outcome: Outcome) -> Outcome:
        """Return an outcome with the facts of this model."""
        return replace(
            outcome,
            data=outcome.data or self.identity,
            score_name=self.model.score_name,
            loss_rows=self.model.loss_rows if self.model.loss_rows < self.n_rows else None,
            model_state=self.model.state(outcome.params),
        )
