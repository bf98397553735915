"""Average the running statistics of BatchNorm at the end of a training."""

from collections.abc import Callable

import numpy as np
import torch
from numpy.typing import NDArray

from goco_mpi.torch.module_buffers import STATISTICS

DECAY = 0.9
"""Weight of a step relative to the next one. BatchNorm forgets at this rate by default."""


class RunningStatistics:
    """Leaves ranks that missed most of the last steps out of the mean, as their statistics belong to old parameters.

    Parameters
    ----------
    module : torch.nn.Module
    """

    def __init__(self, module: torch.nn.Module) -> None:
        self._module = module
        self._step = 0
        self._n_recent_steps = 0.0

    def count(self, step: int) -> None:
        """Note that this rank has taken part in a step."""
        self._step, self._n_recent_steps = step, self._n_recent(step) + 1.0

    def average(self, last_step: int, mean: Callable[[NDArray[np.float64]], NDArray[np.float64]]) -> None:
        """Give all ranks the same statistics. ``mean`` returns the mean over all ranks. Collective."""
        n_recent = self._n_recent(last_step)
        is_current = n_recent >= 0.5 * mean(np.array([n_recent]))[0]
        with torch.no_grad():
            for name, buffer in self._module.named_buffers():
                if name.rpartition(".")[2] in STATISTICS and buffer.is_floating_point():
                    values = np.append(buffer.detach().cpu().double().numpy(), 1.0)  # the last number counts the ranks
                    total = mean(values if is_current else np.zeros_like(values))
                    buffer.data.copy_(torch.from_numpy(total[:-1] / total[-1]).view(buffer.shape))

    def _n_recent(self, step: int) -> float:
        return self._n_recent_steps * DECAY ** (step - self._step)
