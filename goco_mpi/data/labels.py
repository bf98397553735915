"""Class labels, found by all ranks together and numbered in the same way on each."""

from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import InputError
from goco_mpi.pieces.ranks import Ranks

MAX_CLASSES = 1 << 16


@dataclass(frozen=True, eq=False)
class Labels:
    """The class labels of a data set.

    Attributes
    ----------
    values : ndarray of shape (n_classes,)
        Whole numbers, ascending. The position of a label is its class.
    signed : bool
        Whether the two classes are -1 and 1 instead of 0 and 1.

    Examples
    --------
    >>> Labels(np.array([-1.0, 7.0]), signed=False).encode(np.array([7.0, -1.0, 7.0]))
    array([1., 0., 1.])
    """

    values: Array
    signed: bool

    def encode(self, targets: Array) -> Array:
        """Return the class of each target.

        Raises
        ------
        InputError
            If a target is not one of the labels.
        """
        if len(self.values) == 2:
            classes = (targets == self.values[1]).astype(np.intp)
        else:
            classes = np.minimum(np.searchsorted(self.values, targets), len(self.values) - 1)
        unknown = targets[self.values[classes] != targets]
        if unknown.size:
            known = ", ".join(f"{value:g}" for value in self.values[:10])
            raise InputError(f"A target must be one of the labels {known}. Got {unknown[0]:g}. Are the data damaged?")
        numbers: NDArray[np.float64] = classes.astype(np.float64)
        return 2.0 * numbers - 1.0 if self.signed else numbers


def find(targets: Array, n_samples: int, kind: str, group: Ranks, are_words: bool = False) -> Labels | None:
    """Return the labels of all targets, or None if the targets are not whole numbers. Collective.

    Parameters
    ----------
    targets : ndarray
        The targets that this rank has read, possibly none.
    n_samples : int
        Number of samples on all ranks.
    kind : {'logistic', 'softmax'}
    group : Ranks
    are_words : bool
        Whether the targets stand for words. There may be any number of them.

    Raises
    ------
    InputError
        If there are too many different values for classes.
    """
    whole = np.array_equal(targets, np.round(targets))
    parts: list[Any] = group.gather(np.unique(targets) if whole else None)
    if any(part is None for part in parts):
        return None
    values = np.unique(np.concatenate(parts))
    if len(values) > min(max(10, n_samples // 10), MAX_CLASSES) and not are_words:
        raise InputError(
            f"model.kind = '{kind}' needs classes as targets. Got {len(values)} different values in "
            f"{n_samples} samples. Use 'least_squares'."
        )
    return Labels(values, signed=kind == "logistic")
