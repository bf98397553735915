"""Wait for MPI requests until a deadline."""

import math
import time

import numpy as np
import pytest
from mpi4py import MPI

from goco_mpi.mpi.process.polling import wait, waitsome_until
from goco_mpi.mpi.session import Session

LONG_S = 60.0
"""A deadline that is only reached if a call hangs."""


def ring(comm: MPI.Intracomm) -> tuple[int, int]:
    """Return the previous and the next rank."""
    return (comm.rank - 1) % comm.size, (comm.rank + 1) % comm.size


@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("poll_s", [0.0, 1e-4])
def test_a_wait_without_a_message_ends_at_the_deadline(session: Session, poll_s: float) -> None:
    before, behind = ring(session.comm.plain)
    buffer = np.zeros(1)
    request = session.comm.plain.Irecv(buffer, before)
    session.comm.plain.Barrier()
    for ahead in (-1.0, 0.0, 0.02):
        deadline = time.perf_counter() + ahead
        assert waitsome_until([request], deadline, poll_s) == []
        assert time.perf_counter() >= deadline
    # The request is unchanged: a later message is received.
    session.comm.plain.Barrier()
    session.comm.Send(np.array([session.rank + 0.5]), behind)
    assert waitsome_until([request], time.perf_counter() + LONG_S, poll_s) == [0]
    assert buffer[0] == before + 0.5
    assert request == MPI.REQUEST_NULL


@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("poll_s", [0.0, 1e-4])
def test_a_message_ends_the_wait_and_its_request_is_returned(session: Session, poll_s: float) -> None:
    before, behind = ring(session.comm.plain)
    buffers = np.zeros((3, 1))
    requests = [session.comm.plain.Irecv(buffers[tag], before, tag) for tag in range(3)]
    for tag in (1, 2, 0):
        sending = session.comm.plain.Isend(np.array([10.0 * tag]), behind, tag)
        assert waitsome_until(requests, time.perf_counter() + LONG_S, poll_s) == [tag]
        assert buffers[tag, 0] == 10.0 * tag
        sending.Wait()
        session.comm.plain.Barrier()
    # No request is active any more: the call returns at once.
    assert waitsome_until(requests, math.inf, poll_s) == []


@pytest.mark.mpi(min_size=2)
def test_with_a_deadline_in_the_past_requests_are_tested_once(session: Session) -> None:
    before, behind = ring(session.comm.plain)
    buffer = np.zeros(1)
    request = session.comm.plain.Irecv(buffer, before)
    session.comm.Send(np.array([3.0]), behind)
    found: list[int] = []
    end = time.perf_counter() + LONG_S
    # MPI may need several tests to deliver a message, and each of these calls makes one.
    while not found and time.perf_counter() < end:
        found = waitsome_until([request], -math.inf, poll_s=LONG_S)
    assert found == [0]
    assert buffer[0] == 3.0


@pytest.mark.mpi(min_size=2)
def test_a_wait_for_one_request_ends_at_the_deadline(session: Session) -> None:
    before, behind = ring(session.comm.plain)
    buffer = np.zeros(1)
    request = session.comm.plain.Irecv(buffer, before)
    session.comm.plain.Barrier()
    deadline = time.perf_counter() + 0.02
    assert not wait(request, deadline)
    assert time.perf_counter() >= deadline
    session.comm.plain.Barrier()
    session.comm.Send(np.array([session.rank + 0.5]), behind)
    assert wait(request)
    assert buffer[0] == before + 0.5
