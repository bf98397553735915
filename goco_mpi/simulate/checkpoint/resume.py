"""Decide whether a simulation begins, continues or is finished, by what earlier jobs have left."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from goco_mpi.config.schema import RunConfig
from goco_mpi.errors import InputError
from goco_mpi.record import checkpoint_files, resumable
from goco_mpi.record.checkpoint_files import SIMULATION, CompleteCheckpoint, DamagedError
from goco_mpi.record.earlier_jobs import is_in_record
from goco_mpi.record.endings import UNFINISHED
from goco_mpi.record.own_files import in_the_way
from goco_mpi.record.run_directory import is_run, read_run
from goco_mpi.simulate.checkpoint.same_data import NEW_SIMULATION

FROM_THE_BEGINNING = "start from the beginning with --force instead of --resume."


@dataclass(frozen=True)
class SimulationJob:
    """An experiment, and how it is simulated."""

    config: RunConfig
    n_ranks: int
    has_time: bool

    @property
    def metadata(self) -> dict[str, Any]:
        """The metadata of its checkpoints. Each has one file, however many ranks are simulated."""
        return {SIMULATION: {"n_ranks": self.n_ranks, "has_time": self.has_time}}

    def check_continues(self, name: str, recorded: dict[str, Any], simulation: dict[str, Any] | None) -> None:
        """Raise an `InputError` unless a checkpoint or a record is of this job. A real run has no ``simulation``."""
        if simulation is None:
            raise InputError(
                f"{name} is of a real run, which a simulation cannot resume. Resume it with goco run, or choose "
                "another --out."
            )
        if simulation["has_time"] != self.has_time:
            was, remedy = ("with", "Add") if simulation["has_time"] else ("without", "Leave out")
            raise InputError(f"{name} is of a simulation {was} --time. {remedy} --time, or {NEW_SIMULATION}")
        if (n_ranks := simulation["n_ranks"]) != self.n_ranks:
            raise InputError(
                f"{name} is of a simulation with --ranks {n_ranks}. Got {self.n_ranks}. Repeat that number, or "
                f"{NEW_SIMULATION}"
            )
        checkpoint_files.check_same_experiment(name, recorded, n_ranks, self.config, n_ranks)


def check_replaceable(out: Path, force: bool, resume: bool) -> None:
    """Raise an `InputError` if a new simulation may not replace the checkpoints beside a run directory."""
    directory = checkpoint_files.directory_of(out)
    if (link := checkpoint_files.linked_file(directory)) is not None:
        raise in_the_way(link, "--out")
    if not checkpoint_files.has_files(directory) or resumable.is_recorded(directory):
        return
    if any(SIMULATION not in one.document["metadata"] for one in resumable.resumable_checkpoints(directory)):
        if (last := resumable.last_checkpoint(directory)) is None or not is_in_record(out, last):
            raise InputError(
                f"{str(directory)!r} has checkpoints of an earlier run, which a simulation does not replace, even with "
                "--force. Choose another --out, or delete them yourself."
            )
    elif resume and checkpoint_files.complete_checkpoints(directory):
        raise _all_damaged(directory)
    elif not (force or resume):
        raise InputError(
            f"{str(directory)!r} has checkpoints of an earlier simulation. Resume it with --resume, choose another "
            "--out, or start from the beginning with --force."
        )


def checkpoints_to_resume(out: Path, job: SimulationJob) -> list[CompleteCheckpoint]:
    """Return the checkpoints beside a run directory, newest first.

    Raises
    ------
    InputError
        If they are of another job.
    """
    checkpoints = resumable.resumable_checkpoints(checkpoint_files.directory_of(out))
    for one in checkpoints:
        job.check_continues(f"The checkpoint {str(one.path)!r}", one.document, one.document["metadata"].get(SIMULATION))
    return checkpoints


def is_finished(out: Path, job: SimulationJob, checkpoints: Sequence[CompleteCheckpoint]) -> bool:
    """Return whether a run directory has the final result of a job, given its `checkpoints_to_resume`.

    Raises
    ------
    InputError
        If the result is of another job, or if it is not final and no checkpoint continues it.
    """
    directory = checkpoint_files.directory_of(out)
    if not is_run(out) or (checkpoints and not resumable.is_recorded(directory)):
        return False
    try:
        run = read_run(out).run
    except InputError:
        if checkpoints:  # they have the whole history
            return False
        raise
    environment = run["environment"]
    simulation = {"n_ranks": environment["n_ranks"], "has_time": run["result"]["wall_s"] is not None}
    job.check_continues(f"The run directory {str(out)!r}", run, simulation if environment.get("simulated") else None)
    is_final = _is_final(run, job.config)
    if not (is_final or checkpoints):
        raise InputError(
            f"The run directory {str(out)!r} has a result, but {str(directory)!r} has no complete checkpoint to resume "
            f"from. Choose another --out, or {FROM_THE_BEGINNING}"
        )
    return is_final


def _is_final(run: dict[str, Any], config: RunConfig) -> bool:
    stopped_by, before = run["result"]["stopped_by"], run["config"]
    if stopped_by == "rounds":
        return config.rounds <= int(before["rounds"])
    if stopped_by == "target_loss":
        return config.stop.target_loss is not None and config.stop.target_loss >= before["stop"]["target_loss"]
    return stopped_by not in UNFINISHED


def read_newest(
    checkpoints: Sequence[CompleteCheckpoint], say: Callable[[str], None]
) -> tuple[CompleteCheckpoint, dict[str, Any]]:
    """Return the newest intact one of some checkpoints, and its content.

    Raises
    ------
    InputError
        If all are damaged, or if a file cannot be read now, though it may be intact.
    """
    for checkpoint in checkpoints:
        try:
            return checkpoint, checkpoint_files.read_rank(checkpoint.path, 0)
        except DamagedError as error:
            if error.is_of_access:
                raise InputError(f"{error}. Check that file and its mount.") from error.__context__
            if checkpoint is not checkpoints[-1]:
                say(f"{error}; the simulation tries an older checkpoint.")
    raise _all_damaged(checkpoints[0].path.parent)


def _all_damaged(directory: Path) -> InputError:
    return InputError(
        f"All files with parameters in {str(directory)!r} are damaged or missing. Restore them from a backup, or "
        f"{FROM_THE_BEGINNING}"
    )
