"""The polling calls of a session give the results of mpi4py's blocking ones, and they are few."""

import numpy as np
import pytest
from mpi4py import MPI

from goco_mpi import train
from goco_mpi.mpi.membership.polled_comm import BYTES_OF_SLOTS, MAX_SLOT_BYTES, PolledComm
from goco_mpi.mpi.session import Session


@pytest.mark.mpi
@pytest.mark.variants("all")
@pytest.mark.parametrize("length", [1, 1300, 70_000])
def test_collective_calls_equal_those_of_mpi4py(session, length):
    value, last = {"text": "x" * length * session.rank}, session.size - 1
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
def test_objects_about_as_long_as_a_slot_arrive_whole(session):
    comm, of_ranks = session.comm, min(BYTES_OF_SLOTS // session.size, MAX_SLOT_BYTES)
    for length in (*range(of_ranks - 40, of_ranks + 1), *range(MAX_SLOT_BYTES - 40, MAX_SLOT_BYTES + 1)):
        values = [bytes([rank + 1]) * (length - rank) for rank in range(session.size)]
        assert comm.allgather(values[session.rank]) == values
        assert comm.alltoall(values) == [values[session.rank]] * session.size
        assert comm.bcast(values[session.rank]) == values[0]


@pytest.fixture
def calls(monkeypatch):
    """The collective calls of MPI that sessions have made."""
    made, call = [], PolledComm._call
    monkeypatch.setattr(PolledComm, "_call", lambda *given, **named: (made.append(given[1]), call(*given, **named))[1])
    return made


@pytest.mark.mpi(min_size=2)
def test_a_short_object_takes_one_call(session, calls):
    for meet in (session.gather, session.gather_on_root, session.broadcast, lambda text: session.from_root(text.upper)):
        calls.clear()
        meet("short")
        assert len(calls) == 1


@pytest.mark.mpi(min_size=2)
@pytest.mark.variants("all")
@pytest.mark.parametrize(("method", "limit"), [({}, 35), ({"kind": "goco", "preconditioned": True}, 50)])
def test_a_run_has_few_collective_calls(session, calls, tmp_path, monkeypatch, method, limit):
    monkeypatch.setattr("goco_mpi.config.layout.MIN_ROWS_WITHOUT_PROOF", 0)
    tables = {"rounds": 5, "data": {"source": "breast_cancer"}, "model": {"kind": "logistic", "search": False}}
    train(tables | {"method": method}, out=session.broadcast(tmp_path) / "out")
    assert 5 < len(calls) <= limit


@pytest.mark.mpi
def test_closed_sessions_give_their_communicators_back():
    comms = []
    for _ in range(20):
        with Session() as session:
            comms.append(session.comm.plain)
            session.together(session.barrier)
    assert not any(comms[:-2])
