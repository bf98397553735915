"""Errors for the user, with the exit codes of the command line, and checks of values."""

import errno
import os
import re
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Protocol

NETWORK_FAULTS = errno.ENOTCONN, errno.ESHUTDOWN, errno.ETIMEDOUT, errno.EHOSTDOWN
DISK_FAULTS = errno.EIO, errno.ESTALE, *NETWORK_FAULTS
"""The errors with which a disk or a mount fails, whatever the path is."""
STOPPED, POOR_RESULT = 3, 4
"""The exit codes of a run that was stopped from outside, and of one that is biased or far from converged."""


class GocoError(Exception):
    """Base class of all errors whose text is meant for the user."""

    exit_code = 1
    agreed = False
    """Whether every rank raised this same error, so that only one of them prints it."""
    silent = False
    """Whether another process prints the message."""


class InputError(GocoError):
    """Invalid input. The text names the parameter, the rule, the value and a way out."""

    exit_code = 2


class ArgumentError(InputError, ValueError):
    """Invalid input of an estimator, for which tools of scikit-learn expect a ValueError."""


class RunError(GocoError):
    """A run that could not be finished, or whose result is not usable."""


class SilenceError(RunError):
    """A wait for ranks that did not answer. It has their ``hosts``, by rank in the job."""

    def __init__(self, text: str, hosts: Mapping[int, str] | None = None) -> None:
        super().__init__(text)
        self.hosts = dict(hosts or {})


class DiskError(RunError, InputError):
    """A fault of the file system on one node; see `as_disk_error`. Programs may catch it as an unreadable input."""

    exit_code = RunError.exit_code


class OutOfMemoryError(RunError, MemoryError):
    """An allocation that has failed; see `out_of_memory`."""


class DivergenceError(RunError):
    """A run whose parameters grow without bound, with the round and the learning rate; see `divergence`."""

    round_: int
    step_size: float | None


class Experiment(Protocol):
    """The parts of an experiment that explain a divergence."""

    @property
    def method(self) -> Any:
        """The table ``[method]``."""

    @property
    def model(self) -> Any:
        """The table ``[model]``."""

    @property
    def lacks_scaling(self) -> bool:
        """Whether the method needs ``data.standardize``, which is not set."""


def divergence(round_: int, step_size: float | None, keys: Experiment | None = None) -> DivergenceError:
    """Return the error for a run whose parameters grow without bound; see `divergence_advice` for the arguments."""
    advice = divergence_advice(step_size, keys)
    error = DivergenceError(f"The run diverged in round {round_}: the parameters grow without bound. {advice}")
    error.round_, error.step_size = round_, step_size
    return error


@contextmanager
def advice_for(keys: Experiment) -> Iterator[None]:
    """Name the keys of this experiment in a `DivergenceError` of code that only knows the learning rate."""
    try:
        yield
    except DivergenceError as error:
        raise divergence(error.round_, error.step_size, keys) from None


def divergence_advice(step_size: float | None, keys: Experiment | None = None) -> str:
    """Return why the loss has increased, and which key to change.

    ``step_size`` is None for methods without a learning rate. Without ``keys`` it counts as given by the user.
    """
    if step_size is None:
        return "The steps do not settle. Check the features for outliers, raise model.l2, or use another method.kind."
    if keys is not None and keys.model.is_own:
        if keys.method.learning_rate is None:  # its optimizer has the rate
            return "The learning rate of the optimizer may be too large. Lower it, or clip the gradients."
        lower = f"method.learning_rate = {keys.method.learning_rate / 10.0:g}"
        return f"The learning rate {step_size:g} may be too large. Set {lower} or less, or check {keys.model.kind!r}."
    if keys is not None and keys.lacks_scaling:
        return "Compressed messages need features of similar size. Set data.standardize = true."
    if keys is not None and keys.method.learning_rate is None:
        way = f"learning_rate_scale = {min(keys.method.learning_rate_scale / 10.0, 1.0):g} or less"
    else:
        given = (keys and keys.method.learning_rate) or step_size
        way = f"learning_rate = {given / 10.0:g} or less, or leave it out for an automatic one"
    return f"The learning rate {step_size:g} is too large. Set method.{way}. The default method, lbfgs, needs none."


def out_of_memory(error: MemoryError) -> OutOfMemoryError:
    """Return the error for the user if an allocation has failed.

    Examples
    --------
    >>> str(out_of_memory(MemoryError("Unable to allocate 8.00 GiB for an array")))[:48]
    'There is not enough memory for another 8.00 GiB.'
    """
    if isinstance(error, OutOfMemoryError):
        return error
    words = str(error).split()
    size = (
        f" for another {words[3].rstrip('.')} {words[4]}"
        if words[:3] == ["Unable", "to", "allocate"] and words[4:]
        else ""
    )
    return OutOfMemoryError(
        f"There is not enough memory{size}. Use fewer rows, features, classes or shards, or give the job more memory."
    )


