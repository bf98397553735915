"""Call a model of the user, and check what it returns."""

import math
import reprlib
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core.own_rows import Rows
from goco_mpi.data.own_model.model_file import ModelFile

GRADIENT, LOSS, SCORE = "gradient(x, rows, weights, out, seed)", "loss(x, rows, weights)", "score(x, part)"
NO_SCORE = 0.0, 0.0, math.nan
MAX_GROWTH = 1e3
"""Growth of the largest parameter from which a gradient that is not finite counts as a divergence of the run."""
N_TRIED_ROWS = 16
ROWS_PER_TRIAL, ROWS_PER_LOSS = 64, 1024
LIGHT, AWAY_FROM_0 = 1e-12, 0.1
"""For a trial of whether a model uses its weights: the factor on them, and the parameters if x0 is 0."""
N_CHECKED = 1 << 12
"""Numbers of each gradient that are checked here. A NaN among the others ends the run as a divergence."""


class CheckedModel:
    """An `OwnModel` whose faults are an `InputError` with the user's line.

    Attributes
    ----------
    x0 : ndarray of shape (n_params,)
    targets : ndarray of shape (n_rows,)
        As numbers.
    score_name : str
    mixes_rows : bool
        Whether the gradient of a row depends on the others in its batch.
    loss_rows : int
        The number of rows in the recorded loss.
    chooses_loss_rows : bool
    recipe : Recipe or None
        The optimizer of a PyTorch module (`goco_mpi.torch.recipe`).
    compared_arrays : list of ndarray
        The data that ranks and jobs compare. Default: the attributes of the model that are arrays over all rows.
    """

    def __init__(self, file: ModelFile, seed: int) -> None:
        self._file, self._model = file, (model := file.build(seed))
        with file.guard("its members"):
            members = {name: getattr(model, name, None) for name in ("x0", "targets", "loss", "gradient")}
        if missing := [name for name, member in members.items() if member is None]:
            raise file.fault(
                f"The function of model.kind must return a model with {', '.join(members)}. Got "
                f"{type(model).__name__}, without {missing[0]}. For a PyTorch module, return "
                "goco_mpi.torch.Classifier(module, train, test)."
            )
        self.x0, self.targets = self._vector("x0", model.x0), self._vector("targets", model.targets, are_labels=True)
        with file.guard("compared_arrays"):
            arrays = [one for one in getattr(model, "__dict__", {}).values() if isinstance(one, np.ndarray)]
            of_rows = [one for one in arrays if one.shape[:1] == self.targets.shape]
            self.compared_arrays = list(map(np.asarray, getattr(model, "compared_arrays", of_rows)))
        self.recipe = getattr(model, "goco_recipe", None)
        self.mixes_rows = bool(getattr(model, "mixes_rows", False))
        self.score_name = str(getattr(model, "score_name", "score"))
        loss_rows = getattr(model, "loss_rows", None)
        if not (loss_rows is None or (isinstance(loss_rows, int | np.integer) and loss_rows > 0)):
            raise file.fault(f"loss_rows of the model must be None or a whole number above 0. Got {loss_rows!r}.")
        self.loss_rows = int(min(loss_rows or math.inf, len(self.targets)))
        self.chooses_loss_rows = hasattr(model, "loss_rows")

    def _vector(self, name: str, given: object, are_labels: bool = False) -> Array:
        with self._file.guard(name):
            vector = np.asarray(given)
            if are_labels and vector.dtype.kind in "OSU":
                vector = np.unique(vector, return_inverse=True)[1].reshape(vector.shape)
            vector = np.array(vector, dtype=np.float64)
        if vector.ndim != 1 or not vector.size:
            raise self._file.fault(f"{name} of the model must be a vector with entries. Got the shape {vector.shape}.")
        if not (is_finite := np.isfinite(vector)).all():
            first = int(is_finite.argmin())
            raise self._file.fault(f"{name} of the model must be finite. Got {vector[first]} at the index {first}.")
        return vector

    def try_out(self, test: slice) -> None:
        """Call each method at x0, so that most faults show before the rounds. It scores a part of the test rows."""
        rows = np.linspace(0, len(self.targets) - 1, min(N_TRIED_ROWS, len(self.targets))).astype(np.intp)
        weights, out = np.full(len(rows), 1.0 / len(rows)), np.zeros_like(self.x0)
        self._gradient(self.x0.copy(), rows, weights, out, 0)
        self._check_finite(self.x0, rows, weights, out, 0)
        out[:] = np.nan
        self._gradient(self.x0.copy(), rows, weights, out, 0)
        if n_left := np.count_nonzero(np.isnan(out)):
            raise self._file.fault(
                f"{GRADIENT} of the model must overwrite all {len(out)} numbers of out, or return them. It has left "
                f"{n_left} of them, or added to them.",
                self._model.gradient,
            )
        if not math.isfinite(loss := self.loss(self.x0.copy(), rows, weights)):
            raise self._file.fault(f"{LOSS} of the model must be finite at x0. Got {loss}.", self._model.loss)
        self._check_weights(rows, weights)
        if math.isnan(self.score(self.x0.copy(), test)[0]):
            raise self._file.fault(f"{SCORE} of the model is NaN at x0. Check the test rows.", self._model.score)
        self.state(self.x0.copy())

    def _check_weights(self, rows: Rows, weights: Array) -> None:
        """Raise an error if the gradient or the loss do not shrink with the weights. At 0, a penalty would hide."""
        x, out, sizes = self.x0 if self.x0.any() else self.x0 + AWAY_FROM_0, np.zeros_like(self.x0), []
        for own in (weights, LIGHT * weights):
            self._gradient(x.copy(), rows, own, out, 0)
            sizes.append((np.linalg.norm(out), abs(self.loss(x.copy(), rows, own))))
        calls = (GRADIENT, self._model.gradient), (LOSS, self._model.loss)
        for (call, function), before, after in zip(calls, *sizes, strict=True):
            if after > math.sqrt(LIGHT) * before > 0.0:
                raise self._file.fault(
                    f"{call} of the model must be a sum with these weights, and no mean. It does not shrink with "
                    "them. Multiply each row by its weight, and a penalty by weights.sum().",
                    function,
                )

    def try_all_rows(self) -> None:
        """Compute the gradient of each training row at x0, which takes as long as an epoch."""
        n_rows, out = len(self.targets), np.zeros_like(self.x0)
        for rows in np.array_split(np.arange(n_rows), math.ceil(n_rows / ROWS_PER_TRIAL)):
            weights = np.full(len(rows), 1.0 / len(rows))
            self._gradient(self.x0.copy(), rows, weights, out, 0)
            self._check_finite(self.x0, rows, weights, out, 0)

    def gradient(self, x: Array, rows: Rows, weights: Array, out: Array, seed: int) -> None:
        """See `OwnModel`. The rounds report a divergence themselves."""
        self._gradient(x, rows, weights, out, seed)
        if not _is_finite(out[:: 1 + len(out) // N_CHECKED]):
            self._check_finite(x, rows, weights, out, seed)

    def _check_finite(self, x: Array, rows: Rows, weights: Array, out: Array, seed: int) -> None:
        """Raise an error if the gradient in ``out`` is not finite, unless the parameters have exploded."""
        if _is_finite(out) or not np.abs(x).max() < MAX_GROWTH * (1.0 + np.abs(self.x0).max()):
            return

        def fails_at_start(some: slice) -> bool:
            self._gradient(self.x0.copy(), rows[some], weights[some], out, seed)
            return not _is_finite(out)

        rule = f"{GRADIENT} of the model must be finite. Got {out[np.isfinite(out).argmin()]}"
        if not fails_at_start(slice(None)):
            advice = "Lower method.learning_rate, or look for an overflow, a division by 0 or the logarithm of 0."
            raise self._file.fault(f"{rule} during the training. {advice}", self._model.gradient)
        suspects = " or ".join(map(str, rows[_narrowed(len(rows), fails_at_start)]))
        raise self._file.fault(f"{rule}, even at x0. Check the data of row {suspects}.", self._model.gradient)

    def _gradient(self, x: Array, rows: Rows, weights: Array, out: Array, seed: int) -> None:
        with self._file.guard(GRADIENT, self._model.gradient):
            returned = self._model.gradient(x, rows, weights, out, seed)
            if returned is None or returned is out:
                return
            vector = np.asarray(returned, dtype=np.float64)
        if vector.size != out.size:
            raise self._file.fault(
                f"{GRADIENT} of the model must return {out.size} numbers, as many as x0 has. Got the shape "
                f"{vector.shape}.",
                self._model.gradient,
            )
        out[:] = vector.reshape(-1)

    def loss(self, x: Array, rows: Rows, weights: Array) -> float:
        """See `OwnModel`. The model gets the rows in blocks, as it may only have the memory for a minibatch."""
        n_blocks = math.ceil(len(rows) / ROWS_PER_LOSS)
        blocks = zip(np.array_split(rows, n_blocks), np.array_split(weights, n_blocks), strict=True)
        return sum(self._loss(x, *block) for block in blocks)

    def _loss(self, x: Array, rows: Rows, weights: Array) -> float:
        with self._file.guard(LOSS, self._model.loss):
            returned = self._model.loss(x, rows, weights)
        try:
            return float(returned)
        except TypeError, ValueError, RuntimeError:
            text = f"{LOSS} of the model must return one number: the weighted sum. Got {reprlib.repr(returned)}."
            raise self._file.fault(text, self._model.loss) from None

    def score(self, x: Array, part: slice) -> tuple[float, float, float]:
        """See `OwnModel`. A model without a score has no test rows, and one without test losses gives NaN."""
        if (score := getattr(self._model, "score", None)) is None:
            return NO_SCORE
        with self._file.guard(SCORE, score):
            if (returned := score(x, part)) is None:
                return NO_SCORE
        try:
            total, count, losses = map(float, (*returned, math.nan)[: max(len(returned), 3)])
        except TypeError, ValueError, RuntimeError:
            text = f"{SCORE} of the model must return the sum of the scores and the number of rows."
            raise self._file.fault(f"{text} Got {reprlib.repr(returned)}.", score) from None
        return total, count, losses

    def column(self, name: str) -> NDArray[Any]:
        """Return the entry of the member ``columns`` by which ``data.partition`` divides the rows."""
        with self._file.guard("columns"):
            columns = dict(getattr(self._model, "columns", None) or {})
            values = np.asarray(columns.get(name, ()))
        if values.shape != self.targets.shape:
            got = f"the shape {values.shape}" if name in columns else f"the columns {list(columns)}"
            raise self._file.fault(
                f"data.partition = 'column:{name}' needs a model with columns={{{name!r}: values}}, which has one "
                f"value for each of the {len(self.targets)} training rows. Got {got}."
            )
        return values

    def guarded(self, call: str) -> AbstractContextManager[None]:
        """Return a context in which an error of the user's code becomes one line."""
        return self._file.guard(call)

    def state(self, x: Array) -> dict[str, NDArray[Any]] | None:
        """Return the named arrays that the model stores for these parameters, if it has any."""
        if not callable(state := getattr(self._model, "state", None)):
            return None
        with self._file.guard("state(x)", state):
            named: Mapping[str, Any] = state(x)
            arrays = {str(name): np.array(array) for name, array in named.items()}
        if objects := [name for name, array in arrays.items() if array.dtype.hasobject]:
            raise self._file.fault(f"state(x) of the model must return arrays. Got objects in {objects[0]!r}.", state)
        return arrays


def _is_finite(vector: Array) -> bool:
    return math.isfinite(vector.sum())


def _narrowed(n_rows: int, fails: Callable[[slice], bool]) -> slice:
    """Return at most three of some rows that fail. Each trial has at least two, which BatchNorm needs."""
    start, stop = 0, n_rows
    while stop - start > 3:
        middle = (start + stop) // 2
        start, stop = (start, middle) if fails(slice(start, middle)) else (middle, stop)
    return slice(start, stop)
