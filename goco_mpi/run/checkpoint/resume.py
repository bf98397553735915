"""Find the state with which a run begins: a checkpoint, or the parameters of another run."""

import contextlib
import itertools
import shlex
import sys
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from goco_mpi.compute.vectors import Array
from goco_mpi.config.data_source import NO_PATHS
from goco_mpi.config.schema import RunConfig
from goco_mpi.errors import InputError, shell_word
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.record import checkpoint_files, command, resumable
from goco_mpi.record.checkpoint_files import (
    FIRST_JOB,
    CheckpointFiles,
    CompleteCheckpoint,
    OtherRanksError,
    first_job,
)
from goco_mpi.record.claim import Claim
from goco_mpi.record.data_identity import DataIdentity, identity_in
from goco_mpi.record.earlier_jobs import with_histories
from goco_mpi.record.endings import UNFINISHED
from goco_mpi.record.outcome import ALL_ROWS, SOLVER_ENDS
from goco_mpi.record.own_files import in_the_way


@dataclass(frozen=True)
class ResumePoint:
    """The directory for the checkpoints of a run, and the checkpoints from which it may resume.

    Attributes
    ----------
    directory : Path
    checkpoints : tuple of CompleteCheckpoint
        Newest first; empty if the run starts from the beginning.
    newest_id : int
        Number of the newest checkpoint in the directory, complete or not; 0 if there is none.
    data : DataIdentity, optional
        Of the earlier run, or after `goco_mpi.run.same_data.checked` of this one.
    stamp : str, optional
        The sizes and times of the data files, before this run reads them.
    is_finished : bool
        Whether the run directory has the final result.
    claim : Claim, optional
    keeps_first_scaling : bool
        Whether the run began in a version that divided all sparse features by their root mean square.
    replaces : bool
        Whether the checkpoints up to ``newest_id`` are of an earlier run, which this one replaces.
    warm_start : Path, optional
        The run directory, if its result has the only parameters that are left.
    knows_test_rows : bool
        Whether this job began at a warm start that may have been fitted to the test rows.
    """

    directory: Path
    checkpoints: tuple[CompleteCheckpoint, ...] = ()
    newest_id: int = 0
    data: DataIdentity | None = None
    stamp: str | None = None
    is_finished: bool = False
    claim: Claim | None = None
    keeps_first_scaling: bool = False
    replaces: bool = False
    warm_start: Path | None = None
    knows_test_rows: bool = False

    @property
    def metadata(self) -> dict[str, Any]:
        """The metadata of the newest checkpoint, such as the first step size; empty if there is none."""
        stored = self.checkpoints[0].document["metadata"] if self.checkpoints else {}
        return {key: value for key, value in stored.items() if key != FIRST_JOB}

    @property
    def origin(self) -> dict[str, str]:
        """The entry that names the first job of a resumed run in its checkpoints and its record; or nothing."""
        token = first_job(self.checkpoints[0].document) if self.checkpoints else None
        return {} if token is None else {FIRST_JOB: token}

    def first_rounds(self, n_ranks: int) -> list[int]:
        """Return the round in which each rank begins."""
        rounds = self.checkpoints[0].rounds if self.checkpoints else [0]
        return rounds if len(rounds) == n_ranks else [max(rounds)] * n_ranks

    def files(self, config: RunConfig, n_ranks: int, metadata: dict[str, Any]) -> CheckpointFiles:
        """Return the files for the run's new checkpoints; `checkpoints` are not deleted."""
        files = CheckpointFiles(
            self.directory,
            config,
            n_ranks,
            metadata | self.origin,
            data=self.data,
            claim=self.claim,
            keeps_first_scaling=self.keeps_first_scaling,
            knows_test_rows=self.knows_test_rows,
        )
        files.protect(*self.checkpoints)
        return files

    def remove_replaced(self) -> None:
        """Delete the checkpoints of the earlier run. On one rank, when the new run has passed all its checks.

        Those of the new run have higher numbers, so that a rank which freezes in this call cannot delete them.
        """
        if self.claim is None or not self.claim.is_lost():
            checkpoint_files.remove_all(self.directory, up_to=self.newest_id)


def finished_point(out: Path, config: RunConfig, n_ranks: int) -> ResumePoint | None:
    """Return the end of the run, if the run directory has the final result of this experiment.

    None if ``rounds`` or ``[stop]`` now ask for more than the recorded run, and for another experiment, for which
    `find_resume_point` raises an error.
    """
    if not (out / "run.json").exists():
        return None
    from goco_mpi.record.run_directory import DamagedRunError, read_run

    directory = checkpoint_files.directory_of(out)
    try:
        run = read_run(out).run
    except DamagedRunError as error:
        if not any(map(resumable.has_state, resumable.resumable_checkpoints(directory))):
            raise InputError(
                f"{error} No checkpoint is intact either. Restore the files from a backup, or start from the beginning "
                "with --force instead of --resume."
            ) from None
        raise InputError(  # a new record would replace the rows of the history that are still readable
            f"{error} Mend that, or rename {str(out)!r}. Then --resume continues from the checkpoints."
        ) from None
    try:
        _check_recorded_run(out, run, config, n_ranks)
    except InputError:
        return None
    data = identity_in(run)
    if not _is_final(run, config) or _has_checkpoints_of_others(directory, data):
        return None
    return ResumePoint(directory, data=data, is_finished=True)


