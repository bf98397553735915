"""The parts of Python's shutdown that save a program's files. An abort of the job would skip them."""

import atexit
import contextlib
import gc
import io
import os
import sys
import threading
from collections.abc import Callable
from types import FunctionType, ModuleType


class _OnRelease:
    """Calls a function when it is freed, but not in a forked child, which frees its exit functions at once."""

    def __init__(self, action: Callable[[], object]) -> None:
        self._action, self._process = action, os.getpid()

    def __del__(self) -> None:
        if os.getpid() == self._process:
            self._action()


def after_exit_functions(action: Callable[[], object]) -> None:
    """From an `atexit` function, call an action when all others have run. Python only frees their arguments then."""
    atexit.register(id, _OnRelease(action))


def flush_files() -> None:
    """Write what the program has left in the buffers of open files."""
    kinds = io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom
    for one in gc.get_objects():
        if type(one) in kinds:
            with contextlib.suppress(OSError, ValueError):
                if one.writable():
                    one.flush()


def delete_variables() -> None:
    """Delete the variables of the script. Formats such as gzip, zip and HDF5 are only complete once they are closed.

    Modules, classes and functions stay, as finalizers may use them.
    """
    threading.excepthook = lambda _: None  # daemon threads that miss a variable would end in a normal exit too
    variables = vars(sys.modules["__main__"])
    for name in reversed(list(variables)):
        if not (name.startswith("__") or issubclass(type(variables.get(name)), ModuleType | FunctionType | type)):
            variables.pop(name, None)
    gc.collect()
