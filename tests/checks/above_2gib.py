"""Train with a piece, a file's share or a tensor above 2 GiB, which does not fit into a message of MPI 3.

Run ``mpiexec -n 2 python tests/checks/above_2gib.py piece``, or ``file``, or ``tensor``.
It needs about 18 GiB of memory.
"""

import sys
import tempfile
from pathlib import Path

import numpy as np
from mpi4py import MPI

import goco_mpi

COMM = MPI.COMM_WORLD
N_BYTES = (1 << 31) + (1 << 24)
WEIGHTS = np.linspace(-1.0, 1.0, 128)


def samples(n_bytes):
    block = np.random.default_rng(0).normal(size=(4096, len(WEIGHTS)))
    features = np.tile(block, (-(-n_bytes // block.nbytes), 1))
    return features, features @ WEIGHTS


def piece():
    """Rank 0 has nearly all rows, and sends copies of its pieces. Its rows of zeros take no memory there."""
    from goco_mpi.exact_sums.fit_ranks import job_ranks

    block, _ = samples(1)
    n_pieces = len(job_ranks(False).holders.own(0))
    features = np.zeros((n_pieces * N_BYTES // WEIGHTS.nbytes if COMM.rank == 0 else len(block), len(WEIGHTS)))
    rows = np.linspace(0, len(features) - 1, 256 if COMM.rank == 0 else len(block), dtype=int)
    features[rows] = block[: len(rows)]
    model = goco_mpi.LinearRegression(distributed=True).fit(features, features @ WEIGHTS)
    np.testing.assert_allclose(model.coef_, WEIGHTS, atol=1e-5)


def file():
    """Rank 0 reads an archive, and sends all rows to rank 1."""
    with tempfile.TemporaryDirectory() as directory:
        path = COMM.bcast(Path(directory) / "samples.npz")
        if COMM.rank == 0:
            np.savez(path, **dict(zip(("features", "targets"), samples(N_BYTES), strict=True)))
        data = {"source": str(path), "test_fraction": 0.0, "standardize": False, "intercept": False}
        model = {"kind": "least_squares", "l2": 0.0}
        result = goco_mpi.train({"data": data, "model": model, "placement": {"replication": 2}})
    assert result.ranks[1]["rows"] * WEIGHTS.nbytes >= N_BYTES
    np.testing.assert_allclose(result.x, WEIGHTS, atol=1e-5)


def tensor():
    """The ranks begin with different tables of embeddings, and train rows at both ends of rank 0's table."""
    import torch

    import goco_mpi.torch

    n_rows = N_BYTES // 1024
    table = torch.nn.Embedding.from_pretrained(torch.full((n_rows, 256), 1.0 + COMM.rank), freeze=False)
    optimizer = torch.optim.SGD(table.parameters(), 0.25)
    parallel = goco_mpi.torch.DataParallel(table, optimizer)
    table(torch.tensor([0, n_rows - 1])).sum().backward()
    optimizer.step()
    parallel.finish()
    assert table.weight[[0, -2, -1], -1].tolist() == [0.75, 1.0, 0.75]


if __name__ == "__main__":
    {"piece": piece, "file": file, "tensor": tensor}[sys.argv[1]]()
    if COMM.rank == 0:
        print(f"{sys.argv[1]}: trained with {MPI.Get_library_version().split(',')[0].splitlines()[0]}")
