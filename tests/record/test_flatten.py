"""The state of a run is the same after it was converted to JSON and arrays, for every method."""

import enum
from collections import deque
from dataclasses import dataclass
from typing import Any

import numpy as np
import pytest
from experiment_tables import changed, plain_config

from goco_mpi.config.layout import lay_out
from goco_mpi.core.exact_solver import RoundState, resume
from goco_mpi.core.gradient_work import FinishedGradient
from goco_mpi.core.methods import Gradient, Method, State, method_kinds
from goco_mpi.core.mixing import Received
from goco_mpi.data.problem import load_problem
from goco_mpi.protocol.deadline import Deadline
from goco_mpi.record.flatten import flatten, restore

pytestmark = pytest.mark.variants(2)

N_WORKERS = 4
HALF = 7
LEAST_SQUARES = {"kind": "least_squares", "l2": 1e-2}
LOGISTIC = {
    "data": {"source": "breast_cancer", "standardize": True, "shards": N_WORKERS},
    "model": {"kind": "logistic", "l2": 1e-2},
}

EXPERIMENTS: dict[str, dict[str, Any]] = {
    # Exact GOCO leaves out the state of its rows, and so goes on with other steps.
    **{
        kind: {"method": {"kind": kind}}
        for kind in method_kinds()
        if kind not in ("gradient_coding", "goco_exact", "lbfgs")
    },
    "average": {"method": {"kind": "goco", "average": True}},
    "allreduce with lbfgs": {"method": {"kind": "allreduce", "solver": "lbfgs"}},
    "lbfgs of a convex loss": {"method": {"kind": "allreduce", "solver": "lbfgs"}, **LOGISTIC},
    "gradient coding": {"method": {"kind": "gradient_coding"}, "placement": {"kind": "cyclic"}},
    "top_k": {"method": {"kind": "choco", "compression": "top_k", "compression_ratio": 0.5}},
    "random_k": {"method": {"kind": "choco", "compression": "random_k", "compression_ratio": 0.5}},
    "rates": {"method": {"rates": "recent"}},
    "rates of push_sum": {"method": {"kind": "push_sum", "rates": "counted"}},
}


class Network:
    """All workers of an experiment in one process, in lockstep and without stragglers."""

    def __init__(self, tables: dict[str, Any]) -> None:
        size = {"n_samples": 60, "n_features": 6}
        data = {"source": "synthetic", "synthetic": size, "shards": N_WORKERS}
        config = plain_config(changed({"data": data, "model": LEAST_SQUARES, "topology": {"kind": "ring"}}, **tables))
        layout, problem = lay_out(config, N_WORKERS), load_problem(config)
        self.method: Method[Any] = layout.method
        self.local_objectives = [problem.local_objective(layout, worker) for worker in range(N_WORKERS)]
        self.places = layout.contexts(self.local_objectives, problem.train.n_rows)
        self.mixings = [layout.mixing(worker) for worker in range(N_WORKERS)]
        self.n_params = problem.objective.n_params

    def start(self) -> list[State]:
        return [self.method.start(np.zeros(self.n_params), place) for place in self.places]

    def go(self, states: list[State], rounds: range) -> None:
        for round_ in rounds:
            messages = [np.zeros(self.method.message_size(self.n_params)) for _ in states]
            for state, local, message in zip(states, self.local_objectives, messages, strict=True):
                gradient = None
                if self.method.needs_gradient(state, round_):
                    encoding = self.method.encoding(state)
                    coded = local if encoding is None else local.reweighted(encoding.weights)
                    gradient = Gradient(coded.gradient(state.params), state.params.copy())
                self.method.send(state, gradient, 0.1, round_, message)
            mean = np.mean(messages, axis=0)
            for state, place, mixing, message in zip(states, self.places, self.mixings, messages, strict=True):
                inbox = [Received(messages[j], 0) for j in place.neighbors]
                if self.method.exchange == "allreduce":
                    inbox = [Received(mean, 0)]
                self.method.receive(state, message, inbox, mixing, 0.1)


def through_a_file(value: object, like: object = None) -> Any:
    text, arrays = flatten(value)
    return restore(text, arrays, like)


