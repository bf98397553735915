"""The preparation of samples for training, which a prediction must repeat."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray


@dataclass(frozen=True, eq=False)
class Preparation:
    """Labels, names and scaling of the samples.

    Attributes
    ----------
    labels : ndarray of shape (n_classes,) or None
        Numbers or words. The position of a label is its class. None for a regression.
    shift, scale : ndarray of shape (n_features,) or None
        Features were replaced by (feature - shift) / scale. None if they were not scaled.
    feature_names : ndarray of str, shape (n_features,), or None
        None if the features have no names.
    first_feature : ndarray of int, shape ()
        Number of the first feature in an svmlight file: 0 or 1.
    encoding : ndarray of uint8 or None
        For a table, the bytes of its `goco_mpi.data.tables.encoding.Encoding`. ``feature_names`` are then its columns.
    """

    labels: NDArray[Any] | None = None
    shift: NDArray[np.float64] | None = None
    scale: NDArray[np.float64] | None = None
    feature_names: NDArray[np.str_] | None = None
    first_feature: NDArray[np.int64] | None = None
    encoding: NDArray[np.uint8] | None = None
