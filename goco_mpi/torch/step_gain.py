"""Lengthen the steps of an optimizer that divides by the size of its gradients, as Adam does.

One rank's gradient is noisier than the mean of N ranks, so that Adam's steps are up to sqrt(N) times shorter than
under ``DistributedDataParallel``. With the correlation c of two ranks' gradients, the ratio is

    gain = (c + (1 - c) / N) ** -0.5

Each message has a few entries of the gradient, from which a rank estimates c. SGD needs no gain.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np
import torch

N_SAMPLED = 2048
MAX_GAIN = 3.0
"""On many ranks a larger gain drives them too far apart between two averages."""
NEW_WEIGHT = 0.1
"""Weight of a comparison in the running means."""
WITHOUT_BETAS = (torch.optim.Adafactor, torch.optim.Adagrad, torch.optim.RMSprop)
"""PyTorch's optimizers that divide by the size of the gradients, beside those with ``betas``."""
WITH_COUPLED_DECAY = (torch.optim.Adagrad, torch.optim.Adamax, torch.optim.RMSprop)


def needs_gain(optimizer: torch.optim.Optimizer, group: dict[str, Any]) -> bool:
    """Return whether the steps of a group divide by the size of its gradients."""
    return "betas" in group or isinstance(optimizer, WITHOUT_BETAS)


class StepGain:
    """Estimates the gain of one rank. With ``n_ranks = 1`` the gain is 1, and nothing is measured.

    Attributes
    ----------
    sample : Tensor of shape (N_SAMPLED,)
        Entries of this rank's newest gradient, at the same places on all ranks. NaN if it must not be compared.
    others : dict of int to Tensor
        The newest samples of neighbours that were in time, by their places.
    """

    def __init__(self, parameters: Sequence[torch.Tensor], n_ranks: int) -> None:
        ends = np.cumsum([one.numel() for one in parameters])
        places = np.sort(np.random.default_rng(0).integers(0, ends[-1], N_SAMPLED))
        bounds = [0, *np.searchsorted(places, ends).tolist()]
        self._places = [
            (one, slice(first, last), torch.tensor(places[first:last] - end + one.numel(), device=one.device))
            for one, end, first, last in zip(parameters, ends, bounds, bounds[1:], strict=False)
            if last > first and not one.is_complex()
        ]
        self._n_ranks, self._correlation = n_ranks, 1.0
        self._squares: torch.Tensor | None = None
        self.sample = torch.zeros(N_SAMPLED, dtype=torch.float32, device="cpu")
        self.others: dict[int, torch.Tensor] = {}

    def take_sample(self, is_late: bool) -> None:
        """Set `sample`. The gradient of a late rank belongs to other parameters than its neighbours'."""
        if self._n_ranks > 1:
            self.sample = torch.full_like(self.sample, torch.nan) if is_late else self.read()

    def read(self) -> torch.Tensor:
        """Return the entries of the present gradients."""
        entries = torch.zeros_like(self.sample)
        for parameter, part, places in self._places:
            if parameter.grad is not None and parameter.grad.layout == torch.strided:
                entries[part] = parameter.grad.detach().take(places)
        return entries

    def note(self, place: int, other: torch.Tensor) -> None:
        """Keep the sample in a neighbour's message."""
        if not other[0].isnan():
            self.others[place] = other.clone()

    def compare(self, own: torch.Tensor, other: torch.Tensor) -> None:
        """Take in two samples of the same round. As in Adam, each entry counts relative to its usual size."""
        if self._n_ranks == 1:
            return
        squares = (own.double().square() + other.double().square()) / 2.0
        if not (squares.isfinite().all() and squares.any()):
            return
        self._squares = squares if self._squares is None else self._squares.lerp(squares, NEW_WEIGHT)
        usual = self._squares + 1e-300
        found = float((own.double() * other / usual).sum() / (squares / usual).sum())
        self._correlation += NEW_WEIGHT * (found - self._correlation)

    def state_dict(self) -> dict[str, Any]:
        """Return the estimates, as numbers and arrays."""
        return {"correlation": self._correlation, "squares": None if self._squares is None else self._squares.numpy()}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Go on with what `state_dict` returned."""
        self._correlation = state["correlation"]
        self._squares = None if state["squares"] is None else torch.from_numpy(state["squares"])

    @property
    def factor(self) -> float:
        """The gain; 1 before the first comparison."""
        correlation = min(max(self._correlation, 0.0), 1.0)
        return min(float((correlation + (1.0 - correlation) / self._n_ranks) ** -0.5), MAX_GAIN)

    def settings(self, optimizer: torch.optim.Optimizer, group: dict[str, Any], rate: Any) -> dict[str, Any]:
        """Return the settings of a group for a step at a learning rate. Decoupled weight decay keeps its effect."""
        if not needs_gain(optimizer, group):
            return {"lr": rate}
        found = {"lr": rate * self.factor}
        if group.get("weight_decay") and group.get(
            "decoupled_weight_decay", not isinstance(optimizer, WITH_COUPLED_DECAY)
        ):
            found["weight_decay"] = group["weight_decay"] / self.factor
        return found
