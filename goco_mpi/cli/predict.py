"""The command ``goco predict``: the predictions of a trained model for new samples, from all ranks in order."""

import argparse
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

from goco_mpi.cli.model_pass import ModelPass, run_command
from goco_mpi.errors import InputError

if TYPE_CHECKING:
    from goco_mpi.data.new_samples import NewRows
    from goco_mpi.pieces.ranks import Ranks


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    return run_command(lambda: _Predictions(options))


class _Predictions:
    """The work of writing a row for each row of the input."""

    def __init__(self, options: argparse.Namespace) -> None:
        from goco_mpi.cli.prediction_files import Output
        from goco_mpi.data.tables.arrays import texts

        self._pass, self._with_probabilities = ModelPass(options, "predicting"), options.probabilities
        self._model = model = self._pass.model
        if options.probabilities and not model.labels:
            raise InputError(
                f"--probabilities needs a model of the probabilities of classes. {str(options.run)!r} is none."
            )
        names = [*options.key, "prediction", *(f"probability_{one}" for one in model.labels if options.probabilities)]
        self._output = Output(options.out, names, options.raw)
        self._output.check(options.force, self._pass.paths)
        self._labels: Any = texts(model.labels)
        if model.labels and self._output.is_parquet:
            classes = model.estimator.classes_
            if classes.dtype.kind == "b" or model.labels == list(map(str, classes.tolist())):
                self._labels = classes  # otherwise a type would lose the spelling, as of 02
        self._write: Callable[[Any], None]
        self._n_written = self._n_taken = 0

    def run(self, ranks: Ranks) -> None:
        """Predict for all rows. Collective."""
        is_root = ranks.root
        with ExitStack() as stack:
            if is_root:
                self._write = stack.enter_context(self._output.opened())
            self._pass.run(ranks, self)
        if is_root:
            self._pass.notify()

    def begin(self) -> None:
        """See `Work`."""
        self._n_taken = 0

    def compute(self, rows: NewRows) -> Any:
        """Return a list of rows to write. If these are too large, return the input, which rank 0 takes in parts."""
        is_large = self._with_probabilities and rows.features.shape[0] > self._model.rows_at_a_time
        return rows if is_large else list(self._parts(rows))

    def take(self, result: Any) -> None:
        """Write the rows that have not been written before the pass began again."""
        for rows in result if isinstance(result, list) else self._parts(result):
            new = rows[max(self._n_written - self._n_taken, 0) :]
            self._n_taken += len(rows)
            if len(new):
                self._write(new)
                self._n_written += len(new)

    def _labels_of(self, classes: Any) -> Any:
        import pyarrow as pa

        from goco_mpi.data.tables.arrays import of_numpy

        if isinstance(self._labels, pa.Array):
            return pa.DictionaryArray.from_arrays(of_numpy(classes), self._labels)
        return self._labels[classes]

    def _parts(self, rows: NewRows) -> Iterator[Any]:
        model = self._model
        for part, outputs in model.outputs(rows.features, rows.offsets):
            columns = [self._labels_of(model.classes(outputs)) if model.labels else model.loss.inverse_link(outputs)]
            if self._with_probabilities:
                columns += list(model.probabilities(outputs).T)
            yield self._output.rows([*(key[part] for key in rows.keys), *columns])
