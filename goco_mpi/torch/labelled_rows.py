"""Read rows of a PyTorch dataset by their numbers, as the inputs of a module and their targets."""

from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch.utils.data import IterableDataset, Subset, TensorDataset, default_collate

from goco_mpi.core.own_rows import Rows
from goco_mpi.errors import InputError

BLOCK = 512
"""Rows in one pass of an evaluation."""

Batch = tuple[list[Any], torch.Tensor]
Collate = Callable[[list[Any]], Any]


class LabelledRows:
    """A dataset whose items are one or more inputs, and then the target.

    Parameters
    ----------
    name : str
        That of the argument, for errors.
    dataset : torch.utils.data.Dataset
    collate : callable (list of items) -> (inputs..., targets), optional
    """

    def __init__(self, name: str, dataset: Any, collate: Collate | None = None) -> None:
        has_rows = hasattr(dataset, "__len__") and hasattr(dataset, "__getitem__")
        is_pair = (
            collate is None
            and isinstance(dataset, list | tuple)
            and any(isinstance(one, torch.Tensor | np.ndarray) for one in dataset[:1])
        )
        if not has_rows or is_pair or isinstance(dataset, IterableDataset | torch.Tensor | np.ndarray | dict):
            raise InputError(
                f"{name} must be a dataset with a length and items, such as TensorDataset(inputs, targets). Got a "
                f"{type(dataset).__name__}."
            )
        self._name, self._dataset, self._indices = name, dataset, np.arange(len(dataset))
        while type(self._dataset) is Subset:
            self._dataset, self._indices = self._dataset.dataset, np.asarray(self._dataset.indices)[self._indices]
        self._has_tensors = type(self._dataset) is TensorDataset
        self._collate = collate

    def __len__(self) -> int:
        return len(self._indices)

    def batch(self, rows: Rows) -> Batch:
        """Return the inputs and the targets of some rows."""
        dataset, indices = self._dataset, self._indices[rows].astype(np.int64, copy=False)
        if self._has_tensors and self._collate is None:
            index = torch.from_numpy(indices)
            parts = [tensor.index_select(0, index) for tensor in dataset.tensors]
        else:
            parts = (self._collate or _stacked)([dataset[row] for row in indices.tolist()])
        if not (isinstance(parts, list | tuple) and len(parts) > 1 and isinstance(parts[-1], torch.Tensor)):
            raise InputError(
                f"Each item of {self._name} must be a pair (input, target), whose target is a number or a tensor. Got "
                f"a {type(dataset[int(indices[0])]).__name__}. For other items, give a function collate that "
                "returns the inputs and the targets."
            )
        return list(parts[:-1]), parts[-1]

    def blocks(self, rows: Rows) -> Iterator[Batch]:
        """Yield some rows in batches of `BLOCK`."""
        for start in range(0, len(rows), BLOCK):
            yield self.batch(rows[start : start + BLOCK])

    def targets(self) -> Iterator[torch.Tensor]:
        """Yield those of all rows, in blocks. Unless the dataset has tensors, that reads each of its items."""
        if self._has_tensors and self._collate is None:
            yield self._dataset.tensors[-1][torch.from_numpy(self._indices)]
        else:
            yield from (targets for _, targets in self.blocks(np.arange(len(self))))

    def listed_targets(self) -> NDArray[Any] | None:
        """Return the attribute ``targets`` of the dataset, as torchvision has it, if it has one for each row."""
        found = np.asarray(getattr(self._dataset, "targets", ()))
        return found[self._indices] if found.shape == (len(self._dataset),) else None

    def arrays(self) -> list[NDArray[Any]]:
        """Return the numbers of the rows, and the tensors of the dataset if numpy can share their memory."""
        tensors = self._dataset.tensors if self._has_tensors else ()
        shared = [one for one in tensors if one.dtype != torch.bfloat16 and one.layout == torch.strided]
        return [self._indices, *(one.detach().numpy() for one in shared)]


def _stacked(items: list[Any]) -> Any:
    try:
        return default_collate(items)
    except RuntimeError as error:
        raise InputError(f"The items make no batch: {error}. To pad sequences, give a function collate.") from None
