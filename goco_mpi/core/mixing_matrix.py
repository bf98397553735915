"""Mixing matrices: the weight that each worker gives to each neighbour's vector in a gossip round."""

from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core.topology import Topology
from goco_mpi.errors import check_one_of

if TYPE_CHECKING:  # a rank computes only its own weights, and does not need scipy for them
    import scipy.sparse as sp

KINDS = ("metropolis", "lazy_metropolis")
MAX_DENSE_WORKERS = 1024
"""Up to this size all eigenvalues of the dense matrix are computed. Larger matrices stay sparse."""


def metropolis(topology: Topology) -> "sp.csr_array":
    """Return the Metropolis mixing matrix W: w_ij = 1 / (1 + max(deg i, deg j)).

    Returns
    -------
    scipy.sparse.csr_array of shape (n_workers, n_workers)
        Symmetric, doubly stochastic, with the graph's support and a positive diagonal.

    References
    ----------
    Xiao, Boyd & Kim, "Distributed average consensus with least-mean-square deviation",
    JPDC 67 (2007), eq. (5).

    Examples
    --------
    >>> from goco_mpi.core.topology import ring
    >>> metropolis(ring(4)).toarray()[0].round(3).tolist()
    [0.333, 0.333, 0.0, 0.333]
    """
    import scipy.sparse as sp

    n = topology.n_workers
    edges = np.array(topology.edges, dtype=np.int64).reshape(-1, 2)
    a, b = edges[:, 0], edges[:, 1]
    weight = 1.0 / (1.0 + np.maximum(topology.degrees[a], topology.degrees[b]))
    off = sp.coo_array((np.r_[weight, weight], (np.r_[a, b], np.r_[b, a])), shape=(n, n)).tocsr()
    diagonal = 1.0 - np.asarray(off.sum(axis=1)).ravel()
    return sp.csr_array(off + sp.diags_array(diagonal))


def lazy(matrix: "sp.csr_array") -> "sp.csr_array":
    """Return (I + W) / 2, which has no negative eigenvalue."""
    import scipy.sparse as sp

    return sp.csr_array((sp.eye_array(matrix.shape[0]) + matrix) / 2.0)


def build(kind: str, topology: Topology) -> "sp.csr_array":
    """Build the mixing matrix named ``kind`` (one of ``KINDS``) on ``topology``.

    A topology with a schedule has its own matrix: the product of a period.

    Raises
    ------
    InputError
        For an unknown kind.
    """
    check_one_of("method.mixing_matrix", kind, KINDS)
    matrix = metropolis(topology) if topology.schedule is None else topology.schedule.product()
    return lazy(matrix) if kind == "lazy_metropolis" else matrix


def weights_of(kind: str, topology: Topology, worker: int) -> NDArray[np.float64]:
    """Return the weights w_ij of the neighbours j of one worker, in sorted order, shape (degree,).

    They are those of the matrix named ``kind``, which is not built. With a schedule they are the means of a period.

    Examples
    --------
    >>> from goco_mpi.core.topology import ring
    >>> weights_of("lazy_metropolis", ring(4), 0)
    array([0.16666667, 0.16666667])
    """
    degrees, neighbors = topology.degrees, list(topology.neighbors(worker))
    weights: NDArray[np.float64] = 1.0 / (1.0 + np.maximum(degrees[worker], degrees[neighbors]))
    if topology.schedule is not None:
        weights = topology.schedule.weights_of(worker, neighbors).mean(axis=0)
    return weights / 2.0 if kind == "lazy_metropolis" else weights


def spectral_gap(matrix: "sp.csr_array") -> float:
    """Return 1 - max(abs lambda_2, abs lambda_n).

    With a gap of 1, one round gives every worker the mean. With a gap of 0 the workers never agree.

    Parameters
    ----------
    matrix : scipy.sparse.csr_array of shape (n_workers, n_workers)
        Doubly stochastic.

    Notes
    -----
    The consensus distance shrinks at least by the factor ``1 - spectral_gap`` per round. If the matrix is not
    symmetric, that only holds in the long run.

    Examples
    --------
    >>> from goco_mpi.core.topology import complete
    >>> round(spectral_gap(metropolis(complete(5))), 12)
    1.0
    """
    n = matrix.shape[0]
    if n == 1:
        return 1.0
    # Without the known eigenvector (ones, eigenvalue 1) the second largest modulus is the largest.
    if (matrix != matrix.T).nnz:
        return float(1.0 - np.abs(np.linalg.eigvals(matrix.toarray() - 1.0 / n)).max())
    if n <= MAX_DENSE_WORKERS:
        values = np.linalg.eigvalsh(matrix.toarray() - 1.0 / n)
        return float(1.0 - np.abs(values).max())
    from scipy.sparse.linalg import LinearOperator, eigsh

    deflated = LinearOperator((n, n), matvec=lambda v: matrix @ v - v.mean(), dtype=np.float64)
    value = eigsh(deflated, k=1, which="LM", return_eigenvectors=False, v0=_start(n))
    return float(1.0 - abs(value[0]))


def laplacian_norm(matrix: "sp.csr_array") -> float:
    """Return ||I - W||, the largest eigenvalue of I - W: between 0 and 2.

    Parameters
    ----------
    matrix : scipy.sparse.csr_array of shape (n_workers, n_workers)
        Symmetric and doubly stochastic.

    Examples
    --------
    >>> from goco_mpi.core.topology import complete, ring
    >>> round(laplacian_norm(metropolis(complete(5))), 12), round(laplacian_norm(metropolis(ring(4))), 12)
    (1.0, 1.333333333333)
    """
    n = matrix.shape[0]
    if n <= MAX_DENSE_WORKERS:
        return float(1.0 - np.linalg.eigvalsh(matrix.toarray())[0])
    from scipy.sparse.linalg import eigsh

    return float(1.0 - eigsh(matrix, k=1, which="SA", return_eigenvectors=False, v0=_start(n))[0])


def _start(n: int) -> NDArray[np.float64]:
    """Return a fixed start vector for the eigenvalue search, so that every process finds the same value."""
    return np.asarray(np.cos(np.arange(n) + 1.0))
