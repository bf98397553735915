r"""Decide when a job goes on without a rank, and when it ends.

::

    working <-> stuck <-> silent        ended    failed
                  \________/
                      |  it holds up a wait until the limit of that phase
                      v
           is this rank in the majority? -- no --> wait, and name no host
                      |
                      v
        is it an end, and do half remain? -- no --> end the job, and name the host
                      |
                      v
                   excluded

A rank in the program's own code, a callback or an observer is working, however long that takes. It can be stuck in the
user's objective. `roster` has the states, and `limits` the timeouts. Before the rounds, `attempts` go on without a rank
that may join later.

Of two equal halves, that with the lowest rank is the majority. A minority may itself be cut off from the network. It
only decides if the directory of the job shows that the silent ranks have stopped. If the network splits a job without a
directory, two equal halves both continue, and a smaller minority ends the job `NEEDED_S` after the limit.
"""

import enum
import math
from collections.abc import Callable
from typing import NamedTuple

from goco_mpi.protocol.membership.limits import ENDS, NEEDED_S, Limit, Phase
from goco_mpi.protocol.membership.roster import Roster, Standing

ASK_S, MAX_QUESTIONS_PER_S = 0.25, 200
"""Time between two questions of a waiting rank, and the most questions that all ranks together ask a busy one."""
LONGEST_STEP_S = 0.5
"""Longest time between two checks that counts as waiting. After a longer one, this rank was itself stopped."""
SUSPECT_S = 1.5
"""Silence after which the waiting ranks save what they have."""
UNREACHED_S = SUSPECT_S / 2
"""Silence after which a rank does not count towards the majority. After a cut, some fall silent a little later."""
ERROR_DELAY_S = 2.0
"""Time that the first waiting rank has to act, before the others do the same."""
MIN_QUIET_S, MAX_QUIET_S = 2.5, 30.0
"""Time without a sign of the silent ranks on the disk, before a minority saves, and at most before it ends a wait."""
LIMITS_OF_SECOND_HALF = 10
"""Before the rounds and without a directory, the other half may have gone on. It has so many limits to finish."""

Needs = Callable[[set[int]], object]
"""Returns whether a wait cannot end without some ranks."""


class Decision(enum.Enum):
    """The next action of a waiting rank."""

    WAIT, WAIT_IN_MINORITY, SAVE, EXCLUDE, END_JOB = range(5)


class Verdict(NamedTuple):
    """A decision, and the ranks that are its cause."""

    decision: Decision
    ranks: dict[int, Standing]


class WaitRules:
    """The rules of one wait of a rank. A short one sends no message.

    Attributes
    ----------
    waited_s : float
        Its time so far, without that in which this rank was stopped.
    """

    def __init__(self, roster: Roster, phase: Phase) -> None:
        self._roster, self._phase = roster, phase
        self._period_s = max(ASK_S, roster.size / MAX_QUESTIONS_PER_S)
        self.waited_s = self._counted_s = 0.0

    def count(self, seconds: float) -> bool:
        """Count the time since the last call; return whether `ask` and a `verdict` are due."""
        self.waited_s += min(seconds, LONGEST_STEP_S)
        return self.waited_s >= self._counted_s + self._period_s

    def ask(self) -> None:
        """Ask the other ranks for their reports. A long wait also asks for probes, if a rank may be using its disk."""
        if not self._counted_s:
            self._roster.begin_wait()
        uses_files = self._phase is Phase.SET_UP or self._phase in ENDS
        self._roster.waited(self.waited_s - self._counted_s, self.waited_s if uses_files else None)
        self._counted_s = self.waited_s

    def verdict(self, limit: Limit, is_stopped: bool, needs: Needs, quiet_s: float | None) -> Verdict:
        """Return the next action.

        Parameters
        ----------
        limit : Limit
        is_stopped : bool
            Whether the job was asked to stop.
        needs : Needs
        quiet_s : float or None
            Time in which the silent ranks have left no sign in the directory of the job; None without a directory.
        """
        roster, limit_s = self._roster, limit.now_s(is_stopped)
        in_callbacks = roster.in_long_step(SUSPECT_S) if self._watches_steps and self.waited_s >= SUSPECT_S else []
        suspects = self.suspects(SUSPECT_S)
        awaited = dict.fromkeys(in_callbacks, Standing.WORKING) | suspects
        if not (awaited and needs({*awaited, *roster.missing.ranks})):
            return Verdict(Decision.WAIT, {})
        if not self.may_decide(quiet_s, 0.0):
            return Verdict(Decision.WAIT_IN_MINORITY, {})
        overdue = self.suspects(limit_s if self.is_first else limit_s + ERROR_DELAY_S, limit.step_s)
        if overdue and needs({*overdue, *roster.missing.ranks}) and self.may_decide(quiet_s, limit_s):
            excludes = self._phase in ENDS or self._phase is Phase.SHARE
            if excludes and roster.can_spare(suspects):
                return Verdict(Decision.EXCLUDE, overdue)
            if not (excludes and roster.can_spare(overdue)):
                # The ranks of a node freeze together.
                return Verdict(Decision.END_JOB, self.suspects(limit_s - SUSPECT_S, limit.step_s))
        return Verdict(Decision.SAVE, awaited)

    def may_decide(self, quiet_s: float | None, limit_s: float) -> bool:
        """Return whether this rank is not the one that is cut off. Without a directory, either half assumes so."""
        if self._roster.has_majority_without(self.unreached):
            return True
        if quiet_s is None:
            if self.waited_s >= limit_s + NEEDED_S:
                return True
            is_early = self._phase is Phase.SET_UP and self.waited_s < LIMITS_OF_SECOND_HALF * limit_s
            return self._roster.can_spare(self.unreached) and not is_early
        return quiet_s >= min(max(limit_s / 2, MIN_QUIET_S), MAX_QUIET_S)

    def suspects(self, seconds: float, least_step_s: float = 0.0) -> dict[int, Standing]:
        """Return the ranks that have been silent or stuck for so long in this wait."""
        step_s = max(seconds, least_step_s) if self._watches_steps else math.inf
        return self._roster.suspects(seconds, step_s) if self.waited_s >= seconds else {}

    @property
    def unreached(self) -> list[int]:
        """The ranks that are silent, or will soon count as silent."""
        return self._roster.silent(UNREACHED_S)

    @property
    def is_first(self) -> bool:
        """Whether this rank speaks for all that wait."""
        return self._roster.is_first_waiting(SUSPECT_S + self._period_s)

    @property
    def _watches_steps(self) -> bool:
        """Whether a long step makes a rank stuck. That holds when this rank has no work of its own left."""
        return self._phase in (Phase.ROUND, Phase.SHARE) or (self._phase in ENDS and self._roster.n_steps is None)
