"""Make all ranks use the same learning rate in a step, also if they change it at different times."""

from collections import Counter
from collections.abc import Sequence
from numbers import Real
from typing import Any

import torch

Settings = tuple[tuple[tuple[int, int, str], Any], ...]
"""Pairs of a place (numbers of the optimizer and the group, and a name) and a value."""


class CommonSettings:
    """The numbers among the settings of optimizers, such as learning rate and momentum.

    A schedule may change them at the end of an epoch, which some ranks reach a step earlier than others. In each step
    all ranks use the most frequent settings. Afterwards each has its own ones again, from which its schedule goes on.

    Parameters
    ----------
    optimizers : list of torch.optim.Optimizer
        The caller may add to it.
    """

    def __init__(self, optimizers: list[torch.optim.Optimizer]) -> None:
        self._optimizers = optimizers
        self._differences: list[tuple[dict[str, Any], str, Any, Any]] = []
        self._replaced: list[tuple[dict[str, Any], str, Any]] = []

    def own(self) -> Settings:
        """Return the settings of this rank."""
        return tuple(
            ((number, place, name), _frozen(group[name]))
            for number, optimizer in enumerate(self._optimizers)
            for place, group in enumerate(optimizer.param_groups)
            for name in sorted(group)
            if _frozen(group[name]) is not None
        )

    def choose(self, of_ranks: Sequence[Settings]) -> None:
        """Choose the settings of the next step."""
        common = dict(Counter(of_ranks).most_common(1)[0][0])
        self._differences = [
            (self._optimizers[key[0]].param_groups[key[1]], key[2], own, common[key])
            for key, own in self.own()
            if common.get(key, own) != own
        ]

    def use_common(self) -> None:
        """Write the chosen settings, except those that the program has set since the choice."""
        for group, name, own, common in self._differences:
            if _frozen(group[name]) == own:
                self._replaced.append((group, name, group[name]))
                group[name] = common

    def use_own(self) -> None:
        """Undo `use_common`."""
        while self._replaced:
            group, name, own = self._replaced.pop()
            group[name] = own


def _frozen(value: Any) -> Any:
    """Return a number, or a tuple of numbers; None for any other setting."""
    if isinstance(value, list | tuple):
        return tuple(value) if all(isinstance(one, Real) for one in value) else None
    return value if isinstance(value, Real) else None
