"""The command ``goco info``: show versions and the ranks of this job, or check the job before a run."""

import argparse
from pathlib import Path
from typing import TYPE_CHECKING, Any

from goco_mpi.errors import InputError
from goco_mpi.report.console import table_console

if TYPE_CHECKING:
    from goco_mpi.cluster.job_check import CheckResult
    from goco_mpi.mpi.session import Session


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    from goco_mpi.mpi.session import Session

    with Session(check_size=False) as session:
        if not options.check and (options.out is not None or options.ranks is not None):
            raise session.agreed(InputError("--out and --ranks need --check. Add --check."))
        return _check(session, options) if options.check else _show(session)


def _show(session: Session) -> int:
    """Print versions and facts about the ranks; return 2 if the launcher does not match the MPI library. Collective."""
    from goco_mpi.data import missing_kernels
    from goco_mpi.mpi.process.start import LAUNCH
    from goco_mpi.record.software import software

    environment = {**software(), **session.environment()}
    del environment["command"]
    matches = LAUNCH.n_ranks in (None, session.size)
    environment["launcher_match"] = (
        "yes" if matches else f"NO: {LAUNCH.n_ranks} ranks were started and this process sees {session.size}"
    )
    if session.rank == 0 and (matches or LAUNCH.rank == 0):
        for name, value in environment.items():
            print(f"{name:>15}  {_summary(value)}")
        missing_kernels.announce(missing_kernels.description())
    return 0 if matches else 2


def _summary(value: Any) -> str:
    """Return a value as text. A list has one value per rank and is summarized by counts."""
    from collections import Counter

    if isinstance(value, list):
        return ", ".join(f"{item} ({count} ranks)" for item, count in Counter(map(str, value)).items())
    return ", ".join(f"{k} {v}" for k, v in value.items()) if isinstance(value, dict) else str(value)


def _check(session: Session, options: argparse.Namespace) -> int:
    """Check the job and print the results; return 1 if there is a problem. Collective."""
    from goco_mpi.cluster import job_check
    from goco_mpi.config.schema import StopConfig
    from goco_mpi.mpi import collect_facts
    from goco_mpi.mpi.process.start import LAUNCH

    if LAUNCH.n_ranks not in (None, session.size) and LAUNCH.rank > 0:
        return 1  # the ranks run as separate jobs: only one of them reports it
    facts = collect_facts.collect(session, options.out or Path("runs") / "run", options.ranks, StopConfig().margin_s)
    results = None if facts is None else job_check.examine(facts)
    if results is not None:
        _print(results)
    fit = results is None or all(result.level != "problem" for result in results)
    return 0 if session.comm.bcast(fit) else 1


def _print(results: list[CheckResult]) -> None:
    from rich.table import Table
    from rich.text import Text

    style = {"ok": "green", "advice": "yellow", "problem": "bold red"}
    table = Table(header_style="bold")
    for title in ("check", "found", ""):
        table.add_column(title)
    for result in results:
        table.add_row(result.subject, Text(result.found), Text(result.level, style=style[result.level]))
    console = table_console()
    console.print(table)
    for result in results:
        if result.advice:
            console.print(Text(f"{result.level}, {result.subject}: {result.advice}"), soft_wrap=True)
