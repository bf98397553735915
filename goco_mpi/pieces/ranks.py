"""The ranks that load data and train together, as one of them sees the others."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TypeVar, cast

from goco_mpi.compute import threads
from goco_mpi.errors import ArgumentError, GocoError
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.sums import Computation, computed_alone
from goco_mpi.pieces.terms import Term

K = TypeVar("K")
R = TypeVar("R")
T = TypeVar("T")


def equal_part(n: int, part: int, n_parts: int) -> slice:
    """Return one part of ``n`` items that are divided evenly.

    Examples
    --------
    >>> [equal_part(10, part, 3) for part in range(3)]
    [slice(0, 3, None), slice(3, 6, None), slice(6, 10, None)]
    """
    return slice(n * part // n_parts, n * (part + 1) // n_parts)


class Ranks:
    """A group of ranks. This class is for a single process, and `goco_mpi.mpi.session.Session` for MPI.

    Every rank must make the same collective calls in the same order. Only `run` and `agree` skip slow ranks.

    Attributes
    ----------
    rank, size : int
    fault_tolerant : bool
        Whether the job continues when one of its ranks fails.
    holders : PieceHolders
        The ranks that have the data of each piece of `run`.

    Examples
    --------
    >>> Ranks().gather_or_raise(lambda: 3)
    [3]
    """

    rank, size = 0, 1
    fault_tolerant = False
    holders = PieceHolders(n_pieces=1, n_ranks=1, copies=1)

    @property
    def root(self) -> bool:
        """Whether this rank prints and writes files for all."""
        return self.rank == 0

    def local_slice(self, n: int) -> slice:
        """Return this rank's `equal_part` of ``n`` items."""
        return equal_part(n, self.rank, self.size)

    def barrier(self) -> None:
        """Wait for all ranks without using the core. Collective."""

    def gather(self, part: T) -> list[T]:
        """Return the objects of all ranks in their order, on every rank. Collective."""
        return [part]

    def gather_on_root(self, part: T) -> list[T]:
        """Do as `gather` on the root, and return an empty list on the other ranks. Collective."""
        return [part]

    def broadcast(self, value: T) -> T:
        """Return the value of the root on every rank. Collective."""
        return self.gather(value)[0]

    def exchange(self, parts: Mapping[int, T]) -> dict[int, T]:
        """Send objects to some ranks; return those for this rank, by their sender and in that order. Collective."""
        return {rank: sent[self.rank] for rank, sent in enumerate(self.gather(parts)) if self.rank in sent}

    def merged(self, parts: Mapping[K, T], merge: Callable[[list[T]], R]) -> dict[K, R]:
        """Return for each key the result of ``merge`` on its objects of all ranks, in their order. Collective.

        Each key is merged by one rank, so that the work of a rank does not grow with the number of ranks.
        """
        keys = list(dict.fromkeys(key for own in self.gather(list(parts)) for key in own))
        sent = {rank: keys[rank :: self.size] for rank in range(min(self.size, len(keys)))}
        received = self.exchange({rank: {k: parts[k] for k in own if k in parts} for rank, own in sent.items()})
        own = [[part[key] for part in received.values() if key in part] for key in sent.get(self.rank, ())]
        results = self.gather(threads.each(merge, own, calls_blas=False))
        return {key: results[place % self.size][place // self.size] for place, key in enumerate(keys)}

    def share_tasks(self, holders: Sequence[Sequence[int]], do: Callable[[int], T]) -> dict[int, T]:
        """Do each task on one of its holders, by default the first; return this rank's results by task. Collective."""
        return {task: do(task) for task, ranks in enumerate(holders) if ranks[0] == self.rank}

    # --- actions that fail on all ranks or on none ---

    def gather_or_raise(self, action: Callable[[], T], any_error: bool = False) -> list[T]:
        """Run an action on every rank, and return all results. Collective.

        Raises
        ------
        GocoError
            On every rank, that of the first rank that failed, marked as `agreed`.
        Exception
            With ``any_error``, which is for the arguments of a fit, a rank raises its own error of any type. The ranks
            without one raise an `ArgumentError`.
        """
        result, own, failure = None, None, None
        try:
            result = action()
        except Exception as error:
            if not (any_error or isinstance(error, GocoError)):
                raise
            own, failure = error, (ArgumentError if any_error else type(error), str(error))
        parts = self.gather((result, failure))
        for rank, (_, failure) in enumerate(parts):
            if failure is not None:
                kind, text = failure
                if any_error:
                    raise own or kind(f"fit failed on rank {rank}: {text}")
                raise self.agreed(cast("GocoError", kind(text)))
        return [cast("T", result) for result, _ in parts]

    def on_all_ranks(self, action: Callable[[], T], any_error: bool = False) -> T:
        """Do as `gather_or_raise`, but return the result of this rank, which is not sent. Collective."""
        results: list[T] = []
        self.gather_or_raise(lambda: results.append(action()), any_error)
        return results[0]

    def from_root(self, action: Callable[[], T], any_error: bool = False) -> T:
        """Run an action on the root, and return its result, or raise its error, on every rank. Collective."""
        return cast("T", self.broadcast(self.on_all_ranks(lambda: action() if self.root else None, any_error)))

    def on_behalf_of(self, others: frozenset[int], action: Callable[[Ranks], T], part: Callable[[int, T], T]) -> T:
        """Run a collective action without some ranks, which get their results from one that has run it. Collective.

        ``action`` gets the ranks that run it, and ``part(rank, result)`` returns the result for a rank.
        """
        return part(self.rank, self.on_all_ranks(lambda: action(self)))

    def together(self, action: Callable[[], T], save: Callable[[], None] | None = None) -> T:
        """Run a collective action at an end, and again without the ranks that freeze or fail in it. Collective.

        If a rank is silent, the lowest one that has arrived calls ``save`` before it waits on.
        """
        return action()

    @property
    def absent(self) -> dict[int, str]:
        """The hosts of the ranks that `together` has left out for their silence."""
        return {}

    def stop_if_left_out(self) -> None:
        """Never return if the other ranks have gone on without this one."""

    def agreed(self, error: GocoError) -> GocoError:
        """Return an error that every rank raises, marked so that only the root prints it."""
        return error

    def end_job(self, error: BaseException) -> None:
        """End all ranks, if there are others, as this one cannot continue."""

    # --- sums over pieces; on MPI they need a `goco_mpi.mpi.standby.fit_ranks.FitRanks` ---

    @property
    def wait_s(self) -> float:
        """Seconds that this rank has waited for others in its computations."""
        return 0.0

    def run(self, computation: Computation[T], term: Callable[[int], Term] | None = None) -> T:
        """Return the result of a computation, with the same bits on every rank. ``term`` may wrap its own.

        Raises
        ------
        InputError
            That of the computation, on every rank.
        RunError
            If a piece is missing for too long.
        """
        assert self.size == 1  # the pieces of other ranks would be missing
        return computed_alone(computation, lambda own: self.holders.total(term or own))

    def have_finished(self) -> bool:
        """Return whether the other ranks have ended the next computation without this one."""
        return False

    def agree(self, name: str, value: T) -> T:
        """Return the value that one of the ranks has passed, the same one on every rank."""
        return self.broadcast(value)

    def send_copies(self, pieces: Mapping[int, T]) -> dict[int, T]:
        """Send the pieces that this rank owns to their other holders; return all that it holds. Collective."""
        sent: dict[int, dict[int, T]] = {}
        for piece, part in pieces.items():
            for holder in self.holders.holders(piece):
                sent.setdefault(holder, {})[piece] = part
        return dict(sorted(item for of_rank in self.exchange(sent).values() for item in of_rank.items()))
