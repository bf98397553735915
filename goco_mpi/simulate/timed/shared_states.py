"""Compute the state of a method once for all simulated ranks, if it is the same on all of them after each sum."""

from __future__ import annotations

import copy
from typing import Any

from goco_mpi.core.methods import Method, State


class SharedStates:
    """Takes the place of a method whose rounds are exact sums.

    The first rank that has a sum continues with it. The others take over its state. With a thousand ranks this saves
    most of the time of a simulation.

    Parameters
    ----------
    method : Method
    """

    def __init__(self, method: Method[Any]) -> None:
        self._method = method
        self._round_of: dict[int, int] = {}  # by the identity of each rank's state
        self._after: dict[int, State] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._method, name)

    def start(self, *arguments: Any) -> State:
        """Return the state of a rank before the first sum."""
        if not self._after:
            self._after[0] = self._method.start(*arguments)
        state = copy.copy(self._after[0])
        self._round_of[id(state)] = 0
        return state

    def receive(self, state: State, *arguments: Any) -> None:
        """Continue with the sum of a round."""
        round_ = self._round_of[id(state)] = self._round_of[id(state)] + 1
        if round_ not in self._after:
            self._after[round_] = copy.copy(state)
            self._method.receive(self._after[round_], *arguments)
            for old in range(min(self._after), min(self._round_of.values())):
                del self._after[old]
        vars(state).update(vars(self._after[round_]))
