"""Exchange messages between rank 0 as the master and the other ranks, without waiting for slow ranks.

The workers send gradients, and the master sends parameters. `goco_mpi.core.methods.master` defines the messages, which
use the channels of the gossip on a star.
"""

import math
import statistics
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core.exchange.gossip_exchange import GossipExchange, GossipOptions, Neighbor
from goco_mpi.core.latest_values import LatestValues
from goco_mpi.core.methods.master import MASTER, has_gradient, write_message
from goco_mpi.core.mixing import Received
from goco_mpi.protocol.deadline import Deadline

IsEnough = Callable[[NDArray[np.bool_]], bool]
"""(which ranks have finished their gradients) -> whether the master needs no further ones."""


class MasterExchange(GossipExchange):
    """The exchange of the master or of one of its workers. The master computes gradients like the others.

    The master ends a round when it has enough gradients at its parameters, every worker has answered, or the deadline
    has passed. It then stops its own gradient. A worker stops its gradient when newer parameters have arrived, and
    continues with these. It waits for them without a deadline.

    Parameters
    ----------
    rank : int
    neighbors : sequence of Neighbor
        All workers for the master, the master for a worker.
    message_size : int
    is_enough : callable (ndarray of bool, shape (n_ranks,)) -> bool
        Whether the gradients of these ranks are enough for the master. Those of all ranks always are.
    answer_deadline : Deadline
        Longest time that the master waits for gradients after it has sent the parameters. An automatic deadline follows
        from the time in which half of the workers answer.
    loss_values : LatestValues or None
    clock : callable () -> float
    """

    mixes_neighbors = False

    def __init__(
        self,
        rank: int,
        neighbors: Sequence[Neighbor],
        message_size: int,
        is_enough: IsEnough,
        answer_deadline: Deadline,
        loss_values: LatestValues | None,
        clock: Callable[[], float],
    ) -> None:
        super().__init__(rank, neighbors, message_size, GossipOptions(Deadline(0.0, 1.0), loss_values), clock)
        self._is_master = rank == MASTER
        self._is_enough = is_enough
        self._answer_deadline = answer_deadline
        self._own_finished = False
        self._round_began_s = self._waiting_since_s = clock()
        self._is_changed = True  # whether a gradient has arrived since the last check for enough of them
        self._enough = False
        self._requests_stop = False

    def begin_round(self, round_: int, step: int, params: Array) -> None:
        """Begin a round. The master sends its parameters, except for the first ones, which all ranks have."""
        self._round = round_
        self._own_finished, self._is_changed = False, True
        self._round_began_s = self._clock()
        if self._is_master and step > 0:
            write_message(params, False, self.send_buffer())
            self._send(self.neighbors, round_, step)

    def _take_in(self, neighbor: Neighbor) -> None:
        stopped = self.stopped
        super()._take_in(neighbor)
        self._is_changed = True
        if self._is_master:
            self.newest_round = -1  # no worker is ahead of the master
        else:
            self.stopped = stopped  # `received` sets it, when this worker has the final parameters

    @property
    def gradient_obsolete(self) -> bool:
        """Whether the master needs no more gradients; for a worker, whether it has newer parameters."""
        if self._is_master:
            return self._has_enough() or self._clock() >= self._deadline_s
        channel = self.neighbors[0].receive
        return channel.newest_round > self._round or channel.status.finished

    @property
    def _deadline_s(self) -> float:
        return self._round_began_s + self._answer_deadline.seconds

    def _has_enough(self) -> bool:
        if self._is_changed:
            self._is_changed = False
            self._enough = self._is_enough(self._finished())
        return self._enough

    def _finished(self) -> NDArray[np.bool_]:
        """Return which ranks have sent a gradient at the current parameters, shape (n_ranks,)."""
        return np.array([self._own_finished, *(self._has_finished(neighbor) for neighbor in self.neighbors)])

    def _has_finished(self, neighbor: Neighbor) -> bool:
        channel = neighbor.receive
        return channel.vector is not None and channel.vector_round == self._round and has_gradient(channel.vector)

    def start_send(self, round_: int, step: int) -> None:
        """Send a worker's gradient, or the message that it has none. The master keeps its own gradient."""
        if self._is_master:
            self._is_changed = True
            self._own_finished = has_gradient(self._message.params)
        elif not self.gradient_obsolete or self._requests_stop or self._losses is not None:
            self._send(self.neighbors, round_, step, stopped=self._requests_stop)

    def begin_wait(self, round_: int) -> float:
        """Return the current time, so that the messages that have already arrived are taken in once."""
        self._waiting_since_s = self._clock()
        return self._waiting_since_s

    def still_waiting(self) -> float | None:
        """Return the time at which this rank stops waiting, or None if it has what it needs.

        The master waits for gradients, and a worker for newer parameters.
        """
        if self.diverged:
            return None
        if not self._is_master:
            return None if self.gradient_obsolete else math.inf
        answered = all(neighbor.receive.delivered_round >= self._round for neighbor in self.neighbors)
        if self._has_enough() or answered or self._clock() >= self._deadline_s:
            return None
        return self._deadline_s

    def end_wait(self) -> None:
        """Update the master's deadline with the time in which half of the gradients arrived."""
        if not self._is_master:
            return
        now = self._clock()
        arrivals = [n.arrived_s if self._has_finished(n) else now for n in self.neighbors]
        arrivals.append(self._waiting_since_s if self._own_finished else now)
        self._answer_deadline.observe(statistics.median_low(arrivals) - self._round_began_s)
        self.wait_policy.missed += len(arrivals) - int(self._finished().sum())

    def n_completed_rounds(self) -> float:
        """Return infinity, as no rank waits for slow workers."""
        return math.inf

    def received(self, round_: int) -> tuple[Array, list[Received]]:
        """Return this rank's own message, and the newest message of each worker or of the master."""
        if not self._is_master:
            self.stopped |= self.neighbors[0].receive.status.finished
        return super().received(round_)

    def stop(self) -> None:
        """Stop the run if this is the master; otherwise request it from the master with the next message."""
        if self._is_master:
            self.stopped = True
        else:
            self._requests_stop = True

    def state_dict(self) -> dict[str, Any]:
        """Return the state of the gossip and the master's deadline."""
        return {**super().state_dict(), "answer_deadline": self._answer_deadline}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned."""
        super().load_state_dict(state)
        self._answer_deadline.restore(state["answer_deadline"])
        if self._is_master:
            self.newest_round = -1
