"""The progress thread takes in messages while a function computes, and never at the same time as the main thread."""

import threading
import time
from functools import partial

import numpy as np
import pytest
from driven_gossip import Gossip, ring

from goco_mpi import minimize
from goco_mpi.config.reading import parse_config
from goco_mpi.mpi.progress_thread import ProgressThread
from goco_mpi.mpi.session import Session
from goco_mpi.run.gossip.gossip_transport import GossipTransport
from goco_mpi.run.setup import Control
from goco_mpi.run.training import train_experiment

GUARD_S = 30.0
"""Time limit for calls that would hang after a mistake."""
LARGE = 1_000_000
"""Length of a message that MPI only transfers while it is called."""
NAME = "goco_mpi.progress"


def names() -> list[str]:
    return [thread.name for thread in threading.enumerate() if thread.name == NAME]


def wait_for(event: threading.Event) -> None:
    """Wait for an event, which releases Python's lock as a library does."""
    assert event.wait(GUARD_S)


def test_it_takes_in_messages_during_every_call() -> None:
    looked = threading.Event()
    before = names()
    with ProgressThread(looked.set) as thread:
        assert len(names()) == len(before) + 1
        for _ in range(20):
            looked.clear()
            thread.run(partial(wait_for, looked))
    assert names() == before


def test_it_takes_in_messages_only_during_a_call() -> None:
    looks: list[str] = []
    where = ""
    thread = ProgressThread(lambda: looks.append(where))  # not started: the test calls its method instead

    def look(place: str) -> None:
        nonlocal where
        where = place
        thread._take_in_if_working()

    look("before the first call")
    for k in range(3):
        thread.run(partial(look, "a call"))
        look(f"after call {k}")
    assert looks == ["a call"] * 3


