"""The ranks that load data and train together, as one of them sees the others."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import cast

from goco_mpi.compute import threads
from goco_mpi.errors import ArgumentError, DiskError, GocoError, as_disk_error
from goco_mpi.pieces.deal import Node
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.sums import Computation, computed_alone
from goco_mpi.pieces.terms import Term

Failure = tuple[type[Exception], str]
"""The type and the text with which other ranks raise an error."""


def equal_part(n: int, part: int, n_parts: int) -> slice:
    """Return one part of ``n`` items that are divided evenly.

    Examples
    --------
    >>> [equal_part(10, part, 3) for part in range(3)]
    [slice(0, 3, None), slice(3, 6, None), slice(6, 10, None)]
    """
    return slice(n * part // n_parts, n * (part + 1) // n_parts)


def tried[T](action: Callable[[], T], any_error: bool = False) -> tuple[T | None, Exception | None, Failure | None]:
    """Return the result of an action, or else its error and that for other ranks; see `Ranks.gather_or_raise`."""
    try:
        return action(), None, None
    except Exception as error:
        if (fault := as_disk_error(error)) is not None:
            return None, fault, (DiskError, str(fault))
        if not (any_error or isinstance(error, GocoError)):
            raise
        return None, error, (ArgumentError if any_error else type(error), str(error))


class Ranks:
    """A group of ranks. This class is for a single process, and `goco_mpi.mpi.session.Session` for MPI.

    Every rank must make the same collective calls in the same order. Only `run`, `agree` and `without_late` skip slow
    ranks. The calls of `answering` ranks, and `together`, skip frozen ones.

    Attributes
    ----------
    rank, size : int
    fault_tolerant : bool
        Whether the job continues when one of its ranks fails.
    holders : PieceHolders
        The ranks that have the data of each piece of `run`.
    timed_nodes : mapping of int to Node
        Those of the ranks in the last timing for a deal.
    n_tries_of_timing : int
    late : mapping of int to float
        The ranks of a larger group that `without_late` has bypassed, with their times relative to the median rank, or
        infinity. They make the same calls, and get their results, but add nothing. Their own ``rank`` is -1.

    Examples
    --------
    >>> Ranks().gather_or_raise(lambda: 3)
    [3]
    """

    rank, size = 0, 1
    fault_tolerant = False
    holders = PieceHolders(n_pieces=1, n_ranks=1, copies=1)
    timed_nodes: Mapping[int, Node] = MappingProxyType({})
    n_tries_of_timing = 0
    late: Mapping[int, float] = MappingProxyType({})

    @property
    def root(self) -> bool:
        """Whether this rank prints and writes files for all."""
        return self.rank == 0

    @property
    def share_cores(self) -> bool:
        """Whether the node has fewer cores than ranks."""
        return False

    def local_slice(self, n: int) -> slice:
        """Return this rank's `equal_part` of ``n`` items."""
        return equal_part(n, self.rank, self.size)

    def barrier(self) -> None:
        """Wait for all ranks without using the core. Collective."""

    def gather[T](self, part: T) -> list[T]:
        """Return the objects of all ranks in their order, on every rank. Collective."""
        return [part]

    def gather_on_root[T](self, part: T) -> list[T]:
        """Do as `gather` on the root, and return an empty list on the other ranks. Collective."""
        return [part]

    def broadcast[T](self, value: T, root: int = 0) -> T:
        """Return the value of one rank on every rank. Collective."""
        return self.gather(value)[root]

    def scatter[T](self, part: Callable[[int], T]) -> T:
        """Return ``part(rank)``, which the root makes for one rank after the other. Collective."""
        return self.exchange({rank: part(rank) for rank in range(self.size if self.root else 0)})[0]

    def exchange[T](self, parts: Mapping[int, T]) -> dict[int, T]:
        """Send objects to some ranks; return those for this rank, by their sender and in that order. Collective."""
        return {rank: sent[self.rank] for rank, sent in enumerate(self.gather(parts)) if self.rank in sent}

    def merged[K, T, R](self, parts: Mapping[K, T], merge: Callable[[list[T]], R]) -> dict[K, R]:
        """Return for each key the result of ``merge`` on its objects of all ranks, in their order. Collective.

        Each key is merged by one rank, so that the work of a rank does not grow with the number of ranks.
        """
        keys = list(dict.fromkeys(key for own in self.gather(list(parts)) for key in own))
        sent = {rank: keys[rank :: self.size] for rank in range(min(self.size, len(keys)))}
        received = self.exchange({rank: {k: parts[k] for k in own if k in parts} for rank, own in sent.items()})
        own = [[part[key] for part in received.values() if key in part] for key in sent.get(self.rank, ())]
        results = self.gather(threads.each(merge, own, calls_blas=False))
        return {key: results[place % self.size][place // self.size] for place, key in enumerate(keys)}

    def share_tasks[T](self, holders: Sequence[Sequence[int]], do: Callable[[int], T]) -> dict[int, T]:
        """Do each task on one of its holders, by default the first; return this rank's results by task. Collective."""
        return {task: do(task) for task, ranks in enumerate(holders) if ranks[0] == self.rank}

    # --- work without late ranks ---

    def without_late[T](
        self,
        action: Callable[[Ranks], T],
        can_spare: Callable[[Collection[int]], bool],
        root_reads: bool = False,
        ends_in_gather: bool = False,
    ) -> tuple[Ranks, T | None]:
        """Run a collective action, and again without ranks that hold it up, if it ``can_spare`` them. Collective.

        If only the ``root_reads``, it does not count as slow. Say if it ``ends_in_gather`` and cannot fail, to save a
        step.

        Returns
        -------
        ranks : Ranks
            The `answering` ones among those that are on time.
        result : object
            None on a late rank.
        """
        return self, action(self)

    def answering(self, late: Mapping[int, float] = late, is_first_look: bool = False) -> Ranks:
        """Return ranks whose calls go on without ``late`` ones, and without silent ones whose pieces have a copy.

        If a call ``is_first_look`` at the data, it waits until a silent rank is excluded, which may be writing them.
        """
        return self

    def repeated[T](self, action: Callable[[Ranks], T]) -> T:
        """Return the result of an action of several calls, the same on all ranks. Collective.

        `answering` ranks begin it again if one of them falls silent.
        """
        return action(self)

    @property
    def is_late(self) -> bool:
        """Whether this rank is one of `late`."""
        return self.rank < 0

    @property
    def on_time(self) -> list[int]:
        """The numbers of these ranks in the group that includes the `late` ones."""
        return [rank for rank in range(self.size + len(self.late)) if rank not in self.late]

    def readers_of_parts(self) -> list[int]:
        """Return the rank that should read each equal part of the data: after a deal, a holder if one is on time."""
        if self.holders.deal is None:
            return list(range(self.size))
        places = {rank: place for place, rank in enumerate(self.on_time)}
        of_pieces = map(self.holders.holders, range(self.holders.n_pieces))
        readers = [next((places[rank] for rank in ranks if rank in places), None) for ranks in of_pieces]
        return [part % self.size if reader is None else reader for part, reader in enumerate(readers)]

    def can_spare(self, ranks: Collection[int]) -> bool:
        """Return whether this is an action of `without_late` that can go on without some ranks."""
        return False

    def bypass(self, slowness: Mapping[int, float]) -> None:
        """Make spare ranks `late`. Their action ends here, and the others get new numbers. Collective."""

    def to_late[T](self, part: Callable[[int], T], senders: Iterable[int]) -> list[T]:
        """Send ``part(rank)`` to each `late` rank, which returns those of its ``senders``. Collective."""
        return []

    def count_for_late(self, n_bytes: int) -> None:
        """Note about how much a rank has passed to `to_late`, which it keeps meanwhile. All must pass the same size."""

    # --- actions that fail on all ranks or on none ---

    def gather_or_raise[T](self, action: Callable[[], T], any_error: bool = False) -> list[T]:
        """Run an action on every rank, and return all results. Collective.

        Raises
        ------
        GocoError
            On every rank, that of the first rank that failed, marked as `agreed`.
        Exception
            With ``any_error``, which is for the arguments of a fit, a rank raises its own error of any type. The ranks
            without one raise an `ArgumentError`.
        """
        result, own, failure = tried(action, any_error)
        parts = self.gather((result, failure))
        self.raise_first([failure for _, failure in parts], own, any_error)
        return [cast("T", result) for result, _ in parts]

    def raise_first(self, failures: Sequence[Failure | None], own: Exception | None, any_error: bool) -> None:
        """Raise the error of `gather_or_raise`, given what the ranks have `tried`."""
        for rank, failure in enumerate(failures):
            if failure is not None:
                kind, text = failure
                if any_error and kind is not DiskError:
                    raise own or kind(f"fit failed on rank {self.on_time[rank]}: {text}")
                raise self.agreed(cast("GocoError", kind(text)))
        if own is not None:  # of a late rank
            raise own

    def on_all_ranks[T](self, action: Callable[[], T], any_error: bool = False) -> T:
        """Do as `gather_or_raise`, but return the result of this rank, which is not sent. Collective."""
        results: list[T] = []
        self.gather_or_raise(lambda: results.append(action()), any_error)
        return results[0]

    def from_root[T](self, action: Callable[[], T], any_error: bool = False) -> T:
        """Run an action on the root, and return its result, or raise its error, on every rank. Collective.

        The root need not wait for the others.
        """
        result, error, failure = tried(action, any_error) if self.root else (None, None, None)
        result, failure = self.broadcast((result, failure))
        self.raise_first([failure], error, any_error)
        return cast("T", result)

    def together[T](self, action: Callable[[], T], save: Callable[[], None] | None = None) -> T:
        """Run a collective action at an end, and again without the ranks that freeze or fail in it. Collective.

        If a rank is silent, the lowest one that has arrived calls ``save`` before it waits on.
        """
        return action()

    @property
    def absent(self) -> dict[int, str]:
        """The hosts of the ranks that `together` has excluded for their silence."""
        return {}

    def give_way(self, error: BaseException) -> None:
        """Never return if an error comes from the disk of this node alone, and the other ranks can go on."""

    def stop_if_excluded(self) -> None:
        """Never return if the other ranks have gone on without this one."""

    def agreed(self, error: GocoError) -> GocoError:
        """Return an error that every rank raises, marked so that only the root prints it."""
        return error

    def end_job(self, error: BaseException) -> None:
        """End all ranks, if there are others, as this one cannot continue."""

    # --- sums over pieces; on MPI they need a `goco_mpi.exact_sums.fit_ranks.FitRanks` ---

    @property
    def wait_s(self) -> float:
        """Seconds that this rank has waited for others in its computations."""
        return 0.0

    def use(self, holders: PieceHolders) -> None:
        """Take these holders for the next loading or the next sums. All ranks must do so; none waits."""
        self.holders = holders

    def run[T](self, computation: Computation[T], term: Callable[[int], Term] | None = None) -> T:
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

    def agree[T](self, name: str, value: T) -> T:
        """Return the value that one of the ranks has passed, the same one on every rank."""
        return self.broadcast(value)

    def send_copies[T](self, pieces: Mapping[int, T]) -> dict[int, T]:
        """Send the pieces that this rank owns to their other holders; return all that it holds. Collective."""
        sent: dict[int, dict[int, T]] = {}
        for piece, part in pieces.items():
            for holder in self.holders.holders(piece):
                sent.setdefault(holder, {})[piece] = part
        return dict(sorted(item for of_rank in self.exchange(sent).values() for item in of_rank.items()))
