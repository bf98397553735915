"""End the whole job when one rank fails or leaves a program early, so that the others do not wait for it.

`import goco_mpi` calls `watch` in a process that a launcher has started. From then on:

- An uncaught exception aborts the job.
- ``sys.exit`` with an error aborts it, unless all ranks end within `EXIT_GRACE_S`.
- Any other end aborts it as soon as another rank begins a call that needs all ranks (`needs_all_ranks`).

The last step of every rank is `goco_mpi.mpi.membership.last_meeting`. This module imports MPI only when it needs it.
"""

import atexit
import contextlib
import os
import sys
from collections.abc import Callable
from types import TracebackType
from typing import TYPE_CHECKING, Any, NoReturn

from goco_mpi import forks
from goco_mpi.errors import POOR_RESULT, STOPPED, GocoError
from goco_mpi.mpi.membership import pings
from goco_mpi.mpi.process import rank_process

if TYPE_CHECKING:
    from goco_mpi.mpi.membership.roll_call import RollCall

EXIT_GRACE_S = 5
"""Time in which the other ranks may end by themselves after one has exited with an error."""
SAVING_GRACE_S = 600
"""Seconds that the other ranks get to save their results after `exit_with_others`."""


class _Process:
    """The state of this process, of which there is one."""

    watched_id: int | None = None
    registered_id: int | None = None
    exit_code: object = None
    is_command = is_ending = others_may_save = False
    roll_call: RollCall | None = None


_last_actions: list[Callable[[], None]] = []
_unsaved: set[object] = set()
_exit_limit = contextlib.ExitStack()


class _NotedExit(SystemExit):
    """Notes its code if it ends the process. Python does not pass that code to `atexit` functions."""

    def __getattribute__(self, name: str) -> Any:
        value = super().__getattribute__(name)
        if name == "code" and sys._getframe().f_back is None:  # the interpreter asks: no code has caught it
            _Process.exit_code = value
        return value


