"""The gradients of all parameters in a step: dense ones in a vector, and sparse ones beside it."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from goco_mpi.torch import tensor_bytes
from goco_mpi.torch.gradient_copies import GradientCopies, number_type
from goco_mpi.torch.trained_parameters import TrainedParameters


class ModuleGradients:
    """A `goco_mpi.partial_means.rules.step_sum.Gradient` that grows when a frozen parameter gets a gradient.

    Sets of parameters are integers, with one bit for each parameter.

    Attributes
    ----------
    copies : GradientCopies
    included : int
        The parameters in the vector. They are a part of the state, so that the members of a step have the same ones.
    dtype : dtype
    """

    def __init__(self, module: torch.nn.Module, trained: TrainedParameters) -> None:
        self._parameters = trained.parameters
        self._type = number_type(self._parameters)
        self.dtype = np.dtype(np.float64 if self._type == torch.float64 else np.float32)
        tables = torch.nn.Embedding, torch.nn.EmbeddingBag
        sparse = {layer.weight for layer in module.modules() if isinstance(layer, tables) and layer.sparse}
        self._lay_out(_bits(one.requires_grad and one not in sparse for one in self._parameters))

    def __len__(self) -> int:
        return len(self.copies.vector)

    def __getitem__(self, part: slice) -> list[NDArray[Any]]:
        return self.copies.read(part)

    def __setitem__(self, part: slice, values: NDArray[Any]) -> None:
        self.copies.write(values)  # a step sets all numbers at once

    def dense(self) -> int:
        """Return the parameters that have a dense gradient."""
        return _bits(tensor_bytes.is_dense(one.grad) for one in self._parameters)

    def sparse(self) -> bytes:
        """Return the sparse gradients."""
        gradients = enumerate(parameter.grad for parameter in self._parameters)
        found = {number: one.detach().coalesce() for number, one in gradients if one is not None and one.is_sparse}
        rows = {number: (one.indices(), one.values()) for number, one in found.items()}
        return tensor_bytes.dumps(rows) if rows else b""

    def include(self, parameters: int) -> None:
        """Make the vector of these parameters, with their present gradients."""
        if parameters != self.included:
            self._lay_out(parameters)
            self.copies.add_rest()
            while not self.copies.is_complete:
                pass

    def write_means(self, dense: int, sparse: Sequence[bytes]) -> None:
        """Set the gradients from the vector, and from `dense` and `sparse` of the ranks that count.

        A parameter without a gradient on any of them gets None, so that the optimizer leaves it as it is.
        """
        self.copies.write_back()
        dense &= self.included
        rows = defaultdict(list)
        for content in filter(None, sparse):
            for number, pair in tensor_bytes.loads(content, self._parameters[0].device).items():
                rows[number].append(pair)
        for number, parameter in enumerate(self._parameters):
            if not dense >> number & 1:
                parameter.grad = None
            if number in rows:
                indices, values = zip(*rows[number], strict=True)
                entries = torch.cat(indices, dim=1), torch.cat(values) / len(sparse)
                mean = torch.sparse_coo_tensor(*entries, parameter.shape, check_invariants=False).coalesce()
                parameter.grad = mean if parameter.grad is None else parameter.grad.add_(mean)

    def state_dict(self) -> dict[str, Any]:
        """Return the parameters in the vector."""
        return {"included": self.included}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Make the vector of another rank."""
        self.include(state["included"])

    def _lay_out(self, parameters: int) -> None:
        chosen = [one for number, one in enumerate(self._parameters) if parameters >> number & 1]
        # One spare number: an empty vector would stand for an exchange of notes.
        self.included, self.copies = parameters, GradientCopies(chosen, n_more=1, dtype=self._type)


def _bits(flags: Iterable[bool]) -> int:
    return sum(flag << number for number, flag in enumerate(flags))
