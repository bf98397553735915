"""Find out whether the saved state of a `Sampler` belongs to a dataset, without running any code of the dataset."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence, Sized
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch.utils.data import ConcatDataset, Subset, TensorDataset

N_ROWS, N_GROUPS = 1024, 32
"""Evenly spaced rows that are read, and the sums that are kept of each of their fields."""
N_RUNS, RUN_LENGTH = 4, 16
"""Places in a row that are read, and the entries at each."""
MAX_WIDTH, ROW_STEP = 1024, 8
"""Fewer rows are read of a list, and of an array with wider rows, which may be mapped from a file."""
MAX_FIELDS = 4
ROUNDING, ROUNDING_OF_HALVES, SMALLEST = 1e-2, 5e-2, 1e-6
"""Differences that another processor may cause: relative to the norm of the entries, and absolute."""

Sums = dict[str, list[float]]
"""Sums of entries with mixed signs, each with the most by which rounding may change it."""
Table = tuple[str, NDArray[np.int64], NDArray[np.float64], float]
"""The name of a field, places among the rows that are read, entries of these rows, and their rounding."""


class DatasetCheck:
    """The length of a dataset, and sums of some of its numbers if they are plainly stored in memory."""

    def __init__(self, dataset: Sized | None, size: int) -> None:
        self._dataset, self._size = dataset, size
        self._first = _sums(dataset, size)
        self._has_common_rows = True

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_dataset": None}

    def state(self) -> dict[str, Any]:
        """Return what is the same on all ranks, and has not changed since the start."""
        state: dict[str, Any] = {"size": self._size}
        if self._first and self._has_common_rows and _agree(self._first, _sums(self._dataset, self._size)):
            state["sums"] = {name: list(pair) for name, pair in self._first.items()}
        return state

    def keep_common(self, states: Sequence[Mapping[str, Any]]) -> None:
        """Take in the `state` of all ranks. One rank saves it for all, so it must not have what differs."""
        self._has_common_rows = all("sums" in one and _agree(one["sums"], states[0]["sums"]) for one in states)

    def difference(self, saved: Mapping[str, Any]) -> str | None:
        """Return how the dataset differs from that of a saved `state`, if it does."""
        sums = saved.get("sums", {})
        if saved.get("size", self._size) != self._size:
            return f"It had {saved['size']} samples, and now has {self._size}"
        if _agree(sums, self._first) or (self._dataset is not None and _agree(sums, _sums(self._dataset, self._size))):
            return None
        return "It now has other values, or another order of its samples"


def are_alike(first: Mapping[str, Any], second: Mapping[str, Any]) -> bool:
    """Return whether two results of `DatasetCheck.state` may be of the same dataset."""
    return first.get("size") == second.get("size") and _agree(first.get("sums", {}), second.get("sums", {}))


def _agree(first: Sums, second: Sums) -> bool:
    return all(
        abs(first[name][0] - second[name][0]) <= max(first[name][1], second[name][1]) for name in first.keys() & second
    )


def _sums(dataset: Any, size: int) -> Sums:
    n_rows = min(size, N_ROWS)
    places = np.arange(n_rows)
    totals: defaultdict[str, NDArray[np.float64]] = defaultdict(lambda: np.zeros((3, N_GROUPS)))
    for name, at, table, rounding in _tables(dataset, places * (size - 1) // max(n_rows - 1, 1), places):
        table = np.nan_to_num(table, nan=-0.7).clip(-1e100, 1e100)
        sums = (table * _factors(at[:, None] * N_RUNS * RUN_LENGTH + np.arange(table.shape[1]))).sum(axis=1)
        squares = np.square(rounding * np.abs(table) + SMALLEST).sum(axis=1)
        totals[name] += [np.bincount(at * N_GROUPS // n_rows, one, N_GROUPS) for one in (sums, squares, None)]
    return {
        f"{name} {group} {int(count)}": [float(total), float(np.sqrt(square))]
        for name, groups in totals.items()
        for group, (total, square, count) in enumerate(groups.T)
        if count
    }


def _factors(places: NDArray[np.int64]) -> NDArray[np.float64]:
    """Return scattered numbers of a size from 0.5 to 1.5, which do not depend on the version of numpy."""
    numbers: NDArray[np.float64] = (places * places + places) % 65521 * 40503 % 65537 / 32768.5 - 1.0
    return numbers + np.copysign(0.5, numbers)


def _tables(dataset: Any, rows: NDArray[np.int64], places: NDArray[np.int64]) -> Iterator[Table]:
    """Yield the entries of some rows, as far as they can be read without side effects."""
    read = getattr(type(dataset), "__getitem__", None)  # a subclass with its own may load or change samples
    if read is TensorDataset.__getitem__:
        for number, tensor in enumerate(dataset.tensors[:MAX_FIELDS]):
            yield from _entries(f"field{number}", tensor, rows, places)
    elif read is Subset.__getitem__ and isinstance(dataset.indices, list | tuple | range | np.ndarray | torch.Tensor):
        if rows.max() < len(dataset.indices):
            inner = np.array([int(dataset.indices[row]) for row in rows.tolist()])
            yield from list(_tables(dataset.dataset, inner, places)) or _entries("index", inner, None, places)
    elif read is ConcatDataset.__getitem__:
        ends = [0, *dataset.cumulative_sizes]
        for part, start, stop in zip(dataset.datasets, ends, ends[1:], strict=False):
            if (inside := (start <= rows) & (rows < stop)).any():
                yield from _tables(part, rows[inside] - start, places[inside])
    elif type(dataset) in (list, tuple):
        for row, place in zip(rows[::ROW_STEP], places[::ROW_STEP], strict=True):
            item: Any = dataset[row] if abs(row) < len(dataset) else None
            fields = list(item.values()) if type(item) is dict else item if type(item) in (list, tuple) else [item]
            for number, field in enumerate(fields[:MAX_FIELDS]):
                value: Any = np.asarray(field) if isinstance(field, int | float | np.number) else field
                if _is_plain(value):
                    yield from _entries(f"item{number}", value[None], None, np.array([place]))
    else:
        yield from _entries("field0", dataset, rows, places)


def _is_plain(array: Any) -> bool:
    """Return whether a value is a dense array of real numbers, and no view of a ``numpy.memmap``."""
    if type(array) is np.ndarray:
        return array.dtype.kind in "biuf" and not isinstance(array.base, np.memmap)
    if type(array) is not torch.Tensor or array.layout != torch.strided:
        return False
    kinds = torch.bool, torch.uint8, torch.int8, torch.int16, torch.int32, torch.int64, torch.float16, torch.bfloat16
    return array.dtype in (*kinds, torch.float32, torch.float64) and not (array.is_meta or array.is_nested)


def _entries(name: str, array: Any, rows: NDArray[np.int64] | None, places: NDArray[np.int64]) -> Iterator[Table]:
    """Yield some entries of these rows of an array, or of all its rows."""
    rows = np.arange(len(places)) if rows is None else rows
    if not (_is_plain(array) and array.ndim and 0 not in array.shape and np.abs(rows).max() < len(array)):
        return
    shape = tuple(array.shape[1:])
    if (width := int(np.prod(shape))) > MAX_WIDTH and len(rows) > 1:
        rows, places = rows[places % ROW_STEP == 0], places[places % ROW_STEP == 0]
    columns = np.arange(min(width, N_RUNS * RUN_LENGTH))
    if width > len(columns):
        columns = (np.arange(N_RUNS)[:, None] * width // N_RUNS + np.arange(RUN_LENGTH)).ravel()
    index = (rows[:, None], *(np.unravel_index(columns, shape) if shape else ()))
    if isinstance(array, np.ndarray):
        table, is_half = array[index].astype(np.float64), array.dtype == np.float16
    else:
        table = array.detach()[tuple(map(torch.as_tensor, index))].cpu().double().numpy()
        is_half = array.dtype in (torch.float16, torch.bfloat16)
    yield name, places, table, ROUNDING_OF_HALVES if is_half else ROUNDING
