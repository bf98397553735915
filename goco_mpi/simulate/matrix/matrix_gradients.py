"""Compute the coded gradients of all workers in a few array operations.

    g_i = A_i^T (c_i * r(A_i X_i, b_i)) + c_reg l2 X_i

Here A_i are the rows of the shards that worker i holds, with weights c_i and targets b_i. The residuals r are the
derivatives of the loss with respect to the model's outputs.
"""

from collections import defaultdict
from collections.abc import Sequence
from functools import partial

import numpy as np
import scipy.sparse as sp
from numpy.typing import NDArray

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.compute.vectors import Array
from goco_mpi.core.local_objective import LocalObjective, ModelObjective
from goco_mpi.linear import objectives

MAX_STACKED_BYTES = objectives.BLOCK_BYTES // 4
"""Workers with more bytes of features are computed one by one, which saves a copy of their data."""

STACK_BYTES = 2 * objectives.BLOCK_BYTES
"""Bytes of features in one stack, which should fit into the cache."""


class StackedGradients:
    """Computes the gradients of the local objectives of all workers.

    Arrays of length n_replicas have one entry for each shard on each worker: first the shards of worker 0, then those
    of worker 1, and so on.

    Parameters
    ----------
    local_objectives : sequence of LocalObjective, length n_workers

    Attributes
    ----------
    weights : ndarray of shape (n_replicas,)
        (N/M) a_ik of the local objectives.
    worker : ndarray of shape (n_replicas,)
        The worker that holds the replica.
    position : ndarray of shape (n_replicas,)
        Index of the replica among the shards of its worker.
    n_held : ndarray of shape (n_workers,)
        Number of shards that each worker holds.
    starts : ndarray of shape (n_workers,)
        Index of the first replica of each worker.
    """

    def __init__(self, local_objectives: Sequence[LocalObjective]) -> None:
        self.n_held = n_held = np.array([local.n_shards for local in local_objectives])
        self.weights = np.concatenate([local.weights for local in local_objectives])
        self.worker = np.repeat(np.arange(len(local_objectives)), n_held)
        self.starts = np.cumsum(n_held) - n_held
        self.position = np.arange(len(self.worker)) - self.starts[self.worker]
        self._local_objectives = local_objectives
        groups: defaultdict[tuple[object, ...], list[tuple[int, int]]] = defaultdict(list)
        self._single: list[int] = []
        for i, local in enumerate(local_objectives):
            if isinstance(local, ModelObjective) and (size := local.coded.features.data.nbytes) <= MAX_STACKED_BYTES:
                sparse = sp.issparse(local.coded.features)
                groups[id(local.objective), None if sparse else local.n_rows].append((i, size))
            else:
                self._single.append(i)
        self._stacks = []
        for group in groups.values():
            workers, sizes = np.array(group).T
            ends = np.flatnonzero(np.diff(np.cumsum(sizes) // STACK_BYTES)) + 1
            self._stacks += [_Stack(local_objectives, part, self.starts) for part in np.split(workers, ends)]

    def into(
        self,
        out: Array,
        x: Array,
        wanted: NDArray[np.bool_],
        weights: Array | None = None,
        parts: NDArray[np.bool_] | None = None,
    ) -> None:
        """Write the gradients at ``x`` into the ``wanted`` rows of ``out``, both of shape (n_workers, n_params).

        Parameters
        ----------
        out, x : ndarray of shape (n_workers, n_params)
        wanted : ndarray of bool, shape (n_workers,)
        weights : ndarray of shape (n_replicas,), optional
            Used instead of the attribute ``weights``.
        parts : ndarray of bool, shape (n_replicas,), optional
            Which replicas are included in the sums. Default: all.

        Raises
        ------
        ValueError
            If the weight of a shard is 0 and a new one is given: the weights of its rows cannot be scaled.
        """
        factors, used = None, self.weights if weights is None else weights
        if weights is not None:
            if not self.weights.all():
                raise ValueError("a shard without weight cannot be given one")
            factors = weights / self.weights
        if parts is not None:
            factors = parts.astype(np.float64) if factors is None else factors * parts
            used = used * parts
        l2_weights = None if factors is None else np.bincount(self.worker, used, minlength=len(x)).astype(np.float64)
        for stack in self._stacks:
            gradients = stack.gradients(x[stack.rows], factors, l2_weights)
            if isinstance(stack.rows, slice):
                np.copyto(out[stack.rows], gradients, where=wanted[stack.rows, None])
            else:
                chosen = wanted[stack.rows]
                out[stack.rows[chosen]] = gradients[chosen]
        for i in self._single:
            if wanted[i]:
                local, held = (
                    self._local_objectives[i],
                    slice(self.starts[i], self.starts[i] + self._local_objectives[i].n_shards),
                )
                local = local if weights is None else local.reweighted(weights[held])
                if parts is None or parts[held].all():
                    out[i] = local.gradient(x[i])
                else:
                    terms = (local.gradient(x[i], int(k)) for k in np.flatnonzero(parts[held]))
                    out[i] = sum(terms, start=np.zeros_like(x[i]))

    def curvatures(self, iterations: int = 50, at: Array | None = None) -> Array:
        """Return the largest eigenvalue of every worker's Hessian ``at`` a point or zero, shape (n_workers,).

        By power iteration, with the same results as `goco_mpi.linear.objectives.curvature` for each worker.
        """
        n_params = self._local_objectives[0].n_params
        values, at = np.zeros(len(self._local_objectives)), np.zeros(n_params) if at is None else at
        start = stream(0, Purpose.CURVATURE).standard_normal(n_params)
        for stack in self._stacks:
            directions = np.tile(start, (stack.n_members, 1))
            for _ in range(iterations):
                norms = np.linalg.norm(directions, axis=1, keepdims=True)
                directions /= np.where(norms > 0.0, norms, 1.0)  # the Hessian of a worker without data is zero
                directions = stack.hessian_products(np.tile(at, (stack.n_members, 1)), directions)
            values[stack.rows] = np.linalg.norm(directions, axis=1)
        for i in self._single:
            product = partial(self._local_objectives[i].hessian_product, at)
            values[i] = objectives.curvature(product, n_params, iterations)
        return values


class _Stack:
    """Computes the gradients of several workers with the same objective at once.

    Dense features must have the same number of rows on each worker. Sparse ones form a block diagonal matrix.
    """

    def __init__(
        self, local_objectives: Sequence[LocalObjective], workers: NDArray[np.intp], starts: NDArray[np.int64]
    ) -> None:
        members = [local for local in (local_objectives[i] for i in workers) if isinstance(local, ModelObjective)]
        first, last = int(workers[0]), int(workers[-1])
        # A slice, if the workers are consecutive, avoids copies of their rows.
        self.rows = slice(first, last + 1) if last - first + 1 == len(workers) else workers
        self.objective = members[0].objective
        self.n_members = len(members)
        rows = [local.coded for local in members]
        self.sparse = sp.issparse(rows[0].features)
        if self.sparse:
            self.features = sp.block_diag([part.features for part in rows], format="csr").astype(np.float64)
        else:
            self.features = np.stack([part.features for part in rows]).astype(np.float64, copy=False)
        self.targets = np.concatenate([part.targets for part in rows])
        self.weights = np.concatenate([part.weights for part in rows])
        offsets = [part.offsets for part in rows if part.offsets is not None]
        self.offsets = np.concatenate(offsets)[:, None] if offsets else None
        self.l2_weights = np.array([part.l2_weight for part in rows])
        replicas = [starts[i] + np.arange(local.n_shards) for i, local in zip(workers, members, strict=True)]
        sizes = [np.array(local.sizes, dtype=np.int64) for local in members]
        self.replica_of_row = np.repeat(np.concatenate(replicas), np.concatenate(sizes))

    def gradients(self, x: Array, factors: Array | None, l2_weights: Array | None) -> Array:
        """Return the gradients at ``x``, both of shape (n_members, n_params).

        ``factors`` scales the weights of the replicas; ``l2_weights`` are the regularisation weights that go with it.
        """
        weights, regularized = self.weights, self.l2_weights
        if factors is not None and l2_weights is not None:
            weights, regularized = weights * factors[self.replica_of_row], l2_weights[self.rows]
        residuals = self._outputs(x)
        self.objective.residuals(self.objective.shaped(residuals), self.targets, None)
        residuals *= weights[:, None]
        result: Array = self._pulled_back(residuals) + regularized[:, None] * self.objective.strengths * x
        return result

    def hessian_products(self, x: Array, directions: Array) -> Array:
        """Return the derivatives of the gradients at ``x`` along ``directions``, all of shape (n_members, n_params)."""
        changes, shaped = self._products(directions), self.objective.shaped
        shaped(changes)[...] = self.objective.curvature_products(
            shaped(self._outputs(x)), self.targets, shaped(changes)
        )
        changes *= self.weights[:, None]
        result: Array = self._pulled_back(changes) + self.l2_weights[:, None] * self.objective.strengths * directions
        return result

    def _outputs(self, x: Array) -> Array:
        return self._products(x) if self.offsets is None else self._products(x) + self.offsets

    def _products(self, x: Array) -> Array:
        n_features = self.objective.n_features
        shape = (self.n_members * n_features, -1) if self.sparse else (self.n_members, n_features, -1)
        outputs = np.asarray(self.features @ x.reshape(shape))
        return outputs.reshape(len(self.targets), self.objective.n_params // n_features)

    def _pulled_back(self, residuals: Array) -> Array:
        if self.sparse:
            sums = self.features.T @ residuals
        else:
            shape = (self.n_members, -1 if len(residuals) else 0, residuals.shape[1])
            sums = np.matmul(self.features.transpose(0, 2, 1), residuals.reshape(shape))
        return np.asarray(sums).reshape(self.n_members, -1)