def _has_checkpoints_of_others(directory: Path, data: DataIdentity | None) -> bool:
    """Return whether a run with ``--force`` has begun on other rows than those of the result."""
    try:
        found = [identity_in(one.document) for one in resumable.resumable_checkpoints(directory)]
    except InputError:
        return False
    return data is not None and any(one is not None and one.checksum != data.checksum for one in found)


def _is_final(run: dict[str, Any], config: RunConfig) -> bool:
    stopped_by = run["result"]["stopped_by"]
    if run["result"].get("provisional"):  # one rank has saved it before it waited for the others
        return checkpoint_files.has_one_solver(config) and stopped_by in SOLVER_ENDS
    if stopped_by == "rounds":
        return config.rounds <= int(run["config"]["rounds"])
    if stopped_by in ("target_loss", "gradient_norm"):
        target = getattr(config.stop, stopped_by)
        return target is not None and target >= run["config"]["stop"][stopped_by]
    return stopped_by not in UNFINISHED


def _check_recorded_run(out: Path, run: dict[str, Any], config: RunConfig, n_ranks: int) -> None:
    """Check that the run of a directory (``run.json``) was no simulation, and is of this experiment."""
    if run["environment"].get("simulated"):
        raise InputError(
            f"The run directory {str(out)!r} is of a simulation, which only goco simulate resumes. Choose another "
            "--out, or replace it with --force instead of --resume."
        )
    checkpoint_files.check_same_experiment(
        f"The run directory {str(out)!r}", run, run["environment"]["n_ranks"], config, n_ranks
    )


def find_resume_point(out: Path, config: RunConfig, n_ranks: int, resume: bool, force: bool) -> ResumePoint:
    """Find the checkpoints from which a run may resume. On one rank.

    Parameters
    ----------
    out : Path
        The run directory.
    config : RunConfig
    n_ranks : int
    resume : bool
        Resume from the newest checkpoint, if there is one.
    force : bool
        Without ``resume``: accept the checkpoints of an earlier run, for `ResumePoint.remove_replaced`.

    Raises
    ------
    InputError
        With ``resume``, if the checkpoints are of another experiment or number of ranks; if there are none, this holds
        for the run directory. With neither ``resume`` nor ``force``, if there are checkpoints of an unfinished run.
    """
    directory = checkpoint_files.directory_of(out)
    newest_id = checkpoint_files.newest_number(directory)
    if not resume:
        has_files = checkpoint_files.has_files(directory)
        if has_files and not (force or resumable.is_recorded(directory)):
            raise InputError(
                f"{str(directory)!r} has checkpoints of an earlier run. Resume it with --resume, choose another --out, "
                "or start from the beginning with --force."
            )
        if (link := checkpoint_files.linked_file(directory)) is not None:
            raise in_the_way(link, "--out")
        return ResumePoint(directory, newest_id=newest_id, replaces=has_files)
    checkpoints = resumable.resumable_checkpoints(directory)
    try:
        for checkpoint in checkpoints:
            checkpoint_files.check_same_run(checkpoint, config, n_ranks)
        if not any(map(resumable.has_state, checkpoints)):
            return _without_checkpoint(out, config, n_ranks, ResumePoint(directory, newest_id=newest_id))
    except OtherRanksError as error:
        raise _new_run(error, out, n_ranks) from None
    data, is_older = identity_in(checkpoints[0].document), checkpoint_files.BY_DEVIATION not in checkpoints[0].document
    return ResumePoint(directory, with_histories(out, checkpoints), newest_id, data, keeps_first_scaling=is_older)


def _without_checkpoint(out: Path, config: RunConfig, n_ranks: int, point: ResumePoint) -> ResumePoint:
    """Return the beginning of a run with ``--resume`` for which no checkpoint has an intact state."""
    from goco_mpi.record.run_directory import read_run

    directory = str(point.directory)
    is_damaged = bool(checkpoint_files.complete_checkpoints(point.directory))
    if (out / "run.json").exists():
        _check_recorded_run(out, run := read_run(out).run, config, n_ranks)
        if is_damaged and not _has_seen_test_rows(run["result"]):
            notify(f"no checkpoint in {directory!r} has intact parameters: the rounds begin again at the saved result")
            return replace(point, data=identity_in(run), warm_start=out)
        if not run["result"].get("provisional"):
            raise InputError(
                f"The run directory {str(out)!r} has a result, but {directory!r} has no complete checkpoint to resume "
                f"from. Begin at that result with --warm-start {shell_word(out)} and another --out."
            )
    elif is_damaged:
        raise InputError(
            f"All files with parameters in {directory!r} are damaged or missing. Restore them from a backup, or start "
            "from the beginning with --force instead of --resume."
        )
    if checkpoint_files.has_files(point.directory):
        notify(f"no checkpoint in {directory!r} is complete: the run starts from the beginning")
    return point


