"""The division of files into blocks, and of the blocks among ranks."""

import functools
import itertools
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import PurePath
from typing import Any, NamedTuple

from goco_mpi.compute import threads
from goco_mpi.data.files.listing import DataFile
from goco_mpi.data.input_file import InputFile
from goco_mpi.pieces.ranks import Ranks, equal_part

SAMPLED_BLOCKS = 8
UNSAMPLED_BYTES = 16 << 20


class Block(NamedTuple):
    """Whole rows of one file. The blocks depend on neither the ranks nor the threads."""

    file: int
    number: int


class WrongCutError(Exception):
    """A block of text ends within quotes, so that the files must be divided from their beginning."""


class WrongEscapesError(WrongCutError):
    """A block of text shows that its backslashes have the other meaning, so that the files must be read again."""


class BlockFiles(ABC):
    """Files of which single blocks are read. A file is only open while it is read.

    Attributes
    ----------
    files : sequence of DataFile
    from_beginning : bool
        Whether the ends of blocks of text are found by reading each file from its beginning.
    counts : list of int
        The bytes of each read.
    left_out : float
        The part of the bytes that `sample` has left out.
    task_threads : int
        Threads for which the tasks of all ranks are sized, from `threads_for`. 0: each rank parses an equal part.
    block_bytes : int
        About the size of a block of text; 0 for other files.
    """

    from_beginning = False
    left_out = 0.0
    task_threads = block_bytes = 0

    def __init__(self, files: Sequence[DataFile]) -> None:
        self.files = files
        self._covered = Counter[int]()  # the bytes of each file in the sample
        self._starts = [0, *itertools.accumulate(max(1, file.size) for file in files)]
        self.counts: list[int] = []

    @abstractmethod
    def positions(self, file: int) -> Iterator[int]:
        """Yield about where each block of a file begins, in bytes."""

    @abstractmethod
    def fetch(self, block: Block) -> Callable[[], Any]:
        """Return a function that returns the content of a block in any thread. Ascending blocks are the fastest."""

    @abstractmethod
    def reading_bytes(self, n_threads: int) -> float:
        """Return about the memory that so many threads need while they parse blocks."""

    def is_stream(self, file: int) -> bool:
        """Return whether a block can only be reached through those before it."""
        return False

    def runs(self, file: int) -> list[range]:
        """Return the numbers of the blocks of a file that is no stream, in runs that are read from their beginning."""
        return [range(number, number + 1) for number, _ in enumerate(self.positions(file))]

    @functools.cached_property
    def run_length(self) -> int:
        """Number of blocks in the longest run of the first file."""
        return 1 if self.is_stream(0) else max(map(len, self.runs(0)), default=1)

    def n_runs(self) -> float:
        """Return about the number of runs in all files, judged by the first. Only if `run_length` is above 1."""
        return sum(map(len, self.runs(0))) / self.run_length * self._starts[-1] / self._starts[1]

    @property
    def large_block_bytes(self) -> int:
        """The ``block_bytes`` with which a run reads all rows. A sample has smaller blocks."""
        return self.block_bytes

    def recover(self, error: WrongCutError) -> None:
        """Change the reading so that the next pass avoids an error. All ranks must do so."""
        self.from_beginning = True

    def threads_for(self, group: Ranks) -> int:
        """Return the threads of this rank if the ranks can parse for each other, otherwise 0."""
        return threads.count() if group.size > 1 and not any(map(self.is_stream, range(len(self.files)))) else 0

    def share(self, part: int = 0, n_parts: int = 1) -> Iterator[tuple[Block, float]]:
        """Yield the blocks that begin in an equal part of all bytes, each with the fraction that is done."""
        return itertools.chain.from_iterable(blocks for _, blocks in self.lanes(part, n_parts))

    def lanes(
        self, part: int = 0, n_parts: int = 1, n_joined: int = 1
    ) -> Iterator[tuple[int | None, Iterator[tuple[Block, float]]]]:
        """Yield the `share` in lanes, which several threads may go through at once, each with `stream_of`.

        ``n_joined`` successive parts are read as one, as each part of a stream is unpacked from its beginning.
        """
        first, end = (equal_part(self._starts[-1], place, n_parts).start for place in (part, part + n_joined))
        own, n_passed = slice(first, end), 0

        def blocks_of(file: int) -> Iterator[tuple[Block, float]]:
            nonlocal n_passed
            start, stop = self._starts[file : file + 2]
            reached = max(start, own.start)
            for number, position in enumerate(self.positions(file)):
                at = min(start + position, stop - 1)
                if at >= own.stop:
                    break
                if at >= own.start:
                    n_passed += at - reached
                    reached = at
                    yield Block(file, number), n_passed / (own.stop - own.start)
            n_passed += min(stop, own.stop) - reached

        ends = enumerate(itertools.pairwise(self._starts))
        touched = [file for file, (start, stop) in ends if start < own.stop and own.start < stop]
        for stream, files in itertools.groupby(touched, self.stream_of):
            yield stream, itertools.chain.from_iterable(map(blocks_of, list(files)))

    def stream_of(self, file: int) -> int | None:
        """Return the file if it is a stream, which has a lane of its own. Other files share one."""
        return file if self.is_stream(file) else None

    def sample(self) -> Iterator[tuple[Block, float]]:
        """Yield a few runs of blocks from the beginning to the end, as `share`; of a stream the first ones."""
        is_small = self._starts[-1] <= UNSAMPLED_BYTES
        files, covered = _spread(len(self.files), len(self.files) if is_small else SAMPLED_BLOCKS), Counter[int]()
        most = SAMPLED_BLOCKS if is_small else SAMPLED_BLOCKS // len(files)
        for file in files:
            size = max(1, self.files[file].size)
            if self.is_stream(file):
                for number, position in enumerate(self.positions(file)):
                    if number == most:
                        size = min(position, size - 1)
                        break
                    yield Block(file, number), 0.0
                covered[file] = size
                continue
            starts, runs = list(self.positions(file)), self.runs(file)
            ends, n_blocks = [0, *starts[1:], size], len(starts)
            for number in (one for run in _spread(len(runs), n_blocks if is_small else most) for one in runs[run]):
                covered[file] += ends[number + 1] - ends[number]
                yield Block(file, number), 0.0
            covered[file] += 0 if n_blocks else size
        self._covered, self.left_out = covered, 1.0 - covered.total() / self._starts[-1]

    def rows_of_all(self, sampled_rows: Mapping[Block, int]) -> float:
        """Estimate the number of rows from those of a `sample`. Each compression has its own rows per byte."""
        endings, rows, sizes = [PurePath(file.path).suffix for file in self.files], Counter[str](), Counter[str]()
        for block, n_rows in sampled_rows.items():
            rows[endings[block.file]] += n_rows
        for number, size in self._covered.items():
            sizes[endings[number]] += size
        rates = {ending: rows[ending] / size for ending, size in sizes.items() if size}
        usual = rows.total() / sizes.total()
        return sum(file.size * rates.get(ending, usual) for file, ending in zip(self.files, endings, strict=True))

    def subject(self, file: int) -> str:
        """Return the beginning of an error message about a file."""
        return f"data.source {self.files[file].path!r}"

    @contextmanager
    def opened(self, file: int) -> Iterator[InputFile]:
        """Open a file, which must have the size that rank 0 has seen."""
        with InputFile(self.files[file].path) as opened:
            try:
                opened.check_size(self.files[file].size)
                yield opened
            finally:
                self.counts.append(opened.bytes_read)

    @property
    def bytes_read(self) -> int:
        """Number of bytes that this process has read."""
        return sum(self.counts)

    def close(self) -> None:  # noqa: B027 - only streams stay open
        """Close what is open. More blocks can still be read."""


def _spread(n: int, most: int) -> list[int]:
    return list(range(n)) if n <= most else [(n - 1) * place // max(1, most - 1) for place in range(most)]
