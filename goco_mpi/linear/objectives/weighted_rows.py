"""Rows of data with weights."""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import threads, vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives.features import (
    BLOCK_BYTES,
    Features,
    copy_of,
    nbytes,
    readable,
    view_of,
    with_readable_parts,
)
from goco_mpi.linear.objectives.matrix import Matrix

__all__ = ["BLOCK_BYTES", "Array", "Features", "WeightedRows", "nbytes"]


@dataclass(frozen=True, eq=False)
class WeightedRows:
    """Samples with their weights in an objective.

    Attributes
    ----------
    features : ndarray, csr_array or CategoricalRows of shape (n_rows, n_features), float64 or float32
    targets : ndarray of shape (n_rows,)
        Real numbers (least squares), -1 and 1 (logistic), or classes 0, 1, ... (softmax).
        The rows of an estimator may have none, or a column for each of several targets.
    weights : ndarray of shape (n_rows,)
        c_s, the weight of each row's loss. After `with_parts` they may be `MaskedWeights`.
    l2_weight : float
        c_reg, the weight of the regulariser.
    intercept, shift
        See `goco_mpi.linear.objectives.matrix.Matrix`.
    offsets : ndarray of shape (n_rows,) or None
        Added to the output of each row, for a model with one output. Either all rows of a problem have them, or none.
    fold_keys : ndarray of shape (n_rows,) or None
        The time of each row, or a hash of its group, if the folds of a path go by them.
    is_test : ndarray of bool, shape (n_rows,), or None
        The rows that `goco_mpi.linear.refit` scores before it trains on them.
    """

    features: Features
    targets: Array
    weights: Array
    l2_weight: float = 0.0
    intercept: bool = False
    shift: Array | None = None
    offsets: Array | None = None
    fold_keys: Array | None = None
    is_test: NDArray[np.bool_] | None = None
    cache: dict[Any, Any] = field(default_factory=dict, init=False, repr=False)
    """Results computed from these rows, such as views of parts. They are not pickled."""

    def __post_init__(self) -> None:
        features, targets, weights = with_readable_parts(self.features), readable(self.targets), readable(self.weights)
        offsets = None if self.offsets is None else np.require(self.offsets, np.float64, ["C", "A"])
        vars(self).update(features=features, targets=targets, weights=weights, offsets=offsets)

    def __getstate__(self) -> dict[str, object]:
        return {**self.__dict__, "cache": {}}

    @property
    def n_rows(self) -> int:
        """Number of samples."""
        return int(self.features.shape[0])

    def part(self, index: slice, l2_weight: float = 0.0) -> WeightedRows:
        """Return some of the rows as views. The same arguments return the same object."""
        key = (index.start, index.stop, l2_weight)
        part: WeightedRows | None = self.cache.get(key)
        if part is None:
            part = self.cache[key] = self._with(view_of(self.features, index), index, l2_weight)
        return part

    def chosen(self, index: Any) -> WeightedRows:
        """Return a copy of the rows with these numbers."""
        x = self.features
        if not (isinstance(x, np.ndarray) and isinstance(index, np.ndarray) and index.dtype.kind == "i"):
            return self._with(copy_of(x, index), index, self.l2_weight)
        copy = np.empty((len(index), x.shape[1]), x.dtype)
        parts = threads.parts(len(copy), copy.nbytes)
        threads.each(lambda part: np.copyto(copy[part], x[index[part]]), parts, calls_blas=False)
        return self._with(copy, index, self.l2_weight)

    def _with(self, features: Features, index: Any, l2_weight: float) -> WeightedRows:
        targets, weights, offsets = self.targets[index], self.weights[index], self.offsets_of(index)
        marks: list[Any] = [None if own is None else own[index] for own in (self.fold_keys, self.is_test)]
        return WeightedRows(features, targets, weights, l2_weight, self.intercept, self.shift, offsets, *marks)

    def offsets_of(self, index: Any) -> Array | None:
        """Return the offsets of some rows, if there are any."""
        return None if self.offsets is None else self.offsets[index]

    def add_offsets(self, outputs: Array, index: slice = slice(None)) -> Array:
        """Add the offsets of some rows in place to their products with the parameters, shape (n, 1). Return these."""
        if self.offsets is not None:
            outputs += self.offsets[index, None]
        return outputs

    def changed(self, **changes: Any) -> WeightedRows:
        """Return the same features with other targets, weights or offsets. Both objects share one `matrix`."""
        rows = replace(self, **changes)
        rows.cache["matrix"] = self.matrix
        return rows

    def with_parts(self, parts: NDArray[Any], total: float = 1.0, weights: Array | None = None) -> WeightedRows:
        """Return the rows with their weights, or with others, times a part of each row and divided by a total."""
        weights = self.weights if weights is None else weights
        if parts.dtype == np.bool_ and self.matrix.has_table_tiles:  # their rows are small beside a vector of weights
            return self.changed(weights=MaskedWeights(weights, parts, total))
        return self.changed(weights=vectors.mapped(lambda own, part: own * part / total, weights, parts))

    @property
    def matrix(self) -> Matrix:
        """The features as the model sees them."""
        matrix: Matrix | None = self.cache.get("matrix")
        if matrix is None:
            matrix = self.cache["matrix"] = Matrix(self.features, self.intercept, self.shift)
        return matrix

    def blocks(self, block_bytes: int = BLOCK_BYTES) -> Iterator[slice]:
        """Yield row slices of about ``block_bytes`` of features each."""
        return self.matrix.blocks(slice(0, self.n_rows), block_bytes)


# --- the weights of the rows of a fold or a test, in one byte per row instead of eight ---


class MaskedWeights(np.lib.mixins.NDArrayOperatorsMixin):
    """The vector ``weights * mask / total``, of which an index computes a part. Other uses make a temporary copy.

    Examples
    --------
    >>> weights = MaskedWeights(np.array([1.0, 2.0, 3.0]), np.array([True, False, True]), 2.0)
    >>> weights[1:].tolist(), (weights > 1.0).tolist()
    ([0.0, 1.5], [False, False, True])
    """

    dtype = np.dtype(np.float64)

    def __init__(self, weights: Array, mask: NDArray[np.bool_], total: float = 1.0) -> None:
        self._weights, self._mask, self._total, self.shape = weights, mask, total, mask.shape

    @property
    def n_marked(self) -> int:
        """The number of rows that the mask keeps."""
        return int(np.count_nonzero(self._mask))

    def __len__(self) -> int:
        return len(self._mask)

    def __getitem__(self, index: Any) -> Array:
        own: Array = self._weights[index] * self._mask[index]
        return own if self._total == 1.0 else own / self._total

    def __array__(self, dtype: Any = None, copy: bool | None = None) -> Array:
        out = np.empty(len(self))
        vectors.each(lambda own, rows: np.copyto(own, self[rows.start : rows.stop]), out, range(len(self)))
        return np.asarray(out, dtype)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        whole = np.asarray(self)
        whole.flags.writeable = False  # a change of this copy would be lost
        return getattr(whole, name)

    def __array_ufunc__(self, ufunc: np.ufunc, method: str, *inputs: Any, **options: Any) -> Any:
        arrays = (np.asarray(one) if isinstance(one, MaskedWeights) else one for one in inputs)
        return getattr(ufunc, method)(*arrays, **options)
