"""Messages with an array, and their form as vectors of numbers."""

import math
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array

N_FIXED_FIELDS = 7
"""Fields of a message before the shape of its value: kind with label, round, number, answers, number of parts, bytes
per number, dimensions."""
MAX_KINDS = 64
NO_VALUE = -1
"""Number of dimensions of a message without a value."""


class Message(NamedTuple):
    """A message between two ranks.

    Attributes
    ----------
    kind : int
        One of the kinds of the protocol that sends it.
    round : int
    number : int
    value : ndarray or None
        float64, float32 or uint16.
    answers : bool
        Whether this is the answer to a request.
    n_parts : int
        Number of parts into which a vector was divided. The value is one of them.
    shape : tuple of int
        Shape of the whole array, if it was divided. The value is then a vector.
    label : int
        A number below 2^40 that says to what the message belongs.
    """

    kind: int
    round: int
    number: int = 0
    value: NDArray[Any] | None = None
    answers: bool = False
    n_parts: int = 1
    shape: tuple[int, ...] = ()
    label: int = 0


def n_bytes(message: Message) -> int:
    """Return the length of an encoded message."""
    value = message.value
    return 8 * (N_FIXED_FIELDS + (0 if value is None else value.ndim + len(message.shape) - (-value.nbytes // 8)))


def header(message: Message) -> Array:
    """Return the numbers of an encoded message before its value."""
    value = message.value
    shape = () if value is None else value.shape + message.shape
    size, n_dimensions = (0, NO_VALUE) if value is None else (value.itemsize, len(shape))
    kind = message.kind + MAX_KINDS * message.label
    fixed = (kind, message.round, message.number, message.answers, message.n_parts, size, n_dimensions)
    return np.array((*fixed, *shape), dtype=np.float64)


def encode(message: Message) -> Array:
    """Return a message as one vector of numbers. Values of fewer bytes take less space."""
    fields = header(message)
    if message.value is None:
        return fields
    numbers = message.value.ravel()
    spare = -numbers.nbytes % fields.itemsize // numbers.itemsize
    if spare:
        numbers = np.append(numbers, np.zeros(spare, numbers.dtype))  # to a multiple of 8 bytes
    return np.concatenate([fields, numbers.view(np.float64)])


def decode(numbers: Array) -> Message:
    """Return the message that a vector of numbers stands for. After only a `header`, its value is undefined."""
    kind, round_, number, answers, n_parts, size, n_dimensions = map(int, numbers[:N_FIXED_FIELDS].tolist())
    label, kind = divmod(kind, MAX_KINDS)
    if n_dimensions == NO_VALUE:
        return Message(kind, round_, number, None, answers=bool(answers), n_parts=n_parts, label=label)
    end, dtype = N_FIXED_FIELDS + n_dimensions, "u2" if size == 2 else f"f{size}"
    lengths = tuple(map(int, numbers[N_FIXED_FIELDS:end].tolist()))
    shape, whole = (lengths[:1], lengths[1:]) if n_parts > 1 else (lengths, ())
    data = numbers[end:].view(dtype)
    value = data[: math.prod(shape)].reshape(shape) if len(data) else np.empty(shape, dtype)
    return Message(kind, round_, number, value, answers=bool(answers), n_parts=n_parts, shape=whole, label=label)