@pytest.mark.parametrize("name", EXPERIMENTS)
@pytest.mark.parametrize("half", [0, 1, HALF])
def test_every_method_continues_from_its_restored_state(name: str, half: int) -> None:
    network = Network(EXPERIMENTS[name])
    states = network.start()
    network.go(states, range(half))
    restored = [
        through_a_file(state, network.method.start(np.zeros(network.n_params), place))
        for state, place in zip(states, network.places, strict=True)
    ]
    for state, other in zip(states, restored, strict=True):
        assert type(state) is type(other)
        assert other.params is not state.params
    at_half = [state.params.copy() for state in states]
    network.go(states, range(half, 2 * HALF))
    # The restored states are copies, so the run that continued has not changed them.
    for params, other in zip(at_half, restored, strict=True):
        np.testing.assert_array_equal(params, other.params)
    restored = [network.method.resumed(state, place) for state, place in zip(restored, network.places, strict=True)]
    network.go(restored, range(half, 2 * HALF))
    for state, other in zip(states, restored, strict=True):
        np.testing.assert_array_equal(state.params, other.params)
    assert any(np.abs(state.params - params).max() > 0.0 for state, params in zip(states, at_half, strict=True))


@pytest.mark.parametrize("half", [0, 1, HALF])
def test_the_default_method_continues_from_its_restored_state(half: int) -> None:
    network = Network({"method": {"kind": "lbfgs"}, **LOGISTIC})  # least squares would end within the first half
    run, resumed, *_ = network.start()

    def go(one: Any, first: int, last: int) -> None:
        for _ in range(first, last):
            one.end_round(network.places[0].holders.total(one.term))

    go(run, 0, half)
    stored = through_a_file({"state": RoundState(run.params, run.solver, run.n_repeated)})
    go(run, half, 2 * HALF)
    go(resumed, half - resume(resumed, stored), 2 * HALF)
    np.testing.assert_array_equal(resumed.params, run.params)
    assert (run.params != stored["state"].params).any()


def test_numbers_and_containers_are_restored() -> None:
    value = {
        "whole": 3,
        "real": 0.1,
        "endless": -float("inf"),
        "nothing": None,
        "yes": True,
        "text": 'a "b"',
        "pair": (1, [2.0, (3,)]),
        "last": deque([1.0, 2.0], maxlen=2),
        4: "by number",
        "scalar": np.float32(0.5),
    }
    other = through_a_file(value)
    assert other == value
    assert [type(item) for item in other.values()] == [type(item) for item in value.values()]
    assert other["last"].maxlen == 2
    assert np.isnan(through_a_file(float("nan")))


@pytest.mark.parametrize("array", [np.zeros((0, 3)), np.ones((2, 2), dtype=bool), np.arange(3), np.array(2.0)], ids=str)
def test_arrays_keep_shape_and_type(array: np.ndarray) -> None:
    other = through_a_file(array)
    assert (other.dtype, other.shape) == (array.dtype, array.shape)
    np.testing.assert_array_equal(other, array)


def test_shared_objects_stay_shared() -> None:
    gradient = Gradient(np.ones(2), np.zeros(2))
    work = FinishedGradient(gradient, step=7, uses=2)
    other = through_a_file({"last": gradient, "work": work, "params": gradient.params})
    assert other["work"].gradient is other["last"]
    assert other["last"].params is other["params"]
    assert (other["work"].step, other["work"].uses) == (7, 2)


def test_restored_deadline_continues_learning() -> None:
    deadline = Deadline(None, 2.0)
    for seconds in (1.0, 2.0, 4.0):
        deadline.observe(seconds)
    other = through_a_file(deadline)
    assert other.seconds == deadline.seconds == 4.0
    for one in (deadline, other):
        one.observe(8.0)
    assert other.seconds == deadline.seconds == 6.0


@dataclass
class Foreign:
    """An object of another package."""

    x: int = 0


class Colour(enum.Enum):
    RED = 1


@pytest.mark.parametrize("value", [Foreign(), Colour.RED, {1}, b"bytes", open, 1j], ids=repr)
def test_other_objects_are_refused(value: object) -> None:
    with pytest.raises(TypeError, match="cannot be saved in a checkpoint"):
        flatten({"inside": [value]})


@pytest.mark.parametrize(
    "text",
    [
        '{"object": 0, "class": "os:system", "attributes": []}',
        '{"object": 0, "class": "goco_mpi.record.flatten:json", "attributes": []}',
        '{"object": 0, "class": "goco_mpi.record.flatten:flatten", "attributes": []}',
        '{"object": 0, "class": "goco_mpi.record.flatten:WorkerContext", "attributes": []}',
        '{"object": 0, "class": "goco_mpi.core.nowhere:Thing", "attributes": []}',
        '{"object": 0, "class": "goco_mpi.core.mixing:np.memmap", "attributes": []}',
        '{"object": 0, "class": "goco_mpi.protocol.deadline:Deadline.observe", "attributes": []}',
        "{}",
        '{"array": "7"}',
        '{"not_saved": "WorkerContext"}',
        '{"reference": 3}',
        '{"other": 3}',
        '{"list": 3}',
        "[1, 2",
    ],
)
def test_forged_text_is_an_error(text: str) -> None:
    with pytest.raises(ValueError, match=r"."):
        restore(text, {})
