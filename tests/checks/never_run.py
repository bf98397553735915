"""List the tests that no step of CI has run, and fail if there is one. A skipped test has not run.

    python tests/checks/never_run.py LEDGER [QUARTER]

LEDGER is the directory that the steps gave to pytest as ``--goco-ledger``. With a QUARTER, the costly tests of the
other quarters need not have run.
"""

import sys
from pathlib import Path

EXCUSED = {
    "test_a_gpu_ends_in_the_same_parameters": "needs a GPU",
    "test_mpi_job_fits_schema_of_the_operator": "needs a file of the MPI Operator",
}


def names(ledger: Path, kind: str) -> set[str]:
    """Return the names that any process has noted in the files with this suffix, which may be a pattern."""
    return {name for file in ledger.glob(f"*.{kind}") for name in file.read_text().splitlines()}


def main(ledger: Path, quarter: str = "*") -> int:
    """Print the tests that have not run, and return the exit code."""
    wanted = names(ledger, f"wanted-{quarter}") | names(ledger, "wanted-always")
    excuses = {name: EXCUSED.get(name.rpartition("::")[2]) for name in sorted(wanted - names(ledger, "ran"))}
    for name, excuse in excuses.items():
        print(f"{excuse or 'NEVER RUN'}: {name}")
    print(f"{len(wanted) - len(excuses)} of {len(wanted)} tests have run.")
    return 0 if wanted and all(excuses.values()) else 1


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), *sys.argv[2:]))
