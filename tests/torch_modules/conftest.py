"""Fixtures of the tests on real ranks."""

import pytest


@pytest.fixture
def no_rank_is_late(monkeypatch):
    """Let all ranks take part in each step, however busy this machine is."""
    monkeypatch.setattr("goco_mpi.partial_means.rules.step_times.FLOOR_S", 30.0)


@pytest.fixture
def session(monkeypatch):
    from goco_mpi.mpi.session import Session

    # On a busy machine a rank that yields waits for long.
    monkeypatch.setattr("goco_mpi.mpi.process.polling.YIELD_S", 0.0)
    monkeypatch.setattr("goco_mpi.mpi.session.POLL_S", 5e-4)
    session = Session()
    yield session
    session.close()
