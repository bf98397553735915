"""Call the compiled gradient kernels, if the package was built with them and they agree with numpy.

They compute the same as the numpy code in `goco_mpi.linear.objectives.base`, which is used without them
(goco_mpi/compute/_kernels.c).
"""

from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import kernels, threads, vectors
from goco_mpi.compute.threads import optional

if TYPE_CHECKING:
    from goco_mpi.linear.objectives.weighted_rows import WeightedRows


def supports(kind: str, rows: WeightedRows, n_outputs: int = 1) -> bool:
    """Return whether there is a kernel for these rows.

    There is none for many classes on dense rows, and none for models that are not in `KINDS`.
    """
    if not has_loss(kind, rows):
        return False
    matrix = rows.matrix
    return n_outputs <= kernels.MAX_DENSE_CLASSES if matrix.is_dense else matrix.is_plain_csr and matrix.shift is None


def has_loss(kind: str, rows: WeightedRows) -> bool:
    """Return whether the loss of these targets and weights is compiled."""
    firsts = rows.targets[:2], rows.weights[:2]  # masked weights only make arrays of their parts
    plain = all(part.dtype == np.float64 and part.flags.c_contiguous for part in firsts)
    return kernels.compiled is not None and kind in kernels.KINDS and plain


def of_dense_tasks(
    number: int, params: NDArray[np.float64], rows: WeightedRows, block_bytes: int, n_results: int, with_loss: bool
) -> tuple[float, NDArray[np.float64]]:
    """Return the loss and the ``n_results`` numbers that `add` gives for all rows, which must be dense and plain.

    A task only holds Python's lock to call the kernel, as the threads of a large node would queue for it.
    """
    matrix, key = rows.matrix, ("blocks", block_bytes, n_results)
    if key not in rows.cache:
        blocks = [matrix.blocks(task, block_bytes) for task in matrix.tasks(8 * n_results)]
        rows.cache[key] = [
            [(rows.features[own], rows.targets[own], rows.weights[own], rows.offsets_of(own)) for own in task]
            for task in blocks
        ]
    tasks, intercept = rows.cache[key], rows.intercept
    results = vectors.zeros(len(tasks) * n_results).reshape(len(tasks), n_results)

    def compute(task: int) -> float:
        loss, out = 0.0, results[task]
        for x, targets, weights, offsets in tasks[task]:
            loss += kernels.compiled.dense(number, x, targets, weights, params, out, with_loss, intercept, offsets)
        return loss

    loss = sum(threads.each(optional(compute), range(len(tasks)), calls_blas=False))
    return loss, vectors.sum_of_rows(results)


def add(
    number: int,
    params: NDArray[np.float64],
    rows: WeightedRows,
    block: slice,
    out: NDArray[np.float64] | None,
    with_loss: bool,
) -> float:
    """Add the gradient of the weighted losses of some rows to ``out``, if given, by the kernel with this number.

    Return their weighted loss if ``with_loss``, otherwise 0.
    """
    x, matrix, common = rows.features, rows.matrix, (params, out, with_loss, rows.intercept)
    if matrix.is_compact:  # only rows that count are expanded
        own = block.start + np.flatnonzero(rows.weights[block])
        x = x.chosen(own).expanded()
        stored = x.data, x.indices, x.indptr, False, 0, *x.shape, rows.targets[own], rows.weights[own]
        return float(kernels.compiled.csr(number, *stored, *common, rows.offsets_of(own))) if len(own) else 0.0
    if not matrix.is_dense:
        stored = x.data, x.indices, x.indptr, matrix.all_ones, block.start, block.stop, x.shape[1]
        return float(kernels.compiled.csr(number, *stored, rows.targets, rows.weights, *common, rows.offsets))

    def dense(features: Any, part: slice) -> float:
        per_row = rows.targets[part], rows.weights[part]
        return float(kernels.compiled.dense(number, features, *per_row, *common, rows.offsets_of(part)))

    if matrix.is_plain_dense:
        return dense(x[block], block)
    return float(sum(dense(matrix.copied(part), part) for part in matrix.blocks(block)))
