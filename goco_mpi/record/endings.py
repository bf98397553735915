"""The values of ``stopped_by`` that leave a run unfinished, and the warning for those who use such a run.

A run is unfinished if ``--resume`` continues it without any change of its experiment. That includes
``stop.time_limit_s``, which says nothing about the model. All rounds, a tolerance, a target and a callback finish it.
"""

from pathlib import Path

from goco_mpi.core.survivors import DISCONNECTED, LOST_SHARD

ASKED_TO_STOP = {
    "signal": "by a signal",
    "stop_file": "by the stop file",
    "scheduler": "before the time limit of the job",
    "failed_rank": "by a rank that then failed",
}
"""The endings of a run that was or may have been stopped from outside, with the end of "stopped ..."."""
STOPPED_EARLY = {**ASKED_TO_STOP, "time_limit_s": "by its time limit"}
"""The endings after which a run is expected to be resumed."""
UNFINISHED = STOPPED_EARLY | dict.fromkeys((LOST_SHARD, DISCONNECTED), "because ranks failed")
"""The endings after which ``--resume`` always continues."""


def unfinished_text(path: Path, stopped_by: str, round_: int, is_simulated: bool) -> str:
    """Return the warning of an unfinished run, and an empty text for a finished one.

    Examples
    --------
    >>> unfinished_text(Path("runs/a"), "signal", 4, is_simulated=False)
    "The run 'runs/a' is unfinished: it was stopped in round 4, by a signal. Continue it by goco run --resume."
    """
    if stopped_by not in UNFINISHED:
        return ""
    way = "Simulate it with a higher stop.time_limit_s." if is_simulated else "Continue it by goco run --resume."
    return f"The run {str(path)!r} is unfinished: it was stopped in round {round_}, {UNFINISHED[stopped_by]}. {way}"
