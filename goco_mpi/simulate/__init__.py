"""Run experiments in one process: in synchronous rounds or simulated seconds, as replays, plans or sweeps. No MPI.

``goco_mpi.simulate(...)`` calls `goco_mpi.simulate.whole_run.simulate`.
"""

import sys
import types
from typing import Any


class _CallablePackage(types.ModuleType):
    """Python replaces the function ``goco_mpi.simulate`` by this package as soon as it imports a part of it."""

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        from goco_mpi.simulate.whole_run import simulate

        return simulate(*arguments, **options)


sys.modules[__name__].__class__ = _CallablePackage
