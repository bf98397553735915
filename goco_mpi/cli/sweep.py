"""The command ``goco sweep``: run many experiments and collect the results in one table."""

import argparse
import os
import shlex
import sys
from pathlib import Path

from goco_mpi.errors import InputError, RunError, check_range, shell_word


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    from goco_mpi.config.notices import graph_notices, simulation_notices
    from goco_mpi.data.tasks import notify
    from goco_mpi.simulate.sweeps.stored_members import as_stored
    from goco_mpi.simulate.sweeps.sweep_directory import default_directory, scaling_sizes
    from goco_mpi.simulate.sweeps.sweep_file import RESULTS, read_sweep
    from goco_mpi.simulate.sweeps.sweep_member import write_member
    from goco_mpi.simulate.sweeps.sweep_runner import collect_sweep, run_sweep

    jobs = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    if options.jobs is not None:
        check_range("--jobs", options.jobs, 1, 2**15)
        jobs = options.jobs
    sweep = read_sweep(options.sweep, options.member)
    out = options.out or default_directory(options.sweep, sweep if options.member is None else None)
    sweep = as_stored(sweep, out)
    sweep.check_source()
    if options.member is not None:
        (member,) = sweep.members
        decisions = write_member(member, sweep.mode, out, options.member)
        for notice in () if options.quiet else (*member.notices, *decisions):
            notify(notice)
        print(member.identity)
        return 0

    def report(line: str) -> None:
        if not options.quiet:
            print(line, flush=True)

    notices: list[str] = []
    for member in sweep.members:
        if member.config is not None:
            notices += [*member.notices, *graph_notices(member.config, member.workers)]
            notices += [] if sweep.mode == "mpi" else simulation_notices(member.config, sweep.mode == "time")
    for notice in dict.fromkeys(notices):
        report(f"goco: {notice}")
    n_runs = len(sweep.members)
    if options.collect:
        n_failed, n_runs = collect_sweep(sweep, out, report)
    else:
        n_failed = run_sweep(sweep, out, jobs, launcher_words(options.mpiexec), report)
    report(f"table in {out / RESULTS}; to compare the variants: goco report {shell_word(out)}")
    if sweep.scaling or scaling_sizes(out, sweep):
        report(f"to compare the numbers of nodes: goco report {shell_word(out)} --scaling")
    if n_failed:
        raise RunError(f"{n_failed} of {n_runs} runs failed. The reasons are in {out / RESULTS}.")
    return 0


def launcher_words(given: str | None) -> list[str]:
    """Split the command of ``--mpiexec``. The default is the launcher next to this Python, or else the one in PATH.

    Raises
    ------
    InputError
        If the command is empty or has unbalanced quotes.

    Examples
    --------
    >>> launcher_words("/site/mpiexec --with-ft ulfm")
    ['/site/mpiexec', '--with-ft', 'ulfm']
    """
    if given is None:
        installed = Path(sys.executable).with_name("mpiexec")  # from an MPI wheel
        return [str(installed) if installed.exists() else "mpiexec"]
    try:
        found = shlex.split(given)
    except ValueError as error:
        raise InputError(f"--mpiexec must be a command in shell syntax. Got {given!r}: {error}.") from None
    if not found:
        raise InputError(
            "--mpiexec must be a command. Got an empty one. Name the launcher of your MPI, or leave it out."
        )
    return found
