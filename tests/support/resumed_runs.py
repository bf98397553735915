"""Find the round in which the last job of a run began."""

from pathlib import Path

from goco_mpi.record.run_directory import read_run


def resumed_in(out: Path | str) -> int:
    """Return the oldest round in the checkpoint from which a recorded run was resumed; 0 if it was not."""
    return int(min((read_run(Path(out)).run["result"]["resumed_from"] or {"rounds": [0]})["rounds"]))
