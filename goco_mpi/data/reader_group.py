"""The processes that read one data set together."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from goco_mpi.errors import InputError

T = TypeVar("T")


def _gather_alone(part: object) -> list[Any]:
    return [part]


@dataclass(frozen=True)
class ReaderGroup:
    """One process of a group that sets up a run together; without arguments, a group of one.

    Attributes
    ----------
    rank, size : int
    gather : callable (object) -> list of object
        Return the objects of all ranks, in rank order, on every rank. Collective.
    share : callable (holders, do) -> dict, optional
        Divides tasks by the speed of the ranks (`goco_mpi.mpi.shared_tasks.share_tasks`).

    Examples
    --------
    >>> ReaderGroup().gather_or_raise(lambda: 3)
    [3]
    """

    rank: int = 0
    size: int = 1
    gather: Callable[[object], list[Any]] = _gather_alone
    share: Callable[[Sequence[Sequence[int]], Callable[[int], Any]], dict[int, Any]] | None = None

    def gather_or_raise(self, action: Callable[[], T]) -> list[T]:
        """Run ``action`` on every rank and return all results. Collective.

        Raises
        ------
        InputError
            On every rank if ``action`` raised one on any rank: the error of the lowest such rank.
        """
        result: T | None = None
        message: str | None = None
        try:
            result = action()
        except InputError as error:
            message = str(error)
        parts = self.gather((result, message))
        for _, message in parts:
            if message is not None:
                raise InputError(message)
        return [result for result, _ in parts]

    def from_root(self, action: Callable[[], T]) -> T:
        """Run ``action`` on rank 0 and return its result on every rank. Collective.

        Raises
        ------
        InputError
            On every rank if ``action`` raised one.
        """
        result = self.gather_or_raise(lambda: action() if self.rank == 0 else None)[0]
        return result  # type: ignore[return-value]  # that of rank 0

    def local_slice(self, n: int) -> slice:
        """Return the part of ``n`` items that this rank handles when they are divided evenly.

        Examples
        --------
        >>> [ReaderGroup(rank, 3).local_slice(10) for rank in range(3)]
        [slice(0, 3, None), slice(3, 6, None), slice(6, 10, None)]
        """
        return slice(n * self.rank // self.size, n * (self.rank + 1) // self.size)
