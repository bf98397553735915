"""Apply a trained model to all rows of a file, for ``goco predict`` and ``goco score``.

The ranks take the blocks of the input in turn, and rank 0 receives their results in the order of the file.
"""

import argparse
import contextlib
import functools
import itertools
import math
import sys
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from goco_mpi.data.tasks import RESULTS_AHEAD, Progress, in_lanes, notify
from goco_mpi.errors import InputError
from goco_mpi.mpi.process import launcher

if TYPE_CHECKING:
    from goco_mpi.data.files.block_files import WrongCutError
    from goco_mpi.data.new_samples import Lane, NewRows
    from goco_mpi.pieces.ranks import Ranks

STREAM_BYTES = 8 << 20
"""Bytes of a compressed file for each rank that shares its blocks. Each of these ranks unpacks all of it."""
_END = sys.maxsize, 0


class Command(Protocol):
    """A command that has checked its input."""

    def run(self, ranks: Ranks) -> None:
        """Do the work. Collective."""


class Work(Protocol):
    """The work of one pass."""

    def begin(self) -> None:
        """Prepare for the first row. It is called again if the file must be divided in another way."""

    def compute(self, rows: NewRows) -> Any:
        """Return the result for a block with some rows, on any rank and in any thread."""

    def take(self, result: Any) -> None:
        """Receive the next result on rank 0."""


def run_command(create: Callable[[], Command]) -> int:
    """Create and run a command in one process or on all ranks; return its exit code."""
    launch = launcher.inspect()
    launcher.limit_threads(launch)
    if launch.n_ranks == 1 or launch.launcher == "none":  # one process needs no MPI
        from goco_mpi.pieces.ranks import Ranks  # numpy must load after the limit on threads

        create().run(Ranks())
        return 0
    from goco_mpi.mpi.session import Session

    with Session() as session:
        session.on_all_ranks(create).run(session)
    return 0


class _Block(NamedTuple):
    """The result of a block, or an error, and the counts of its rows. ``place`` is its lane and its number there."""

    place: tuple[int, int]
    file: int
    result: Any
    n_rows: int = 0
    n_skipped: int = 0
    n_unlabelled: int = 0
    unseen: dict[tuple[str, str], int] | None = None
    n_unseen_labels: int = 0


