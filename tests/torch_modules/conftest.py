"""Fixtures of the tests on real ranks."""

import math

import pytest

from goco_mpi.protocol.deadline import Deadline


@pytest.fixture
def no_rank_is_late(monkeypatch):
    """Let all ranks take part in each step, however busy this machine is."""
    monkeypatch.setattr("goco_mpi.partial_means.rules.step_times.FLOOR_S", 30.0)


@pytest.fixture
def no_deadline(monkeypatch):
    """Let each round of gossip wait for all its messages."""
    monkeypatch.setattr("goco_mpi.run.gossip.program_rounds.message_deadline", lambda _: Deadline(math.inf, 1.0))


@pytest.fixture
def session(monkeypatch):
    from goco_mpi.mpi.session import Session

    # On a busy machine a rank that yields waits for long.
    monkeypatch.setattr("goco_mpi.mpi.process.polling.YIELD_S", 0.0)
    monkeypatch.setattr("goco_mpi.mpi.session.POLL_S", 5e-4)
    session = Session()
    yield session
    session.close()
