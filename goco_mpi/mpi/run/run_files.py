"""Manage the files of a run on MPI: checkpoints to resume from, status files, the stop file and the record."""

from __future__ import annotations

import contextlib
import sys
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from goco_mpi.config.schema import RunConfig
from goco_mpi.errors import InputError, RunError
from goco_mpi.mpi.run.checkpoint import resume
from goco_mpi.mpi.run.checkpoint.resume import ResumePoint
from goco_mpi.mpi.run.status_writer import StatusWriter
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.shrink import retry_without_failed_ranks
from goco_mpi.mpi.stop.stop_requests import check_no_stop_file, stop_file
from goco_mpi.record import atomic_files, status_files
from goco_mpi.record.outcome import Outcome


@dataclass(frozen=True)
class RunDirectory:
    """The directory in which a run is recorded, and what to do with an earlier run in it.

    Attributes
    ----------
    path : Path
    force : bool
        Replace an earlier run.
    resume : bool
        Resume from the newest checkpoint of an earlier run, if there is one.
    """

    path: Path
    force: bool = False
    resume: bool = False

    def prepare(self, config: RunConfig, n_ranks: int, verbose: bool) -> ResumePoint | None:
        """Check that the run can be recorded; return its resume point, or None if it is finished. On one rank.

        Raises
        ------
        InputError
            If the directory cannot be used, or belongs to another experiment.
        """
        from goco_mpi.record import run_directory  # the other ranks do not need it

        run_directory.check_output(self.path, self.force or self.resume)
        if self.resume and resume.is_finished(self.path, config, n_ranks):
            _print(f"{str(self.path)!r} is finished, and is not run again.")
            return None
        check_no_stop_file(self.path)
        resume_point = resume.find_resume_point(self.path, config, n_ranks, self.resume, self.force)
        if self.resume and verbose:
            if resume_point.checkpoints:
                newest = resume_point.checkpoints[0]
                _print(f"the run continues from round {min(newest.rounds)}, with the checkpoint {newest.path}.")
            else:
                keeps = config.checkpoint.every is not None or config.checkpoint.every_s is not None
                advice = "" if keeps else " With --set checkpoint.every=100 it saves one every 100 rounds."
                _print(f"{str(self.path)!r} has no checkpoint: the run starts from the beginning.{advice}")
        return resume_point

    @contextlib.contextmanager
    def running(self, session: Session, config: RunConfig, resume_point: ResumePoint) -> Iterator[list[StatusWriter]]:
        """Create status files for ``goco watch``, and yield the observers that write them. Collective.

        Status files and stop file are deleted when the run has ended.
        """
        directory = status_files.directory_of(self.path)
        created: list[Path] = []
        if session.root:
            created = status_files.begin(directory, _job(config, session.size, resume_point))
        writers = [StatusWriter(directory, session.rank, session.size, session.host)]
        try:
            yield writers
        finally:
            for writer in writers:
                writer.close()
            if session.root:
                status_files.end(directory, created)
                with contextlib.suppress(OSError):
                    stop_file(self.path).unlink(missing_ok=True)

    def write(self, session: Session, config: RunConfig, outcome: Outcome | None) -> dict[str, Any] | None:
        """Write the record on the rank that has the outcome; return its result there. Collective.

        If a rank fails meanwhile, the others repeat the call, and the record is written once.
        """
        written: list[dict[str, Any]] = []

        def write_once(environment: dict[str, Any]) -> None:
            if outcome is None:
                raise RunError("The rank that saves the results failed before it could save them. Run again.")
            if not written:
                written.append(self._write_run(config, environment, outcome))

        def write() -> None:
            environment = session.environment()
            session.from_root(lambda: write_once(environment))

        retry_without_failed_ranks(session, write, config.stop.shutdown_s)
        return written[0] if written else None

    def _write_run(self, config: RunConfig, environment: dict[str, Any], outcome: Outcome) -> dict[str, Any]:
        """Write the record; under another name if something else has taken its place during the run."""
        from goco_mpi.record.run_directory import write_run

        try:
            return write_run(self.path, config, environment, outcome, self.force or self.resume)
        except InputError:
            other = atomic_files.companion(self.path, f".saved-{uuid.uuid4().hex[:6]}")
            write_run(other, config, environment, outcome, force=False)
            raise RunError(
                f"--out {str(self.path)!r} has changed during the run, and is not replaced. The complete result is in "
                f"{str(other)!r}."
            ) from None


def _job(config: RunConfig, n_ranks: int, resume_point: ResumePoint) -> dict[str, Any]:
    """Return the facts about the run that ``goco watch`` needs."""
    return {
        "n_ranks": n_ranks,
        "rounds": config.rounds,
        "first_rounds": resume_point.checkpoints[0].rounds if resume_point.checkpoints else [0] * n_ranks,
        "method": config.method.kind,
        "source": config.data.source,
        "period_s": status_files.period_s(n_ranks),
    }


def _print(text: str) -> None:
    print(f"goco: {text}", file=sys.stderr, flush=True)
