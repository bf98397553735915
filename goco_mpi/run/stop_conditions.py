"""Stop a run by its loss, its gradient norm, a time limit, or a request from outside.

Each rank decides alone, from the messages that it has received. Its decision reaches all ranks with the next messages.

The exact loss would need a collective, and a gossiped average drifts when messages are lost. The estimate here is too
rough for ``method.tolerance``, which has `goco_mpi.core.exchange.loss_at_mean`.
"""

import math
from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.config.schema import StopConfig
from goco_mpi.mpi.stop.stop_requests import StopRequests
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer

_STORED = ("_next_loss_round", "_distance", "_window_start", "_last_round", "_n_gradients", "_n_small", "_origin")


class StopConditions(Observer):
    """Stops the run by the conditions of ``[stop]``.

    Parameters
    ----------
    config : StopConfig
    requests : StopRequests, optional
        Requests from outside to stop the run.

    Attributes
    ----------
    check_every : int
        Rounds between two checks of the loss and of the gradient norm.
    with_loss : bool, optional
        Whether the ranks exchange their parts of the loss. Default: if ``stop.target_loss`` is given.

    Notes
    -----
    The *loss* is the sum of the newest parts of F that the ranks have sent. Each is computed at the rank's own
    parameters, and is at most `check_every` rounds and one diameter of the graph old.

    The *gradient norm* is ``|x(t) - x(s)| / (eta_s + ... + eta_{t-1})`` over a window of at least `check_every` rounds
    and one gradient. If the ranks stay close together, the mean of their parameters changes by ``-eta grad F`` per
    round, and so do the parameters of each rank. The noise that stragglers add averages out over the window. The norm
    must be small in two successive windows, of which the second is a round longer: with a learning rate that is too
    large parameters oscillate, and return to the same values after an even number of rounds.
    """

    check_every = 10

    def __init__(self, config: StopConfig, requests: StopRequests | None = None, with_loss: bool | None = None) -> None:
        self._with_loss = config.target_loss is not None if with_loss is None else with_loss
        self._config = config
        self._requests = requests or StopRequests()
        self._end_s = math.inf
        self._n_failed = 0
        self._next_loss_round = 0
        self._distance = 0.0
        self._window_start = self._last_round = 0
        self._n_gradients = 0
        self._n_small = 0  # successive windows with a small norm
        self._origin: Array | None = None

    def start(self, rank: Rounds) -> None:
        """Start the clock and the first window."""
        if self._config.time_limit_s is not None:
            self._end_s = rank.clock() + self._config.time_limit_s
        if self._config.gradient_norm is None:
            self._origin = None
        elif self._origin is None:
            self._origin = rank.params.copy()
            self._window_start = self._last_round = rank.round

    def poll(self, rank: Rounds) -> None:
        """Check the time limit and the requests."""
        if rank.stop_reason is None:
            now = rank.clock()
            if now >= self._end_s:
                rank.stop("time_limit_s")
            elif (request := self._requests.pending(now)) is not None:
                rank.stop(request)

    def after_round(self, rank: Rounds) -> None:
        """Check the loss and the gradient norm."""
        if rank.stop_reason is not None:
            return
        if self._with_loss:
            self._exchange_loss(rank)
            if self._config.target_loss is not None and rank.total_loss() <= self._config.target_loss:
                rank.stop("target_loss")
        if self._origin is not None:
            # Only rounds that all neighbours have completed count. While the neighbours' vectors do not change, the
            # parameters of this rank soon stop changing as well, however large the gradient is.
            round_ = int(max(self._last_round, min(rank.round, rank.exchange.n_completed_rounds())))
            self._distance += (round_ - self._last_round) * rank.last.step_size
            self._last_round = round_
            self._n_gradients += rank.last.gradient is not None
            if round_ - self._window_start >= self.check_every + self._n_small and self._n_gradients:
                self._end_window(self._origin, round_, rank)

    def _exchange_loss(self, rank: Rounds) -> None:
        exchange = rank.exchange
        if exchange.n_failed != self._n_failed:  # the parts sent before the failure no longer add up to F
            self._n_failed, self._next_loss_round = exchange.n_failed, 0
        if rank.round >= self._next_loss_round:
            rank.submit_loss()
            self._next_loss_round = rank.round + self.check_every

    def _end_window(self, origin: Array, round_: int, rank: Rounds) -> None:
        assert self._config.gradient_norm is not None  # otherwise there is no window
        norm = float(np.linalg.norm(rank.params - origin)) / self._distance
        self._n_small = self._n_small + 1 if norm <= self._config.gradient_norm else 0
        if self._n_small == 2:
            rank.stop("gradient_norm")
        self._distance, self._n_gradients, self._window_start = 0.0, 0, round_
        np.copyto(origin, rank.params)

    def state_dict(self) -> dict[str, Any]:
        """Return the window, and the round in which the loss is sent next."""
        return {name: getattr(self, name) for name in _STORED}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned."""
        for name in _STORED:
            setattr(self, name, state[name])
