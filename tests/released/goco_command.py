"""Run a command of ``goco`` in this process, and return what it has printed."""

import contextlib
import io

from goco_mpi.cli.main import main


def goco(*words: str) -> str:
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        assert main(words) == 0
    return printed.getvalue()
