"""Read from the environment when the batch scheduler ends the job."""

import math
from collections.abc import Mapping

END_VARIABLES = ("GOCO_JOB_END_TIME", "SLURM_JOB_END_TIME")
"""Variables with the end of the job in Unix seconds. A job script may set the first if the scheduler sets none."""
JOB_VARIABLES = ("SLURM_JOB_ID", "PBS_JOBID", "LSB_JOBID")
"""Variables that are set in a batch job."""
DURATION_VARIABLES = ("PBS_WALLTIME",)
"""Variables with the duration of the whole job in seconds (Torque). It is counted from now, so a little too long."""


def job_end(environment: Mapping[str, str], now: float) -> float | None:
    """Return when the scheduler ends the job; None if unknown.

    Parameters
    ----------
    environment : mapping of str to str
    now : float
        In Unix seconds, as the result.

    Notes
    -----
    An end in the past is ignored: the variable is left over from an earlier job.

    Examples
    --------
    >>> job_end({"SLURM_JOB_END_TIME": "1700003600"}, now=1.7e9)
    1700003600.0
    >>> job_end({"PBS_WALLTIME": "600"}, now=1.7e9)
    1700000600.0
    """
    for names, start in ((END_VARIABLES, 0.0), (DURATION_VARIABLES, now)):
        for name in names:
            end = start + _number(environment.get(name, ""))
            if now < end < math.inf:
                return end
    return None


def stop_time(end: float, margin_s: float, now: float) -> float:
    """Return when a run must stop so that it has ended ``margin_s`` before ``end``.

    The margin is at most half of the remaining time, so that a short job also computes something.

    Examples
    --------
    >>> stop_time(end=3600.0, margin_s=120.0, now=0.0), stop_time(end=60.0, margin_s=120.0, now=0.0)
    (3480.0, 30.0)
    """
    return end - min(margin_s, 0.5 * (end - now))


def _number(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        return math.nan
