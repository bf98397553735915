"""Means of gradients on real ranks, some of which are slow or stopped."""

import contextlib
import time
from pathlib import Path

import numpy as np
import pytest

from goco_mpi import partial_mean
from goco_mpi.errors import InputError, RunError
from goco_mpi.mpi.session import Session

TIMEOUT_S = 60.0


def counted(session: Session, n_steps: int, seconds: float, dtype: str = "float64") -> tuple[np.ndarray, int]:
    """Count the gradients of each rank that were used; return them, and the gradients of this rank."""
    state, n_computed = np.zeros(session.size, dtype), 0
    with partial_mean(state, comm=session.comm.plain) as means:
        while means.step < n_steps:
            time.sleep(seconds)
            n_computed += 1
            gradient = np.zeros(session.size, dtype)
            gradient[session.rank] = 1.0
            if means.average(gradient):
                state += np.round(gradient * means.n_gradients)
    return state, n_computed


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("dtype", ["float64", "float32"])
def test_every_gradient_counts_once(session: Session, dtype: str) -> None:
    found, n_computed = counted(session, 30, 0.01, dtype)
    assert len(set(session.comm.allgather(found.tobytes()))) == 1
    computed = np.array(session.comm.allgather(n_computed))
    assert (found <= computed).all()
    assert (found >= computed - 1).all()


@pytest.mark.mpi(min_size=3)
def test_a_slow_rank_takes_part_when_it_is_ready(session: Session) -> None:
    slow = session.size - 1
    found, n_computed = counted(session, 60, 0.15 if session.rank == slow else 0.01)
    assert len(set(session.comm.allgather(found.tobytes()))) == 1
    computed = session.comm.allgather(n_computed)
    assert found[slow] <= computed[slow] < 40
    assert found[slow] >= computed[slow] - 1
    assert found[:slow].max() > 40  # a busy machine may delay any single rank


@pytest.mark.mpi(min_size=3)
def test_the_others_end_their_steps_without_a_stopped_rank(session, tmp_path, capsys):
    directory = Path(session.comm.bcast(str(tmp_path)))
    state, n_counted = np.zeros(3), 0
    with partial_mean(state, comm=session.comm.plain) as means:
        while means.step < 40:
            if session.rank == 0 and means.step >= 10:  # the first coordinator
                end = time.monotonic() + TIMEOUT_S
                # Another rank that did not see the end of the last step waits for all, also for this one.
                while not list(directory.iterdir()) and time.monotonic() < end:
                    time.sleep(0.01)
                assert list(directory.iterdir()), "the others have waited for this rank"
            time.sleep(0.005)
            if means.average(gradient := np.ones(3)):
                state += gradient
                n_counted += 1
        (directory / str(session.rank)).touch()
    assert state.tolist() == [40.0] * 3
    warnings = [line.partition(". ")[0] for line in capsys.readouterr().err.splitlines()]
    own = f"goco: rank {session.rank} was late, and counted in only {n_counted} of 40 steps"
    assert warnings == [own] * (session.rank == 0 or n_counted < 20)


@pytest.mark.mpi(min_size=1)
def test_a_state_that_is_no_vector_is_refused(session: Session) -> None:
    with pytest.raises(InputError, match="one-dimensional"), partial_mean(np.zeros((2, 2)), comm=session.comm.plain):
        pass


@pytest.mark.mpi(min_size=1)
def test_a_gradient_in_half_precision_is_refused(session: Session) -> None:
    refused = pytest.raises(InputError, match="float32 or float64")
    with partial_mean(np.zeros(2, np.float32), comm=session.comm.plain) as means, refused:
        means.average(np.zeros(2, np.float16))


@pytest.mark.mpi(min_size=3)
def test_a_rank_that_exits_ends_the_steps_of_all(session: Session) -> None:
    state = np.zeros(2)
    with contextlib.suppress(SystemExit), partial_mean(state, comm=session.comm.plain) as means:
        while means.step < 10**9:
            if session.rank == 0 and means.step >= 10:
                raise SystemExit
            if not means.average(np.ones(2)):
                with pytest.raises(RunError, match="The other ranks have finished"):
                    means.average(np.ones(2))
                break
            state += 1.0
    assert len(set(session.comm.allgather(state.tobytes()))) == 1
