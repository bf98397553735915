"""Estimate the largest eigenvalues of P^-1 times the Hessians of F and of its shards. They limit the learning rate."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace
from functools import partial

import numpy as np

from goco_mpi.core.preconditioning.matrix_sums import MatrixSums
from goco_mpi.core.random_streams import Purpose, stream
from goco_mpi.core.solvers.shard_terms import Term
from goco_mpi.core.standby.terms import dense
from goco_mpi.core.vectors import Array

WHOLE_PRODUCTS, WIDE_PRODUCTS = 3, 5
"""Hessian products for an eigenvalue. Only one that is far above the others matters, and few products find it."""


def of_all_shards(sums: MatrixSums) -> float:
    """Return the curvature of F, at least 1."""

    def times(direction: Array) -> Array:
        return sums.add_up(partial(_product, sums, direction), 1.0) + sums.l2 * direction

    block, found = sums.matrix.block, 1.0
    if not block.is_whole:
        first = sums.add_up(partial(_random_gradient, sums), 0.5)
        found = max(largest_eigenvalue(times, block.solve, first, WIDE_PRODUCTS), found)
    return max(found, _after_one_step(sums, 1.0 / found)) if sums.terms.objective.n_outputs > 2 else found


def of_each_shard(sums: MatrixSums) -> Array:
    """Return the curvature of each f_k, where F is their mean, in one sum."""
    block, n_shards = sums.matrix.block, sums.terms.n_pieces
    n_products = WHOLE_PRODUCTS if block.is_whole else WIDE_PRODUCTS

    def of_shard(shard: int) -> Array:
        def times(direction: Array) -> Array:
            return np.asarray(n_shards * dense(_product(sums, direction, shard)) + sums.l2 * direction)

        values = np.zeros(n_shards)
        values[shard] = largest_eigenvalue(times, block.solve, dense(_random_gradient(sums, shard)), n_products)
        return values

    return sums.add_up(of_shard, n_products + 0.5)


def _after_one_step(sums: MatrixSums, rate: float) -> float:
    """Return the curvature of F after a step from 0. That of a softmax grows where two of many classes remain."""
    objective, matrix = sums.terms.objective, sums.matrix
    piece = partial(sums.terms.piece, columns=matrix.columns)
    solve = replace(matrix, columns=replace(matrix.columns, shift=None)).solve  # the rows are shifted
    gradient = sums.add_up(lambda shard: objective.gradient(np.zeros(objective.n_params), piece(shard).rows), 1.0)
    params = -rate * solve(gradient)

    def times(direction: Array) -> Array:
        return sums.add_up(lambda shard: objective.hessian_product(params, piece(shard).rows, direction), 1.5)

    return largest_eigenvalue(times, solve, gradient, WHOLE_PRODUCTS)


def _random_gradient(sums: MatrixSums, shard: int) -> Term:
    found = sums.weighted(shard)
    values = np.sqrt(found.rows.weights) * stream(0, Purpose.CURVATURE, shard).standard_normal(found.rows.n_rows)
    return found.term(found.rows.matrix.pull_back(values[:, None]).reshape(-1), 1)


def _product(sums: MatrixSums, direction: Array, shard: int) -> Term:
    found = sums.weighted(shard)
    outputs = found.rows.matrix.times(found.own(direction[:, None])) * found.rows.weights[:, None]
    return found.term(found.rows.matrix.pull_back(outputs).reshape(-1), 1)


def largest_eigenvalue(
    times: Callable[[Array], Array], solve: Callable[[Array], Array], first: Array, n_products: int
) -> float:
    """Estimate the largest eigenvalue of P^-1 H from below with the Lanczos method, in exactly so many products.

    Examples
    --------
    >>> round(largest_eigenvalue(lambda v: v * [8.0, 3.0], lambda v: v / [2.0, 1.0], np.ones(2), 3), 6)
    4.0
    """
    bands = np.zeros((n_products + 1, n_products + 1))
    vector, before = first, np.zeros(len(first))
    for k in range(n_products + 1):
        direction = solve(vector)
        norm = math.sqrt(max(float(vector @ direction), 0.0))
        factor = 1.0 / norm if norm > 1e-6 * bands.max() else 0.0  # the rest would be rounding errors
        if k:
            bands[k, k - 1] = bands[k - 1, k] = norm
        if k < n_products:
            vector, direction = factor * vector, factor * direction
            product = times(direction)
            bands[k, k] = product @ direction
            vector, before = product - bands[k, k] * vector - norm * before, vector
    return float(np.linalg.norm(bands[:, :-1], 2))
