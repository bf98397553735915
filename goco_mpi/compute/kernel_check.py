"""Load the optional C extensions, unless they differ from numpy on a few rows: a compiler's flags can break them."""

import importlib
import math
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array

N_ROWS, N_COLUMNS, N_CLASSES = 23, 43, 9
"""They leave a remainder in each unrolled loop."""
TOLERANCE = 1e-12
"""Largest difference, relative to the largest number of a result."""

Comparison = tuple[str, Array, Array]
"""The name of a result, the kernel's numbers, and numpy's."""

reasons: dict[str, str] = {}
"""For each extension that `load` has not returned, the reason."""


def load(name: str, compare: Callable[[Any], str | None]) -> Any:
    """Return an extension, or None if it cannot be imported or ``compare`` describes a wrong result of it."""
    try:
        module = importlib.import_module(name)
    except ModuleNotFoundError:
        reasons[name] = "they were not built for this Python"
        return None
    except ImportError as error:  # of the loader, or of the module that setup.py writes if the build fails
        reasons[name] = " ".join(str(error).split())
        return None
    try:
        difference = compare(module)
    except (AttributeError, TypeError, ValueError) as error:
        reasons[name] = f"they were built from other sources ({error})"
        return None
    if difference is None:
        return module
    reasons[name] = f"they failed the comparison with numpy ({difference})"
    return None


def first_difference(compiled: Any, kinds: Mapping[str, int]) -> str | None:
    """Describe the first result of the kernels that is not numpy's. ``kinds`` has the numbers of their losses."""
    with np.errstate(all="ignore"):
        for name, found, expected in comparisons(compiled, kinds):
            if not (error := relative_error(found, expected)) <= TOLERANCE:
                return f"{name} is off by {error:.1g}"
        for kind, number in kinds.items():
            one, params = np.ones(1), np.full(1 + (kind == "softmax"), np.nan)
            if not math.isnan(compiled.dense(number, np.ones((1, 1)), one, one, params, None, True)):
                return f"the {kind} loss of NaN is a number"
    return None


def relative_error(found: Array, expected: Array) -> float:
    """Return the largest difference, relative to the largest expected number."""
    return float(np.abs(found - expected).max() / np.abs(expected).max())


def comparisons(compiled: Any, kinds: Mapping[str, int]) -> Iterator[Comparison]:
    """Yield the results of the kernels, each with that of numpy."""
    x = _numbers(N_ROWS, N_COLUMNS).astype(np.float32).astype(np.float64)
    for kind, number in kinds.items():
        yield from _gradients(compiled, kind, number, x)
    a, b, rows = *_numbers(2, N_COLUMNS), np.tril(x, N_COLUMNS - N_ROWS)
    out, total = np.zeros(N_COLUMNS), np.zeros(1)
    compiled.combine([(None, 3.0, a), (out, -0.7, a, b), (None, 1.0, out, b)], 2, 0, N_COLUMNS, total)
    expected = 3.0 * a - 0.7 * a * b
    yield "a sum of vectors", np.append(out, total), np.append(expected, (expected * b).sum())
    out = np.zeros(N_COLUMNS)
    squares = compiled.factor_product((rows.ravel(), a, b, out), N_COLUMNS - N_ROWS + 1)
    expected = np.append(np.einsum("ij,i", rows, (rows * a).sum(axis=1)), ((rows * b).sum(axis=1) ** 2).sum())
    yield "a product with the preconditioner", np.append(out, squares), expected
    data, layout = np.zeros(6), (np.array([4.0]), np.zeros(1, np.int32), np.array([2, 3], np.int32))
    ends = np.zeros(6, np.int32), np.zeros(3, np.int32)
    compiled.expand_categories((np.array([np.nan, 3.0]), np.zeros(2, np.uint16), *layout, data, *ends), False)
    yield "a row with a missing value", data[:5], np.array([4.0, 1.0, 1.0, 3.0, 1.0])
    out = np.zeros(3)
    compiled.number_product((np.array([np.nan, 3.0]), layout[0], np.ones(1), np.array([1.0, 2.0]), out), 1, 1)
    yield "a product with a missing value", out, np.array([7.0, 1.0, 3.0])
    out, categories = np.zeros(2), (np.array([1, 0], np.int32), np.array([0, 2]))
    compiled.category_product((*categories, out, np.array([3.0, 5.0])), 2, 0, 2, 0, 1, 1, -1)
    yield "a product with categories", out, np.array([5.0, 3.0])


def _gradients(compiled: Any, kind: str, number: int, x: Array) -> Iterator[Comparison]:
    table = _numbers(N_COLUMNS, N_CLASSES if kind == "softmax" else 1)
    weights, classes = 1.5 + _numbers(N_ROWS), np.arange(N_ROWS) % N_CLASSES
    targets = classes.astype(np.float64) if kind == "softmax" else np.where(classes % 2, 1.0, -1.0)
    outputs = np.einsum("ij,jk", x, table)  # without BLAS, which would allocate its buffers
    offsets = _numbers(N_ROWS) if kind == "logistic" else None
    losses, slopes = _losses(kind, outputs if offsets is None else outputs + offsets[:, None], targets[:, None])
    expected = np.append(np.einsum("ij,ik", x, weights[:, None] * slopes), (weights * losses.ravel()).sum())
    indices, indptr = np.arange(x.size, dtype=np.int32) % N_COLUMNS, np.arange(N_ROWS + 1, dtype=np.int32) * N_COLUMNS
    for features in (x, x.astype(np.float32)):
        stored = features.ravel(), indices, indptr, False, 0, N_ROWS, N_COLUMNS
        for layout, kernel, rows in (("dense", compiled.dense, (features,)), ("sparse", compiled.csr, stored)):
            found = np.zeros(table.size + 1)
            found[-1] = kernel(number, *rows, targets, weights, table.ravel(), found[:-1], True, False, offsets)
            yield f"the {kind} gradient of {layout} rows", found, expected


def _losses(kind: str, outputs: Array, targets: Array) -> tuple[Array, Array]:
    """Return the losses of the rows, and their derivatives by the outputs."""
    if kind == "least_squares":
        return 0.5 * (outputs - targets) ** 2, outputs - targets
    if kind == "logistic":
        return np.log1p(np.exp(-targets * outputs)), -targets / (1.0 + np.exp(targets * outputs))
    is_class, totals = targets == np.arange(N_CLASSES), np.exp(outputs).sum(axis=1, keepdims=True)
    return np.log(totals).ravel() - outputs[is_class], np.exp(outputs) / totals - is_class


def _numbers(*shape: int) -> Array:
    """Return irregular numbers between -1 and 1, without the import of numpy.random."""
    numbers: Array = np.sin(np.arange(1.0, math.prod(shape) + 1) ** 1.5)
    return numbers.reshape(shape)
