"""Continue the history of a resumed run after the rows that its earlier jobs have recorded.

A record and a checkpoint belong to one run if they name the same first job. A run that ``--force`` has replaced has
another one, though its record stays in the directory until the new run ends.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from goco_mpi.errors import InputError
from goco_mpi.record.checkpoint_files import FIRST_JOB, MAY_CHANGE, CompleteCheckpoint, first_job
from goco_mpi.record.history_columns import FURTHER_COLUMNS
from goco_mpi.record.outcome import Outcome, TableRows


@dataclass(frozen=True)
class CheckpointWithHistory(CompleteCheckpoint):
    """A checkpoint, with the history in the record of its run. That record may be older or newer.

    Attributes
    ----------
    history, rows_missing_before
        As in `Outcome`.
    """

    history: TableRows = ()
    rows_missing_before: Sequence[int] = ()


def is_in_record(out: Path, checkpoint: CompleteCheckpoint) -> bool:
    """Return whether a run directory has the result of the run of a checkpoint, from its round or a later one."""
    from goco_mpi.record.run_directory import read_run

    try:
        record = read_run(out)
    except InputError:
        return False
    run, environment, document = record.run, record.run["environment"], checkpoint.document
    if environment.get("simulated"):
        return False
    if "job" in document and environment.get("job") == document["job"]:
        return True
    if "files" in run:
        is_same_run = environment.get(FIRST_JOB, environment.get("job")) == first_job(document)
    else:  # the records of earlier releases may not name their jobs
        is_same_run = all(
            run["config"].get(key) == table for key, table in document["config"].items() if key not in MAY_CHANGE
        )
    return is_same_run and bool(checkpoint.newest_round <= max(record.history["round"][-1], *run["result"]["rounds"]))


def with_histories(out: Path, checkpoints: Sequence[CompleteCheckpoint]) -> tuple[CompleteCheckpoint, ...]:
    """Return the checkpoints with the history in their run directory, if that can be read and is of their run."""
    if not checkpoints or not (out / "run.json").exists():
        return tuple(checkpoints)
    from goco_mpi.record.run_directory import read_run  # only one rank reads the record

    try:
        record = read_run(out)
    except InputError:  # the checkpoints are enough to resume
        return tuple(checkpoints)
    environment, result = record.run["environment"], record.run["result"]
    began = environment.get(FIRST_JOB, environment.get("job"))
    if began is None or began not in {first_job(one.document) for one in checkpoints}:
        return tuple(checkpoints)
    rows = record.history_rows()
    if result.get("provisional"):  # its last row was not evaluated
        rows.pop()
    elif result.get("lost"):  # the rows of that job have the loss of fewer shards
        resumed_in = max((result.get("resumed_from") or {}).get("rounds", [0]))
        rows = [row for row in rows if row["round"] < resumed_in]
    if not rows:
        return tuple(checkpoints)
    missing = tuple(result.get("rows_missing_before", ()))
    return tuple(CheckpointWithHistory(one.path, one.number, one.document, rows, missing) for one in checkpoints)


def with_earlier_rows(outcome: Outcome, checkpoint: CompleteCheckpoint | None) -> Outcome:
    """Return the outcome of a job that began at a checkpoint, with the history of the whole run as far as it is known.

    The rows of the outcome include those of crashed jobs, if their snapshots were intact.
    """
    if checkpoint is None:
        return outcome
    own = outcome.history
    first = min(checkpoint.newest_round, own[0]["round"])
    if not (isinstance(checkpoint, CheckpointWithHistory) and checkpoint.history[0]["round"] < first):
        return outcome
    earlier = [row for row in checkpoint.history if row["round"] < first]
    missing = [row["round"] for row in earlier if row["round"] in checkpoint.rows_missing_before]
    following = checkpoint.history[len(earlier) :]
    is_covered = bool(following) and following[0]["round"] not in checkpoint.rows_missing_before
    is_late = earlier[-1]["round"] + checkpoint.document["config"]["record"]["every"] < own[0]["round"]
    if is_late and (outcome.is_provisional or not is_covered):  # the snapshots of a crashed job are lost
        missing.append(own[0]["round"])
    columns = dict.fromkeys([*(name for name in earlier[0] if name not in FURTHER_COLUMNS), *own[-1]])
    history = [{name: row.get(name) for name in columns} for row in (*earlier, *own)]
    return replace(outcome, history=history, rows_missing_before=missing or None)
