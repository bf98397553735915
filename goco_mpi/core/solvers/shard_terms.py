"""The loss F as a sum over pieces of data, as one rank sees it. A solver needs nothing else."""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING

import numpy as np

from goco_mpi.core import vectors
from goco_mpi.core.local_objective import LocalObjective, ModelObjective
from goco_mpi.core.objectives import Objective, WeightedRows
from goco_mpi.core.objectives.passes import GradientPass
from goco_mpi.core.random_streams import Purpose, stream
from goco_mpi.core.standby.terms import SparseTerm
from goco_mpi.core.vectors import Array
from goco_mpi.errors import InputError

if TYPE_CHECKING:
    from goco_mpi.core.solvers.columns import Columns

Term = Array | SparseTerm

MAX_SPARSE_FILL = 0.25
"""Part of the columns up to which the term of a piece is sparse."""


class Terms(ABC):
    """The pieces of F that one rank holds. All holders of a piece compute the same bits for it.

    Attributes
    ----------
    n_pieces : int
        Number of the pieces of all ranks.
    """

    n_pieces: int

    @abstractmethod
    def value_and_gradient(
        self, point: Array, piece: int, columns: Columns | None, fraction: float, extra: Array
    ) -> Term:
        """Return the gradient of a piece's loss, that loss, and ``extra``, in one vector.

        A built-in model leaves out the penalty. Its point is in terms of ``columns``, and it estimates the result from
        a ``fraction`` of the rows.
        """


class Piece:
    """The rows of a piece, and the places of their columns among those that a solver uses.

    Attributes
    ----------
    rows : WeightedRows
        With the shifts of ``columns``.
    columns : Columns
    """

    def __init__(self, rows: WeightedRows, columns: Columns) -> None:
        self.rows, self.columns = rows, columns
        own = rows.matrix.columns
        self._is_whole = rows.matrix.n_columns == len(columns.used) and (
            isinstance(own, slice) or np.array_equal(own, columns.used)
        )
        if not self._is_whole:
            places = columns.places()[own]
            self._kept = slice(None) if places.min(initial=0) >= 0 else np.flatnonzero(places >= 0)
            self._places = places[self._kept].astype(np.intp)

    def own(self, table: Array) -> Array:
        """Return a table with a row for each column of the solver as one for ``rows.matrix.columns``."""
        if self._is_whole:
            return table
        taken = vectors.empty(len(self._places), table.shape[1])
        vectors.each(lambda places, out: table.take(places, 0, out, "clip"), self._places, taken)
        if isinstance(self._kept, slice):
            return taken
        result = np.zeros((self.rows.matrix.n_columns, table.shape[1]))
        result[self._kept] = taken
        return result

    def term(self, vector: Array, width: int) -> Term:
        """Return the term of a vector with ``width`` numbers for each of ``rows.matrix.columns``, and a rest."""
        if self._is_whole:
            return vector
        end, size = self.rows.matrix.n_columns * width, len(self.columns.used) * width
        values, rest = vector[:end].reshape(-1, width)[self._kept].reshape(-1), vector[end:]
        places = self._places if width == 1 else (self._places[:, None] * width + np.arange(width)).reshape(-1)
        if len(vector) <= MAX_SPARSE_FILL * size:
            return SparseTerm(np.append(places, size + np.arange(len(rest))), np.append(values, rest), size + len(rest))
        result = vectors.zeros(size + len(rest))
        vectors.each(result.__setitem__, places, values)
        result[size:] = rest
        return result

    @cached_property
    def norms(self) -> Array:
        """The squared norm of each row, with columns of equal size. A row with a rare column has a large one."""
        from goco_mpi.core.objectives.gram import row_norms

        factors = np.zeros(self.columns.n_all)
        factors[self.columns.used] = 1.0 / self.columns.squares
        with np.errstate(over="ignore"):
            return np.where(self.rows.weights > 0.0, row_norms(self.rows.matrix, factors), 0.0)