def as_disk_error(error: BaseException) -> DiskError | None:
    """Return the error for the user if another one comes from a fault of the file system."""
    if isinstance(error, DiskError):
        return error
    if (cause := _os_error(error)) is None or cause.errno not in DISK_FAULTS:
        return None
    text = f"The file system has failed on {os.uname().nodename}: {disk_reason(error)}. Check its mounts."
    return DiskError(text)


def may_be_of_socket(error: BaseException) -> bool:
    """Return whether an error may come from a connection of the user's program instead of a mount."""
    cause = None if isinstance(error, GocoError) else _os_error(error)
    return cause is not None and cause.errno in NETWORK_FAULTS and cause.filename is None


def disk_reason(error: BaseException) -> str:
    """Return the words of the operating system and their file, or else the text of an error."""
    if (cause := _os_error(error)) is None or not cause.filename:
        return str(getattr(error, "strerror", None) or error).removesuffix(".")
    return f"{cause.strerror or cause} for {str(cause.filename)!r}"


def _os_error(error: BaseException | None) -> OSError | None:
    while not (error is None or isinstance(error, OSError)):
        error = error.__context__ if isinstance(error, GocoError) else error.__cause__
    # PyTorch raises the error of a worker process again, with only its text.
    if error is not None and error.errno is None and (numbers := re.findall(r"\[Errno (\d+)\]", str(error))):
        return OSError(int(numbers[-1]), os.strerror(int(numbers[-1])))
    return error


def shell_word(path: object) -> str:
    """Return a path as one word of a suggested command.

    Examples
    --------
    >>> print(shell_word("runs/a"), shell_word("my runs/a"), shell_word("-a"))
    runs/a 'my runs/a' ./-a
    """
    text = str(path)
    return shlex.quote(f"./{text}" if text.startswith("-") else text)


def check_range(name: str, value: float, low: float, high: float, hint: str = "") -> None:
    """Check that a number is within [low, high].

    Parameters
    ----------
    name : str
        Name of the parameter for the user, such as ``placement.replication``.
    value, low, high : float
        The value and its inclusive bounds.
    hint : str, optional
        Advice that is added to the message.

    Raises
    ------
    InputError
        If ``value`` is out of bounds or NaN.

    Examples
    --------
    >>> check_range("rounds", 3, 1, 10)
    """
    if not low <= value <= high:
        shown = str(value) if isinstance(value, int) else f"{value:g}"  # an int may exceed all floats
        text = f"{name} must be between {low:g} and {high:g}. Got {shown}."
        raise InputError(f"{text} {hint}".strip())


def check_one_of(name: str, value: str, known: Iterable[str]) -> None:
    """Check that a name is one of ``known``.

    Raises
    ------
    InputError
        If ``value`` is not among ``known``.
    """
    names = list(known)
    if value not in names:
        raise InputError(f"{name} must be one of {', '.join(names)}. Got {value!r}.")


def ranks_text(ranks: Sequence[int]) -> str:
    """Return a list of ranks as text.

    Examples
    --------
    >>> ranks_text([3]), ranks_text([3, 5, 9])
    ('rank 3', 'ranks 3, 5 and 9')
    """
    return _numbered("rank", ranks)


def shards_text(shards: Sequence[int], sizes: Sequence[int] | None = None) -> str:
    """Return a list of shards as text, with their number of rows if the ``sizes`` of all shards are given.

    Examples
    --------
    >>> shards_text([2]), shards_text([2, 5], [9, 9, 8, 8, 8, 8])
    ('shard 2', 'shards 2 and 5 (16 of 50 rows)')
    """
    text = _numbered("shard", shards)
    return text if sizes is None else f"{text} ({sum(sizes[k] for k in shards)} of {sum(sizes)} rows)"


def hosts_text(hosts: Mapping[int, str]) -> str:
    """Return some ranks with their hosts as text.

    Examples
    --------
    >>> hosts_text({2: "n07"}), hosts_text({2: "n07", 3: "n07", 9: "n11"})
    ('rank 2 on n07', 'rank 2 on n07, rank 3 on n07 and rank 9 on n11')
    """
    return with_and(f"rank {rank} on {host}" for rank, host in hosts.items())


def _numbered(noun: str, numbers: Sequence[int]) -> str:
    return f"{noun}{'s' if len(numbers) > 1 else ''} {with_and(map(str, numbers))}"


def with_and(texts: Iterable[str]) -> str:
    """Return at least one text as ``a, b and c``."""
    *others, last = texts
    return f"{', '.join(others)} and {last}" if others else last
