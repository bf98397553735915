"""Leave a pass over rows between two tasks, when another rank has delivered its result."""

import threading
from collections.abc import Callable

_caller = threading.local()


class _NotNeeded(BaseException):
    """Ends a pass. It is no error, so that a user's ``except Exception`` must not catch it."""


def while_needed[R](is_needed: Callable[[], bool], function: Callable[[], R]) -> R | None:
    """Return the result of a function, or None if ``is_needed`` was false before one of its `optional` tasks.

    Examples
    --------
    >>> [while_needed(lambda: needed, lambda: optional(abs)(-2)) for needed in (True, False)]
    [2, None]
    """
    _caller.is_needed = is_needed
    try:
        return function()
    except _NotNeeded:
        return None
    finally:
        _caller.is_needed = None


def optional[T, R](function: Callable[[T], R]) -> Callable[[T], R]:
    """Return a function for tasks in any thread. They must leave no state that outlasts the caller's result."""
    is_needed = getattr(_caller, "is_needed", None)
    if is_needed is None:
        return function

    def run(task: T) -> R:
        if not is_needed():
            raise _NotNeeded
        return function(task)

    return run