class RecordingLock:
    """A lock that knows its owner, and reports when the main thread requests it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self.owner: str | None = None
        self.asked_by_main = threading.Event()

    def __enter__(self) -> None:
        if threading.current_thread() is threading.main_thread():
            self.asked_by_main.set()
        self._lock.acquire()
        self.owner = threading.current_thread().name

    def __exit__(self, *_: object) -> None:
        self.owner = None
        self._lock.release()


def test_the_main_thread_waits_until_the_thread_has_left_mpi() -> None:
    order: list[str] = []
    owners: list[str | None] = []
    turn = RecordingLock()
    looking = threading.Event()

    def take_in() -> None:  # lasts until the call is over and the main thread wants its turn
        owners.append(turn.owner)
        looking.set()
        assert turn.asked_by_main.wait(GUARD_S)
        owners.append(turn.owner)
        order.append("the look ends")

    thread = ProgressThread(take_in)
    thread._turn = turn  # type: ignore[assignment]
    with thread:
        thread.run(partial(wait_for, looking))
        order.append("the main thread goes on")
    assert order == ["the look ends", "the main thread goes on"]
    assert owners == [NAME] * 2


def test_it_calls_the_function_once_and_returns_its_result() -> None:
    calls: list[int] = []

    def function() -> int:
        calls.append(1)
        return 7

    with ProgressThread(lambda: None) as thread:
        assert thread.run(function) == 7
    assert calls == [1]


def test_errors_of_the_thread_are_raised_in_the_main_thread() -> None:
    n_calls = 0
    called = threading.Event()

    def take_in() -> None:
        nonlocal n_calls
        n_calls += 1
        called.set()
        raise ValueError("the network is gone")

    before = names()
    with ProgressThread(take_in) as thread:
        with pytest.raises(ValueError, match="the network is gone"):
            thread.run(partial(wait_for, called))
        # Later calls raise the error again.
        with pytest.raises(ValueError, match="the network is gone"):
            thread.run(thread._take_in_if_working)
    assert n_calls == 1
    assert names() == before


def test_an_error_of_the_function_ends_the_thread() -> None:
    def function() -> None:
        raise ArithmeticError("no gradient")

    before = names()
    with pytest.raises(ArithmeticError, match="no gradient"), ProgressThread(lambda: None) as thread:
        thread.run(function)
    assert names() == before


def test_the_thread_ends_without_any_call() -> None:
    before = names()
    with ProgressThread(lambda: None):
        pass
    assert names() == before


@pytest.mark.mpi(min_size=2)
def test_a_large_message_arrives_during_one_long_call(session: Session) -> None:
    # The even ranks are in one long call, which does not take in messages, and ends when their neighbours' vectors
    # have arrived. Without the thread they would not arrive, and the time limit would end the call.
    near = ring(session.comm.plain)
    gossip = Gossip(session, near, GUARD_S, LARGE)
    exchange = gossip.exchange
    own = np.full(LARGE, 1.0 + session.rank)

    def all_arrived() -> bool:
        return not np.isnan(exchange.arrivals()[0]).any()

    def compute() -> bool:
        matrix = np.eye(100)
        end = time.monotonic() + GUARD_S
        while time.monotonic() < end and not all_arrived():
            matrix = matrix @ matrix  # releases Python's lock
        return all_arrived()

    gossip.send(0, own)
    if session.rank % 2 == 0:
        with ProgressThread(gossip.transport.take_in_all) as thread:
            assert thread.run(compute)
    gossip.wait(0)
    sent, inbox = exchange.received(0)
    np.testing.assert_array_equal(sent, own)
    assert exchange.received_steps() == [0] * len(near)
    for j, received in zip(near, inbox, strict=True):
        assert received.age == 0
        assert received.value is not None
        np.testing.assert_array_equal(received.value, np.full(LARGE, 1.0 + j))
    session.barrier()  # all ranks must have received the vectors before a last message replaces them
    gossip.finish(1, own)


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("late", ["drop", "partial", "reuse"])
def test_a_run_with_the_thread_ends_in_the_same_parameters(session: Session, late: str) -> None:
    def parameters(progress_thread: bool) -> np.ndarray | None:
        raw = {
            "rounds": 20,
            "data": {"source": "breast_cancer", "partition": "by_label", "shards": 8, "standardize": True},
            "model": {"kind": "logistic", "l2": 1e-2},
            "topology": {"kind": "ring"},
            "placement": {"replication": min(2, session.size)},
            "method": {
                "late_gradients": late,
                "gradient_deadline_s": "inf",
                "message_deadline_s": "inf",
                "progress_thread": progress_thread,
                "preconditioned": False,
            },
            "inject": {"kind": "bernoulli", "probability": 0.3, "message_loss": 0.2, "work_s": 2e-3},
            "record": {"every": 10},
        }
        outcome = train_experiment(session, parse_config(raw), Control())
        return None if outcome is None else outcome.stacked_params

    without, with_thread = parameters(False), parameters(True)
    if without is not None:
        assert np.abs(without).max() > 1e-3
        np.testing.assert_array_equal(with_thread, without)


@pytest.mark.mpi(min_size=2)
def test_long_messages_arrive_during_a_gradient_by_default(session: Session, monkeypatch) -> None:
    exchanges, heard, attach = [], [], GossipTransport.attach
    monkeypatch.setattr(GossipTransport, "attach", lambda *both: (exchanges.append(both[1]), attach(*both)))

    class Waiting:
        def loss(self, x, shard):
            return 0.5 * float(x @ x)

        def gradient(self, x, shard, out):
            if session.rank == 0 and exchanges and not heard:
                end = time.monotonic() + GUARD_S
                while exchanges[0].newest_round < 10 and time.monotonic() < end:
                    time.sleep(0.001)
                heard.append(exchanges[0].newest_round)
            out[:] = x

    minimize(Waiting(), np.ones(LARGE // 10), shards=range(8), method={"learning_rate": 0.1}, rounds=20)
    assert min(session.gather(heard)[0]) >= 10
