"""The base of sources whose shape is only known when all rows have been parsed, which the ranks do together."""

from __future__ import annotations

import functools
import itertools
import math
import mmap
import time
from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Generic, Protocol, TypeVar

import numpy as np
from numpy.typing import NDArray

from goco_mpi.data.block_source import BlockSource
from goco_mpi.data.files.block_files import Block, BlockFiles, WrongCutError
from goco_mpi.data.tasks import Progress, in_order
from goco_mpi.errors import InputError
from goco_mpi.pieces.ranks import Ranks

TASK_BYTES = 4 << 20
"""Smallest size of a task per thread, if fast ranks parse for slow ones."""
MIN_TASKS, MAX_TASKS = 4, 64
"""Tasks per rank."""
N_HOLDERS = 4
"""Number of ranks that may parse a task."""


class CellError(Exception):
    """A wrong value in a block. The arguments are the text before the row, the row in the block, and the rest."""

    def located(self, subject: str, first_row: int | None) -> InputError:
        """Return the error for the user, with the row in the file if the first row of the block is known."""
        before, row, after = self.args[:3]
        where = "" if first_row is None else f" in row {first_row + row} (counted from 0)"
        return InputError(f"{subject}{before}{where}{after}")


@dataclass(eq=False)
class Parsed:
    """The content of a block.

    Attributes
    ----------
    n_rows : int
        Rows that are used.
    n_skipped : int
    targets : object
        In a form that the source chooses.
    """

    n_rows: int
    n_skipped: int
    targets: Any


class Summary(Protocol):
    """Facts about blocks, of a size that does not grow with their rows."""

    def add(self, block: Block, parsed: Any) -> None:
        """Include a block."""


P = TypeVar("P", bound=Parsed)
S = TypeVar("S", bound=Summary)


def returnable(shape: tuple[int, ...], dtype: Any) -> NDArray[Any]:
    """Return a new array whose memory goes back to the system when it is freed; malloc may keep that of threads."""
    size = int(np.prod(shape)) * np.dtype(dtype).itemsize
    if size < 1 << 20:
        return np.empty(shape, dtype)
    flags = mmap.MAP_PRIVATE | getattr(mmap, "MAP_POPULATE", 0)
    try:
        return np.frombuffer(mmap.mmap(-1, size, flags=flags), dtype).reshape(shape)
    except OSError as error:
        raise MemoryError(f"Unable to allocate {size / 2**20:.0f} MiB: {error.strerror}") from None


