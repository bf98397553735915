"""Learn how long the steps of a partial mean take, and how long to wait for late ranks.

A rank that misses a step must later receive the state, and the others wait for that transfer. So a step waits for a
late rank at least as long as a transfer takes. A shorter delay then costs what it costs a loop that always waits, and a
longer one about twice the time of a transfer.
"""

import math
from collections import deque
from collections.abc import Sequence
from statistics import median, median_low

from goco_mpi.partial_means.rules.step_orders import Waiting

SLACK = 0.2
"""Time that a late member is waited for, as a part of the usual time of a gradient. It grows with the spread of the
gradients' times."""
FLOOR_S = 5e-3
"""Added to every deadline, as the system and the network have delays of their own."""
EXCHANGES = 3
"""Usual times of the exchange that are added to a deadline."""
SPREAD = 1.5
"""Slack, in usual spreads of the gradients' times."""
MAX_SLACK = 1.0
FIRST_S = 1.0
"""Guess of the time of the first exchange, beside that of a gradient. It may include connecting to the other ranks."""
MAX_PATIENCE = 32.0
"""Deadlines double with each step that fails, up to this factor, so that slow networks do not stop the run."""
N_RECENT = 3
"""The usual time of a gradient is the median of so many steps. One long step then changes no deadline."""
GRACE_S, GRACE_GRADIENTS = 2.0, 20
"""Seconds, and usual times of a gradient, that `Waiting.LONG` adds to a deadline."""
BYTE_S, MAX_BYTE_S = 2e-9, 5e-8
"""Time of a transfer per byte of the state: the guess before the first one, and the most that is believed."""
TRANSFERS = 5
"""A transfer is given up after this multiple of its usual time."""


class StepTimes:
    """The usual times of gradients, of their exchange, and of a transfer of the state.

    Attributes
    ----------
    gradient_s : float
        Usual time of a gradient, from the last steps or a new order; infinity before the first order.
    patience : float
        Factor of deadlines: above 1 if the last steps have failed.
    state_bytes : int
        Size of the state.
    """

    def __init__(self) -> None:
        self.gradient_s = math.inf
        self.patience = 1.0
        self.state_bytes = 0
        self._transfers_s: deque[float] = deque(maxlen=N_RECENT)
        self._own_s: deque[float] = deque(maxlen=2)
        self._spreads: deque[float] = deque([0.0], maxlen=16)
        self._exchanges_s: deque[float] = deque(maxlen=9)
        self._gradients_s: deque[float] = deque(maxlen=N_RECENT)

    @property
    def exchange_s(self) -> float:
        """Usual time of an exchange; a guess before the first one."""
        return median_low(self._exchanges_s) if self._exchanges_s else FIRST_S + self.gradient_s

    @property
    def transfer_s(self) -> float:
        """Usual time of a step in which a member receives the state. One transfer that a freeze holds up is ignored."""
        recent = [BYTE_S * self.state_bytes, *self._transfers_s][-N_RECENT:]
        return min(median_low(recent), MAX_BYTE_S * self.state_bytes)

    @property
    def transfer_limit_s(self) -> float:
        """Time that is added to the deadlines of such a step."""
        return TRANSFERS * self.patience * self.transfer_s

    def least_slack_s(self, gradient_s: float | None = None) -> float:
        """Return how long a rank is waited for beyond the usual time of a gradient, if transfers take no time."""
        slack = min(max(SLACK, SPREAD * median(self._spreads)), MAX_SLACK)
        return slack * (self.gradient_s if gradient_s is None else gradient_s) + FLOOR_S

    def slack_s(self, gradient_s: float | None = None) -> float:
        """Return how long a rank is waited for beyond the usual time of a gradient."""
        return max(self.least_slack_s(gradient_s), self.transfer_s)

    def next_gradient_s(self, seconds: float) -> float:
        """Return the expected time of this rank's next gradient, after one that took ``seconds``.

        If transfers are slow, one long gradient counts as a pause. The rank then stays a member, and needs no second
        transfer.
        """
        return min(seconds, *self._own_s) if self.transfer_s > self.least_slack_s() else seconds

    def grace_s(self, waiting: Waiting) -> float:
        """Return the time that is added to the usual deadlines."""
        return (0.0, GRACE_S + GRACE_GRADIENTS * self.gradient_s, math.inf)[waiting]

    def begin_step(self) -> float:
        """Return how long a step waits for late members. It is longer after each step that fails."""
        margin_s = self.patience * (self.slack_s() + EXCHANGES * self.exchange_s)
        self.patience = min(2.0 * self.patience, MAX_PATIENCE)  # until a step ends
        return margin_s

    def end_step(self) -> None:
        """Note that a step has ended: the next one may be half as patient as this one was."""
        self.patience = max(self.patience / 4.0, 1.0)

    def observe_exchange(self, seconds: float) -> None:
        """Take in how long it took to send all parts and sums, without the wait for slower gradients."""
        self._exchanges_s.append(seconds)

    def observe_transfer(self, seconds: float, has_ended: bool) -> None:
        """Take in the time of a step in which a member received the state. A step that failed only gives a minimum."""
        if has_ended or seconds > self.transfer_s:
            self._transfers_s.append(seconds)

    def observe_own(self, seconds: float) -> None:
        """Take in how long a gradient of this rank took."""
        self._own_s.append(seconds)

    def observe_gradients(self, seconds: Sequence[float]) -> None:
        """Take in how long the gradients of the members took that are usually on time."""
        usual_s = median(seconds)
        self._gradients_s.append(usual_s)
        self.gradient_s = median_low(self._gradients_s)
        if len(seconds) > 1 and usual_s > 0.0:
            self._spreads.append(max(seconds) / usual_s - 1.0)

    def forget_gradients(self) -> None:
        """Drop the times of gradients, as this rank has missed the steps since then."""
        self._gradients_s.clear()
