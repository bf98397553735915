"""An environment of their own for the tools that we compare with, which is made on first use."""

import json
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from goco_mpi.errors import InputError

MARK = "goco-peers.json"
"""A file in the environment that says what is installed in it."""


def environment(path: Path, packages: Sequence[str]) -> Path:
    """Return the Python of the peers' environment, which is made if it is missing or has other packages.

    Raises
    ------
    InputError
        If it cannot be made.
    """
    python, mark = path / "bin" / "python", path / MARK
    contents = json.dumps({"python": sys.version.split()[0], "packages": list(packages)})
    if python.exists() and mark.exists() and mark.read_text() == contents:
        return python
    print(f"making the peers' environment in {path} ...", file=sys.stderr, flush=True)
    install = (str(python), "-m", "pip", "install", "--quiet", "--disable-pip-version-check")
    try:
        subprocess.run((sys.executable, "-m", "venv", str(path)), check=True)
        subprocess.run((*install, *packages), check=True)
        mark.write_text(contents)
    except (OSError, subprocess.CalledProcessError) as error:
        raise InputError(
            f"The peers' environment cannot be made in {str(path)!r}: {error}. Name a directory to write to with "
            "--peers-dir, and let pip reach a registry with their packages."
        ) from None
    return python
