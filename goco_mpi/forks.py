"""End a child of `os.fork` when it leaves the user's code.

Such a child has a copy of our call stack. If it returned or raised into that, it would go on as a second rank, write
our files or abort the job. The children of `multiprocessing` end by themselves. The import installs the guard.
"""

import contextlib
import os
import sys
from collections.abc import Iterator
from types import FrameType
from typing import Any, NoReturn


def exit_child(code: object) -> NoReturn:
    """End this process as ``sys.exit(code)`` does, but without the exit hooks of its parent."""
    with contextlib.suppress(OSError, ValueError):
        if not isinstance(code, int | None):
            print(code, file=sys.stderr)
        sys.stdout.flush()
        sys.stderr.flush()
    os._exit(code % 256 if isinstance(code, int) else int(code is not None))


@contextlib.contextmanager
def ending_children() -> Iterator[None]:
    """End the children that a block has forked when they leave it."""
    pid = os.getpid()
    try:
        yield
    except BaseException as error:
        if os.getpid() != pid:
            _exit_after(error)
        raise
    if os.getpid() != pid:
        _exit_after(None)


def is_worker_fork(caller: FrameType | None) -> bool:
    """Return whether the caller of `os.fork` is `multiprocessing`."""
    return caller is not None and _package(caller) == "multiprocessing"


def _exit_after(error: BaseException | None) -> NoReturn:
    if error is None or isinstance(error, SystemExit):
        exit_child(error and error.code)
    sys.__excepthook__(type(error), error, error.__traceback__)
    exit_child(1)


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _guard_innermost_call() -> None:
    """Trace the frame of ours that has called the user's code. This covers models, objectives and callbacks alike."""

    def leave(frame: FrameType, event: str, argument: Any) -> NoReturn:
        _exit_after(argument[1] if event == "exception" else None)

    if is_worker_fork(frame := sys._getframe().f_back):
        return
    while frame is not None and _package(frame) != "goco_mpi":
        frame = frame.f_back
    if frame is not None:
        frame.f_trace = leave
        sys.settrace(lambda frame, event, argument: None)


os.register_at_fork(after_in_child=_guard_innermost_call)
