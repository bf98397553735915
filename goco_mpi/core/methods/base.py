"""The base class `Method`, its arguments, and `Wrapper` for methods that change another one."""

import functools
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any, ClassVar, Literal, override

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core.codes import Code
from goco_mpi.core.local_objective import LocalObjective, problem_of_shards
from goco_mpi.core.methods.options import GossipOptions, MethodOptions
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.topology import Topology
from goco_mpi.linear.problem import CustomProblem, Problem
from goco_mpi.pieces.piece_holders import PieceHolders


@dataclass
class State:
    """The state of one worker between rounds. Methods extend it by their own vectors.

    Attributes
    ----------
    params : ndarray of shape (n_params,)
        The worker's parameters, at which its next gradient is computed.
    """

    params: Array


@dataclass(frozen=True, eq=False)
class WorkerContext:
    """A worker's place in the network, and its part of the data.

    Attributes
    ----------
    worker, n_workers : int
    neighbors : tuple of int
        In the order in which their messages are passed to `Method.receive`.
    local : LocalObjective
    held : ndarray of shape (n_workers, n_held), bool
        Which workers hold the shards that this one holds. This worker's row is all true.
    n_shards : int
        M, the number of all shards.
    code : Code, optional
        With which gradients are decoded, for methods that are exact.
    shards : tuple of int
        The numbers of the shards that this worker holds.
    n_samples : int
        Number of training samples of all workers, 0 if unknown.
    seed : int
        The experiment's seed.
    holders : PieceHolders, optional
        The holders of all shards in an exact sum.
    problem : Problem, optional
        In a simulation: the problem with the pieces of all workers.
    """

    worker: int
    n_workers: int
    neighbors: tuple[int, ...]
    local: LocalObjective
    held: NDArray[np.bool_]
    n_shards: int
    code: Code | None = None
    shards: tuple[int, ...] = ()
    n_samples: int = 0
    seed: int = 0
    holders: PieceHolders | None = None
    problem: Problem | None = None

    @functools.cached_property
    def terms(self) -> Problem | CustomProblem:
        """F as a sum with one term for each shard, of which this worker can compute those that it holds."""
        return self.problem or problem_of_shards(self.local, self.shards, self.n_shards, self.seed, self.n_workers)


@dataclass(frozen=True, eq=False)
class Encoding:
    """The encoding weights of one worker's gradients, for methods that change them during a run.

    Attributes
    ----------
    weights : ndarray of shape (n_held,)
        (N/M) a_ik of the worker's shards, in their order.
    """

    weights: Array


@dataclass(frozen=True, eq=False)
class Gradient:
    """A coded gradient, and the parameters at which it was computed.

    Attributes
    ----------
    vector, params : ndarray of shape (n_params,)
    part : float
        Fraction of the worker's shards that are included.
    """

    vector: Array
    params: Array
    part: float = 1.0


class Algorithm(ABC):
    """The class that a value of ``method.kind`` names: a `Method`, exact GOCO, or the solver of exact sums.

    Attributes
    ----------
    options : type
        The class of its options, which are the keys of ``[method]``.
    coded : bool
        Whether a shard may be on several workers, and gradients are coded.
    exact : bool
        Whether gradients are encoded with an exact gradient code (`goco_mpi.core.codes`). It says nothing about the
        result: see ``reaches_optimum``.
    exchange : {'gossip', 'allreduce', 'central', 'models', 'standby'}
        It selects the rules of an experiment, its layout and its engine. A method of your own has ``gossip``.
        ``gossip``: messages between neighbours in the graph, some of which may be late.
        ``allreduce``: the mean over all workers, which waits for all.
        ``central``: messages between worker 0 and the others (`goco_mpi.core.methods.master`).
        ``models``: the hops of exact GOCO. ``standby``: the exact sums of ``lbfgs``.
    remembers : bool
        Whether the method itself uses a worker's previous gradient where the new one is late. Encoding weights then do
        not make up for late gradients.
    steps : bool
        Whether it takes steps of the given learning rate. If so, the error for a diverged run advises a smaller one.
    steps_along_gradient : bool
        Whether each step is the learning rate times the gradient. ``stop.gradient_norm`` is estimated from that.
    matrix_form : type or None
        A class derived from `goco_mpi.simulate.matrix.StackedMethod`: the method on the stacked parameters of all
        workers, which makes simulations faster. Methods in the package do not need to name it.
    sensitive : bool
        Whether rounding errors can grow during a run, as where differences of gradients are divided. A replay then
        measures their growth, and allows for it.
    reaches_optimum : bool
        Whether it reaches the optimum of different shards at a constant learning rate. Reports then do not advise
        another method, and the automatic learning rate with a preconditioner does not decay.
    in_step : bool
        Whether the workers' states only fit together if they are of the same round. All ranks then stop in the same
        round.
    survives : bool
        Whether a run can continue when a worker fails.
    restarts : bool
        Whether the others have to restart the method in `lose` when a worker fails. They then use messages only from
        workers that have restarted as often.
    number_type : type
        Of the numbers in a message of an allreduce.
    in_effect : mapping
        Settings that its options do not show, for the record.
    """

    options: ClassVar[type[MethodOptions]] = GossipOptions
    coded: ClassVar[bool] = True
    exact: ClassVar[bool] = False
    exchange: ClassVar[Literal["gossip", "allreduce", "central", "models", "standby"]] = "gossip"
    remembers: ClassVar[bool] = False
    steps: ClassVar[bool] = True
    steps_along_gradient: ClassVar[bool] = True
    reaches_optimum: ClassVar[bool] = False
    matrix_form: ClassVar[type[Any] | None] = None
    sensitive: bool = False
    in_step: bool = False
    survives: bool = True
    restarts: bool = False
    number_type: type[np.floating[Any]] = np.float64
    in_effect: Mapping[str, Any] = MappingProxyType({})

    def message_size(self, n_params: int) -> int:
        """Return the numbers in a message. By default it is one vector."""
        return n_params

    @abstractmethod
    def start(self, params: Array, context: WorkerContext) -> Any:
        """Return a worker's first state."""

    def resumed(self, state: Any, context: WorkerContext) -> Any:
        """Return the state with which a checkpoint's state continues."""
        return state


