"""Record signals that ask a run to stop. The run checks for them between two blocks of work.

A signal that the program does not handle is meant to end the process. The call that gets it still returns, so that the
program can save its result, and the next call that would train exits. Only the stopped run itself may be resumed.

A gradient of the user that goes on after such a signal is interrupted, as a stopped run does not use it. It may take
minutes, or wait for ever for workers that the signal has ended. This module does not start MPI.
"""

import _thread
import contextlib
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, NamedTuple

from goco_mpi.errors import RunError
from goco_mpi.mpi.membership import exit_hooks

if TYPE_CHECKING:
    from goco_mpi.pieces.ranks import Ranks

STOP_SIGNALS = (signal.SIGTERM, signal.SIGUSR1)
"""Signals that batch schedulers send some time before the end of a job. A user may also send them to any one rank."""
MIN_REPEAT_S = 2.0
"""A second SIGTERM within this time does not count, as both launcher and scheduler may pass on the same one."""

INTERRUPTION_GRACE_S = 5.0
WAKE_UP = signal.SIGURG
"""It ends a wait of the main thread. By default it has no effect, so that it may come after the run."""


class _Received(NamedTuple):
    """A signal that a rank has received, and whether the program has a handler for it there."""

    number: signal.Signals
    is_handled: bool


class _Unhandled(NamedTuple):
    """A signal that has stopped a call of the process ``pid``, the run directory of that call, and who reports it."""

    number: signal.Signals
    out: Path | None
    pid: int
    prints: bool


_unhandled: list[_Unhandled] = []
_replaced: "list[dict[signal.Signals, tuple[signal._HANDLER, signal._HANDLER]]]" = []
"""For each `StopSignals` whose handlers are in place: its own handler of each signal, and the one before."""
_forking = threading.local()


def stop_signals(environment: Mapping[str, str] = os.environ) -> tuple[signal.Signals, ...]:
    """Return the signals that stop a run. In a batch job of LSF they include SIGINT, with which ``bkill`` begins."""
    is_lsf_batch = "LSB_JOBID" in environment and environment.get("LSB_INTERACTIVE") != "Y" and not _has_prompt()
    return (*STOP_SIGNALS, signal.SIGINT) if is_lsf_batch else STOP_SIGNALS


def exit_after_signal(resumed: str | Path | None = None) -> None:
    """End this process if a signal has stopped an earlier call, unless that run is the ``resumed`` one.

    It calls no MPI, as a fit waits for no rank. If only some ranks exit, `exit_hooks` ends the others.
    """
    if not _unhandled or _unhandled[0].pid != os.getpid() or _has_prompt():
        return
    number, out, _, prints = _unhandled[0]
    if resumed is not None and Path(resumed).absolute() == out:
        _unhandled.clear()
        return
    if prints:
        print(
            f"goco: the program ends before its next training, as it has received {number.name}. To go on after that "
            "signal, set a handler with signal.signal.",
            file=sys.stderr,
            flush=True,
        )
    exit_hooks.exit_with_others(128 + number)  # the code by which a shell reports a signal


def _has_prompt() -> bool:
    """Return whether a person types the calls, as in a notebook."""
    return hasattr(sys, "ps1")


def _is_default(number: signal.Signals, handler: "signal._HANDLER") -> bool:
    """Return whether the program has not chosen this handler. A shell ignores SIGINT for a job in the background."""
    if number == signal.SIGINT:
        return handler in (signal.SIG_DFL, signal.SIG_IGN, signal.default_int_handler)
    return handler == signal.SIG_DFL


def _block_for_fork() -> None:
    """Hold back the signals, as a child loses those that arrive before it has its handlers."""
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, {number for one in _replaced for number in one})


def _unblock() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _restore_in_child() -> None:
    """Give a forked child the handlers that it would have without a run.

    It ignores SIGUSR1, which a scheduler sends to all processes. The rank may need the child for its orderly stop.
    """
    while _replaced:
        for number, (own, previous) in _replaced.pop().items():
            if signal.getsignal(number) == own:
                is_warning = number == signal.SIGUSR1 and previous == signal.SIG_DFL
                signal.signal(number, signal.SIG_IGN if is_warning else previous)
    _unblock()


