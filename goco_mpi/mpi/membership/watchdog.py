"""End this rank, and with it the job, if a call that blocks does not return. This module does not start MPI."""

import contextlib
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from pathlib import Path

from goco_mpi.protocol.membership import limits

WATCH_S = 0.25
MIN_TICKS = 16
"""A watchdog wakes up at least so often before it acts. A suspension of the whole job therefore counts little."""
STDERR = 2
HUNG_SAVE_CODE = 74
"""EX_IOERR of sysexits.h. Job scripts take it for a failed rank, and restart a run that has a checkpoint."""
_SHELL_WATCHDOG = 'timeout "$1" cat 2>/dev/null; if [ $? -eq 124 ]; then echo "$2" >&2; kill -KILL "$3"; fi'


@contextlib.contextmanager
def watchdog(limit_s: Callable[[], float], problem: str, code: int) -> Iterator[None]:
    """Print the ``problem`` and exit if a block takes longer than a limit, which may change meanwhile."""
    has_returned = threading.Event()

    def watch() -> None:
        waited_s, before_s = 0.0, time.perf_counter()
        while not has_returned.wait(WATCH_S):
            now_s, most_s = time.perf_counter(), limit_s()
            waited_s, before_s = waited_s + min(now_s - before_s, most_s / MIN_TICKS), now_s
            if waited_s >= most_s:
                with contextlib.suppress(OSError):
                    os.write(STDERR, f"goco: {problem} The job ends after {most_s:g} s.\n".encode())
                os._exit(code)

    with contextlib.suppress(RuntimeError):  # Python starts no thread at its exit
        threading.Thread(target=watch, name="goco_mpi.watchdog", daemon=True).start()
    try:
        yield
    finally:
        has_returned.set()


def limited_save(path: Path) -> AbstractContextManager[None]:
    """Limit a block that writes a directory. Its checkpoints keep the work."""
    problem = f"the file system has not finished writing {str(path)!r}. Check its mounts."
    return watchdog(lambda: limits.NEEDED_S, problem, HUNG_SAVE_CODE)


@contextlib.contextmanager
def limited_start() -> Iterator[None]:
    """Limit a block that starts MPI. That call holds the GIL, so a shell watches it until a pipe is closed."""
    limit = f"{limits.NEEDED_S:g}"
    text = f"goco: MPI has not started within {limit} s, as a rank has not joined it. Check the nodes and their mounts."
    reading, writing = os.pipe()
    words = ["sh", "-c", _SHELL_WATCHDOG, "sh", limit, text, str(os.getpid())]
    shell = os.posix_spawn("/bin/sh", words, os.environ, file_actions=[(os.POSIX_SPAWN_DUP2, reading, 0)])
    os.close(reading)
    try:
        yield
    finally:
        os.close(writing)
        with contextlib.suppress(ChildProcessError):
            os.waitpid(shell, 0)