class Method[S: State](Algorithm):
    """A method: what a worker sends in a round, and what it does with the messages that it receives.

    Methods are pure functions of the states that they are given. `Algorithm` lists the attributes that they can set.
    ``method.kind`` finds the class by its name, see `goco_mpi.core.methods.method_class`.
    """

    @classmethod
    def from_options(cls, options: Any, topology: Topology, seed: int) -> Method[Any]:
        """Return the method with these options, an object of the class ``options``."""
        return cls()

    @abstractmethod
    def start(self, params: Array, context: WorkerContext) -> S:
        """Return a worker's first state."""

    def needs_gradient(self, state: S, round_: int) -> bool:
        """Return whether this round uses a gradient. Otherwise none is computed."""
        return True

    def encoding(self, state: S) -> Encoding | None:
        """Return the encoding weights for the next gradient; None: those of the worker's local objective."""
        return None

    def result(self, state: S) -> Array:
        """Return the parameters that the worker would end with."""
        return state.params

    def counts(self, state: S) -> dict[str, int]:
        """Return what the method counts itself, by column of ``ranks.csv``."""
        return {}

    def lose(self, state: S, context: WorkerContext, alive: NDArray[np.bool_]) -> None:
        """Continue without failed workers, which send no more messages.

        Parameters
        ----------
        state : State
        context : WorkerContext
        alive : ndarray of shape (n_workers,), bool
        """
        return

    @abstractmethod
    def send(self, state: S, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        """Take the local step, and write the message.

        Parameters
        ----------
        state : State
        gradient : Gradient or None
            None if it is late. It may have been computed at earlier parameters than the state's.
        step_size : float
        round_ : int
            Never decreases, but may stay the same or jump.
        out : ndarray of shape (message_size,)
            Receives the message.
        """

    @abstractmethod
    def receive(self, state: S, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float) -> None:
        """Update the state with the messages of this round.

        Parameters
        ----------
        state : State
        own : ndarray of shape (message_size,)
            The worker's own message.
        inbox : sequence of Received
            The newest message of each neighbour. With ``exchange = 'allreduce'`` only the mean over all workers.
        mixing : Mixing
        step_size : float
        """


class Wrapper[S: State](Method[S]):
    """Passes calls on to another method."""

    def __init__(self, inner: Method[Any]) -> None:
        self._inner = inner
        self.sensitive, self.in_step = inner.sensitive, inner.in_step
        self.survives, self.restarts = inner.survives, inner.restarts
        self.in_effect = inner.in_effect

    def _inner_state(self, state: S) -> Any:
        return state

    @override
    def receive(self, state: S, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float) -> None:
        self._inner.receive(self._inner_state(state), own, inbox, mixing, step_size)

    @override
    def message_size(self, n_params: int) -> int:
        return self._inner.message_size(n_params)

    @override
    def needs_gradient(self, state: S, round_: int) -> bool:
        return self._inner.needs_gradient(self._inner_state(state), round_)

    @override
    def encoding(self, state: S) -> Encoding | None:
        return self._inner.encoding(self._inner_state(state))

    @override
    def counts(self, state: S) -> dict[str, int]:
        return self._inner.counts(self._inner_state(state))

    @override
    def lose(self, state: S, context: WorkerContext, alive: NDArray[np.bool_]) -> None:
        self._inner.lose(self._inner_state(state), context, alive)

    @override
    def result(self, state: S) -> Array:
        return self._inner.result(self._inner_state(state))


def unwrapped(method: Algorithm) -> Algorithm:
    """Return the method inside all wrappers."""
    return unwrapped(method._inner) if isinstance(method, Wrapper) else method


def skips_shards(method: Algorithm) -> bool:
    """Return whether a method may take steps that lack some shards."""
    return method.exchange in ("gossip", "central") and not method.exact


def __getattr__(name: str) -> Any:
    """Return `Descent`, which programs import from here. Its file imports this one."""
    if name != "Descent":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from goco_mpi.core.methods.goco import Descent

    return Descent
