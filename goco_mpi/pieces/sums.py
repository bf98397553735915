"""Algorithms on the data of all ranks, written as generators that yield a request whenever they need other ranks.

::

    def variance(rows):
        n, total = yield Sum("mean", lambda piece: np.array([len(rows(piece)), rows(piece).sum()]))
        mean = yield from agreed(total / n)
        squares = yield Sum("squares", lambda piece: np.square(rows(piece) - mean).sum())
        return squares / n

Every rank runs the generator. Processors round differently, so that the totals of two ranks, and all that they compute
from them, may differ in the last bits. An algorithm therefore keeps one rule:

**A value passes through** `agreed` **before it decides a branch, the length of a term, or the point of a sum.**

`goco_mpi.exact_sums.rules.computations` runs a generator on many ranks, and `computed_alone` in one process.
"""

import io
import pickle
import zlib
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass, replace
from typing import Any, cast

import numpy as np

from goco_mpi.compute import threads
from goco_mpi.compute.vectors import Array
from goco_mpi.errors import InputError, RunError
from goco_mpi.pieces.column_terms import Mask
from goco_mpi.pieces.terms import Term, dense, read_only

FOLDED_LENGTH = 2048
"""Length to which the bits of a long array of floats are added up before their checksum is taken."""


@dataclass(frozen=True, eq=False)
class Sum:
    """Asks for the sum of a term over all pieces. The answer must not be changed.

    Attributes
    ----------
    name : str
        The stage of the algorithm. Terms of different stages are never added.
    term : callable (piece) -> Term
        A late rank may call it after the algorithm has gone on, so that its arrays must never change.
    work : float
        The work of all terms, relative to a gradient on all rows.
    is_custom : bool
        Whether the term is the user's code, which keeps the threads of BLAS and the warnings of numpy. Other terms may
        be computed for several pieces at once, in threads.
    is_sliced : bool
        Whether the answer is only the part that this rank's team adds up; see `goco_mpi.pieces.slices`.
    """

    name: str
    term: Callable[[int], Term]
    work: float = 1.0
    is_custom: bool = False
    is_sliced: bool = False

    def of(self, piece: int) -> Term:
        """Return what a piece adds."""
        if self.is_custom:
            return self.term(piece)
        with threads.single_blas(), np.errstate(all="ignore"):  # a trial whose loss overflows is rejected
            return self.term(piece)


@dataclass(frozen=True, eq=False)
class Share:
    """Asks for the values of all teams, in their order. Each member of a team passes its value, which must not change.

    Attributes
    ----------
    name : str
    value : ndarray of shape (n,)
    wanted : list of mask, or None
        The columns of each team's value that this rank needs. The answer has these, or all.
    width : int
        Numbers for each column.
    """

    name: str
    value: Array
    wanted: list[Mask] | None = None
    width: int = 1


@dataclass(frozen=True)
class Team:
    """The place of a rank among the others. ``yield Team()`` returns it.

    Attributes
    ----------
    part, n_parts : int
        The number of its team, and that of the teams in its group.
    held : sequence of int
        The pieces that it holds.
    is_mixed : bool
        Whether the ranks have found that they round differently.
    """

    part: int = 0
    n_parts: int = 1
    held: Sequence[int] = ()
    is_mixed: bool = False


@dataclass(frozen=True, eq=False)
class Proposal:
    """Asks for the value of one of the ranks, the same one on all. See `agreed`."""

    value: Any
    is_own: bool = False


@dataclass(frozen=True, eq=False)
class Reached:
    """Reports the state after an iteration. A checkpoint stores it, as a generator cannot be saved.

    With the ``variables`` of the algorithm's loop, a late rank can enter it here. Neither may change afterwards. If
    they are sliced, only a rank of the same team can use them.
    """

    state: Any
    variables: Any = None
    is_sliced: bool = False


class Entering:
    """Asks for the variables with which a late rank enters a loop; the answer is None in all other cases.

    The algorithm has begun at their state. It must report both as `Reached` before it needs other ranks.
    """


@dataclass(frozen=True, eq=False)
class Entry:
    """A moment from which a late rank takes the same steps as the others; see `Reached` and `Computation`.

    At the end of a computation the ``variables`` are its outcome. The ``notes`` are those of a subclass.
    """

    state: tuple[Any, ...]
    variables: Any
    label: int
    n_sums: int
    notes: Any
    is_sliced: bool = False
    is_end: bool = False


type Sums[T] = Generator[Sum | Share | Proposal | Team | Reached | Entering, Any, T]
"""An algorithm with a result of type T."""


def agreed[T](value: T, is_own: bool = False) -> Sums[T]:
    """Return the same bits on all ranks: the value of one of them. It must be possible to pickle it.

    A value ``is_own`` if it differs even between ranks that round alike, as a time does.
    """
    return cast("T", (yield Proposal(value, is_own)))