os.register_at_fork(before=_block_for_fork, after_in_parent=_unblock, after_in_child=_restore_in_child)


class StopSignals:
    """Records the `stop_signals`, so that the run can stop in an orderly way. Use it as a context manager.

    A second SIGTERM at least `MIN_REPEAT_S` after the first has its usual effect, and ends the process at once. Signal
    handlers that were not set from Python stay in place, as they could not be restored. Outside the main thread Python
    cannot handle signals, and none is recorded. Forked children get the earlier handlers back.

    At the end, the program's own handler of each recorded signal is called once. If there is none,
    `exit_after_signal` ends the process later.

    Parameters
    ----------
    ignore_afterwards : bool
        Whether to ignore these signals afterwards instead of restoring their handlers, for a process that then ends. A
        signal during the shutdown of its interpreter would make a completed run fail.
    out : path, optional
        The run directory of the call.

    Attributes
    ----------
    received : bool
        Whether a signal has been received.
    """

    def __init__(self, ignore_afterwards: bool = False, out: str | Path | None = None) -> None:
        self._ignore_afterwards, self._out = ignore_afterwards, out
        self._shared: list[_Received] = []
        self._prints = True
        self._previous: dict[signal.Signals, signal._HANDLER] = {}
        self._first_term_s: float | None = None
        self._pending: list[signal.Signals] = []
        self.received = False

    def __enter__(self) -> StopSignals:
        if threading.current_thread() is threading.main_thread():
            for number in stop_signals():
                previous = signal.getsignal(number)
                if previous is not None:
                    self._previous[number] = previous
                    signal.signal(number, self._handle)
            _replaced.append({number: (self._handle, previous) for number, previous in self._previous.items()})
        return self

    def __exit__(self, *error: object) -> None:
        for number, previous in self._previous.items():
            signal.signal(number, signal.SIG_IGN if self._ignore_afterwards else previous)
        if threading.current_thread() is threading.main_thread():
            del _replaced[-1:]
            cancel_interruption()
        received = self._shared or self._own()
        if received and not any(one.is_handled for one in received) and not self._ignore_afterwards:
            out = None if self._out is None else Path(self._out).absolute()
            _unhandled[:] = [_Unhandled(received[0].number, out, os.getpid(), self._prints)]
        for number in self._pending:
            if callable(handler := self._previous[number]) and not _is_default(number, handler):
                handler(number, sys._getframe(1))

    def share(self, ranks: "Ranks") -> None:
        """Learn the signals of all ranks, so that all exit or none. A handler on one rank counts. Collective."""
        if not self._ignore_afterwards:
            self._shared = [one for of_rank in ranks.gather(self._own()) for one in of_rank]
            self._prints = ranks.root or not self._shared  # only this rank knows of a later signal

    def _own(self) -> list[_Received]:
        return [_Received(number, not _is_default(number, self._previous[number])) for number in self._pending]

    def _handle(self, number: int, frame: FrameType | None) -> None:
        if not self.received:
            interrupt_soon()
        self.received = True
        if number not in self._pending:
            self._pending.append(signal.Signals(number))
        if number != signal.SIGTERM:
            return
        now = time.monotonic()
        if self._first_term_s is None:
            self._first_term_s = now
        elif now - self._first_term_s >= MIN_REPEAT_S:
            signal.signal(signal.SIGTERM, self._previous[signal.SIGTERM])
            self._pending.remove(signal.SIGTERM)
            signal.raise_signal(signal.SIGTERM)


# --- the interruption of a gradient ---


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
    """Interrupt any block that runs after `INTERRUPTION_GRACE_S`. Call it in the handler of a signal."""

    def wake_up(thread: int) -> None:
        time.sleep(INTERRUPTION_GRACE_S)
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
