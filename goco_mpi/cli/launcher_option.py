"""The option ``--mpiexec`` of ``goco sweep``: the launcher that starts the ranks."""

import shlex
import sys
from pathlib import Path

from goco_mpi.errors import InputError


def words(given: str | None) -> list[str]:
    """Split the command of ``--mpiexec``. The default is the launcher next to this Python, or else the one in PATH.

    Raises
    ------
    InputError
        If the command is empty or has unbalanced quotes.

    Examples
    --------
    >>> words("/site/mpiexec --with-ft ulfm")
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
