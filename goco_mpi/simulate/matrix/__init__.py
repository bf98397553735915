"""Run the gossip methods on the stacked parameters of all workers, as an independent check and a fast simulation.

The parameters form a matrix X of shape (n_workers, n_params), and gossip is a sparse matrix product. The code follows
the equations and shares nothing with `goco_mpi.core.methods`, which it is used to test. Each method is in a file
``matrix_METHOD.py``.
"""

import importlib
import importlib.util
from collections.abc import Sequence

import numpy as np
import scipy.sparse as sp

from goco_mpi.compute.vectors import Array
from goco_mpi.core.local_objective import LocalObjective
from goco_mpi.core.methods import class_name, is_outside_method, method_class
from goco_mpi.core.methods.goco import GocoOptions
from goco_mpi.core.methods.options import MethodOptions
from goco_mpi.core.mixing import age_limit
from goco_mpi.core.stragglers import StragglerModel
from goco_mpi.simulate.matrix.base import Links, StackedMethod


def matrix_form(kind: str) -> type[StackedMethod] | None:
    """Return the matrix form of a method: the one that its class names, or the one in the file of its name.

    Examples
    --------
    >>> matrix_form("push_sum").__name__, matrix_form("allreduce")
    ('StackedPushSum', None)
    """
    named: type[StackedMethod] | None = method_class(kind).matrix_form
    module = f"{__name__}.matrix_{kind}"
    if named is not None or is_outside_method(kind) or importlib.util.find_spec(module) is None:
        return named
    found: type[StackedMethod] = getattr(importlib.import_module(module), f"Stacked{class_name(kind)}")
    return found


def start(local_objectives: Sequence[LocalObjective]) -> Array:
    """Return the first parameters of all workers: zeros of shape (n_workers, n_params)."""
    return np.zeros((len(local_objectives), local_objectives[0].n_params))


def links_of(mixing_matrix: sp.csr_array, stragglers: StragglerModel, options: MethodOptions) -> Links:
    """Return the links between the workers; ``stragglers`` decides which messages are lost."""
    return Links(mixing_matrix, stragglers, age_limit(options.late_messages, options.max_age))


def stacked_method(
    local_objectives: Sequence[LocalObjective],
    mixing_matrix: sp.csr_array,
    stragglers: StragglerModel,
    options: MethodOptions = GocoOptions(kind="goco"),  # noqa: B008 - it is frozen
) -> StackedMethod:
    """Return a gossip method on stacked parameters, ready for round 0.

    Parameters
    ----------
    local_objectives : sequence of LocalObjective, length n_workers
    mixing_matrix : csr_array of shape (n_workers, n_workers)
        W.
    stragglers : StragglerModel
        Decides which messages are lost.
    options : MethodOptions
        The method and its options.
    """
    form = matrix_form(options.kind)
    assert form is not None
    return form.from_options(start(local_objectives), links_of(mixing_matrix, stragglers, options), options)


__all__ = ["Links", "StackedMethod", "links_of", "matrix_form", "stacked_method", "start"]
