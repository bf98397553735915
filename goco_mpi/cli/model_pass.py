"""Apply a trained model to all rows of a file, for ``goco predict`` and ``goco score``.

The ranks take the blocks of the input in turn, and rank 0 receives their results in the order of the file.
"""

from __future__ import annotations

import argparse
import functools
import itertools
import math
from collections import Counter
from collections.abc import Callable, Generator, Iterable
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from goco_mpi.data.tasks import Progress, in_order, notify
from goco_mpi.errors import InputError
from goco_mpi.mpi import launcher

if TYPE_CHECKING:
    from goco_mpi.data.files.block_files import WrongCutError
    from goco_mpi.data.new_samples import NewRows
    from goco_mpi.pieces.ranks import Ranks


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
    """The result of a block, or an error, and the counts of its rows."""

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

        self.model = model = read_model(options.run)
        for doubt in model.doubts:
            notify(doubt)
        if unlearned := model.unlearned():
            from goco_mpi.data.tables.columns import listed

            notify(f"only the test rows had {listed(unlearned)}, which add nothing. Run again with model.refit = true.")
        given = data_keys(options.set, options.command)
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
        state: str | WrongCutError = "begin"
        while state != "done":
            if state != "more":
                blocks = self._blocks(ranks, turn := self._turn_length(ranks.size), work)
                self._reset()
                work.begin()
            parts = ranks.gather_on_root([next(blocks, None) for _ in range(turn)])
            state = ranks.from_root(functools.partial(self._take, itertools.chain.from_iterable(parts), work))
            if not isinstance(state, str) and self._samples.content:
                blocks.close()
                self._samples.content.recover(state)

    def notify(self) -> None:
        """Print the notices about the rows of the last pass, on rank 0."""
        from goco_mpi.data.tables.encoding import unseen_notice

        counts = {"without a target": self._n_unlabelled, "with an unseen label": self.n_unseen_labels}
        left_out = [f"rows {which} are left out: {count}." for which, count in counts.items() if count]
        for text in filter(None, [*self._samples.notices, *left_out, unseen_notice(self._unseen)]):
            notify(text)

    def _turn_length(self, n_ranks: int) -> int:
        """Return the number of blocks that a rank takes at a time: up to a row group, which it then decodes once."""
        content = self._samples.content
        if n_ranks == 1 or content is None or content.run_length == 1:
            return 1
        return math.ceil(content.run_length * min(1.0, content.n_runs() / n_ranks))

    def _blocks(self, ranks: Ranks, turn: int, work: Work) -> Generator[_Block, None, None]:
        """Yield the results of the blocks of this rank."""
        own = (one for place, one in enumerate(self._samples.blocks()) if place // turn % ranks.size == ranks.rank)
        try:
            yield from in_order(functools.partial(_computed, work, file, start()) for file, start in own)
        except InputError as error:
            yield _Block(0, error)

    def _take(self, blocks: Iterable[_Block | None], work: Work) -> str | WrongCutError:
        """Pass on the next results of each rank; return ``more``, ``done``, or the error of a wrong cut."""
        from goco_mpi.data.files.block_files import WrongCutError
        from goco_mpi.data.parsed_source import CellError

        for block in blocks:
            if block is None:
                if not self._n_rows:
                    which = " with a target and a weight above 0" if self._lines.total() else ""
                    which = " with a label of the training data" if self.n_unseen_labels else which
                    raise InputError(f"data.source {self._source!r} is empty: it has no rows{which}.")
                return "done"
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
        self._progress.show(f"{self._n_rows} rows")
        return "more"


def _computed(work: Work, file: int, read: Callable[[], NewRows]) -> _Block:
    from goco_mpi.data.files.block_files import WrongCutError
    from goco_mpi.data.parsed_source import CellError

    try:
        rows = read()
        n_rows = rows.features.shape[0]
        result = work.compute(rows) if n_rows else None
    except (CellError, WrongCutError, InputError) as error:
        return _Block(file, error)
    return _Block(file, result, n_rows, rows.n_skipped, rows.n_unlabelled, rows.unseen, rows.n_unseen_labels)
