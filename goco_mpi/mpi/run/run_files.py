"""Manage the files of a run on MPI: checkpoints to resume from, status files, the stop file and the record."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

from goco_mpi.config.schema import RunConfig
from goco_mpi.errors import InputError, RunError
from goco_mpi.mpi.output import Check, OutputDirectory
from goco_mpi.mpi.run.checkpoint import resume
from goco_mpi.mpi.run.checkpoint.resume import ResumePoint
from goco_mpi.mpi.run.status_writer import StatusWriter
from goco_mpi.mpi.run.training import check_data
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.shrink import retry_without_failed_ranks
from goco_mpi.mpi.stop.stop_requests import check_no_stop_file, stop_file
from goco_mpi.record.outcome import Outcome


class RunDirectory(OutputDirectory):
    """The directory in which a run is recorded, and what to do with an earlier run in it. Call `close` at the end.

    Parameters
    ----------
    session : Session
    path : Path
    force : bool
        Replace an earlier run.
    resume : bool
        Resume from the newest checkpoint of an earlier run, if there is one.
    """

    def __init__(self, session: Session, path: Path, force: bool, resume: bool) -> None:
        super().__init__(session, session.host, path, "--out")
        self._session, self.force, self.resume = session, force, resume

    def prepare(self, config: RunConfig, verbose: bool) -> ResumePoint:
        """Claim the directory, check that the run can be recorded, and return its resume point. Collective.

        Raises
        ------
        InputError
            If the directory cannot be used, or belongs to another experiment, other data or a running job.
        """
        session = self._session
        point = self.open(lambda: self._find_resume_point(config, verbose))
        if point.is_finished:
            if point.data is not None and (point.stamp is None or point.stamp != point.data.files):
                check_data(session, config, point)
            if session.root:
                _print(f"{str(self.path)!r} is finished, and is not run again.")
        return replace(point, claim=self.claim)

    def _find_resume_point(self, config: RunConfig, verbose: bool) -> ResumePoint:
        from goco_mpi.mpi.run import same_data  # the other ranks may need neither
        from goco_mpi.record import run_directory

        run_directory.check_output(self.path, self.force or self.resume)
        point = resume.finished_point(self.path, config, self._session.size) if self.resume else None
        if point is None:
            check_no_stop_file(self.path)
            point = resume.find_resume_point(self.path, config, self._session.size, self.resume, self.force)
            if self.resume and verbose:
                resume.print_beginning(self.path, config, point)
            first_rounds = point.first_rounds(self._session.size)
            self.describe_job(
                rounds=config.rounds, first_rounds=first_rounds, method=config.method.kind, source=config.data.source
            )
        try:
            return replace(point, stamp=same_data.stamp_of_files(config.data))
        except InputError:  # loading raises it again, unless the data of a finished run have been deleted
            recorded = run_directory.read_run(self.path).run["config"]["data"] if point.is_finished else {}
            return replace(point, data=None) if recorded.get("source") == config.data.source else point

    @contextlib.contextmanager
    def running(self) -> Iterator[StatusWriter]:
        """Yield the observer that writes the status. The stop file is deleted when the run has ended."""
        try:
            yield StatusWriter(self.status)
        finally:
            if self._session.root and not self.claim.is_lost():
                with contextlib.suppress(OSError):
                    stop_file(self.path).unlink(missing_ok=True)

    def write(self, config: RunConfig, outcome: Outcome | None) -> dict[str, Any] | None:
        """Write the record on the rank that has the outcome; return its result there. Collective.

        If a rank fails meanwhile, the others repeat the call, and the record is written once.
        """
        session = self._session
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

        result: dict[str, Any] = {}

        def write(path: Path, check: Check) -> None:
            kept = outcome
            if path != self.path and outcome.resumed_from is not None and not outcome.resumed_from.path.exists():
                kept = replace(outcome, resumed_from=None, events=None, timeline=None)
            result.update(write_run(path, config, environment, kept, self.force or self.resume, check))

        if message := self.save(write, "The complete result"):
            raise RunError(message)
        return result


def _print(text: str) -> None:
    print(f"goco: {text}", file=sys.stderr, flush=True)