def watch() -> None:
    """Install the hooks for the end of a rank. Another call has no effect, and mpi4py.futures has its own hooks."""
    if _Process.watched_id is not None or rank_process.is_child() or rank_process.is_pool_job():
        return
    _Process.watched_id = os.getpid()
    show = sys.excepthook

    def on_exception(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
        if _is_watched() and isinstance(error, GocoError) and error.agreed:  # all ranks end by themselves
            if not error.silent:
                print(f"{kind.__name__}: {error}", file=sys.stderr, flush=True)
            _Process.exit_code = 1
            return
        if _is_watched() and _is_from_package(trace) and (roll_call := _roll_call()):
            roll_call.abort_if_ranks_failed(error)
        show(kind, error, trace)
        if _is_watched() and not hasattr(sys, "ps1"):
            _Process.exit_code = 1
            abort("ended with the error above, and with it the job.")

    sys.excepthook, sys.exit = on_exception, _noting_exit
    _register_exit()


def _noting_exit(status: object = None, /) -> NoReturn:
    import threading

    is_noted = status and threading.current_thread() is threading.main_thread()
    raise (_NotedExit if is_noted else SystemExit)(status)


def exit_with_others(code: int) -> NoReturn:
    """Exit, and leave the other ranks the time to save their results before they do the same."""
    _Process.others_may_save = True
    sys.exit(code)


def register() -> None:
    """Let this process end its sessions before MPI is finalized. MPI must be running."""
    _roll_call()
    _register_exit()


def note_command(code: int) -> None:
    """Note that this process only serves ``goco run``, and its exit code as things stand."""
    _Process.is_command, _Process.exit_code = True, code


def limit_exit(code: int) -> None:
    """Exit with ``code`` if the `atexit` functions of the user and of libraries outlast the timeout of an exit."""
    from goco_mpi.mpi.membership.waiting import limit_of_environment
    from goco_mpi.mpi.membership.watchdog import watchdog
    from goco_mpi.protocol.membership.limits import Phase, of_program

    seconds = of_program(limit_of_environment(), has_answers=True)[Phase.EXIT].now_s(is_stopped=True)
    _exit_limit.enter_context(watchdog(lambda: seconds, "the run is saved, but the exit of its model hangs.", code))


def note_saving(place: object, has_failed: bool) -> None:
    """Note an attempt to save a model. If the last one for a place has failed, the process does not exit with 0."""
    if has_failed:
        _unsaved.add(place)
        _register_exit()
    else:
        _unsaved.discard(place)


def is_command() -> bool:
    """Return whether `note_command` was called."""
    return _Process.is_command


def needs_all_ranks(waits: bool = False) -> bool:
    """Note the start of a call that every rank of the job makes; return whether that is watched. MPI must be running.

    The first call that is watched always ``waits`` for all ranks.
    """
    if _is_watched() and not _Process.is_ending and (roll_call := _roll_call()):
        roll_call.begin_call(waits)
        return True
    return False


def at_end(action: Callable[[], None], is_first: bool = False, on_all_ranks: bool = True) -> None:
    """Call a collective function when this process ends or finalizes MPI, unless the job is aborted.

    Set ``is_first`` if the other ranks cannot reach their end before the call. Only a call ``on_all_ranks`` may start
    `watch`, which must hold for all ranks or for none.
    """
    if _roll_call() and on_all_ranks:
        watch()
    _last_actions.insert(0 if is_first else len(_last_actions), action)
    atexit.unregister(_end)
    atexit.register(_end)  # before the functions of libraries that were imported in the meantime


def cancel(*actions: Callable[[], None]) -> None:
    """Undo `at_end` for functions that have nothing left to do."""
    _last_actions[:] = [action for action in _last_actions if action not in actions]


def abort(message: str) -> None:
    """Print a message about this rank, and end the job, which must have several ranks."""
    if roll_call := _roll_call():
        roll_call.abort(message)


def _is_watched() -> bool:
    """Return False in a forked child, and in the command line, which ends its ranks itself."""
    main = getattr(sys.modules.get("__main__"), "main", None)
    return _Process.watched_id == os.getpid() and getattr(main, "__module__", "") != "goco_mpi.cli.main"


def _is_from_package(trace: TracebackType | None) -> bool:
    """Return whether an exception has passed through a function of goco_mpi."""
    while trace is not None and not trace.tb_frame.f_globals.get("__name__", "").startswith("goco_mpi."):
        trace = trace.tb_next
    return trace is not None


def _roll_call() -> RollCall | None:
    """Return the roll call of the job, if MPI runs with several ranks."""
    if not rank_process.sees_other_ranks():
        return None
    if _Process.roll_call is None:
        from goco_mpi.mpi.membership.roll_call import RollCall

        _Process.roll_call = RollCall(before_finalize=lambda: _exit(is_finalizing=True))
    return _Process.roll_call


def _register_exit() -> None:
    if _Process.registered_id is None:
        _Process.registered_id = os.getpid()
        atexit.register(_exit)


def _exit(is_finalizing: bool = False) -> None:
    """Take the last step, after the `atexit` functions that the program has registered since its import of goco_mpi."""
    _exit_limit.close()
    _end()
    if _Process.registered_id != os.getpid():
        return
    _Process.registered_id = 0
    if _unsaved and not _Process.exit_code:
        _Process.exit_code = 1
        _exit_with_error()
    if "goco_mpi.mpi.membership.last_meeting" in sys.modules and rank_process.running_mpi():
        from goco_mpi.mpi.membership.last_meeting import finalize_or_abort

        code, roll_call = _Process.exit_code, _Process.roll_call
        number = code % 256 if isinstance(code, int) else int(bool(code))
        finalize_or_abort(
            number, is_command(), is_finalizing, roll_call.meet_other_groups if roll_call else lambda: None
        )


def _exit_with_error() -> None:
    """Let the C library change the exit code, after Python has closed its files and finalized MPI."""
    import ctypes

    print(f"goco: the exit code is 1, as no model was saved in {', '.join(map(str, _unsaved))}.", file=sys.stderr)
    library = ctypes.CDLL(None)
    library["__cxa_atexit"](library["_exit"], ctypes.c_void_p(1), None)


def _end() -> None:
    if _Process.is_ending or _Process.watched_id not in (None, os.getpid()):
        return
    _Process.is_ending = True
    pings.stop_answering()
    if _is_watched() and _others_may_wait_in_start():
        _start_mpi()
    if not _is_watched() or (roll_call := _roll_call()) is None:
        _run_last_actions()
    elif getattr(sys, "last_value", None) is not None and not _Process.exit_code and _last_actions:
        roll_call.abort("ended with the error above, and with it the job.")  # the program has replaced our hook
    else:
        grace_s = SAVING_GRACE_S if _Process.others_may_save else EXIT_GRACE_S
        is_verdict = is_command() and _Process.exit_code in (STOPPED, POOR_RESULT)  # all ranks end with it, in order
        roll_call.end(None if is_verdict else _Process.exit_code, grace_s, _run_last_actions)


def _run_last_actions() -> None:
    while _last_actions:
        _last_actions.pop(0)()


def _leave_hooks_to_parent() -> None:
    """Keep a forked child from the last steps of its rank, and from mpi4py's finalize, which would break the job."""
    _last_actions.clear()
    _unsaved.clear()
    _Process.exit_code = None
    if rank_process.running_mpi() and not forks.is_worker_fork(sys._getframe().f_back):
        vars(sys).pop("last_value", None)
        sys.exit = _noting_exit
        atexit.register(lambda: forks.exit_child(1 if hasattr(sys, "last_value") else _Process.exit_code))


os.register_at_fork(after_in_child=_leave_hooks_to_parent)


def _others_may_wait_in_start() -> bool:
    """Return whether this is a rank that has not started MPI, under a launcher that would overlook its end."""
    mpi = rank_process.loaded_mpi()
    if os.environ.get("PMI_SIZE", "1") == "1" or (mpi is not None and mpi.Is_initialized()):
        return False
    if rank_process.is_worker_process():
        return False
    # MPI starts only once per rank. A shell script may run another program after one that has succeeded.
    is_whole_rank = os.getpid() == os.getpgrp() or os.environ.get("SLURM_TASK_PID") == str(os.getpid())
    return rank_process.has_pmi_socket() and (is_whole_rank or bool(_Process.exit_code))


def _start_mpi() -> None:
    """Start MPI, which waits for all ranks. After an error a signal ends that wait, and the launcher ends the job."""
    import signal

    sys.stdout.flush()
    if _Process.exit_code:
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(EXIT_GRACE_S)
    with contextlib.suppress(GocoError):  # no usable MPI, in which no other rank can wait
        import goco_mpi.mpi.process.start  # noqa: F401
    signal.alarm(0)
