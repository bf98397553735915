"""Delay SIGTERM and SIGINT until a simulation has written a checkpoint. They then have their usual effect."""

import os
import signal
import threading
from types import FrameType
from typing import Self

GRACE_S = 20.0
"""Time for which a signal waits for the end of a round."""
_DEFAULT_HANDLERS: dict[signal.Signals, signal._HANDLER] = {
    signal.SIGTERM: signal.SIG_DFL,
    signal.SIGINT: signal.default_int_handler,
}
_delayed: list[signal.Signals] = []
_forking = threading.local()


class DelayedSignals:
    """Holds back the signals for which the program has no handler, until the end of the block or `deliver`.

    A second SIGINT acts at once. A second SIGTERM does not, as a scheduler and a sweep may both send one.

    Attributes
    ----------
    received : signal.Signals or None
    """

    def __init__(self) -> None:
        self.received: signal.Signals | None = None
        self._timer: threading.Timer | None = None
        self._is_overdue = False

    def __enter__(self) -> Self:
        if threading.current_thread() is threading.main_thread():
            for number, default in _DEFAULT_HANDLERS.items():
                if signal.getsignal(number) == default:
                    _delayed.append(number)
                    signal.signal(number, self._handle)
        return self

    def __exit__(self, *error: object) -> None:
        self.deliver()

    def wait_for_checkpoint(self) -> None:
        """End the grace period, so that it cannot cut off the writing."""
        if self._timer is not None:
            self._timer.cancel()

    def deliver(self) -> None:
        """Restore the handlers, and raise the signal if one was received."""
        self.wait_for_checkpoint()
        if threading.current_thread() is threading.main_thread():
            _restore_handlers()
        number, self.received = self.received, None
        if number is not None:
            signal.raise_signal(number)

    def _handle(self, number: int, frame: FrameType | None) -> None:
        if self.received is None:
            self.received = signal.Signals(number)
            self._timer = threading.Timer(GRACE_S, self._end_grace, [number])
            self._timer.daemon = True
            self._timer.start()
        elif number == signal.SIGINT or self._is_overdue:
            self.deliver()

    def _end_grace(self, number: int) -> None:
        self._is_overdue = True
        signal.pthread_kill(threading.main_thread().ident or 0, number)


def _restore_handlers() -> None:
    while _delayed:
        number = _delayed.pop()
        signal.signal(number, _DEFAULT_HANDLERS[number])


def _block_for_fork() -> None:
    """Hold back the signals, as a child loses those that arrive before it has its handlers."""
    _forking.blocked = set(_delayed) - signal.pthread_sigmask(signal.SIG_BLOCK, _delayed)


def _unblock() -> None:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _forking.blocked)


def _restore_in_child() -> None:
    """Let the workers of a user's model obey the signals at once."""
    _restore_handlers()
    _unblock()


os.register_at_fork(before=_block_for_fork, after_in_parent=_unblock, after_in_child=_restore_in_child)
