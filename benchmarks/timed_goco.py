"""Run ``goco``, and write when each phase of ``goco run`` ended on this rank to ``phases-RANK.json``."""

from __future__ import annotations

import json
import os
import sys
import time
from pathlib import Path
from typing import Any

from goco_mpi.cli.main import main

ends: dict[str, float] = {}


def note(owner: object, name: str, before: str, during: str) -> None:
    """Make a function note the end of the phase before it, and of its own."""
    function = getattr(owner, name)

    def timed(*arguments: Any, **options: Any) -> Any:
        ends[before] = time.time()
        result = function(*arguments, **options)
        ends[during] = time.time()
        return result

    setattr(owner, name, timed)


def timed_run() -> int:
    """Run ``goco run``, write the ends of its phases, and return its exit code."""
    os.environ["MPI4PY_RC_THREAD_LEVEL"] = "serialized"  # as goco run, which finds MPI started here
    from goco_mpi.mpi.start import LAUNCH

    ends["launch"] = time.time()
    from goco_mpi.mpi.run import run_files, training

    note(training, "load", "imports", "loading")
    note(training, "drive", "set-up", "rounds")
    note(run_files.RunDirectory, "write", "evaluation", "writing")
    code = main()
    Path(f"phases-{LAUNCH.rank}.json").write_text(json.dumps(ends))
    return code


if __name__ == "__main__":
    sys.exit(timed_run() if sys.argv[1] == "run" else main())
