"""The weights of the rows on which a fold or a test trains or scores, in one byte per row instead of eight."""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import vectors
from goco_mpi.compute.vectors import Array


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
