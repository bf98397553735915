"""All ranks get the same decisions, and a slow rank does not delay them."""

import threading

import numpy as np
import pytest

from goco_mpi import train
from goco_mpi.data import first_look, penalty_trial
from goco_mpi.errors import InputError
from goco_mpi.record.run_directory import read_run
from goco_mpi.run import first_answer as module
from goco_mpi.run.checkpoint import job_experiment
from goco_mpi.run.first_answer import first_answer

pytestmark = pytest.mark.mpi(min_size=2)
LIMIT_S = 60.0
"""Only ends a test that has failed."""


@pytest.fixture
def released():
    """An event for which a slow rank waits until the test is over."""
    event = threading.Event()
    yield event
    event.set()


@pytest.fixture
def data(session, tmp_path):
    path = session.broadcast(tmp_path / "t.csv")
    if session.root:
        rng = np.random.default_rng(0)
        rows = (f"C{row},{x:.3f},{'ab'[int(x + rng.normal() > 0)]}" for row, x in enumerate(rng.normal(size=300)))
        path.write_text("\n".join(["id,x,y", *rows]))
    session.barrier()
    return {"source": str(path), "target": "y"}


@pytest.mark.variants("all")
@pytest.mark.parametrize("is_root_slow", [True, False])
def test_run_does_not_wait_for_a_slow_look(session, data, released, monkeypatch, is_root_slow):
    look_at, has_waited_in_vain = first_look.look_at, threading.Event()

    def slow(*arguments):
        if not released.wait(LIMIT_S):
            has_waited_in_vain.set()
            return look_at(*arguments)
        raise InputError("too late")

    expected = train({"data": data})
    monkeypatch.setattr(job_experiment, "WAIT_FOR_ROOT_S", 0.0)
    if session.root == is_root_slow:
        monkeypatch.setattr(first_look, "look_at", slow)
    result = train({"data": data})
    assert not has_waited_in_vain.is_set()
    assert result.x.shape == (2,)
    np.testing.assert_allclose(result.x, expected.x, rtol=1e-6)


def test_ranks_that_round_differently_get_one_penalty(session, data, monkeypatch, tmp_path):
    monkeypatch.setattr(job_experiment, "WAIT_FOR_ROOT_S", 0.0)
    monkeypatch.setattr(penalty_trial, "searched_l2", lambda _: 0.5 + session.rank)
    out = session.broadcast(tmp_path / "run")
    train({"data": data, "rounds": 50}, out=out)  # ranks with different experiments would be refused
    assert read_run(out).run["config"]["model"]["l2"] in (0.5, session.size - 0.5)


@pytest.mark.variants("all")
@pytest.mark.parametrize("fault", ["other inputs", "error"])
def test_helper_with_a_fault_gives_no_answer(session, monkeypatch, fault):
    """Rank 0 answers only after the last poll."""
    monkeypatch.setattr(module, "MAX_POLLS", 10)
    has_polled, from_root = threading.Event(), session.from_root
    monkeypatch.setattr(session, "from_root", lambda action: has_polled.set() or from_root(action))

    def compute():
        if session.root:
            has_polled.wait(LIMIT_S)
        elif fault == "error":
            raise InputError("no such file on this node")
        return session.rank

    assert first_answer(session, compute, lambda: fault == "error", 0.0) == 0


def test_error_of_rank_0_reaches_all_ranks(session):
    def compute():
        raise InputError(f"bad rows on rank {session.rank}")

    with pytest.raises(InputError, match="bad rows on rank 0"):
        first_answer(session, compute, lambda: True, 0.0)
