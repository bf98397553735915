"""The base of methods that change some calls of another method."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core.methods.base import Array, Encoding, Method, S, WorkerContext
from goco_mpi.core.mixing import Mixing, Received


class Wrapper(Method[S]):
    """Passes calls on to another method."""

    def __init__(self, inner: Method[Any]) -> None:
        self._inner = inner
        self.sensitive, self.in_step = inner.sensitive, inner.in_step
        self.survives, self.restarts = inner.survives, inner.restarts

    def _inner_state(self, state: S) -> Any:
        return state

    def receive(self, state: S, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float) -> None:
        """See `Method`."""
        self._inner.receive(self._inner_state(state), own, inbox, mixing, step_size)

    def message_size(self, n_params: int) -> int:
        """See `Method`."""
        return self._inner.message_size(n_params)

    def needs_gradient(self, state: S, round_: int) -> bool:
        """See `Method`."""
        return self._inner.needs_gradient(self._inner_state(state), round_)

    def encoding(self, state: S) -> Encoding | None:
        """See `Method`."""
        return self._inner.encoding(self._inner_state(state))

    def counts(self, state: S) -> dict[str, int]:
        """See `Method`."""
        return self._inner.counts(self._inner_state(state))

    def lose(self, state: S, context: WorkerContext, alive: NDArray[np.bool_]) -> None:
        """See `Method`."""
        self._inner.lose(self._inner_state(state), context, alive)

    def end_reason(self, state: S) -> str | None:
        """See `Method`."""
        return self._inner.end_reason(self._inner_state(state))

    def warning(self, state: S) -> str | None:
        """See `Method`."""
        return self._inner.warning(self._inner_state(state))
