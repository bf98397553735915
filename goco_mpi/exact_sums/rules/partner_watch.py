"""Decide when one of two ranks may make choices alone, as the other one is stopped.

No messages can show the difference between a stopped rank and a slow network. So this rule assumes that a short message
between two running ranks takes less than ``MAX_PAUSE_S``:

- A rank goes on alone when it has listened for ``SILENCE_S`` after a request, and nothing has arrived. It stays alone
  until something does.
- The other rank has then paused for longer than ``MAX_PAUSE_S``, and finds a message when it continues. After such a
  pause, a rank must not go on alone until its partner has answered a question, and it knows all choices of the partner.
"""

import math
from collections.abc import Callable

SILENCE_S, MAX_PAUSE_S = 1.0, 0.25
MIN_BYTES_PER_S = 2e7
"""Speed of the slowest network. A rank waits longer if a long message may be on its way."""


class PartnerWatch:
    """The silence of the other rank, and the pauses of this one.

    Parameters
    ----------
    clock : callable () -> float
    ask : callable (question) -> None
        Sends a question with this number to the partner.
    """

    def __init__(self, clock: Callable[[], float], ask: Callable[[int], None]) -> None:
        self._clock, self._ask = clock, ask
        self._looked_s = clock()
        self._continued_s = self._arrived_s = -math.inf
        self._silence_s = SILENCE_S
        self._n_asked = self._n_answered = self._n_choices_of_partner = 0
        self._is_alone = self._has_asked_since_pause = False

    @property
    def next_look_s(self) -> float:
        """Time at which a rank that waits should call `is_stopped` again."""
        return self._clock() + 0.2 * MAX_PAUSE_S

    def looked(self, found: bool) -> None:
        """Note that this rank has looked for messages, and whether it has found one or a part of one."""
        now_s, last_s = self._clock(), self._looked_s
        self._looked_s = now_s
        if has_paused := now_s - last_s > MAX_PAUSE_S:
            self._continued_s, self._has_asked_since_pause = now_s, False
        may_be_unanswered = has_paused and last_s - self._arrived_s < MAX_PAUSE_S
        if found:
            self._arrived_s, self._is_alone = now_s, False
        has_waited = found and now_s - self._continued_s < MAX_PAUSE_S
        if (may_be_unanswered or has_waited) and not self._has_asked_since_pause:
            self._n_asked, self._has_asked_since_pause = self._n_asked + 1, True
            self._ask(self._n_asked)

    def expect(self, n_bytes: int) -> None:
        """Note that messages may have this length."""
        self._silence_s = max(self._silence_s, SILENCE_S + n_bytes / MIN_BYTES_PER_S)

    def take_answer(self, question: int, n_choices: int) -> None:
        """Note the partner's answer: it is not alone any more, and knows so many choices."""
        self._n_answered, self._n_choices_of_partner = question, n_choices

    def is_stopped(self, asked_s: float, choice: int) -> bool:
        """Return whether this rank may make a choice alone, for which it has sent a request at this time."""
        if self._n_answered == self._n_asked and choice >= self._n_choices_of_partner:
            self._is_alone |= self._looked_s - max(asked_s, self._arrived_s, self._continued_s) > self._silence_s
        return self._is_alone
