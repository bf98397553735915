"""Give this process default timeouts of seconds, so that jobs reach them without any key or variable.

As a wrapper, ``python short_timeouts.py python -m goco_mpi ...``, it also shortens the period of checkpoints.
"""

import os
import runpy
import sys

from goco_mpi.protocol.membership import limits, verdicts

limits.SILENCE_S = limits.END_OF_RUN_S = 3.0
limits.NEEDED_S = verdicts.NEEDED_S = 7.0

if __name__ == "__main__":
    os.environ["MPI4PY_RC_THREAD_LEVEL"] = "serialized"  # as the command would ask for itself
    from goco_mpi.record import checkpoint_files

    checkpoint_files.DEFAULT_PERIOD_S = 0.1
    del sys.argv[:3]
    runpy.run_module("goco_mpi", run_name="__main__", alter_sys=True)
