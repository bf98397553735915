"""Receive messages in a thread while the main thread computes a long gradient."""

import threading
import time
from collections.abc import Callable
from types import TracebackType

PERIOD_S = 3e-4
"""Time between two checks for messages."""


class ProgressThread:
    """Takes in messages while another function computes, and only then.

    It is meant for gradients that are one long call into another library, as MPI transfers large messages only while it
    is called. If a gradient consists of short blocks, taking in messages between them costs less. The function must
    release Python's global lock, as BLAS and most libraries do. The main thread does not call MPI meanwhile.

    Parameters
    ----------
    take_in : callable () -> None
    period_s : float
        Time between two calls.

    Examples
    --------
    >>> with ProgressThread(lambda: None) as thread:
    ...     thread.run(lambda: 2)
    2
    """

    def __init__(self, take_in: Callable[[], None], period_s: float = PERIOD_S) -> None:
        self._take_in = take_in
        self._period_s = period_s
        self._is_working, self._awake = False, threading.Event()
        self._turn = threading.Lock()
        self._ended = False
        self._error: BaseException | None = None
        self._thread = threading.Thread(target=self._run, name="goco_mpi.progress", daemon=True)

    def __enter__(self) -> ProgressThread:
        """Start the thread, which waits for `run` or `resume`."""
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """End the thread."""
        self._ended = True
        self._awake.set()
        self._thread.join()

    def run[T](self, function: Callable[..., T], *arguments: object) -> T:
        """Return the result of a function; the thread takes in messages while the function runs.

        Raises
        ------
        Exception
            If taking in messages failed in the thread.
        """
        self.resume()
        try:
            return function(*arguments)
        finally:
            self.pause()

    def resume(self) -> None:
        """Let the thread take in messages."""
        self._is_working = True
        if not self._awake.is_set():  # to set it would take a notable part of a short round
            self._awake.set()

    def pause(self) -> None:
        """Wait until the thread has left MPI, and keep it out.

        Raises
        ------
        Exception
            If taking in messages failed in the thread.
        """
        self._is_working = False
        with self._turn:
            pass
        if self._error is not None:
            raise self._error

    def _run(self) -> None:
        while not self._ended:
            self._awake.clear()
            if self._is_working or self._ended:
                self._awake.set()
            self._awake.wait()
            self._take_in_if_working()
            time.sleep(self._period_s)

    def _take_in_if_working(self) -> None:
        """Take in messages if the main thread is computing."""
        with self._turn:
            if self._is_working and not self._ended and self._error is None:
                try:
                    self._take_in()
                except BaseException as error:  # for the main thread to raise
                    self._error = error
