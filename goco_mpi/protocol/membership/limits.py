"""The timeouts of the waits for other ranks, by their phase.

Each timeout has one default. A key replaces it, and without a key the variable does. Time in which the whole job was
suspended does not count. No timeout runs for a rank that answers from the program's own code.
"""

import enum
from typing import NamedTuple

VARIABLE = "GOCO_SHUTDOWN_S"
SILENCE_S = 600.0
"""Default wait for an unresponsive rank without which a program can go on."""
END_OF_RUN_S = 60.0
"""The same at the end of a run, whose ranks have no work of their own left."""
NEEDED_S = 3600.0
"""Default wait for something without which the job fails: a rank, the next piece of a sum, or a save."""
STEPS_PER_DEFAULT = 10
"""A default grows to so many of the waiting rank's longest steps, up to `NEEDED_S`. Gradients may take minutes."""
MIN_LIMIT_S = 3.0
"""Shortest silence that ends a wait, as a healthy rank on a busy node may be silent for a second."""
STOPPED_SET_UP_S = 5.0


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
    is_default : bool
    """

    seconds: float
    option: str = VARIABLE
    stopped_s: float = float("inf")
    step_s: float = 0.0
    is_default: bool = False

    def now_s(self, is_stopped: bool) -> float:
        """Return the seconds that hold now."""
        return max(min(self.seconds, self.stopped_s) if is_stopped else self.seconds, MIN_LIMIT_S)

    def after_step(self, seconds: float) -> Limit:
        """Return the limit for a rank whose own longest step has taken so long."""
        grown_s = min(STEPS_PER_DEFAULT * seconds, NEEDED_S)
        return self._replace(seconds=grown_s) if self.is_default and grown_s > self.seconds else self


Limits = dict[Phase, Limit]


def of_program(variable: Limit | None, has_answers: bool) -> Limits:
    """Return the limits of fits, loops and the exit. Unless a busy rank ``has_answers`` from a thread, it is silent."""
    needed = variable or Limit(NEEDED_S)
    end = variable or Limit(SILENCE_S if has_answers else NEEDED_S, is_default=True)
    return _table(needed, Limit(NEEDED_S, option=""), end, has_answers)


def of_sums(variable: Limit | None, time_limit_s: float | None) -> Limits:
    """Return the limits of ``standby_sum``."""
    key = _given(time_limit_s, "time_limit_s")
    progress = key or Limit(NEEDED_S, "time_limit_s")
    limits = of_program(variable, has_answers=True)
    return limits | {
        Phase.SUM: key or limits[Phase.SUM],
        Phase.PROGRESS: progress,
        Phase.END: (key or limits[Phase.END])._replace(step_s=progress.seconds),
    }


def of_run(variable: Limit | None, has_answers: bool, shutdown_s: float | None, sum_wait_s: float | None) -> Limits:
    """Return the limits of a run, given the keys of ``[stop]`` that the user has set."""
    key = _given(sum_wait_s, "stop.sum_wait_s")
    progress = key or Limit(NEEDED_S, "stop.sum_wait_s")
    default_end = Limit(END_OF_RUN_S if has_answers else NEEDED_S, "stop.shutdown_s", is_default=True)
    end = _given(shutdown_s, "stop.shutdown_s") or variable or default_end
    return _table(key or variable or progress, progress, end, has_answers)


def _given(seconds: float | None, option: str) -> Limit | None:
    return None if seconds is None else Limit(seconds, option)


def _table(needed: Limit, progress: Limit, end: Limit, has_answers: bool) -> Limits:
    """Return the limit of each phase. A request to stop shortens the waits for a rank that is needed."""
    in_rounds = needed._replace(stopped_s=END_OF_RUN_S if end.is_default else end.seconds)
    return {
        Phase.SET_UP: needed._replace(stopped_s=STOPPED_SET_UP_S) if has_answers else in_rounds,
        Phase.ROUND: in_rounds._replace(step_s=progress.seconds),
        Phase.SUM: in_rounds,
        Phase.PROGRESS: progress,
        Phase.SHARE: end,
        **dict.fromkeys(ENDS, end),
    }
