"""The failure detector: decide for which neighbours a rank waits.

The distance in rounds would not identify a slow rank, as that jumps to the newest round whenever it finishes.
"""

ROUNDS_TO_TRUST = 3
"""Rounds in a row that a suspect must keep up before the rank waits for it again."""
MAX_ROUNDS_TO_TRUST = 48
"""Upper limit of that number, which doubles after each failed attempt."""


class FailureDetector:
    """Decides whether a rank waits for one of its neighbours.

    A neighbour that misses a deadline becomes a suspect: its messages are still used, but the rank does not wait for
    them. The neighbour is trusted again when in `ROUNDS_TO_TRUST` rounds in a row

    - its message was there in time without any wait: it has caught up; or
    - it has sent a newer message: it is as fast as the rank, but out of step. Waiting for it brings both into step,
      unless that takes longer than the deadline. The next attempt then follows after twice as many rounds, as it costs
      less to be out of step than to wait in vain.

    A neighbour that is always slow does neither. It costs one deadline in the whole run.

    Attributes
    ----------
    suspect : bool
        Whether the rank does not wait for the neighbour.
    settled : bool
        Whether another round in time would change nothing.

    Examples
    --------
    >>> detector = FailureDetector()
    >>> detector.update(newest_round=2, late=True, missed=True); detector.suspect
    True
    >>> for round_ in (5, 6, 7): detector.update(newest_round=round_, late=True, missed=False)
    >>> detector.suspect
    False
    """

    def __init__(self) -> None:
        self.suspect = False
        self.settled = False
        self._newest_round = -1
        self._n_rounds_with_news = 0
        self._n_rounds_in_time = 0
        self._rounds_to_trust = ROUNDS_TO_TRUST
        self._on_trial = False

    def update(self, newest_round: int, late: bool, missed: bool) -> None:
        """Update the detector after one of the rank's rounds.

        Parameters
        ----------
        newest_round : int
            Round of the neighbour's newest message.
        late : bool
            Whether its message of this round is missing.
        missed : bool
            Whether the rank has waited for it until the deadline, in vain.
        """
        self._n_rounds_with_news = self._n_rounds_with_news + 1 if newest_round > self._newest_round else 0
        self._n_rounds_in_time = 0 if late else self._n_rounds_in_time + 1
        self._newest_round = newest_round
        if missed:
            if self._on_trial:
                self._rounds_to_trust = min(2 * self._rounds_to_trust, MAX_ROUNDS_TO_TRUST)
            self.suspect, self._n_rounds_with_news = True, 0
        elif self.suspect:
            self.suspect = self._n_rounds_in_time < ROUNDS_TO_TRUST and self._n_rounds_with_news < self._rounds_to_trust
            self._on_trial = not self.suspect
        elif self._n_rounds_in_time >= ROUNDS_TO_TRUST:
            self._on_trial, self._rounds_to_trust = False, ROUNDS_TO_TRUST
        self.settled = not (self.suspect or self._on_trial) and self._n_rounds_in_time >= ROUNDS_TO_TRUST
