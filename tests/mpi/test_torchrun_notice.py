"""Processes of torchrun, each of which is an MPI job of one rank, get a notice."""

import numpy as np
import pytest
from experiment_tables import plain
from mpi4py import MPI

import goco_mpi
from goco_mpi.mpi import launcher

CALLS = {
    "train": lambda comm=None: goco_mpi.train(plain({"rounds": 1, "method": {"kind": "allreduce"}}), comm=comm),
    "fit": lambda comm=None: goco_mpi.Ridge(comm=comm).fit(np.eye(12), np.arange(12.0)),
}


@pytest.fixture
def n_notices(monkeypatch, capsys):
    """A function that makes a call twice with some variables, and returns the number of notices."""

    def count(call, **variables):
        launcher.warn_of_torchrun.cache_clear()
        with monkeypatch.context() as patch:
            for name, value in variables.items():
                patch.setenv(name, value)
            call()
            call()
        return sum("torchrun" in line and "mpiexec" in line for line in capsys.readouterr().err.splitlines())

    return count


def test_world_size_beside_one_rank_gets_one_notice(n_notices):
    for call in CALLS.values():
        assert n_notices(call, WORLD_SIZE="2") == 1
        assert n_notices(lambda call=call: call(MPI.COMM_WORLD), WORLD_SIZE="2", LOCAL_RANK="0") == 1
        assert n_notices(call, WORLD_SIZE="2", LOCAL_RANK="1") == 0
        assert n_notices(lambda call=call: call(MPI.COMM_SELF), WORLD_SIZE="2") == 0
        assert n_notices(call, WORLD_SIZE="1") == n_notices(call, WORLD_SIZE="many") == 0


@pytest.mark.mpi(min_size=2)
def test_world_size_beside_several_ranks_gets_no_notice(n_notices):
    for call in CALLS.values():
        assert n_notices(call, WORLD_SIZE=str(MPI.COMM_WORLD.size)) == 0
