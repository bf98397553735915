"""List the tests that no step of CI has run, and fail if there is one. A skipped test has not run.

The argument is the directory that the steps gave to pytest as ``--goco-ledger``.
"""

import sys
from pathlib import Path

EXCUSED = {
    "test_a_gpu_ends_in_the_same_parameters": "needs a GPU",
    "test_mpi_job_fits_schema_of_the_operator": "needs a file of the MPI Operator",
}


def names(ledger: Path, kind: str) -> set[str]:
    """Return the names that any process has noted as "wanted", or as "ran"."""
    return {name for file in ledger.glob(f"*.{kind}") for name in file.read_text().splitlines()}


def main(ledger: Path) -> int:
    """Print the tests that have not run, and return the exit code."""
    wanted = names(ledger, "wanted")
    excuses = {name: EXCUSED.get(name.rpartition("::")[2]) for name in sorted(wanted - names(ledger, "ran"))}
    for name, excuse in excuses.items():
        print(f"{excuse or 'NEVER RUN'}: {name}")
    print(f"{len(wanted) - len(excuses)} of {len(wanted)} tests have run.")
    return 0 if wanted and all(excuses.values()) else 1


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
