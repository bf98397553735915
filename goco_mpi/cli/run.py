"""``goco run``: train on all ranks of an MPI job."""

import argparse
import os
import sys
from pathlib import Path

from goco_mpi.cli import experiment_commands
from goco_mpi.cli.progress import Progress
from goco_mpi.errors import InputError, as_disk_error
from goco_mpi.mpi.membership import exit_hooks
from goco_mpi.mpi.membership.own_signs import own
from goco_mpi.mpi.membership.watchdog import limited_start
from goco_mpi.record.result import STATUS


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    from goco_mpi.api import train

    if options.ends_process:  # at a higher level Open MPI may leave the fast network for TCP
        os.environ.setdefault("MPI4PY_RC_THREAD_LEVEL", "serialized")
        exit_hooks.note_command(1)
        with limited_start():
            import goco_mpi.mpi.process.start  # noqa: F401
    out = experiment_commands.run_directory_of(options)
    with Progress(options.quiet, lambda n_ranks: experiment_commands.first_lines(options, n_ranks)) as progress:
        result = train(
            options.experiment,
            overrides=options.set,
            ranks=options.ranks,
            observers=[progress],
            out=out,
            force=options.force,
            resume=options.resume,
            warm_start=options.warm_start,
            verbose=not options.quiet,
            ends_process=options.ends_process,
        )
    if result.record is not None and not options.quiet:
        _print_result(out)
    if options.ends_process:
        exit_hooks.note_command(result.exit_code)
        if result.status == STATUS["signal"][0]:  # a pool waits for ever if the signal has ended its workers
            exit_hooks.limit_exit(result.exit_code)
    if result.problem is not None:
        from goco_mpi.record.verdict import Verdict  # the other ranks of a healthy run do not need it

        Verdict(result.exit_code, result.problem).check_run(out, silent=result.record is None)
    return 0


def _print_result(out: Path) -> None:
    """Print the record. It is on disk, so that the run has succeeded even if the mount of this node fails now."""
    try:
        with own.in_package():
            print(_job_size(out))
            experiment_commands.print_result(out)
    except (InputError, OSError) as error:
        if (fault := as_disk_error(error)) is None:
            raise
        print(f"goco: {fault} The record is in {str(out)!r}.", file=sys.stderr)


def _job_size(out: Path) -> str:
    from goco_mpi.record.run_directory import read_run

    environment = read_run(out).run["environment"]
    threads = " or ".join(map(str, sorted(set(environment["threads"]))))
    return f"ranks: {environment['n_ranks']}, threads per rank: {threads}"
