"""The timeouts of the waits for a silent or stuck rank, by their phase.

Time in which the whole job was suspended does not count. Three waits have no timeout: the start of MPI, the first
call of a program, and the wait for the exit of other groups of ranks (`goco_mpi.mpi.membership.roll_call`).
"""

from __future__ import annotations

import enum
import math
from typing import NamedTuple

VARIABLE = "GOCO_SHUTDOWN_S"
MIN_LIMIT_S = 3.0
"""Shortest silence that ends a wait, as a healthy rank on a busy node may be silent for a second."""
STOPPED_SET_UP_S = 5.0
FIT_PROGRESS_S = 3600.0
"""Two ranks may do something else for long between two fits."""
FIT_SHARE_S, FIT_END_S = 60.0, 600.0


class Phase(enum.Enum):
    """The part of a job in which a rank waits."""

    SET_UP = "before the rounds"
    ROUND = "a round that needs the rank"
    SUM = "an exact sum that needs the rank"
    PROGRESS = "an exact sum that gets no new piece"
    SHARE = "exact GOCO, for the last holder of a share"
    END = "the end of a call, or a step of a loop"
    EVALUATION = "the evaluation and the record"
    EXIT = "the exit of the process"


ENDS = Phase.END, Phase.EVALUATION, Phase.EXIT
"""The phases that go on without a rank at their limit. In the others the limit is an error."""


class Limit(NamedTuple):
    """The longest wait for a silent or stuck rank.

    Attributes
    ----------
    seconds : float
    option : str
        The user's option for it; empty if there is none.
    stopped_s : float
        The limit at most, once the job was asked to stop.
    step_s : float
        The time that a rank which answers may always take for one step of its rounds.
    """

    seconds: float = math.inf
    option: str = VARIABLE
    stopped_s: float = math.inf
    step_s: float = 0.0

    def now_s(self, is_stopped: bool) -> float:
        """Return the seconds that hold now."""
        return max(min(self.seconds, self.stopped_s) if is_stopped else self.seconds, MIN_LIMIT_S)


Limits = dict[Phase, Limit]


def of_program(variable: Limit | None, has_answers: bool = True) -> Limits:
    """Return the limits of loops, and of all that has no option but the ``variable`` of the environment.

    Unless a busy rank ``has_answers`` from a thread, it looks silent.
    """
    limit = variable or Limit()
    set_up = limit._replace(stopped_s=STOPPED_SET_UP_S) if has_answers else limit
    return dict.fromkeys(Phase, limit) | {Phase.SET_UP: set_up, Phase.PROGRESS: Limit()}


def of_fit(variable: Limit | None) -> Limits:
    """Return the limits of the estimators."""
    progress = Limit(FIT_PROGRESS_S, option="")
    end = variable or Limit(FIT_END_S)
    return of_program(variable) | {
        Phase.SUM: _shorter(Limit(FIT_PROGRESS_S), variable),
        Phase.PROGRESS: progress,
        Phase.SHARE: Limit(FIT_SHARE_S, option=""),
        Phase.END: end,
        Phase.EVALUATION: end,
    }


def of_sums(variable: Limit | None, time_limit_s: float) -> Limits:
    """Return the limits of ``standby_sum``."""
    key = Limit(time_limit_s, "time_limit_s")
    return of_program(variable) | {
        Phase.SUM: _shorter(key, variable),
        Phase.PROGRESS: key,
        Phase.END: _shorter(key, variable)._replace(step_s=time_limit_s),
    }


def of_run(
    variable: Limit | None,
    has_answers: bool,
    shutdown_s: float,
    is_set: bool,
    sum_wait_s: float | None,
    limits_rounds: bool = False,
) -> Limits:
    """Return the limits of a run. If ``stop.shutdown_s`` ``is_set``, the variable overrules neither key.

    If ``sum_wait_s`` ``limits_rounds``, it also holds for a round that needs a rank.
    """
    overruling = None if is_set else variable
    end = overruling or Limit(shutdown_s, "stop.shutdown_s")
    progress = Limit(sum_wait_s or math.inf, "stop.sum_wait_s")
    needed = _shorter(progress, variable if sum_wait_s is None else overruling)
    without_key = variable or Limit()
    round_ = without_key._replace(stopped_s=end.seconds)
    return {
        Phase.SET_UP: needed._replace(stopped_s=STOPPED_SET_UP_S) if has_answers else round_,
        Phase.ROUND: needed._replace(stopped_s=end.seconds) if limits_rounds and has_answers else round_,
        Phase.SUM: needed._replace(stopped_s=end.seconds),
        Phase.PROGRESS: progress,
        Phase.SHARE: end,
        Phase.END: end,
        Phase.EVALUATION: end if has_answers else without_key,
        Phase.EXIT: end if has_answers else without_key,
    }


def _shorter(key: Limit, variable: Limit | None) -> Limit:
    return variable if variable is not None and variable.seconds < key.seconds else key
