"""Describe a model of the user by a few numbers, to compare it between ranks and between jobs.

Processors round differently, also when they draw first parameters or scale data. Checksums would then differ.
"""

import math
from collections.abc import Iterable
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.compute.vectors import Array
from goco_mpi.data.own_model.checked_model import CheckedModel
from goco_mpi.errors import InputError
from goco_mpi.record.data_identity import DataIdentity

SUBJECTS = {
    "x0": "its first parameters",
    "targets": "its targets",
    "data": "its data",
    "loss": "its losses on the same rows",
    "recipe": "the settings of its optimizer, schedule or clipping",
}
TOLERANCE = 1e-5
LEAST_NORM = 1e-2
"""Norm that an array counts with at least. A smaller one may consist of rounding errors."""
N_LOSSES, ROWS_PER_LOSS = 8, 64
LOSS_SCALE = 10.0
"""Factor on the tolerance of a loss, whose rounding errors have grown in each layer."""
BLOCK = 1 << 14
SHIFT = 0.1
"""Usual change of a parameter before losses are compared. At parameters of 0, a loss hardly depends on the data."""


def sketches_of(model: CheckedModel) -> dict[str, list[float]]:
    """Return some numbers for each of the `SUBJECTS` that it has. The first is the scale of the others."""
    shift = np.resize(SHIFT * stream(0, Purpose.SAMPLE).standard_normal(BLOCK), len(model.x0))
    try:
        losses = _of_losses(model, model.x0 + shift)
    except InputError:  # the model need not accept any parameters
        losses = _of_losses(model, model.x0.copy())
    with model.guarded("optimizer"):
        of_recipe = {} if model.recipe is None else {"recipe": [0.0, float(model.recipe.checksum())]}
    return of_recipe | {
        "x0": _of_arrays([model.x0]),
        "targets": _of_arrays([model.targets]),
        "data": _of_arrays(model.compared_arrays),
        "loss": losses,
    }


def _of_losses(model: CheckedModel, params: Array) -> list[float]:
    rng, n_rows = stream(0, Purpose.SAMPLE), len(model.targets)
    samples = [np.sort(rng.choice(n_rows, min(ROWS_PER_LOSS, n_rows), replace=False)) for _ in range(N_LOSSES)]
    with np.errstate(all="ignore"):
        losses = np.array([model.loss(params, rows, rng.random(len(rows)) / len(rows)) for rows in samples])
    losses[~np.isfinite(losses)] = 0.0
    return [LOSS_SCALE * float(np.abs(losses).max()), *losses.tolist()]


def _of_arrays(arrays: Iterable[NDArray[Any]]) -> list[float]:
    """Return 1, and two numbers for each array that change by its relative differences."""
    return [1.0, *(number for array in arrays if array.dtype.kind in "biuf" for number in _of_array(array.reshape(-1)))]


def _of_array(flat: NDArray[Any]) -> tuple[float, float]:
    """Return the logarithm of the norm of the finite numbers, and their product with random ones over that norm."""
    rng = stream(0, Purpose.SAMPLE)
    direction, squares, product = rng.standard_normal(min(BLOCK, len(flat))), LEAST_NORM**2, 0.0
    for start in range(0, len(flat), BLOCK):
        block = flat[start : start + BLOCK].astype(np.float64)
        if not math.isfinite(square := float(block @ block)):
            block[~(np.abs(block) < 1e100)] = 0.0
            square = float(block @ block)
        squares += square
        product += rng.uniform(0.5, 1.5) * float(block @ direction[: len(block)])
    return math.log(squares) / 2.0, product / math.sqrt(squares)


def difference(one: DataIdentity, other: DataIdentity) -> str | None:
    """Return in which subject two models differ by more than rounding; None if they are the same.

    Examples
    --------
    >>> first, close, far = (DataIdentity("", 9, 2, sketches={"x0": [2.0, x]}) for x in (1.0, 1.000001, 1.1))
    >>> difference(first, close), difference(first, far)
    (None, 'its first parameters')
    """
    if one.n_params != other.n_params:
        return f"its numbers of parameters ({one.n_params} and {other.n_params})"
    if one.n_rows != other.n_rows:
        return f"its numbers of rows ({one.n_rows} and {other.n_rows})"
    for name, subject in SUBJECTS.items():
        first, second = (identity.sketches.get(name, [0.0]) for identity in (one, other))
        if len(first) != len(second) or np.abs(np.subtract(first, second)).max() > TOLERANCE * max(first[0], second[0]):
            return subject
    return None if one.checksum == other.checksum else SUBJECTS["targets"]
