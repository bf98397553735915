"""Advice for a process whose MPI library allows too few calls from threads."""

import os

from goco_mpi.mpi.process.launcher import THREAD_LEVELS

UNBOUND_MVAPICH = {"MV2_ENABLE_AFFINITY": "0", "MVP_ENABLE_AFFINITY": "0"}
"""Without these, MVAPICH 2 and 3 bind a rank to one core in MPI_Init, and then only provide the level single."""


def advice(library: str, provided: str, requested: str | None, needed: str) -> str:
    """Return why MPI has too low a level, and what to do. ``requested`` is None if the program has initialized MPI.

    Examples
    --------
    >>> advice("MPICH 5", "serialized", "multiple", "multiple")
    'MPICH 5 only provides the level serialized. Load an MPI library that was built for threads.'
    """
    if requested is not None and THREAD_LEVELS.index(requested) < THREAD_LEVELS.index(needed):
        return f"The settings of mpi4py ask for the level {requested}. Set MPI4PY_RC_THREAD_LEVEL={needed}."
    if "MVAPICH" in library:
        prefix = "MV2" if "MVAPICH2" in library else "MVP"
        if provided == "single" and os.environ.get(f"{prefix}_ENABLE_AFFINITY") != "0":
            return f"MVAPICH provides no threads while it binds ranks to cores. Export {prefix}_ENABLE_AFFINITY=0."
        if provided == "serialized" and os.environ.get(f"{prefix}_USE_BLOCKING", "0") != "0":
            return f"MVAPICH does not provide it in its blocking mode. Unset {prefix}_USE_BLOCKING."
    if requested is None:
        return (
            "The program has initialized MPI with a lower one. Use that level, or leave the initialization to goco_mpi."
        )
    return f"{library} only provides the level {provided}. Load an MPI library that was built for threads."
