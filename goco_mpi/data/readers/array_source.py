"""Samples in arrays, in memory or in a file."""

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.data.input_file import InputFile, as_input_error
from goco_mpi.data.readers.checks import as_finite, check_shapes
from goco_mpi.data.source import Source
from goco_mpi.errors import InputError


class ArraySource(Source):
    """Samples in two arrays that can be sliced by rows.

    Parameters
    ----------
    name : str
        The value of ``data.source``.
    features : array of shape (n_samples, n_features)
        An ndarray or csr_array, or an object that reads from a file when it is sliced: a `NpyFile`, an h5py dataset or
        `CsrArrays`.
    targets : array of shape (n_samples,) or None
        Likewise. None if only the features are read.
    dtype : str
        Of the returned features.
    files : sequence of InputFile, optional
    columns : mapping of str to ndarray of shape (n_samples,), optional
        Columns for ``data.partition_column``.

    Raises
    ------
    InputError
        If the arrays do not have these shapes, or hold no real numbers.

    Examples
    --------
    >>> ArraySource("mine", np.eye(3), np.arange(3.0)).features(1, 3)
    array([[0., 1., 0.],
           [0., 0., 1.]])
    """

    def __init__(
        self,
        name: str,
        features: Any,
        targets: Any,
        dtype: str = "float64",
        files: Sequence[InputFile] = (),
        columns: Mapping[str, NDArray[Any]] | None = None,
    ) -> None:
        self._subject = f"data.source {name!r}"
        if targets is None:
            targets = np.broadcast_to(0.0, (features.shape or ())[:1])
        for what, array, ndim in (("features", features, 2), ("targets", targets, 1)):
            shape = array.shape or ()  # an empty HDF5 dataset has None
            if len(shape) != ndim or array.dtype.kind not in "fiub":
                raise InputError(
                    f"{self._subject}: the {what} must be a {ndim}-dimensional array of real numbers. Got shape "
                    f"{shape}, dtype {array.dtype}."
                )
        check_shapes(self._subject, features.shape, targets.shape)
        self.name, self.dtype, self.files = name, np.dtype(dtype), files
        self.n_samples, self.n_features = map(int, features.shape)
        self.sparse = hasattr(features, "nnz")
        if self.sparse:
            self.n_stored = features.nnz
        self._features, self._targets, self._columns = features, targets, columns

    def features(self, start: int, stop: int) -> Any:
        """See `Source`."""
        with as_input_error(f"{self._subject} cannot be read"):
            return as_finite(self._features[start:stop], self.dtype, self._subject, "feature", start)

    def targets(self, start: int, stop: int) -> NDArray[np.float64]:
        """See `Source`."""
        with as_input_error(f"{self._subject} cannot be read"):
            found: NDArray[np.float64] = as_finite(
                self._targets[start:stop], np.dtype(np.float64), self._subject, "target", start
            )
            return found

    def column(self, name: str) -> NDArray[Any]:
        """See `Source`."""
        return super().column(name) if self._columns is None else self._columns[name]

    def close(self) -> None:
        """See `Source`. The features may be in memory, which is freed."""
        super().close()
        self._features = None
