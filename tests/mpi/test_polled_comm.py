"""The polling calls of a session give the results of mpi4py's blocking ones."""

import numpy as np
import pytest
from mpi4py import MPI

from goco_mpi.mpi.session import Session


@pytest.mark.mpi
def test_collective_calls_equal_those_of_mpi4py(session):
    value, last = {"text": "x" * 70_000 * session.rank}, session.size - 1
    calls = [
        lambda comm: comm.bcast(value, last),
        lambda comm: comm.allgather(value),
        lambda comm: comm.gather(value, last),
        lambda comm: comm.alltoall([[value] * rank for rank in range(session.size)]),
        lambda comm: comm.allreduce(session.rank == last, MPI.LOR),
        lambda comm: comm.allreduce(session.rank, MPI.MAX),
        lambda comm: comm.allreduce(np.arange(6.0)[::2] + session.rank).tolist(),
    ]
    assert [call(session.comm) for call in calls] == [call(MPI.COMM_WORLD) for call in calls]


@pytest.mark.mpi
def test_closed_sessions_give_their_communicators_back():
    comms = []
    for _ in range(20):
        with Session() as session:
            comms.append(session.comm.plain)
            session.together(session.barrier)
    assert not any(comms[:-2])
