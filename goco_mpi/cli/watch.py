"""The command ``goco watch``: show the progress of a running job."""

import argparse
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

from goco_mpi.errors import InputError

if TYPE_CHECKING:
    from goco_mpi.record.status_files import JobStatus

POLL_PERIOD_S = 1.0
"""Seconds between two reads of the status; also between two updates of the table on a terminal."""
LINE_PERIOD_S = 10.0
"""Seconds between two lines in a log or a pipe."""
RESULT_TIMEOUT_S = 2.0
"""Time until the run directory must be visible after the job has ended, on a slow file system."""


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code: 1 if the job ended without a result, otherwise 0."""
    from goco_mpi.record import fit_directory, loop_directory, status_files

    out: Path = options.run
    if not out.exists() and sys.stdout.isatty() and not options.once:
        try:
            _await_start(out)
        except KeyboardInterrupt:
            return 0
    status = status_files.read(status_files.directory_of(out))
    if status is None:
        if not ((out / "run.json").is_file() or loop_directory.is_loop(out) or fit_directory.is_fit(out)):
            raise InputError(
                f"There is no run in {str(out)!r} yet. If its job has just started, try again in some seconds. "
                "Otherwise look at the output of the job."
            )
        return _print_result(out)
    if options.once:
        _print_line(status, None)
        return 0
    try:
        (_show_table if sys.stdout.isatty() else _print_lines)(out, status)
    except KeyboardInterrupt:
        return 0  # the job continues
    deadline = time.monotonic() + RESULT_TIMEOUT_S
    while not (written := _has_result(out, status)) and time.monotonic() < deadline:
        time.sleep(0.1)
    if not written:
        print("The job ended without a result. See its output for the reason.")
        return 1
    return _print_result(out)


def _await_start(out: Path) -> None:
    """Wait until a job writes its status or its record, as it may be in the queue of a scheduler."""
    from goco_mpi.record import status_files

    said = False
    while not out.exists() and status_files.read(status_files.directory_of(out)) is None:
        if not said:
            print(f"Waiting for a job that writes to {str(out)!r}. Ctrl-C ends this command, not the job.", flush=True)
            said = True
        time.sleep(POLL_PERIOD_S)


def _has_result(out: Path, status: JobStatus) -> bool:
    """Return whether the job has written its record. An earlier record is older than the job."""
    from goco_mpi.record import fit_directory, loop_directory

    if fit_directory.is_fit(out):
        return bool(fit_directory.read(out).ranks)
    try:
        name = loop_directory.FILE if loop_directory.is_loop(out) else "run.json"
        return (out / name).stat().st_mtime >= status.begun_s
    except OSError:
        return False


def _print_result(out: Path) -> int:
    from goco_mpi.cli.experiment_commands import print_result
    from goco_mpi.record import fit_directory, loop_directory
    from goco_mpi.record.run_directory import read_run

    if loop_directory.is_loop(out):
        from goco_mpi.report import loop_table

        loop_table.print_loop(loop_directory.read(out))
    elif fit_directory.is_fit(out):
        from goco_mpi.report import fit_table

        fit_table.print_fit(out)
    else:
        print_result(out)
        if problem := read_run(out).verdict.problem:
            print(problem)
    return 0


def _print_line(status: JobStatus, before: JobStatus | None) -> None:
    from goco_mpi.cluster import watching

    print(watching.line(watching.evaluate(status, before, time.time())), flush=True)


def _print_lines(out: Path, status: JobStatus | None) -> None:
    """Print a line every ``LINE_PERIOD_S`` until the job ends."""
    from goco_mpi.record import status_files

    before, due_s = None, 0.0
    while status is not None:
        if time.monotonic() >= due_s:
            _print_line(status, before)
            before, due_s = status, time.monotonic() + LINE_PERIOD_S
        time.sleep(POLL_PERIOD_S)
        status = status_files.read(status_files.directory_of(out))


def _show_table(out: Path, status: JobStatus | None) -> None:
    """Show a table on the terminal until the job ends."""
    from rich.live import Live

    from goco_mpi.cluster import watching
    from goco_mpi.record import status_files

    recent: list[JobStatus] = []
    with Live(auto_refresh=False) as live:
        while status is not None:
            recent = [*recent[-10:], status]  # rates over ten seconds; over one second they would fluctuate
            view = watching.evaluate(status, recent[0] if len(recent) > 1 else None, time.time())
            live.update(watching.table(view, out.name), refresh=True)
            time.sleep(POLL_PERIOD_S)
            status = status_files.read(status_files.directory_of(out))