class ModelPass:
    """A trained model and a file of samples, from the options of a command.

    Attributes
    ----------
    model : TrainedModel
    paths : list of str
        The files of the input.
    n_unseen_labels : int
        On rank 0: the rows that the last pass has left out for their label.
    """

    def __init__(self, options: argparse.Namespace, step: str, labelled: bool = False) -> None:
        from goco_mpi.config.reading import data_keys
        from goco_mpi.data.new_samples import NewSamples
        from goco_mpi.data.readers import keys_of_source
        from goco_mpi.data.readers.formats import find_files
        from goco_mpi.estimators.trained_model import read_model

        self.model = model = read_model(options.run, None if options.allow_failed else "--allow-failed")
        if launcher.inspect().rank == 0:  # every rank reads the model
            for doubt in model.doubts:
                notify(doubt)
        if unlearned := model.unlearned():
            from goco_mpi.data.tables.columns import listed

            notify(f"only the test rows had {listed(unlearned)}, which add nothing. Run again with model.refit = true.")
        given = data_keys(options.set, options.command, quiet=launcher.inspect().rank != 0)
        if not model.labels and model.estimator.coef_.ndim > 1:
            raise InputError(f"goco {options.command} needs a model of one target. Use load_model in Python.")
        if (arrays := model.preparation.offset_arrays) is not None:
            raise InputError(
                f"goco {options.command} needs the column of the {arrays[0]}, but {str(options.run)!r} was fitted "
                "with an array. Fit with the name of a column, or use load_model in Python."
            )
        config = keys_of_source(options.data, **given)
        self.paths = [file.path for file in find_files(config)[1]]
        n_features, keys = model.estimator.coef_.shape[-1], getattr(options, "key", ())
        skips_unseen = getattr(options, "leave_out_unseen", False)
        self._samples = NewSamples(config, model.preparation, n_features, keys, labelled, options.run, skips_unseen)
        self._source, self._progress = options.data, Progress(step, 0)
        self._reset()

    def _reset(self) -> None:
        self._lines: Counter[int] = Counter()
        self._unseen: Counter[tuple[str, str]] = Counter()
        self._n_rows = self._n_unlabelled = self.n_unseen_labels = 0

    def run(self, ranks: Ranks, work: Work) -> None:
        """Do some work for all rows. Collective."""
        content = self._samples.content
        with contextlib.closing(self._progress):
            while (wrong_cut := self._attempt(ranks, work)) and content:
                content.recover(wrong_cut)

    def _attempt(self, ranks: Ranks, work: Work) -> WrongCutError | None:
        """Do the work from the first row on, up to the end or to a wrong cut. Collective."""
        self._reset()
        work.begin()
        turn, arrived = self._turn_length(ranks.size), [deque[_Block]() for _ in range(ranks.size)]

        def take(parts: Iterable[list[_Block]]) -> set[int] | WrongCutError | None:
            for waiting, part in zip(arrived, parts, strict=True):
                waiting.extend(part)
            while all(arrived):  # a rank without a waiting block may have the next one
                block = min(arrived, key=lambda waiting: waiting[0].place).popleft()
                if block.place == _END:
                    self._check_rows()
                    return None
                if wrong_cut := self._take(block, work):
                    return wrong_cut
            self._progress.show(f"{self._n_rows} rows")
            return {rank for rank, waiting in enumerate(arrived) if len(waiting) < self._n_ahead * turn}

        senders: set[int] | WrongCutError | None = set(range(ranks.size))
        with contextlib.closing(self._blocks(ranks, turn, work)) as blocks:
            while isinstance(senders, set):
                own = list(itertools.islice(blocks, turn)) if ranks.rank in senders else []
                senders = ranks.from_root(functools.partial(take, ranks.gather_on_root(own)))
        return senders

    def notify(self) -> None:
        """Print the notices about the rows of the last pass, on rank 0."""
        from goco_mpi.data.tables.encoding import unseen_notice

        counts = {"without a target": self._n_unlabelled, "with an unseen label": self.n_unseen_labels}
        left_out = [f"rows {which} are left out: {count}." for which, count in counts.items() if count]
        for text in filter(None, [*self._samples.notices, *left_out, unseen_notice(self._unseen)]):
            notify(text)

    @property
    def _n_ahead(self) -> int:
        """The results that may wait for each thread, and on rank 0 for each rank. They grow with the classes."""
        return math.ceil(2 * RESULTS_AHEAD / max(len(self.model.labels), 2))

    def _turn_length(self, n_ranks: int) -> int:
        """Return the number of blocks that a rank takes at a time: up to a row group, which it then decodes once."""
        content = self._samples.content
        if n_ranks == 1 or content is None or content.run_length == 1:
            return 1
        return math.ceil(content.run_length * min(1.0, content.n_runs() / n_ranks))

    def _blocks(self, ranks: Ranks, turn: int, work: Work) -> Generator[_Block]:
        """Yield the results of the blocks of this rank, and then a mark for their end."""

        def tasks(number: int, lane: Lane, seat: int, n_seats: int) -> Iterator[Callable[[], _Block]]:
            place = 0
            try:
                for file, start in lane:
                    if place // turn % n_seats == seat:
                        yield functools.partial(_computed, work, (number, place), file, start())
                    place += 1
            except InputError as error:
                yield functools.partial(_Block, (number, place), 0, error)

        def own_lanes() -> Iterator[Iterator[Callable[[], _Block]]]:
            first_rank = 0
            for number, (stream_bytes, lane) in enumerate(self._samples.lanes()):
                n_seats = ranks.size if stream_bytes is None else min(1 + stream_bytes // STREAM_BYTES, ranks.size)
                if (seat := (ranks.rank - first_rank) % ranks.size) < n_seats:
                    yield tasks(number, lane, seat, n_seats)
                first_rank += n_seats

        try:
            yield from in_lanes(own_lanes(), self._n_ahead)
        except InputError as error:  # a file cannot be opened
            yield _Block((0, 0), 0, error)
        finally:
            if self._samples.content:
                self._samples.content.close()
        yield _Block(_END, 0, None)

    def _take(self, block: _Block, work: Work) -> WrongCutError | None:
        """Count the rows of the next block and pass its result on, unless it has a wrong cut."""
        from goco_mpi.data.files.block_files import WrongCutError
        from goco_mpi.data.parsed_source import CellError

        if isinstance(block.result, WrongCutError):
            return block.result
        if isinstance(block.result, CellError) and self._samples.content:
            raise block.result.located(self._samples.content.subject(block.file), self._lines[block.file])
        if isinstance(block.result, Exception):
            raise block.result
        self._lines[block.file] += block.n_rows + block.n_skipped
        self._unseen.update(block.unseen)
        self._n_rows += block.n_rows
        self._n_unlabelled += block.n_unlabelled
        self.n_unseen_labels += block.n_unseen_labels
        if block.n_rows:
            work.take(block.result)
        return None

    def _check_rows(self) -> None:
        if not self._n_rows:
            which = " with a target and a weight above 0" if self._lines.total() else ""
            which = " with a label of the training data" if self.n_unseen_labels else which
            raise InputError(f"data.source {self._source!r} is empty: it has no rows{which}.")


def _computed(work: Work, place: tuple[int, int], file: int, read: Callable[[], NewRows]) -> _Block:
    from goco_mpi.data.files.block_files import WrongCutError
    from goco_mpi.data.parsed_source import CellError

    try:
        rows = read()
        n_rows = rows.features.shape[0]
        result = work.compute(rows) if n_rows else None
    except (CellError, WrongCutError, InputError) as error:
        return _Block(place, file, error)
    return _Block(place, file, result, n_rows, rows.n_skipped, rows.n_unlabelled, rows.unseen, rows.n_unseen_labels)
