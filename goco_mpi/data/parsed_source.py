"""The base of sources whose shape is only known when all rows have been parsed, which the ranks do together."""

import bisect
import contextlib
import functools
import itertools
import math
import sys
import time
from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import threads
from goco_mpi.data.block_source import BlockSource
from goco_mpi.data.files.block_files import Block, BlockFiles, WrongCutError
from goco_mpi.data.read_rows import ranges
from goco_mpi.data.row_numbers import Rows, are_close, as_slice, count, select
from goco_mpi.data.source import Extent, Values
from goco_mpi.data.tasks import RESULTS_AHEAD, Progress, in_lanes, in_order
from goco_mpi.errors import InputError
from goco_mpi.pieces.ranks import Ranks, equal_part

TASK_BYTES = 4 << 20
"""Smallest size of a task per thread, if fast ranks parse for slow ones."""
MIN_TASKS, MAX_TASKS = 4, 64
"""Tasks per rank."""
N_HOLDERS = 4
"""Number of ranks that may parse a task."""
SENT_BLOCKS = 32
"""Blocks of which a rank sends rows at a time, unless it has more threads. It frees them before the next ones."""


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


class ParsedSource[P: Parsed](BlockSource):
    """Samples in blocks of files. Each rank parses a part when they are opened, and sends the rows to their holders.

    A rank parses any other block itself when its rows are requested.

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
        self._received: dict[Block, NDArray[np.intp]] = {}  # the rows that are kept, if they are not all
        self._parsers: NDArray[np.intp] | None = None
        self._lines: dict[Block, int] = {}
        self._progress = Progress(f"encoding {self.name!r}", group.rank)

    @abstractmethod
    def parse(self, block: Block, content: Any, features: bool = True) -> P:
        """Return the rows of a block, in any thread. Without ``features`` only the targets are needed."""

    @abstractmethod
    def encode(self, parsed: P) -> Any:
        """Return the features of parsed rows, in any thread."""

    @abstractmethod
    def part_of(self, parsed: P, rows: Rows) -> P:
        """Return some parsed rows, in any thread. They should be small, as they may be sent to another rank."""

    @abstractmethod
    def decoded(self, targets: Any, name: Values) -> NDArray[np.float64]:
        """Return some of the `values` in `Parsed.targets`."""

    def survey[S: Summary](self, new_summary: Callable[[], S]) -> S:
        """Parse this rank's part, find the rows of all blocks, and return the summary of this rank. Collective.

        Raises
        ------
        InputError
            On all ranks, for the first wrong block.
        """
        while True:
            summary = new_summary()
            with contextlib.closing(Progress(f"reading {self.name!r}", self._group.rank)) as progress:
                parts = self._group.gather_or_raise(functools.partial(self._survey_part, self._part(progress), summary))
            sizes = sorted(size for part, _ in parts for size in part)
            self._lines = {block: n_rows + n_skipped for block, n_rows, n_skipped in sizes}
            failure = min((failure for _, failure in parts if failure), default=None)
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
        return summary

    def _part(self, progress: Progress) -> Iterable[tuple[Block, P | Exception]]:
        """Return this rank's blocks in order: its dealt part, and of large files more if it is fast. Collective."""
        group, content = self._group, self.content
        self._kept, self._targets = {}, {}
        n_tasks, readers = self._tasks_per_rank() * group.size, group.readers_of_parts()
        if n_tasks < MIN_TASKS * group.size:
            first, n_own = sum(rank < group.rank for rank in readers), readers.count(group.rank)
            lanes = (blocks for _, blocks in content.lanes(first, len(readers), n_own) if n_own)
            return self._parse_all([content.sample()] if self._sample else lanes, progress)
        n_tasks = round(n_tasks / len(readers)) * len(readers) or n_tasks  # few rows then change their rank
        owners = [readers[task * len(readers) // n_tasks] for task in range(n_tasks)]
        seconds: list[float] = []
        failed, n_own = n_tasks, owners.count(group.rank)

        def do(task: int) -> list[tuple[Block, P | Exception]]:
            nonlocal failed
            if task > failed:
                return []
            began_s, done = time.perf_counter(), min(len(seconds) / n_own, 1.0)
            blocks = ((block, done) for block, _ in content.share(task, n_tasks))
            found = list(self._parse_all([blocks], progress))
            if found and isinstance(found[-1][1], Exception):
                failed = task
            seconds.append(time.perf_counter() - began_s)
            return found

        working = sorted(set(owners))
        n_others = min(N_HOLDERS, len(working)) - 1
        holders = []
        for task, owner in enumerate(owners):  # the helpers of a rank begin with different tasks
            steps = [0, *(1 + (task + other) % n_others for other in range(n_others))]
            place = bisect.bisect_left(working, owner)
            holders.append([working[(place + step) % len(working)] for step in steps])
        results = group.share_tasks(holders, do)
        task_s = sum(seconds) / len(seconds) if seconds else math.inf
        self.reading_s = group.gather(n_own * task_s if n_own else 0.0)
        return itertools.chain.from_iterable(results.values())

    def _tasks_per_rank(self) -> int:
        """Return the number of tasks per rank; 0 if the files are read in order."""
        content = self.content
        if not content.task_threads or content.from_beginning or self._streaming or self._sample:
            return 0
        size = sum(file.size for file in content.files)
        n_tasks = size // (TASK_BYTES * content.task_threads)
        if content.block_bytes > TASK_BYTES:  # each thread should get a block, unless the tasks become too few
            n_blocks = size // content.block_bytes
            n_tasks = min(n_tasks, n_blocks, max(n_blocks // content.task_threads, MIN_TASKS * self._group.size))
        if content.run_length > 1:  # a task would decode its run from the beginning
            n_tasks = min(n_tasks, int(content.n_runs()))
        return min(MAX_TASKS, n_tasks // self._group.size)

    def _parse_all(
        self, lanes: Iterable[Iterable[tuple[Block, float]]], progress: Progress
    ) -> Iterator[tuple[Block, P | Exception]]:
        """Yield blocks with their rows, up to the first one with an error."""

        def attempt(block: Block, fetch: Callable[[], Any], done: float) -> tuple[Block, P | Exception, float]:
            try:
                return block, self.parse(block, fetch()), done
            except (CellError, WrongCutError, InputError) as error:  # it may follow from a wrong cut on another rank
                return block, error, done

        def tasks(blocks: Iterable[tuple[Block, float]]) -> Iterator[Callable[[], tuple[Block, P | Exception, float]]]:
            for block, done in blocks:
                yield functools.partial(attempt, block, self.content.fetch(block), done)

        n_ahead, reached = RESULTS_AHEAD if self._streaming else sys.maxsize, 0.0  # all rows are kept anyway
        for block, parsed, done in in_lanes(map(tasks, lanes), n_ahead):
            progress.show(f"{100 * (reached := max(reached, done)):.0f} %")
            yield block, parsed
            if isinstance(parsed, Exception):
                return

    def _survey_part(
        self, part: Iterable[tuple[Block, P | Exception]], summary: Summary
    ) -> tuple[list[tuple[Block, int, int]], tuple[Block, Exception] | None]:
        sizes: list[tuple[Block, int, int]] = []
        try:
            for block, parsed in part:
                if isinstance(parsed, Exception):
                    return sizes, (block, parsed)
                sizes.append((block, parsed.n_rows, parsed.n_skipped))
                summary.add(block, parsed)
                self._targets[block] = parsed.targets
                if not self._streaming:
                    self._kept[block] = parsed
        finally:
            self.content.close()
        return sizes, None

    def each_own_block[T](self, use: Callable[[P], T]) -> Iterator[T]:
        """Yield a function of each block of this rank's part, which is applied in any thread. Call `survey` first."""

        def apply(parse: Callable[[], P]) -> T:
            return use(parse())

        own = [place for place, block in enumerate(self.blocks) if block in self._targets]
        with contextlib.closing(self.content):
            yield from self.each_block(lambda place: functools.partial(apply, self._parsed(place)), own)

    def each_block[T](self, task_of: Callable[[int], Callable[[], T]], places: Iterable[int]) -> Iterator[T]:
        """See `Source`. The tasks run in all threads, and streams are read side by side."""
        lanes = itertools.groupby(places, lambda place: self.content.stream_of(self.blocks[place].file))
        tasks = (map(task_of, list(own)) for _, own in lanes)
        return in_lanes(tasks, n_ahead=2)  # features can be far larger than their text

    def located(self, block: Block, error: CellError) -> InputError:
        """Return the error for a wrong value, with its file and row."""
        before = [self._lines.get(Block(block.file, number), -1) for number in range(block.number)]
        return error.located(self.content.subject(block.file), None if -1 in before else sum(before))

    def own_ranges(self, group: Ranks) -> list[slice]:
        """See `Source`. They are the blocks that this rank has parsed."""
        return [self._rows(place) for place in np.flatnonzero(self._parsed_by(group) == group.rank).tolist()]

    def _parsed_by(self, group: Ranks) -> NDArray[np.intp]:
        """Return the rank that has each block. The group divides the blocks of ranks outside of it. Collective."""
        if self._parsers is None:
            self._parsers = parsers = np.full(len(self.blocks), -1)
            own = [place for place, block in enumerate(self.blocks) if block in self._targets]
            for rank, places in enumerate(group.gather(own)):
                parsers[places] = rank
            if len(missing := np.flatnonzero(parsers < 0)):
                parsers[missing] = np.arange(len(missing)) * group.size // len(missing)
                taken = [] if self._streaming else missing[parsers[missing] == group.rank].tolist()
                found = group.on_all_ranks(lambda: list(self.each_block(self._parser, taken)))
                self._kept |= {self.blocks[place]: parsed for place, parsed in zip(taken, found, strict=True)}
        return self._parsers

    def receive(self, parts: Sequence[Rows], group: Ranks) -> None:
        """See `Source`. Afterwards a rank only keeps the rows that it has asked for."""
        if group.size == 1:
            return
        parsers, wanted = self._parsed_by(group), self._by_block(parts)
        requests: dict[int, dict[int, Rows]] = {}
        for place, rows in wanted.items():
            requests.setdefault(int(parsers[place]), {})[place] = rows
        asked, own = group.exchange(requests), np.flatnonzero(parsers == group.rank).tolist()

        def answers(places: list[int]) -> dict[int, dict[int, P]]:
            def answer(place: int, parse: Callable[[], P]) -> list[tuple[int, int, P]]:
                parsed = parse()
                return [(rank, place, self.part_of(parsed, one[place])) for rank, one in asked.items() if place in one]

            found: dict[int, dict[int, P]] = {}
            for of_block in in_order(functools.partial(answer, place, self._parsed(place)) for place in places):
                for rank, place, part in of_block:
                    found.setdefault(rank, {})[place] = part
            for place in places:
                self._drop(self.blocks[place])
            return found

        n_sent = max(SENT_BLOCKS, *group.gather(threads.count()))
        n_steps = math.ceil(np.bincount(parsers).max() / n_sent)
        for step in range(n_steps):  # a slow rank has fewer blocks in each
            sent = group.on_all_ranks(functools.partial(answers, own[equal_part(len(own), step, n_steps)]))
            for place, parsed in (item for one in group.exchange(sent).values() for item in one.items()):
                block = self.blocks[place]
                self._kept[block], self._targets[block] = parsed, parsed.targets
                if parsed.n_rows < self._size(place):
                    self._received[block] = np.r_[wanted[place]]

    def _by_block(self, parts: Sequence[Rows]) -> dict[int, Rows]:
        """Return selected rows by their block, counted within it. Gaps between close rows are filled."""
        found: dict[int, list[Rows]] = {}
        for part in ranges(parts, self.block_bytes, self.row_bytes, self.cuts):
            ((place, rows),) = self._blocks(part.start, part.stop)
            found.setdefault(place, []).append(select(rows, part.wanted))

        def joined(selections: list[Rows]) -> Rows:
            rows = np.concatenate([np.r_[one] for one in selections])  # ascending, as the ranges are
            return slice(int(rows[0]), int(rows[-1]) + 1) if are_close(rows) else rows

        return {place: joined(selections) for place, selections in found.items()}

    def features_task(self, start: int, stop: int, last_use: bool, wanted: Rows | None = None) -> Callable[[], Any]:
        """See `Source`."""
        ((place, within),) = self._blocks(start, stop)
        self._progress.show(f"row {start} of {self.n_samples}")
        parse = self._parsed(place)
        rows = self._among_kept(place, within if wanted is None else select(within, wanted))
        if last_use and place:  # this block stays, as the next read may begin in it
            self._kept.pop(self.blocks[place - 1], None)

        def encode() -> Any:
            parsed = parse()
            is_all = isinstance(rows, slice) and count(rows) == parsed.n_rows
            return self.encode(parsed if is_all else self.part_of(parsed, rows))

        return encode

    def block_features(self, block: int) -> Any:
        """See `BlockSource`."""
        rows = self._rows(block)
        found = self.features_task(rows.start, rows.stop, last_use=False)()
        return found.tocsr() if self.sparse else found

    def block_targets(self, block: int) -> NDArray[np.float64]:
        """See `BlockSource`."""
        rows = self._rows(block)
        return self.values("targets", rows.start, rows.stop)

    def values(self, name: Values, start: int, stop: int, wanted: Rows = slice(None)) -> NDArray[np.float64]:
        """See `Source`."""
        found, blocks = [np.empty(0)], list(self._blocks(start, stop))
        for place, rows in blocks:
            if self.blocks[place] not in self._targets:
                self._parser(place, features=False)()
            own: Rows = rows
            if len(blocks) == 1:
                own = select(rows, slice(*wanted.indices(stop - start)[:2]) if isinstance(wanted, slice) else wanted)
            found.append(self.decoded(self._targets[self.blocks[place]], name)[self._among_kept(place, own)])
        return found[1] if len(blocks) == 1 else np.concatenate(found)[wanted]

    def _among_kept(self, place: int, rows: Rows) -> Rows:
        """Return the positions of rows of a block among those that this rank has."""
        if (kept := self._received.get(self.blocks[place])) is None:
            return rows
        positions = np.asarray(np.searchsorted(kept, numbers := np.r_[rows]))
        assert np.array_equal(kept.take(positions, mode="clip"), numbers)  # until `forget`, only these rows are read
        return as_slice(positions)

    def _parsed(self, place: int) -> Callable[[], P]:
        kept = self._kept.get(self.blocks[place])
        return self._parser(place) if kept is None else lambda: kept

    def _parser(self, place: int, features: bool = True) -> Callable[[], P]:
        block = self.blocks[place]
        fetch = self.content.fetch(block)
        if block in self._received:
            self._drop(block)

        def parse() -> P:
            try:
                parsed = self.parse(block, fetch(), features)
            except CellError, WrongCutError:
                parsed = None
            if parsed is None or parsed.n_rows != self._size(place):
                raise InputError(f"{self.content.subject(block.file)} changes while it is read.")
            self._targets[block] = parsed.targets
            return parsed

        return parse

    def _drop(self, block: Block) -> None:
        for table in (self._kept, self._targets, self._received):
            table.pop(block, None)

    def _size(self, place: int) -> int:
        return count(self._rows(place))

    @property
    def bytes_read(self) -> int:
        """See `Source`."""
        return self.content.bytes_read

    def extent(self) -> Extent:
        """See `Source`."""
        if not self.content.left_out:
            return super().extent()
        n_rows = self.content.rows_of_all({block: self._size(place) for place, block in enumerate(self.blocks)})
        return Extent(n_rows / self.n_samples, self.n_features)

    def forget(self) -> None:
        """See `Source`."""
        super().forget()
        self._kept, self._targets, self._received, self._parsers = {}, {}, {}, None
        self._progress.close()
        self.content.close()

    def close(self) -> None:
        """See `Source`."""
        self.forget()
