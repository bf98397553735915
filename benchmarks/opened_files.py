"""Run Python code on every rank, and print how many files, bytes and seconds a rank needed for it."""

import sys
import time
from pathlib import Path

OPENED: set[str] = set()
"""Names of files, including those of the modules with which Python has started."""


def note(event: str, arguments: tuple[object, ...]) -> None:
    """Note the name of a file that Python opens; it is an audit hook."""
    if event == "open" and isinstance(arguments[0], str):
        OPENED.add(arguments[0])


def main(code: str) -> None:
    """Run the code; rank 0 prints the medians over all ranks in JSON."""
    OPENED.update(name for module in list(sys.modules.values()) if (name := getattr(module, "__cached__", None)))
    sys.addaudithook(note)
    exec(code, {"__name__": "__main__"})
    seconds = time.process_time()
    sizes = file_sizes()

    import json
    from statistics import median

    from mpi4py import MPI

    ranks = MPI.COMM_WORLD.gather((len(sizes), sum(sizes), seconds))
    if ranks is not None:
        print(json.dumps([median(column) for column in zip(*ranks, strict=True)]))


def file_sizes() -> list[int]:
    """Return the bytes of each file that was opened or is a loaded library; those of the system's memory are left out.

    The size counts in full, also for the libraries, of which the system reads the pages in use.
    """
    lines = Path("/proc/self/maps").read_text().splitlines()
    mapped = {line.split(maxsplit=5)[5] for line in lines if "/" in line}
    files = {Path(name).resolve() for name in OPENED | mapped}
    memory = ("proc", "sys", "dev")
    return [file.stat().st_size for file in files if file.is_file() and file.parts[1] not in memory]


if __name__ == "__main__":
    main(sys.argv.pop(1))
