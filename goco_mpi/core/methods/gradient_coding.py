"""Exact gradient coding: the master takes a step as soon as it can decode grad F from the finished gradients.

    g_i = (N/M) sum_{k held by i} B_ik grad f_k(x)         B: an exact code, `goco_mpi.core.codes`
    grad F = (1/N) sum_{i finished} a_i g_i                a' B = (1, ..., 1)

With every shard on d workers the master does not wait for the d - 1 slowest. The gradient is exact, so that it can use
L-BFGS (`goco_mpi.core.methods.allreduce`).

References
----------
Tandon, Lei, Dimakis & Karampatziakis, "Gradient coding: avoiding stragglers in distributed learning",
arXiv 1612.03301.
"""

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core.methods.allreduce import AllreduceLbfgs
from goco_mpi.core.methods.base import WorkerContext
from goco_mpi.core.methods.master import MasterMethod
from goco_mpi.core.methods.options import MethodOptions


class GradientCodingOptions(MethodOptions, frozen=True):
    """The exact gradient in every round without waiting for the slowest ranks, through rank 0.

    It needs ``placement.kind`` = "cyclic" or "fractional_repetition".
    """

    late_gradients = "drop"


class GradientCoding(MasterMethod):
    """A master that decodes the exact gradient from the workers that are in time."""

    options = GradientCodingOptions
    exact = True
    steps = False
    solver = AllreduceLbfgs()

    def weights(self, context: WorkerContext, finished: NDArray[np.bool_]) -> Array | None:
        """Return the decoding vector; None if the gradient cannot be decoded."""
        assert context.code is not None  # methods that are exact always have one
        return context.code.decoding(finished)