class Computation[T]:
    """An algorithm in progress. A driver answers its requests.

    Parameters
    ----------
    name : str
    algorithm : callable (*state) -> Sums
    *state
        The state from which the algorithm begins, if it has one.

    Attributes
    ----------
    request : Sum, Share, Proposal or None
        None after the end.
    team : Team
        Set by a driver for several ranks.
    state : tuple
        The arguments with which the algorithm would begin the iteration in progress.
    entry : Entry or None
        The newest one, until the end.
    outcome : object
        After the end: the result, or the `InputError` that the algorithm has raised.
    is_agreed : bool
        Whether all ranks have this outcome.
    is_alone : bool
        Whether there are no other ranks, so that no label is needed.
    label : int
        A checksum of the name, and of all proposals that this rank has answered with its own value. Ranks with the same
        label ask for the same sum.
    n_sums, n_sums_of_iteration : int
        Number of the sums that were answered: all, and those after ``state``.
    """

    request: Sum | Share | Proposal | None = None
    team = Team()
    entry: Entry | None = None
    _entering: Entry | None = None
    outcome: T | InputError | None = None
    is_agreed = is_alone = False

    def __init__(self, name: str, algorithm: Callable[..., Sums[T]], *state: Any) -> None:
        self.name, self.state, self._algorithm = name, state, algorithm
        self.n_sums = self.n_sums_of_iteration = self.label = 0

    def start(self, asks_others: bool = False) -> None:
        """Begin at ``state``. Unless it ``asks_others``, each proposal is answered with its own value."""
        self._generator, self.asks_others = self._algorithm(*self.state), asks_others
        self.label, self.n_sums_of_iteration, self.request, self.outcome = zlib.crc32(self.name.encode()), 0, None, None
        self.entry = None
        self.answer(None)

    def enter(self, entry: Entry) -> None:
        """Go on from the entry of another rank."""
        self.state, self.n_sums, self.n_sums_of_iteration = entry.state, entry.n_sums, 0
        if entry.is_end:
            self.end(entry.variables)
            return
        self._entering = entry
        self.start(self.asks_others)
        if self._entering is not None:
            raise RunError(f"A late rank cannot go on with the state of {self.name!r} that another one has sent.")

    def last_entry(self) -> Entry:
        """Return the entry after the end."""
        return Entry(self.state, self.outcome, self.label, self.n_sums, self._notes(), is_end=True)

    def _notes(self) -> Any:
        return None

    def answer(self, value: Any) -> None:
        """Continue with a total or an agreed value, up to the next request."""
        if isinstance(self.request, Sum):
            self.n_sums += 1
            self.n_sums_of_iteration += 1
        try:
            with threads.single_blas(), np.errstate(all="ignore"):
                self.request = self._next_request(value)
        except StopIteration as end:
            self.end(end.value)
        except InputError as error:
            self.end(error)

    def _next_request(self, value: Any) -> Sum | Share | Proposal:
        while True:
            request, value = self._generator.send(value), None
            if isinstance(request, Reached):
                self._reach(request)
            elif isinstance(request, Entering):
                value = self._entering and self._entering.variables
            elif isinstance(request, Team):
                value = replace(self.team, is_mixed=self.asks_others)
            elif isinstance(request, Sum | Share):
                self.label = zlib.crc32(request.name.encode(), self.label)
                return request
            elif self.is_alone:
                value = request.value
            elif self.asks_others or request.is_own:
                return request
            else:
                self.label, value = checksum(request.value, self.label), request.value

    def _reach(self, reached: Reached) -> None:
        self.state, self.n_sums_of_iteration = (reached.state,), 0
        if self._entering is not None:
            self.label, self._entering = self._entering.label, None
        if reached.variables is not None and not self.is_alone:
            self.entry = Entry(self.state, reached.variables, self.label, self.n_sums, self._notes(), reached.is_sliced)

    def end(self, outcome: T | InputError, is_agreed: bool = False) -> None:
        """End with a result or an error, which may be that of another rank."""
        self._generator.close()
        self.request, self.entry, self.outcome, self.is_agreed = None, None, outcome, is_agreed

    @property
    def next_sum(self) -> Sum:
        """The request, when it is a sum."""
        assert isinstance(self.request, Sum)  # a driver answers other requests before it computes a piece
        return self.request

    def term(self, piece: int) -> Term:
        """Return what a piece adds to the next sum."""
        return self.next_sum.of(piece)

    def result(self) -> T:
        """Return the result of the algorithm, or raise its error."""
        if isinstance(self.outcome, InputError):
            raise self.outcome
        return cast("T", self.outcome)


def computed_alone[T](computation: Computation[T], total: Callable[[Callable[[int], Term]], Array]) -> T:
    """Return the result of a computation in a process that can take the ``total`` of a term over all pieces."""
    computation.is_alone = True
    computation.start()
    while computation.request is not None:
        computation.answer(read_only(total(computation.term)))
    return computation.result()


def in_one_piece[T](computation: Computation[T]) -> T:
    """Return the result of a computation on rows that are all in piece 0."""
    return computed_alone(computation, lambda term: dense(term(0)))


class _ValuePickler(pickle.Pickler):
    """Writes the same bytes for equal arrays, whether they are read-only, slices of others, or received."""

    def reducer_override(self, value: Any) -> Any:
        """Describe an array of numbers by its type, its shape and its values."""
        if not isinstance(value, np.ndarray) or value.dtype.kind not in "biuf":
            return NotImplemented
        values = read_only(value.ravel())
        return tuple, ((value.dtype.str, value.shape, pickle.PickleBuffer(values.data)),)


def checksum(value: object, start: int = 0) -> int:
    """Return a number below 2^32 that depends on all bits of an object, but not on the way its arrays are stored.

    Examples
    --------
    >>> checksum((1, np.ones(5000))) == checksum((1, np.ones(5000))) != checksum((1, np.nextafter(np.ones(5000), 2)))
    True
    """
    file, buffers = io.BytesIO(), list[pickle.PickleBuffer]()
    pickler = _ValuePickler(file, 5, buffer_callback=buffers.append)
    pickler.fast = True  # the bytes then do not show whether two equal objects are one
    pickler.dump(value)
    found = zlib.crc32(file.getvalue(), start)
    for buffer in buffers:
        data = buffer.raw()
        if folded := len(data) - len(data) % (8 * FOLDED_LENGTH) if memoryview(buffer).format == "d" else 0:
            found = zlib.crc32(np.frombuffer(data[:folded], np.uint64).reshape(-1, FOLDED_LENGTH).sum(axis=0), found)
        found = zlib.crc32(data[folded:], found)
    return found
