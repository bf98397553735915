"""Read a large row group of Parquet in parts. A part can only be reached by decoding those before it."""

import threading
from collections.abc import Callable, Generator, Sequence
from typing import Any

from goco_mpi.compute import threads

MAX_LANES = 16
"""Threads that decode one row group at a time, each with other columns and its own open file."""

Parts = Generator[Any]
"""Yields the parts of a row group as Arrow tables."""


class _Cursor:
    """The place up to which some columns of a row group are decoded, and the parts that wait for their thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._parts: Parts | None = None
        self._n_passed = 0
        self._waiting: dict[int, Any] = {}

    def read(self, part: int, start: Callable[[], Parts], is_announced: Callable[[int], bool]) -> Any:
        with self._lock:
            if part not in self._waiting and (self._parts is None or part < self._n_passed):
                self.close()
                self._parts, self._n_passed = start(), 0
            while part not in self._waiting:
                parts, self._parts = self._parts, None  # after an error, the next thread begins again
                assert parts is not None
                table = next(parts)
                if self._n_passed == part or is_announced(self._n_passed):
                    self._waiting[self._n_passed] = table
                self._parts, self._n_passed = parts, self._n_passed + 1
            return self._waiting.pop(part)

    def close(self) -> None:
        if self._parts is not None:
            self._parts.close()
        self._parts = None


class RowGroups:
    """The row groups of which parts are being read. Each is decoded once if its parts are announced in order."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._announced: set[tuple[object, int]] = set()
        self._cursors: dict[tuple[object, tuple[str, ...]], _Cursor] = {}

    def __reduce__(self) -> tuple[type[RowGroups], tuple[()]]:
        return RowGroups, ()

    def announce(self, group: object, part: int) -> None:
        """Note that a thread will `read` a part, so that the thread of a later one keeps it."""
        with self._lock:
            self._announced.add((group, part))

    def read(self, group: object, part: int, names: Sequence[str], start: Callable[[list[str]], Parts]) -> list[Any]:
        """Return tables that together have some columns of a part, in any thread. ``start`` opens some of them."""
        n_lanes, found = min(threads.count(), MAX_LANES, len(names)), []
        self.announce(group, part)
        for lane in (list(names[first::n_lanes]) for first in range(n_lanes)):
            cursor = self._cursor(group, tuple(lane))
            found.append(cursor.read(part, lambda: start(lane), lambda one: (group, one) in self._announced))  # noqa: B023
        with self._lock:
            self._announced.discard((group, part))
        return found

    def _cursor(self, group: object, names: tuple[str, ...]) -> _Cursor:
        with self._lock:
            in_use = {one for one, _ in self._announced}
            for key in [key for key in self._cursors if key[0] not in in_use]:
                self._cursors.pop(key).close()
            return self._cursors.setdefault((group, names), _Cursor())

    def close(self) -> None:
        """Close the files, when no thread reads."""
        for cursor in self._cursors.values():
            cursor.close()
        self._announced, self._cursors = set(), {}
