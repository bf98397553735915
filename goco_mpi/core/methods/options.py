"""The options that several methods share: keys of ``[method]`` in an experiment file.

Each method has a class for its options in its own file, which extends one of these.
"""

import inspect
import math
from typing import Annotated, Any, cast

import msgspec

from goco_mpi.core import completion_rates, encoding, mixing_matrix
from goco_mpi.core.table import COUNT, FRACTION, POSITIVE, Number, Rounds, Rows, Seconds, Table, one_of, only_with, unit

GRADIENT_DEADLINE = 2.0
"""A learned deadline for gradients, as a multiple of the running median of the rank's own gradient times."""
MESSAGE_DEADLINE = 0.1
"""A learned deadline for messages, as a multiple of the running median of a round's work and its time in the
network."""

Weights = Annotated[str, one_of(*encoding.KINDS)]
Rates = Annotated[str, one_of(*completion_rates.KINDS)]
MixingMatrix = Annotated[str, one_of(*mixing_matrix.KINDS)]


class MethodOptions(Table, frozen=True):
    """The method, which has its own options."""

    kind: str
    """Name of the method, or ``module:CLASS`` for a method of your own."""

    # Methods without such an option use these values. A method fixes another value without a type, such as
    # late_messages = "pairwise".
    learning_rate = cast("float | None", None)
    learning_rate_scale = 1.0
    decay_rounds = cast("float | None", None)
    batch_size = cast("int | None", None)
    late_gradients = "wait"
    gradient_deadline_s = cast("float | None", math.inf)
    message_deadline_s = cast("float | None", math.inf)
    progress_thread = cast("bool | None", False)
    late_messages = "skip"
    max_age = 0
    mixing_matrix = "metropolis"
    weights = "coverage"
    rates = cast("str | None", "stated")
    solver = cast("str | None", None)
    preconditioned = False
    tolerance = cast("float | None", None)
    average = False


class ScheduleOptions(MethodOptions, frozen=True, kw_only=True):
    """The warm-up and the stepwise decay of a learning rate."""

    warmup_rounds: Annotated[Rounds, msgspec.Meta(ge=0, le=2**31)] = 0
    """Rounds in which the learning rate rises in equal steps to its full value."""
    decay_at: tuple[Annotated[Rounds, COUNT], ...] = ()
    """Rounds at which the learning rate is multiplied by ``decay_factor``, such as [400, 500]."""
    decay_factor: Annotated[Number, FRACTION] = 0.1
    """Factor on the learning rate at each round in ``decay_at``."""


class DescentOptions(ScheduleOptions, frozen=True):
    """Options of methods that take steps along gradients."""

    learning_rate: Annotated[Number, POSITIVE] | None = None
    """Length of a step, as a multiple of the gradient. Default: the inverse of the loss's curvature at the start."""
    learning_rate_scale: Annotated[Number, POSITIVE] = 1.0
    """Factor on the learning rate, given or automatic."""
    decay_rounds: Annotated[float, unit("rounds"), POSITIVE] | None = None
    """Rounds after which the learning rate has halved: it is divided by 1 + t / ``decay_rounds`` in round t. Default:
    it is constant; with ``preconditioned`` an automatic learning rate decays if the method needs that."""
    batch_size: Annotated[Rows, COUNT] | None = None
    """Rows of each shard that a gradient is computed from, drawn again for every gradient. Default: all."""


class NeighborOptions(DescentOptions, frozen=True, kw_only=True):
    """Options of all gossip methods."""

    preconditioned: bool = False
    """Multiply each gradient by the inverse of one matrix that all ranks share, about the Hessian at the start. That
    needs far fewer rounds, and no scaling of the features. Default: true for a built-in model without a
    ``learning_rate``, together with ``tolerance = 0.03``, ``average`` and ``control_variates``. If you set it,
    these keep their own defaults."""
    tolerance: Annotated[Number, POSITIVE] | None = None
    """The run ends when the estimated remaining error is the square of this fraction of the loss, and of the error at
    the start. Default: it takes all rounds, and is judged by 0.03."""
    average: bool = False
    """The result is an average of the parameters of the late rounds, which is less noisy than the last ones."""
    control_variates: bool = False
    """Make the gradients of all shards agree near the optimum, so that late ranks cause hardly any noise or bias. It
    only has an effect with ``preconditioned`` and an automatic learning rate."""


def common_option(options: MethodOptions, name: str, of_class: type[MethodOptions] = NeighborOptions) -> Any:
    """Return an option of a class; None if the method has none of that name, or one with its own meaning."""
    return getattr(options, name) if owner_of(options, name) is of_class else None


def schedule_keys(options: MethodOptions) -> dict[str, Any]:
    """Return the keys of `ScheduleOptions` that are set, unless the method gives them its own meaning."""
    defaults = ScheduleOptions(kind=options.kind)
    found = {name: common_option(options, name, ScheduleOptions) for name in inspect.get_annotations(ScheduleOptions)}
    return {name: value for name, value in found.items() if value not in (None, getattr(defaults, name))}


def owner_of(options: MethodOptions, name: str) -> type | None:
    """Return the class that gives an option its meaning."""
    return next((kind for kind in type(options).__mro__ if name in inspect.get_annotations(kind)), None)


class DeadlineOptions(NeighborOptions, frozen=True):
    """Options of methods that exchange messages with neighbours and do not wait for late ones."""

    late_gradients: Annotated[str, one_of("drop", "partial", "reuse", "wait")] = "drop"
    """Use of a gradient that misses its deadline: none (``drop``), that of the finished shards (``partial``), or the
    previous gradient until the new one is finished (``reuse``). ``wait``: wait for all gradients and messages."""
    gradient_deadline_s: Annotated[Seconds, msgspec.Meta(ge=0.0)] | None = None
    """Time that a rank has for a gradient; ``inf``: until it is finished. Default: twice the rank's usual time."""
    message_deadline_s: Annotated[Seconds, msgspec.Meta(ge=0.0)] | None = None
    """Time that a rank waits for the messages of its neighbours; ``inf``: until all have arrived. Default: learned from
    the usual times."""
    progress_thread: bool | None = None
    """Transfer messages in a thread during a gradient. Default: for a model or an objective of your own, whose gradient
    cannot be interrupted."""


class GossipOptions(DeadlineOptions, frozen=True):
    """Options of methods that average the parameters of neighbours."""

    late_messages: Annotated[str, one_of("use_older", "skip", "pairwise")] = "use_older"
    """Replacement for the late message of a neighbour: its older parameters (``use_older``), or none (``skip``).
    ``pairwise``: two ranks average only if both have the other's message. That is for simulations, as it waits for all
    messages."""
    max_age: Annotated[Rounds, msgspec.Meta(ge=0, le=2**31), only_with("method.late_messages", "use_older")] = 30
    """Rounds after which a neighbour's parameters are no longer used. ``age_grows`` may replace the default. For a
    model of your own, the default is 2, except with ``push_pull``."""
    mixing_matrix: MixingMatrix = "metropolis"
    """Weights of the neighbours: ``metropolis``, or ``lazy_metropolis`` with half of these."""
