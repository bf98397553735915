"""Manage the files of a run on MPI: checkpoints to resume from, status files, the stop file and the record."""

import contextlib
import os
import re
import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from goco_mpi.config.schema import RunConfig
from goco_mpi.errors import GocoError, InputError, RunError, hosts_text
from goco_mpi.mpi.membership import exit_hooks, last_meeting
from goco_mpi.mpi.membership.watchdog import limited_save
from goco_mpi.mpi.output import Check, OutputDirectory
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.stop.stop_requests import check_no_stop_file, stop_file
from goco_mpi.record import atomic_files, checkpoint_files
from goco_mpi.record.earlier_jobs import with_earlier_rows
from goco_mpi.record.endings import UNFINISHED
from goco_mpi.record.outcome import Outcome
from goco_mpi.record.own_files import in_the_way
from goco_mpi.run.checkpoint import resume
from goco_mpi.run.checkpoint.resume import ResumePoint
from goco_mpi.run.status_writer import StatusWriter
from goco_mpi.run.training import check_data

MAX_NOTE_BYTES = 1 << 22
"""No stop file or end file of a job is larger."""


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
        self._record: dict[str, Any] | None = None
        self._is_last_try = False
        self._message: str | None = None
        self._point = ResumePoint(checkpoint_files.directory_of(path))

    def prepare(self, config: RunConfig, verbose: bool) -> ResumePoint:
        """Claim the directory, check that the run can be recorded, and return its resume point. Collective.

        Raises
        ------
        InputError
            If the directory cannot be used, or belongs to another experiment, other data or a running job.
        """
        session = self._session
        point = self._point = self.open(lambda: self._find_resume_point(config, verbose))
        if exit_hooks.is_command():
            last_meeting.Job.end_file = self._end_file
        if point.is_finished:
            if point.data is not None and (point.stamp is None or point.stamp != point.data.files):
                check_data(session, config, point)
            if session.root:
                _print(f"{str(self.path)!r} is finished, and is not run again.")
        return replace(point, claim=self.claim)

    @property
    def _end_file(self) -> Path:
        return stop_file(self.path).with_suffix(".ended")

    def _remove_end_file(self) -> None:
        """Delete the exit code and the unresponsive ranks that an earlier job has noted before its abort."""
        with contextlib.suppress(OSError):
            if not _remove_if(self._end_file, rb"(-?\d+\n(\d+ .*\n)*)?") and os.path.lexists(self._end_file):
                raise in_the_way(self._end_file, "--out")

    def _find_resume_point(self, config: RunConfig, verbose: bool) -> ResumePoint:
        from goco_mpi.record import run_directory
        from goco_mpi.run import same_data  # the other ranks may need neither

        self._remove_end_file()
        point = None
        if self.resume and run_directory.is_run(self.path):
            point = resume.finished_point(self.path, config, self._session.size)
        if point is None:
            run_directory.check_output(self.path, self.force or self.resume)
            check_no_stop_file(self.path)
            point = resume.find_resume_point(self.path, config, self._session.size, self.resume, self.force)
            if self.resume and verbose:
                resume.print_beginning(self.path, config, point)
            first_rounds = point.first_rounds(self._session.size)
            source = config.model.kind if config.model.is_own else config.data.source
            self.describe_job(rounds=config.rounds, first_rounds=first_rounds, method=config.method.kind, source=source)
        try:
            return replace(point, stamp=same_data.stamp_of_files(config.data))
        except InputError:  # loading raises it again, unless the data of a finished run have been deleted
            recorded = run_directory.read_run(self.path).run["config"]["data"] if point.is_finished else {}
            return replace(point, data=None) if recorded.get("source") == config.data.source else point

    @contextlib.contextmanager
    def running(self) -> Iterator[StatusWriter]:
        """Yield the observer that writes the status.

        When the run ends or raises, its stop file is deleted unless it has a text, and so is an empty directory of
        checkpoints. The newest checkpoint of a finished and recorded run is marked.
        """
        try:
            yield StatusWriter(self.status)
        except BaseException:
            self._tidy()
            self.close()
            raise
        self.close_together(self._tidy)

    def _tidy(self) -> None:
        if self._session.root and not self.claim.is_lost():
            with contextlib.suppress(OSError):
                _remove_if(stop_file(self.path), rb"\S{0,100}\s*")  # a job script writes the number of its job
            with contextlib.suppress(OSError):
                result, directory = self._result_of_job(), checkpoint_files.directory_of(self.path)
                if result and not (result.get("provisional") or result["stopped_by"] in UNFINISHED):
                    checkpoint_files.mark_recorded(directory)
                directory.rmdir()

    def save_first(self, config: RunConfig, verbose: bool, outcome: Outcome) -> None:
        """Write a provisional record on this rank alone, unless another rank of the job has written one."""

        def check() -> None:
            self.claim.check()
            if self._result_of_job() is not None:
                raise InputError("another rank was quicker")

        # After an error the final record may still succeed, or else says why not.
        with limited_save(self.path), contextlib.suppress(GocoError, OSError):
            check()
            outcome = with_earlier_rows(outcome, next(iter(self._point.checkpoints), None))
            self._write_run(self.path, config, self._session.environment(is_alone=True), outcome, check)
            if verbose:
                _print(f"{str(self.path)!r} has a provisional result. The job waits for {hosts_text(outcome.absent)}.")

    def write(self, config: RunConfig, outcome: Outcome | None) -> Callable[[], tuple[Outcome, dict[str, Any]]]:
        """Write the record on the root, which has the outcome. Collective; a repeated call keeps the first record.

        Return a function for the root, which returns what is recorded and its table ``result``, or raises the error.
        """
        environment = self._session.environment()
        if outcome is not None:
            outcome = with_earlier_rows(outcome, outcome.resumed_from)

        def recorded() -> tuple[Outcome, dict[str, Any]]:
            from goco_mpi.record.run_directory import read_outcome, read_run

            assert outcome is not None
            stored = self._result_of_job()
            if stored is not None and not stored.get("provisional") and self._record is None:  # by an earlier root
                return replace(read_outcome(read_run(self.path)), absent=outcome.absent), stored
            if self._message is None and (self._record is None or (stored or {}).get("provisional")):
                self._message = self.save(partial(write, outcome), "The complete result")
            if self._message is not None:
                raise RunError(self._message)
            assert self._record is not None
            return outcome, self._record

        def write(outcome: Outcome, path: Path, check: Check) -> None:
            self._record = self._write_run(path, config, environment, outcome, check)

        # While the root is silent, another rank may write a provisional record. That has ended after the barrier.
        if outcome is not None:
            with contextlib.suppress(GocoError):
                recorded()
        self._session.barrier()
        self._is_last_try = True
        return recorded

    def _write_run(
        self, path: Path, config: RunConfig, environment: dict[str, Any], outcome: Outcome, check: Check
    ) -> dict[str, Any]:
        from goco_mpi.record.run_directory import write_run

        def check_all() -> None:
            self._session.stop_if_excluded()
            check()

        def write(outcome: Outcome) -> dict[str, Any]:
            of_job = {**environment, "job": self.claim.token, **self._point.origin}
            is_half_written = bool(outcome.absent) and not (path / "run.json").exists()  # by a frozen rank
            replaces = self.force or self.resume or is_half_written or self._result_of_job() is not None
            return write_run(path, config, of_job, outcome, replaces, check_all)

        self._session.stop_if_excluded()
        try:
            return write(outcome)
        except RunError:
            if outcome.resumed_from is None or not self._is_last_try:
                raise
        # Only a replay needs the copy of the first checkpoint, which may be deleted, or too large for the disk.
        return write(replace(outcome, resumed_from=None, events=None, timeline=None))

    def _result_of_job(self) -> dict[str, Any] | None:
        """Return the table ``result`` if a rank of this job has written the directory."""
        import json  # the other ranks do not need it

        atomic_files.refresh(self.path)
        with contextlib.suppress(OSError, ValueError, LookupError, TypeError):
            run = json.loads((self.path / "run.json").read_text())
            if run["environment"]["job"] == self.claim.token is not None:
                return dict(run["result"])
        return None


def _remove_if(file: Path, content: bytes) -> bool:
    """Delete a small file if a regular expression matches its content; return whether it did."""
    if not atomic_files.is_plain_file(file) or file.stat().st_size > MAX_NOTE_BYTES:
        return False
    if is_expected := bool(re.fullmatch(content, file.read_bytes())):
        file.unlink()
    return is_expected


def _print(text: str) -> None:
    print(f"goco: {text}", file=sys.stderr, flush=True)
