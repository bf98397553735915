"""The command line that records and messages may show: that of ``goco``, but never that of a user's program.

The arguments of a program may have passwords, and users pass records and pages on.
"""

from typing import Any

words: list[str] | None = None
"""The command line while the command ``goco`` runs, with ``goco`` as its first word."""
_RECORDING_COMMANDS = ("run", "simulate", "sweep")


def without_arguments_of_programs(environment: dict[str, Any]) -> dict[str, Any]:
    """Return the environment of a record without the ``sys.argv`` that releases up to 0.6.0 have stored for programs.

    Examples
    --------
    >>> without_arguments_of_programs({"command": ["train.py", "--password", "x"]})
    {'command': None}
    >>> without_arguments_of_programs({"command": ["/venv/bin/goco", "run", "a.toml"]})
    {'command': ['/venv/bin/goco', 'run', 'a.toml']}
    """
    match environment.get("command"):
        case None | ["goco"]:
            return environment
        case [str(program), str(name), *_] if name in _RECORDING_COMMANDS:
            if f"/{program}".endswith(("/goco", "/goco_mpi/__main__.py")):
                return environment
    return environment | {"command": None}