class ParsedSource(BlockSource, Generic[P]):
    """Samples in blocks of files. Each rank parses a part when they are opened, and other blocks on request.

    Parameters
    ----------
    content : BlockFiles
    group : Ranks
    streaming : bool
        Whether to parse the rank's part again when its features are requested, instead of keeping it.
    sample : bool
        Whether to use only a few blocks.
    """

    quick_to_read = False

    def __init__(self, content: BlockFiles, group: Ranks, streaming: bool, sample: bool) -> None:
        self.content, self._group, self._streaming, self._sample = content, group, streaming, sample
        self._kept: dict[Block, P] = {}
        self._targets: dict[Block, Any] = {}
        self._lines: dict[Block, int] = {}
        self._progress = Progress(f"encoding {self.name!r}", group.rank)

    @abstractmethod
    def parse(self, block: Block, content: Any, features: bool = True) -> P:
        """Return the rows of a block, in any thread. Without ``features`` only the targets are needed."""

    @abstractmethod
    def encode(self, parsed: P) -> Any:
        """Return the features of parsed rows, in any thread."""

    def survey(self, new_summary: Callable[[], S]) -> list[S]:
        """Parse this rank's part, find the rows of all blocks, and return the summary of each rank. Collective.

        Raises
        ------
        InputError
            On all ranks, for the first wrong block.
        """
        while True:
            parts = self._group.gather_or_raise(functools.partial(self._survey_part, self._part(), new_summary()))
            sizes = sorted(size for part, _, _ in parts for size in part)
            self._lines = {block: n_rows + n_skipped for block, n_rows, n_skipped in sizes}
            failure = min((failure for _, _, failure in parts if failure), default=None)
            if failure is None:
                break
            block, error = failure
            if isinstance(error, WrongCutError):
                self.content.recover(error)
            elif not isinstance(error, CellError):
                raise InputError(str(error))
            else:
                raise self.located(block, error)
        self.blocks = [block for block, n_rows, _ in sizes if n_rows]
        self.bounds = np.cumsum([0, *(n_rows for _, n_rows, _ in sizes if n_rows)], dtype=np.int64)
        self.cuts, self.n_samples = self.bounds, int(self.bounds[-1])
        self._progress = Progress(f"encoding {self.name!r}", self._group.rank)
        return [summary for _, summary, _ in parts]

    def _part(self) -> Iterable[tuple[Block, P | Exception]]:
        """Return this rank's blocks in order: an equal part, or of large files a part by its speed. Collective."""
        group, content = self._group, self.content
        self._kept, self._targets = {}, {}
        progress = Progress(f"reading {self.name!r}", group.rank)
        n_each = self._tasks_per_rank()
        if n_each < MIN_TASKS:
            return self._parse_all(
                content.sample() if self._sample else content.share(group.rank, group.size), progress
            )
        seconds: list[float] = []
        failed = n_tasks = n_each * group.size

        def do(task: int) -> list[tuple[Block, P | Exception]]:
            nonlocal failed
            if task > failed:
                return []
            began_s, done = time.perf_counter(), min(len(seconds) / n_each, 1.0)
            blocks = ((block, done) for block, _ in content.share(task, n_tasks))
            found = list(self._parse_all(blocks, progress))
            if found and isinstance(found[-1][1], Exception):
                failed = task
            seconds.append(time.perf_counter() - began_s)
            return found

        n_others = min(N_HOLDERS, group.size) - 1
        holders = []
        for task in range(n_tasks):  # the helpers of a rank begin with different tasks
            steps = [0, *(1 + (task + other) % n_others for other in range(n_others))]
            holders.append([(task // n_each + step) % group.size for step in steps])
        results = group.share_tasks(holders, do)
        self.reading_s = group.gather(n_each * sum(seconds) / len(seconds) if seconds else math.inf)
        return itertools.chain.from_iterable(results.values())

    def _tasks_per_rank(self) -> int:
        """Return the number of tasks per rank; 0 if the files are read in order."""
        content = self.content
        if not content.task_threads or content.from_beginning or self._streaming or self._sample:
            return 0
        task_bytes = TASK_BYTES * content.task_threads
        return min(MAX_TASKS, sum(file.size for file in content.files) // (self._group.size * task_bytes))

    def _parse_all(
        self, blocks: Iterable[tuple[Block, float]], progress: Progress
    ) -> Iterator[tuple[Block, P | Exception]]:
        """Yield blocks with their rows, up to the first one with an error."""

        def attempt(block: Block, fetch: Callable[[], Any]) -> tuple[Block, P | Exception]:
            try:
                return block, self.parse(block, fetch())
            except (CellError, WrongCutError, InputError) as error:  # it may follow from a wrong cut on another rank
                return block, error

        def tasks() -> Iterator[Callable[[], tuple[Block, P | Exception]]]:
            for block, done in blocks:
                progress.show(f"{100 * done:.0f} %")
                yield functools.partial(attempt, block, self.content.fetch(block))

        for block, parsed in in_order(tasks()):
            yield block, parsed
            if isinstance(parsed, Exception):
                return

    def _survey_part(
        self, part: Iterable[tuple[Block, P | Exception]], summary: S
    ) -> tuple[list[tuple[Block, int, int]], S, tuple[Block, Exception] | None]:
        sizes: list[tuple[Block, int, int]] = []
        try:
            for block, parsed in part:
                if isinstance(parsed, Exception):
                    return sizes, summary, (block, parsed)
                sizes.append((block, parsed.n_rows, parsed.n_skipped))
                summary.add(block, parsed)
                self._targets[block] = parsed.targets
                if not self._streaming:
                    self._kept[block] = parsed
        finally:
            self.content.close()
        return sizes, summary, None

    def located(self, block: Block, error: CellError) -> InputError:
        """Return the error for a wrong value, with its file and row."""
        before = [self._lines.get(Block(block.file, number), -1) for number in range(block.number)]
        return error.located(self.content.subject(block.file), None if -1 in before else sum(before))

    def features_task(self, start: int, stop: int, last_use: bool) -> Callable[[], Any]:
        """See `Source`."""
        ((place, rows),) = self._blocks(start, stop)
        self._progress.show(f"row {start} of {self.n_samples}")
        encode = self._encoder(place, last_use)
        return encode if stop - start == self._size(place) else lambda: encode()[rows]

    def block_features(self, block: int) -> Any:
        """See `BlockSource`."""
        return self._encoder(block, last_use=False)()

    def parsed_targets(self, place: int) -> Any:
        """Return `Parsed.targets` of a block."""
        block = self.blocks[place]
        if block not in self._targets:
            self._parser(place, features=False)()
        return self._targets[block]

    def _encoder(self, place: int, last_use: bool) -> Callable[[], Any]:
        block = self.blocks[place]
        kept = self._kept.get(block)
        if last_use and place:  # this block stays, as the next read may begin in it
            self._kept.pop(self.blocks[place - 1], None)
        parse = self._parser(place) if kept is None else lambda: kept
        return lambda: self.encode(parse())

    def _parser(self, place: int, features: bool = True) -> Callable[[], P]:
        block = self.blocks[place]
        fetch = self.content.fetch(block)

        def parse() -> P:
            try:
                parsed = self.parse(block, fetch(), features)
            except (CellError, WrongCutError):
                parsed = None
            if parsed is None or parsed.n_rows != self._size(place):
                raise InputError(f"{self.content.subject(block.file)} changes while it is read.")
            self._targets[block] = parsed.targets
            return parsed

        return parse

    def _size(self, place: int) -> int:
        return int(self.bounds[place + 1] - self.bounds[place])

    @property
    def bytes_read(self) -> int:
        """See `Source`."""
        return self.content.bytes_read

    def forget(self) -> None:
        """See `Source`."""
        super().forget()
        self._kept, self._targets = {}, {}
        self.content.close()

    def close(self) -> None:
        """See `Source`."""
        self.forget()
