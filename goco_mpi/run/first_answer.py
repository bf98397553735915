"""A computation of the set-up that one rank does for all, and that another one repeats if rank 0 is slow."""

import threading
from collections.abc import Callable
from concurrent.futures import Future, wait

from goco_mpi.mpi.session import Session

POLL_S, MAX_POLLS = 0.02, 3000
"""After so many polls the ranks wait for rank 0 alone, with the usual timeouts."""


def first_answer[T](
    session: Session,
    compute: Callable[[], T],
    can_help: Callable[[], bool],
    delay_s: float,
    meanwhile: Callable[[], None] = lambda: None,
) -> T:
    """Return on all ranks the result of ``compute`` on rank 0 or on a helper, whichever is first. Collective.

    Both compute in a thread, so that the slower one can go on without its result. Only errors of rank 0 count.

    Parameters
    ----------
    session : Session
    compute : callable () -> T
        It must not call MPI.
    can_help : callable () -> bool
        Whether the helper has the same inputs as rank 0.
    delay_s : float
        Time after which the helper begins.
    meanwhile : callable () -> None
        Work that the other ranks begin in a thread, and for which nobody waits.
    """
    if session.size == 1:
        return session.from_root(compute)
    helper = next((rank for rank, host in enumerate(session.hosts) if host != session.hosts[0]), session.size - 1)
    own, is_over, is_root = Future[T](), threading.Event(), session.root

    def answer() -> None:
        try:
            if is_root or (not is_over.wait(delay_s) and can_help()):
                own.set_result(compute())
        except BaseException as error:
            if is_root:
                own.set_exception(error)

    takes_part = session.rank in (0, helper)
    threading.Thread(target=answer if takes_part else meanwhile, name="goco-first-answer", daemon=True).start()
    for _ in range(MAX_POLLS):
        if takes_part:
            wait([own], POLL_S)
        if any(has_answer := session.gather(own.done())):
            break
    is_over.set()
    if has_answer[helper] and not has_answer[0]:
        return session.broadcast(own.result() if session.rank == helper else None, helper)  # type: ignore[return-value]
    return session.from_root(own.result)