def print_beginning(out: Path, config: RunConfig, point: ResumePoint) -> None:
    """Print in which round a run with ``--resume`` begins."""
    if point.checkpoints:
        newest = point.checkpoints[0]
        notify(f"the run continues from round {min(newest.rounds)}, with the checkpoint {newest.path}")
        if not checkpoint_files.is_of_this_version(newest.document):
            notify("that checkpoint is of another version of goco, so the method begins again at its parameters")
        if point.data is None and config.data.source not in NO_PATHS:
            notify("that checkpoint is of an older goco. It cannot show whether the data are still the same")
        if min(newest.rounds) >= config.rounds:
            notify(f"no rounds are left, so the run is only evaluated. To train on, raise rounds above {config.rounds}")
    elif point.warm_start is None:
        notify(f"{str(out)!r} has no checkpoint: the run starts from the beginning")


def warm_start(session: Session, source: Path) -> tuple[Array, dict[str, Any]]:
    """Return the parameters that another run has reached and their document, the same on every rank. Collective.

    Parameters
    ----------
    session : Session
    source : Path
        A run directory, or a directory with checkpoints.

    Raises
    ------
    InputError
        If the directory has no parameters; on every rank.
    """

    def mean() -> tuple[Array, dict[str, Any]]:
        from goco_mpi.record.run_directory import read_result_params, read_run

        problem = (
            "--warm-start must be a run directory, or a directory with checkpoints. Got "
            f"{str(source)!r}, which has neither params.npy nor a checkpoint with intact parameters."
        )
        if has_result := (source / "params.npy").exists():
            try:
                params = read_result_params(source)
                with contextlib.suppress(InputError):
                    return params, read_run(source).run
                return params, {}
            except InputError as error:
                problem = str(error)
        for directory in (source, checkpoint_files.directory_of(source)):
            if (found := resumable.mean_params(directory)) is not None:
                if has_result:
                    notify(f"{problem} The run begins at the checkpoint in {str(directory)!r}")
                return found, resumable.resumable_checkpoints(directory)[0].document
        raise InputError(problem)

    return session.from_root(mean)


def _has_seen_test_rows(result: dict[str, Any]) -> bool:
    return bool(result.get("refit", {}).get("saved_model") == ALL_ROWS)


def check_warm_start(ranks: Ranks, source: Path, params: Array, n_params: int, is_table: bool) -> None:
    """Raise an `InputError` on every rank if the parameters of `warm_start` do not have the size of this run."""
    if params.shape != (n_params,):
        keys = "model.kind, data.ignore, data.numbers and data.categories"
        of_tables = f" Name its model and the kinds of its columns in {keys}." if is_table else ""
        raise ranks.agreed(
            InputError(
                f"--warm-start needs as many parameters as the experiment has: {n_params}. Got {params.size} in "
                f"{str(source)!r}. Use a run with the same data and model.{of_tables}"
            )
        )


def _new_run(error: OtherRanksError, out: Path, n_ranks: int) -> InputError:
    """Return the error with the command that starts a new run at the newest parameters."""
    directory, new, result = checkpoint_files.directory_of(out), f"{out}-on-{n_ranks}", out / "params.npy"
    newest = resumable.resumable_checkpoints(directory)[:1]
    has_newest = result.exists() and all(one.path.stat().st_mtime <= result.stat().st_mtime for one in newest)
    if has_newest and newest:
        from goco_mpi.record.run_directory import read_run

        has_newest = not read_run(out).run["result"].get("provisional")  # which has the parameters of one rank
    source = str(out if has_newest else directory)
    call = f"train(..., out={new!r}, warm_start={source!r})"
    if command.words is not None:
        replaced, pairs = ("--out", "--warm-start"), itertools.pairwise(command.words)
        words = [b for a, b in pairs if a not in replaced and b.split("=")[0] not in replaced]
        call = f"goco {shlex.join(words)} --out {shell_word(new)} --warm-start {shell_word(source)}"
    return InputError(
        f"{error}, or start from the beginning with --force instead of --resume. Only the method lbfgs resumes on "
        f"another number of ranks. This starts a new run at the newest mean of the parameters: {call}"
    )


def notify(text: str) -> None:
    """Print a sentence about the beginning of the run."""
    print(f"goco: {text}.", file=sys.stderr, flush=True)
