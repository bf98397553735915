"""Interrupt a gradient of the user that goes on after a signal to stop. This module does not start MPI.

A stopped run does not use that gradient. It may take minutes, or wait for ever for workers that the signal has ended.
"""

import _thread
import contextlib
import signal
import threading
import time
from collections.abc import Iterator
from types import FrameType

from goco_mpi.errors import RunError

GRACE_S = 5.0
WAKE_UP = signal.SIGURG
"""It ends a wait of the main thread. By default it has no effect, so that it may come after the run."""


class _Gradient:
    is_running = False


@contextlib.contextmanager
def interruptible() -> Iterator[None]:
    """Mark a block in which `interrupt_soon` may raise a `RunError`. It must make no call of MPI."""
    _Gradient.is_running = threading.current_thread() is threading.main_thread()
    try:
        yield
    finally:
        _Gradient.is_running = False


def interrupt_soon() -> None:
    """Interrupt the block that runs after `GRACE_S`, if there is one. Call it in the handler of a signal."""

    def wake_up(thread: int) -> None:
        time.sleep(GRACE_S)
        signal.pthread_kill(thread, WAKE_UP)

    if signal.getsignal(WAKE_UP) == signal.SIG_DFL:
        signal.signal(WAKE_UP, _interrupt)
        _thread.start_new_thread(wake_up, (threading.get_ident(),))  # `threading` takes locks, which a handler must not


def cancel_interruption() -> None:
    """Undo `interrupt_soon` at the end of a run, as the program may go on with another one."""
    if signal.getsignal(WAKE_UP) is _interrupt:
        signal.signal(WAKE_UP, signal.SIG_DFL)


def _interrupt(number: int, frame: FrameType | None) -> None:
    if _Gradient.is_running:
        _Gradient.is_running = False
        raise RunError("A signal has stopped the run.")
