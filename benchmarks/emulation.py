"""The emulated nodes of ``tests/cluster``, for benchmarks."""

import contextlib
import signal
import sys
from collections.abc import Iterator

from benchmarks.measuring import ROOT
from goco_mpi.errors import InputError, RunError

sys.path.append(str(ROOT / "tests" / "cluster"))  # its modules import each other by their bare names

import watched
from nodes import Nodes, NodesError, missing

__all__ = ["Nodes", "emulated_nodes", "watched"]


@contextlib.contextmanager
def emulated_nodes(n_nodes: int) -> Iterator[Nodes]:
    """Yield emulated nodes, whose processes are also ended after SIGTERM.

    Raises
    ------
    InputError
        If this machine or user cannot emulate nodes.
    RunError
        If a command on them fails.
    """
    if reason := missing():
        raise InputError(reason)
    handler = signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        with Nodes(n_nodes) as nodes:
            yield nodes
    except NodesError as error:
        raise RunError(str(error)) from None
    finally:
        signal.signal(signal.SIGTERM, handler)
