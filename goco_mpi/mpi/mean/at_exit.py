"""End a job in which a rank leaves a program early, so that the others do not wait for it."""

from __future__ import annotations

import atexit
import sys
from collections.abc import Callable
from types import TracebackType

from goco_mpi.mpi.session import Session


def end_with_process(session: Session, finish: Callable[[], None]) -> None:
    """End the whole job if an error ends this process; otherwise call ``finish`` at its end.

    Parameters
    ----------
    session : Session
    finish : callable () -> None
        Collective. It does nothing if the program has called it already.
    """
    show = sys.excepthook

    def stop_job(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
        show(kind, error, trace)
        atexit.unregister(finish)
        session.abort(f"{session.prefix} ended with the error above, and with it the job.")

    sys.excepthook = stop_job
    atexit.register(finish)
