"""Stochastic gradient coding: the master takes a step at a deadline with the gradients finished so far.

    g_i = (N/M) sum_{k held by i} a_ik grad f_k(x)         a_ik = 1 / sum_{j holds k} q_j
    g   = (1/N) sum_{i finished} g_i                       unbiased: E g = grad F
    x <- x - eta g

References
----------
Bitar, Wootters & El Rouayheb, "Stochastic gradient coding for straggler mitigation in distributed
learning", arXiv 1905.05383.
"""

from typing import Annotated

import msgspec
import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core.methods.allreduce import GradientDescent
from goco_mpi.core.methods.base import WorkerContext
from goco_mpi.core.methods.master import MasterMethod
from goco_mpi.core.methods.options import DescentOptions
from goco_mpi.core.table import Seconds, one_of


class SgcOptions(DescentOptions, frozen=True):
    """An estimate of the gradient in every round at a deadline, through rank 0."""

    late_gradients: Annotated[str, one_of("drop", "wait")] = "drop"
    """Use of a gradient that misses its deadline: none (``drop``). ``wait``: wait for all gradients."""
    gradient_deadline_s: Annotated[Seconds, msgspec.Meta(ge=0.0)] | None = None
    """Time that rank 0 waits for gradients; ``inf``: until all are finished. Default: twice the time in which half of
    the ranks usually answer."""


class Sgc(MasterMethod):
    """A master that steps along the weighted gradients that are in time."""

    options = SgcOptions
    solver = GradientDescent()

    def weights(self, context: WorkerContext, finished: NDArray[np.bool_]) -> Array | None:
        """Return ones, as the encoding weights make up for late workers; None if no gradient is finished."""
        return np.ones(context.n_workers) if finished.any() else None
