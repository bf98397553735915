"""Common fixtures of the tests on MPI."""

from collections.abc import Iterator

import pytest

from goco_mpi.mpi.session import Session


@pytest.fixture
def session() -> Iterator[Session]:
    """A session that does not abort the job if a test fails.

    As a context manager it would do so before pytest has reported the failure.
    """
    session = Session()
    yield session
    session.close()
