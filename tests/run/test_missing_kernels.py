"""A job says in one line that its ranks lack the compiled kernels."""

import numpy as np
import pytest
from experiment_tables import plain

from goco_mpi import Ridge, train
from goco_mpi.compute import kernel_check, kernels
from goco_mpi.data import missing_kernels


def printed_lines(capsys):
    from mpi4py import MPI

    missing_kernels.announce.cache_clear()
    own = [line for line in capsys.readouterr().err.splitlines() if "No kernels." in line]
    return [line for lines in MPI.COMM_WORLD.allgather(own) for line in lines]


@pytest.mark.mpi(min_size=2)
def test_run_names_the_rank_without_kernels(monkeypatch, capsys):
    from mpi4py import MPI

    rank, size = MPI.COMM_WORLD.Get_rank(), MPI.COMM_WORLD.Get_size()
    monkeypatch.setattr(kernel_check, "reasons", {kernels.NAME: "No kernels"} if rank == 1 else {})
    train(plain({"rounds": 2}))
    (line,) = printed_lines(capsys)
    assert line.startswith(f"goco: On 1 of {size} ranks, such as rank 1: The compiled kernels are missing")


@pytest.mark.mpi(min_size=2)
def test_large_fit_announces_once_for_all_ranks(monkeypatch, capsys):
    monkeypatch.setattr(missing_kernels, "description", lambda: "No kernels.")
    x = np.random.default_rng(0).normal(size=(100_000, 10))
    Ridge().fit(x, x[:, 0])
    assert printed_lines(capsys) == ["goco: No kernels."]
