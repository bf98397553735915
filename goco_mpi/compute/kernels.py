"""The compiled kernels, or None if they were not built or differ from numpy, and the numbers that select one."""

from typing import Any

from goco_mpi.compute.kernel_check import first_difference, load

NAME = "goco_mpi.compute._kernels"
KINDS = {"least_squares": 0, "logistic": 1, "softmax": 2}
compiled: Any = load(NAME, lambda module: first_difference(module, KINDS))

MOMENTS = {"least_squares": 3, "logistic": 4}
"""Kernels for dense rows that add up the columns and their squares, weighted by the second derivative of a loss."""
FORWARD = -1
"""Takes the place of the power of the entries in a product with the rows themselves, and not with their transpose."""
MAX_DENSE_CLASSES = 32
"""Number of classes up to which the kernel for dense rows is faster than BLAS."""

BLOCK_FACTOR = 4
"""Size of a kernel's blocks, in blocks of the numpy code. A kernel reads each row once for any size of the blocks."""


def name() -> str:
    """Return a description of the gradient code in use: numpy, or the compiled kernels and their processor."""
    return "numpy" if compiled is None else f"compiled ({compiled.PROCESSOR})"
