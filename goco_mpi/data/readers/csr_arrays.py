"""CSR matrices that are stored as three arrays."""

from collections.abc import Mapping
from typing import Any

import numpy as np

from goco_mpi.errors import InputError


class CsrArrays:
    """A CSR matrix in three arrays, which are read when it is sliced by rows.

    Parameters
    ----------
    subject : str
        Beginning of error messages, such as "data.source 'x.npz'".
    arrays : mapping of str to array
        ``data``, ``indices`` and ``indptr``, as in scipy: the values of row i are ``data[indptr[i]:indptr[i + 1]]``,
        in the columns ``indices[indptr[i]:indptr[i + 1]]``. Anything that can be sliced, such as an h5py dataset.
    shape : array_like of two int
    dtype : str
        Of the values that are returned.
    stored_as : object
        What the file says about the format, if anything.

    Raises
    ------
    InputError
        If these are not the arrays of a CSR matrix.
    """

    def __init__(
        self, subject: str, arrays: Mapping[str, Any], shape: Any, dtype: str, stored_as: object = None
    ) -> None:
        data, indices, indptr = (arrays[name] for name in ("data", "indices", "indptr"))
        if "csc" in str(stored_as):
            raise InputError(f"{subject}: sparse features must be CSR. The file says that they are CSC. Use tocsr().")
        for name, array in (("data", data), ("indices", indices), ("indptr", indptr)):
            kinds, numbers = ("fiub", "real numbers") if name == "data" else ("iu", "whole numbers")
            if len(array.shape or ()) != 1 or array.dtype.kind not in kinds:
                raise InputError(
                    f"{subject}: {name} of the CSR features must be a 1-dimensional array of {numbers}. "
                    f"Got shape {array.shape}, dtype {array.dtype}."
                )
        stated, n_pointers, self.nnz = np.asarray(shape), indptr.shape[0], int(data.shape[0])
        two_numbers = stated.shape == (2,) and stated.dtype.kind in "iu" and stated.min() >= 0
        if not two_numbers or int(stated[0]) != n_pointers - 1:
            raise InputError(
                f"{subject}: the shape of the CSR features must be two whole numbers, the first one less than the "
                f"length of indptr, {n_pointers}. Got {stated.tolist()}."
            )
        ends = [int(indptr[place]) for place in (0, n_pointers - 1)]
        if ends != [0, self.nnz] or indices.shape[0] != self.nnz:
            raise InputError(
                f"{subject}: indptr of the CSR features must go from 0 to the length of data and of indices. It goes "
                f"from {ends[0]} to {ends[1]}; data has {self.nnz} values, indices {indices.shape[0]}."
            )
        self.shape, self.dtype = (int(stated[0]), int(stated[1])), np.dtype(dtype)
        self._subject, self._data, self._indices, self._indptr = subject, data, indices, indptr

    def __getitem__(self, rows: slice) -> Any:
        """Return consecutive rows as csr_array, with sorted columns and repeated ones added up.

        Raises
        ------
        InputError
            If they are not rows of a CSR matrix.
        """
        import scipy.sparse as sp

        indptr = self._indptr[rows.start : rows.stop + 1].astype(np.int64)
        wrong = np.flatnonzero((np.diff(indptr) < 0) | (indptr[1:] > self.nnz) | (indptr[:-1] < 0))
        if wrong.size:
            raise InputError(
                f"{self._subject}: indptr of the CSR features must not decrease or leave the data. Row "
                f"{rows.start + wrong[0]} (counted from 0) goes from {indptr[wrong[0]]} to {indptr[wrong[0] + 1]}."
            )
        stored = slice(int(indptr[0]), int(indptr[-1]))
        data, indices = self._data[stored], self._indices[stored]
        indptr -= stored.start
        wrong = np.flatnonzero((indices < 0) | (indices >= self.shape[1]))
        if wrong.size:
            row = rows.start + np.searchsorted(indptr, wrong[0], side="right") - 1
            raise InputError(
                f"{self._subject}: columns of the CSR features must be at least 0 and below {self.shape[1]}. Row {row} "
                f"(counted from 0) has column {indices[wrong[0]]}."
            )
        with np.errstate(over="ignore"):
            data = data.astype(self.dtype)
            matrix = sp.csr_array((data, indices, indptr), shape=(len(indptr) - 1, self.shape[1]))
            matrix.sum_duplicates()
        return matrix
