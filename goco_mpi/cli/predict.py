"""The command ``goco predict``: the predictions of a trained model for new samples, from all ranks in order."""

from __future__ import annotations

import argparse
import functools
import itertools
from collections import Counter
from collections.abc import Callable, Generator, Iterable
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

from goco_mpi.data.tasks import Progress, in_order, notify
from goco_mpi.errors import InputError
from goco_mpi.mpi import launcher

if TYPE_CHECKING:
    from goco_mpi.data.new_samples import NewRows
    from goco_mpi.mpi.session import Session

MAX_OUTPUTS = 1 << 21
"""Rows times classes that a model computes at a time."""


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    launch = launcher.inspect()
    launcher.limit_threads(launch)
    if launch.n_ranks in (None, 1):  # one process needs no MPI
        _Predictions(options).write(None)
        return 0
    from goco_mpi.mpi.session import Session

    with Session() as session:
        session.on_all_ranks(lambda: _Predictions(options)).write(session)
    return 0


class _Predictions:
    """The ranks take the blocks of the input in turn, and rank 0 writes their results."""

    def __init__(self, options: argparse.Namespace) -> None:
        import numpy as np

        from goco_mpi.cli.prediction_files import Output
        from goco_mpi.config.reading import data_keys
        from goco_mpi.config.schema import replace
        from goco_mpi.data.new_samples import NewSamples
        from goco_mpi.data.readers import keys_of_source
        from goco_mpi.data.readers.formats import find_files
        from goco_mpi.estimators.table_input import describe_columns
        from goco_mpi.estimators.trained_model import load_model, read_preparation
        from goco_mpi.record.run_directory import read_run

        self._options = options
        self._model: Any = load_model(options.run)
        model, given = self._model, data_keys(options.set, "predict")
        spellings = dict(model.encoding_.spellings) if hasattr(model, "encoding_") else {}
        describe_columns(model, model.coef_.shape[-1], None, None)  # it gets encoded rows
        classes = model.classes_.tolist() if hasattr(model, "classes_") else []
        if not classes and model.coef_.ndim > 1:
            raise InputError("goco predict needs a model of one target. Use load_model in Python.")
        self._labels = np.array([spellings.get(label, str(label)) for label in classes], object)
        if options.probabilities and not (classes and hasattr(model, "predict_proba")):
            raise InputError(
                f"--probabilities needs a model of the probabilities of classes. {str(options.run)!r} is none."
            )
        config = keys_of_source(options.data, **given)
        kind, files = find_files(config)
        if kind == "csv" and (options.run / "run.json").exists():  # the text may not show these keys
            trained = read_run(options.run).run["config"]["data"]
            keys = [key for key in ("encoding", "quotes", "separator") if key in trained and key not in given]
            config = replace(config, **{key: trained[key] for key in keys})
        self._samples = NewSamples(config, read_preparation(options.run), model.n_features_in_, options.key)
        names = [
            *options.key,
            "prediction",
            *(f"probability_{label}" for label in self._labels if options.probabilities),
        ]
        self._output = Output(options.out, names, options.raw)
        self._output.check(options.force, [file.path for file in files])
        self._n_written = 0
        self._lines: Counter[int] = Counter()
        self._unseen: Counter[str] = Counter()
        self._progress = Progress("predicting", 0)

    def write(self, session: Session | None) -> None:
        """Predict for all rows. Collective."""
        rank, size = (session.rank, session.size) if session else (0, 1)
        with ExitStack() as stack:
            write = stack.enter_context(self._output.opened()) if rank == 0 else lambda rows: None
            state = "again"
            while state != "done":
                if state == "again":
                    results = self._results(rank, size)
                    self._lines, self._unseen = Counter(), Counter()
                parts = [next(results, None)]
                if session is None:
                    state = self._take(parts, write)
                else:
                    from goco_mpi.mpi.large_messages import one_by_one

                    session.barrier()
                    parts = list(one_by_one(session.comm, parts[0]))
                    state = session.from_root(functools.partial(self._take, parts, write))
                if state == "again" and self._samples.content:
                    results.close()
                    self._samples.content.from_beginning = True
        for text in self._samples.notices if rank == 0 else ():
            notify(text)
        if unseen := ", ".join(f"{count} in {name!r}" for name, count in (+self._unseen).most_common(5)):
            notify(f"values that training has not seen: {unseen}. A new category adds nothing; a gap gets the mean.")

    def _results(self, rank: int, size: int) -> Generator[Any, None, None]:
        """Yield the file of each block of this rank, with its rows and unseen values or with an error."""
        own = itertools.islice(self._samples.blocks(), rank, None, size)
        try:
            yield from in_order(functools.partial(self._predict, file, start()) for file, start in own)
        except InputError as error:
            yield 0, error

    def _predict(self, file: int, read: Callable[[], NewRows]) -> tuple[int, Any]:
        import numpy as np

        from goco_mpi.data.files.block_files import WrongCutError
        from goco_mpi.data.parsed_source import CellError

        try:
            rows = read()
        except (CellError, WrongCutError, InputError) as error:
            return file, error
        step = max(1, MAX_OUTPUTS // max(1, len(self._labels)))
        parts = [rows.features[start : start + step] for start in range(0, rows.features.shape[0], step)]
        if not parts:
            return file, ([], {})
        columns = [np.concatenate([self._model.predict(part) for part in parts])]
        if len(self._labels) and not self._output.is_parquet:
            columns = [self._labels[np.searchsorted(self._model.classes_, columns[0])]]
        if self._options.probabilities:
            columns += list(np.concatenate([self._model.predict_proba(part) for part in parts]).T)
        return file, (self._output.rows([*rows.keys, *columns]), rows.unseen)

    def _take(self, parts: Iterable[Any], write: Callable[[Any], None]) -> str:
        """Write the next result of each rank; return ``more``, ``done``, or ``again`` after a wrong cut."""
        from goco_mpi.data.files.block_files import WrongCutError
        from goco_mpi.data.parsed_source import CellError

        for part in parts:
            if part is None:
                if not self._n_written:
                    raise InputError(f"data.source {self._options.data!r} is empty: it has no rows.")
                return "done"
            file, result = part
            if isinstance(result, WrongCutError):
                return "again"
            if isinstance(result, CellError) and self._samples.content:
                raise result.located(self._samples.content.subject(file), self._lines[file])
            if isinstance(result, Exception):
                raise result
            rows, unseen = result
            new = rows[self._n_written - self._lines.total() :]
            self._lines[file] += len(rows)
            self._unseen.update(unseen)
            if len(new):
                write(new)
                self._n_written += len(new)
        self._progress.show(f"{self._n_written} rows")
        return "more"