class RowTerms(Terms):
    """The pieces of a built-in model. A piece is read and prepared when this rank first computes it.

    Parameters
    ----------
    objective : Objective
    rows : callable (piece) -> WeightedRows
        Returns the rows of a piece with their weights in F.
    n_pieces, seed : int

    Attributes
    ----------
    may_have_intercept : bool
        Whether a last column of ones may be taken for the intercept, which does not count in the norm of a solution.
    """

    may_have_intercept = True

    def __init__(self, objective: Objective, rows: Callable[[int], WeightedRows], n_pieces: int, seed: int) -> None:
        self.objective, self.n_pieces = objective, n_pieces
        self._rows, self._seed = rows, seed
        self._pieces: dict[tuple[int, float], Piece] = {}

    def piece(self, piece: int, columns: Columns, fraction: float = 1.0) -> Piece:
        """Return a piece, or always the same random ``fraction`` of its rows."""
        found = self._pieces.get((piece, fraction))
        if found is not None and found.columns is columns:
            return found
        rows = self._rows(piece)
        if fraction < 1.0:
            n_all, n = rows.n_rows, math.ceil(fraction * rows.n_rows)
            rows = rows.chosen(np.sort(self.random(piece).choice(n_all, n, replace=False, shuffle=False)))
            rows = replace(rows, weights=rows.weights * (n_all / max(n, 1)))
        if columns.shift is not None:
            rows.cache.pop("matrix", None)  # its tiles are of no more use
            rows = replace(rows, shift=columns.shift[: rows.features.shape[1]])
            if found is not None and found.columns.shift is columns.shift:
                rows.cache["matrix"] = found.rows.matrix
        if columns.target_shift:
            rows = rows.changed(targets=vectors.mapped(lambda targets: targets - columns.target_shift, rows.targets))
        found = self._pieces[piece, fraction] = Piece(rows, columns)
        return found

    def random(self, piece: int) -> np.random.Generator:
        """Return the random numbers of a piece, which are the same for all its holders."""
        return stream(self._seed, Purpose.SAMPLE, piece)

    def value_and_gradient(
        self, point: Array, piece: int, columns: Columns | None, fraction: float, extra: Array
    ) -> Term:
        """See `Terms`."""
        assert columns is not None  # they are measured first
        found, n_outputs = self.piece(piece, columns, fraction), self.objective.n_outputs
        own = found.own(point.reshape(-1, n_outputs)).reshape(-1)
        vector = vectors.zeros(len(own) + 1 + len(extra))
        vector[len(own)] = GradientPass(self.objective, own, found.rows, vector[: len(own)]).run()
        vector[len(own) + 1 :] = extra
        return found.term(vector, n_outputs)


class CustomTerms(Terms):
    """The pieces of an objective of the user's own.

    Parameters
    ----------
    local : LocalObjective
        With a loss that includes all shards that this rank holds.
    places : dict of int to int
        For each of these shards, by its number among all, its place among them.
    n_pieces : int
    """

    def __init__(self, local: LocalObjective, places: dict[int, int], n_pieces: int) -> None:
        self._local, self._places, self.n_pieces = local, places, n_pieces

    def value_and_gradient(
        self, point: Array, piece: int, columns: Columns | None, fraction: float, extra: Array
    ) -> Term:
        """See `Terms`."""
        vector = np.concatenate([np.zeros(len(point) + 1), extra])
        vector[len(point)] = self._local.term(point, self._places[piece], vector[: len(point)])
        return vector


def terms_of(local: LocalObjective, shards: Sequence[int], n_shards: int, seed: int) -> Terms:
    """Return the terms of the shards that a worker holds.

    Parameters
    ----------
    local : LocalObjective
    shards : sequence of int
        The numbers of the worker's shards among all shards.
    n_shards : int
        M, the number of all shards.
    seed : int

    Raises
    ------
    InputError
        If the objective has no loss of single shards.
    """
    try:
        every = local.owning(np.ones(len(shards), dtype=np.bool_), n_shards)
    except ValueError:
        raise InputError(
            f"method.kind = 'lbfgs' needs the loss of each shard. {type(local).__name__} only has that of all "
            "shards of a rank. Use another method."
        ) from None
    places = {shard: place for place, shard in enumerate(shards)}
    if isinstance(every, ModelObjective):
        return RowTerms(every.objective, lambda shard: every.rows_of(places[shard]), n_shards, seed)
    return CustomTerms(every, places, n_shards)
